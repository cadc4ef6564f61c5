/* Tests the dedup window, which recognizes redelivered inputs by packet id and content. */
#include "tests/unit/test.h"
#include "worker/host/recent.h"

#define BYTES(text) bytes_of(text, sizeof(text) - 1)

static bool take(struct recent *recent, uint16_t id, const char *payload, bool is_duplicate)
{
    return recent_take(recent, id, TEXT("in"), bytes_of(payload, strlen(payload)), is_duplicate);
}
TEST(redelivered_input_is_detected)
{
    struct recent recent = { 0 };
    CHECK(!take(&recent, 1, "a", true)); /* The DUP flag is set, but the original was never received. */
    CHECK(!take(&recent, 1, "a", false)); /* Without the DUP flag, this is a new message. */
    CHECK(take(&recent, 1, "a", true) && take(&recent, 1, "a", true));
    CHECK(!take(&recent, 2, "a", true));
    /* Different content means a different message, whose first delivery was lost. */
    CHECK(!take(&recent, 1, "b", true));
    CHECK(!take(&recent, 1, "a", true)); /* Only the newest input with a given packet id is compared. */
    recent_free(&recent);
}
/* Every packet id can be in flight at once. The broker redelivers inputs in their original order. */
TEST(full_window_survives_serialization)
{
    struct recent recent = { 0 }, next = { 0 };
    struct bytes_buffer bytes = { 0 };
    for (unsigned id = 1; id <= UINT16_MAX; id++) CHECK(!take(&recent, (uint16_t)id, "x", false));
    recent_write(&recent, &bytes);
    struct bytes in = bytes_buffer_view(&bytes);
    CHECK(recent_read(&next, &in) && in.length == 0);
    for (unsigned id = 1; id <= UINT16_MAX; id++) CHECK(take(&next, (uint16_t)id, "x", true));
    CHECK(take(&next, 700, "x", true) && take(&next, 9, "x", true) && !take(&next, 10, "y", true));
    in = bytes_of(bytes.data, bytes.length - 1);
    CHECK(!recent_read(&next, &in));
    bytes_buffer_free(&bytes);
    recent_free(&recent);
    recent_free(&next);
}
/* Many brokers reuse small packet ids, and events can be identical. Confirmed inputs must be removed so that a new
 * event is not mistaken for a duplicate. */
TEST(inputs_with_confirmed_acks_are_removed)
{
    struct recent recent = { 0 };
    for (unsigned id = 1; id <= 6000; id++) CHECK(!take(&recent, (uint16_t)id, "x", false));
    recent_forget(&recent, 2);
    CHECK(take(&recent, 5999, "x", true) && take(&recent, 6000, "x", true));
    CHECK(!take(&recent, 5998, "x", true) && take(&recent, 5998, "x", true));
    recent_forget(&recent, 9);
    CHECK(take(&recent, 6000, "x", true));
    recent_forget(&recent, 0);
    CHECK(!take(&recent, 6000, "x", true));
    recent_free(&recent);
}
/* RabbitMQ assigns new packet ids to redelivered messages. If a match by content is ambiguous, the event is processed
 * again rather than dropped. */
TEST(inputs_are_matched_by_content_after_a_reconnect)
{
    struct recent recent = { 0 };
    const char *const first[] = { "a", "b", "x", "x", "c" };
    recent_on_connected(&recent);
    for (uint16_t id = 1; id <= ARRAY_COUNT(first); id++) CHECK(!take(&recent, id, first[id - 1], false));
    /* Inputs of the current connection are not matched by content. */
    CHECK(!recent_came_before(&recent, TEXT("in"), BYTES("b")));
    for (int connection = 0; connection < 2; connection++) {
        recent_on_connected(&recent);
        CHECK(!recent_came_before(&recent, TEXT("in"), BYTES("x")) && !recent_came_before(&recent, TEXT("other"), BYTES("b")));
        CHECK(recent_came_before(&recent, TEXT("in"), BYTES("b")) && recent_came_before(&recent, TEXT("in"), BYTES("x")));
        CHECK(recent_came_before(&recent, TEXT("in"), BYTES("x")) && !recent_came_before(&recent, TEXT("in"), BYTES("x")));
        CHECK(recent_came_before(&recent, TEXT("in"), BYTES("c")) && !recent_came_before(&recent, TEXT("in"), BYTES("c")));
        /* Redeliveries keep their order, so "a" cannot follow "c". */
        CHECK(!recent_came_before(&recent, TEXT("in"), BYTES("a")));
    }
    recent_free(&recent);
}

/* The hashes are stored in journals. If they changed, an input redelivered after an upgrade would be processed
 * twice. */
TEST(serialized_hashes_are_stable_across_versions)
{
    static const char *const payloads[] = { "", "1", "{\"a\":1}", "{\"seq\":12}", "{\"event_type\":\"Reading\",\"celsius\":71.5}" };
    static const uint64_t marks[] = { UINT64_C(0x954f2af8531c0001), UINT64_C(0x09fe7d8238aa0002), UINT64_C(0x1dbf8dc163d60003),
                                      UINT64_C(0x7aa5957549a80004), UINT64_C(0x70442ae79c5d0005) };
    OWNED(bytes_buffer) written = { 0 };
    struct recent recent = { 0 };
    bytes_buffer_append(&written, &(uint32_t){ ARRAY_COUNT(marks) }, sizeof(uint32_t));
    bytes_buffer_append(&written, marks, sizeof marks);
    struct bytes in = bytes_buffer_view(&written);
    CHECK(recent_read(&recent, &in));
    for (uint16_t i = 0; i < ARRAY_COUNT(payloads); i++)
        CHECK(recent_take(&recent, (uint16_t)(i + 1), TEXT("plant/7"), bytes_of(payloads[i], strlen(payloads[i])), true));
    recent_free(&recent);
}
