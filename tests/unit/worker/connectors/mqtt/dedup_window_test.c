/* Tests the dedup window, which recognizes redelivered inputs by packet id and content. */
#include "tests/unit/test.h"
#include "worker/connectors/mqtt/dedup_window.h"

#define BYTES(text) bytes_of(text, sizeof(text) - 1)

static bool check_and_add(struct dedup_window *dedup, uint16_t id, const char *payload, bool is_duplicate)
{
    return dedup_window_check_and_add(dedup, id, TEXT("in"), bytes_of(payload, strlen(payload)), is_duplicate);
}
TEST(redelivered_input_is_detected)
{
    struct dedup_window dedup = {0};
    CHECK(!check_and_add(&dedup, 1, "a", true)); /* The DUP flag is set, but the original was never received. */
    CHECK(!check_and_add(&dedup, 1, "a", false)); /* Without the DUP flag, this is a new message. */
    CHECK(check_and_add(&dedup, 1, "a", true) && check_and_add(&dedup, 1, "a", true));
    CHECK(!check_and_add(&dedup, 2, "a", true));
    /* Different content means a different message, whose first delivery was lost. */
    CHECK(!check_and_add(&dedup, 1, "b", true));
    CHECK(!check_and_add(&dedup, 1, "a", true)); /* Only the newest input with a given packet id is compared. */
    dedup_window_free(&dedup);
}
/* Every packet id can be in flight at once. The broker redelivers inputs in their original order. */
TEST(full_window_survives_serialization)
{
    struct dedup_window dedup = {0}, next = {0};
    struct bytes_buffer bytes = {0};
    for (unsigned id = 1; id <= UINT16_MAX; id++) CHECK(!check_and_add(&dedup, (uint16_t)id, "x", false));
    dedup_window_write(&dedup, &bytes);
    struct bytes in = bytes_buffer_view(&bytes);
    CHECK(dedup_window_read(&next, &in) && in.length == 0);
    for (unsigned id = 1; id <= UINT16_MAX; id++) CHECK(check_and_add(&next, (uint16_t)id, "x", true));
    CHECK(check_and_add(&next, 700, "x", true) && check_and_add(&next, 9, "x", true) &&
          !check_and_add(&next, 10, "y", true));
    in = bytes_of(bytes.data, bytes.length - 1);
    CHECK(!dedup_window_read(&next, &in));
    bytes_buffer_free(&bytes);
    dedup_window_free(&dedup);
    dedup_window_free(&next);
}
/* Many brokers reuse small packet ids, and events can be identical. Confirmed inputs must be removed so that a new
 * event is not mistaken for a duplicate. */
TEST(inputs_with_confirmed_acks_are_removed)
{
    struct dedup_window dedup = {0};
    for (unsigned id = 1; id <= 6000; id++) CHECK(!check_and_add(&dedup, (uint16_t)id, "x", false));
    dedup_window_trim(&dedup, 2);
    CHECK(check_and_add(&dedup, 5999, "x", true) && check_and_add(&dedup, 6000, "x", true));
    CHECK(!check_and_add(&dedup, 5998, "x", true) && check_and_add(&dedup, 5998, "x", true));
    dedup_window_trim(&dedup, 9);
    CHECK(check_and_add(&dedup, 6000, "x", true));
    dedup_window_trim(&dedup, 0);
    CHECK(!check_and_add(&dedup, 6000, "x", true));
    dedup_window_free(&dedup);
}
/* RabbitMQ assigns new packet ids to redelivered messages. If a match by content is ambiguous, the event is processed
 * again rather than dropped. */
TEST(inputs_are_matched_by_content_after_a_reconnect)
{
    struct dedup_window dedup = {0};
    const char *const first[] = {"a", "b", "x", "x", "c"};
    dedup_window_on_connected(&dedup);
    for (uint16_t id = 1; id <= ARRAY_COUNT(first); id++) CHECK(!check_and_add(&dedup, id, first[id - 1], false));
    /* Inputs of the current connection are not matched by content. */
    CHECK(!dedup_window_match_content(&dedup, TEXT("in"), BYTES("b")));
    for (int connection = 0; connection < 2; connection++) {
        dedup_window_on_connected(&dedup);
        CHECK(!dedup_window_match_content(&dedup, TEXT("in"), BYTES("x")) &&
              !dedup_window_match_content(&dedup, TEXT("other"), BYTES("b")));
        CHECK(dedup_window_match_content(&dedup, TEXT("in"), BYTES("b")) &&
              dedup_window_match_content(&dedup, TEXT("in"), BYTES("x")));
        CHECK(dedup_window_match_content(&dedup, TEXT("in"), BYTES("x")) &&
              !dedup_window_match_content(&dedup, TEXT("in"), BYTES("x")));
        CHECK(dedup_window_match_content(&dedup, TEXT("in"), BYTES("c")) &&
              !dedup_window_match_content(&dedup, TEXT("in"), BYTES("c")));
        /* Redeliveries keep their order, so "a" cannot follow "c". */
        CHECK(!dedup_window_match_content(&dedup, TEXT("in"), BYTES("a")));
    }
    dedup_window_free(&dedup);
}

/* The hashes are stored in journals. If they changed, an input redelivered after an upgrade would be processed
 * twice. */
TEST(serialized_hashes_are_stable_across_versions)
{
    static const char *const payloads[] = {"", "1", "{\"a\":1}", "{\"seq\":12}",
                                           "{\"event_type\":\"Reading\",\"celsius\":71.5}"};
    static const uint64_t hashes[] = {UINT64_C(0x954f2af8531c0001), UINT64_C(0x09fe7d8238aa0002),
                                      UINT64_C(0x1dbf8dc163d60003), UINT64_C(0x7aa5957549a80004),
                                      UINT64_C(0x70442ae79c5d0005)};
    OWNED(bytes_buffer) written = {0};
    struct dedup_window dedup = {0};
    bytes_buffer_append(&written, &(uint32_t){ARRAY_COUNT(hashes)}, sizeof(uint32_t));
    bytes_buffer_append(&written, hashes, sizeof hashes);
    struct bytes in = bytes_buffer_view(&written);
    CHECK(dedup_window_read(&dedup, &in));
    for (uint16_t i = 0; i < ARRAY_COUNT(payloads); i++)
        CHECK(dedup_window_check_and_add(&dedup, (uint16_t)(i + 1), TEXT("plant/7"),
                                         bytes_of(payloads[i], strlen(payloads[i])), true));
    dedup_window_free(&dedup);
}
