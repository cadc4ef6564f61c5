/* What comes again is known by its packet id and its content. */
#include "tests/unit/test.h"
#include "worker/host/recent.h"

#define BYTES(text) bytes_of(text, sizeof(text) - 1)

static bool take(struct recent *recent, uint16_t id, const char *payload, bool is_duplicate)
{
    return recent_take(recent, id, TEXT("in"), bytes_of(payload, strlen(payload)), is_duplicate);
}
TEST(an_input_that_comes_again_is_known)
{
    struct recent recent = { 0 };
    CHECK(!take(&recent, 1, "a", true));                     /* it never came */
    CHECK(!take(&recent, 1, "a", false));                    /* the broker says that it is another one */
    CHECK(take(&recent, 1, "a", true) && take(&recent, 1, "a", true));
    CHECK(!take(&recent, 2, "a", true));
    CHECK(!take(&recent, 1, "b", true));                     /* of this one only the repetition came */
    CHECK(!take(&recent, 1, "a", true));                     /* the newest with an id counts */
    recent_free(&recent);
}
/* As many as there are packet ids can be under way, and come again in their order or not at all. */
TEST(all_that_can_be_under_way_is_known_also_after_a_move)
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
/* Many brokers use small packet ids again and again, and events may be equal: one that never came must not be taken for one that is done. */
TEST(what_the_broker_knows_to_be_acknowledged_is_forgotten)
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
/* RabbitMQ numbers anew what it sends again. Equal events count twice rather than never. */
TEST(on_the_next_connection_an_input_is_known_by_its_content)
{
    struct recent recent = { 0 };
    const char *const first[] = { "a", "b", "x", "x", "c" };
    recent_on_connected(&recent);
    for (uint16_t id = 1; id <= ARRAY_COUNT(first); id++) CHECK(!take(&recent, id, first[id - 1], false));
    CHECK(!recent_came_before(&recent, TEXT("in"), BYTES("b")));           /* on this one */
    for (int connection = 0; connection < 2; connection++) {
        recent_on_connected(&recent);
        CHECK(!recent_came_before(&recent, TEXT("in"), BYTES("x")) && !recent_came_before(&recent, TEXT("other"), BYTES("b")));
        CHECK(recent_came_before(&recent, TEXT("in"), BYTES("b")) && recent_came_before(&recent, TEXT("in"), BYTES("x")));
        CHECK(recent_came_before(&recent, TEXT("in"), BYTES("x")) && !recent_came_before(&recent, TEXT("in"), BYTES("x")));
        CHECK(recent_came_before(&recent, TEXT("in"), BYTES("c")) && !recent_came_before(&recent, TEXT("in"), BYTES("c")));
        CHECK(!recent_came_before(&recent, TEXT("in"), BYTES("a")));       /* they come in their order */
    }
    recent_free(&recent);
}

/* Else an input that comes again after an upgrade would count twice. */
TEST(inputs_are_known_by_what_the_first_release_wrote_into_its_journal)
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
