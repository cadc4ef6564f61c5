/* Tests how a standby applies replicated records and buffers outputs. The tests in tests/api cover replication between
 * real workers. */
#include "tests/unit/test.h"
#include "worker/host/follower.h"
#include "worker/host/input_log.h"

#define THREES "stream Threes = Ev.from(mq, topic: \"in\").window(3).aggregate(sum: sum(n)).to(mq, topic: \"out\")"
#define PROGRAM "stream Twos = Ev.from(mq, topic: \"in\").window(2).aggregate(sum: sum(n)).to(mq, topic: \"out\")"

static struct instance *make(const char *source)
{
    static const struct named_text params[] = { { "host", "127.0.0.1" } };
    static const struct connector_def mq = { .name = "mq", .type = "mqtt", .params = params, .params_count = 1 };
    struct run_assignment assignment = { .pipeline_id = "p1", .group = "g", .name = "p", .epoch = 1, .source = source, .connectors = &mq,
                                         .connectors_count = 1 };
    struct instance_spec spec = { .spec = &assignment, .worker_id = "w", .workdir = "." };
    struct instance *instance = NULL;
    OWNED(text_builder) why = { 0 };
    INVARIANT(instance_create(&instance, &spec, &why) == 0);
    return instance;
}
static struct input_record message(uint16_t id, const char *payload)
{
    return (struct input_record){ .kind = INPUT_MESSAGE, .packet_id = id, .number = 1000 + id, .topic = TEXT("in"),
                                   .payload = bytes_of(payload, strlen(payload)) };
}
static struct input_record settled(uint64_t outputs)
{
    return (struct input_record){ .kind = INPUT_SETTLED, .number = outputs };
}
static void begin(struct instance *follower, const struct instance *running)
{
    OWNED(bytes_buffer) record = { 0 };
    OWNED(text_builder) why = { 0 };
    uint64_t known = 0;
    instance_start_following(follower);
    following_begin(running, &record);
    for (size_t at = 0; at < record.length; at++) { /* Deliver the snapshot one byte at a time. */
        CHECK_INT(known, 0);
        CHECK_INT(instance_follow(follower, bytes_of(record.data + at, 1), &known, &why), 0);
    }
    CHECK_INT(known, 1);
}
static int tell(struct instance *follower, struct input_record record, uint64_t *known)
{
    OWNED(bytes_buffer) bytes = { 0 };
    OWNED(text_builder) why = { 0 };
    input_record_write(&bytes, &record);
    int rc = instance_follow(follower, bytes_buffer_view(&bytes), known, &why);
    INVARIANT((rc == 0) == (why.length == 0));
    return rc;
}
static void check_kept(const struct instance *instance, const char *expected)
{
    OWNED(text_builder) found = { 0 };
    struct text connector;
    struct connection_publication publication;
    for (struct bytes left = following_kept(instance, 0); owed_read(&left, &connector, &publication);)
        text_append_format(&found, "%.*s ", (int)publication.payload.length, (const char *)publication.payload.data);
    CHECK_STR(text_builder_cstr(&found), expected);
}

TEST(standby_buffers_outputs_until_their_delivery_is_confirmed)
{
    struct instance *running = make(PROGRAM), *follower = make(PROGRAM);
    uint64_t known;
    begin(follower, running);
    for (uint16_t i = 1; i <= 7; i++) CHECK_INT(tell(follower, message(i, "{\"n\":1}"), &known), 0);
    CHECK_INT(known, 8);
    CHECK_INT(tell(follower, settled(2), &known), 0);
    CHECK_INT(tell(follower, message(8, "{\"n\":2}"), &known), 0);
    CHECK(pipeline_has_state(follower->pipeline) == false);
    check_kept(follower, "{\"event_type\":\"Twos\",\"timestamp\":\"1970-01-01T00:00:01.006Z\",\"sum\":2} "
                         "{\"event_type\":\"Twos\",\"timestamp\":\"1970-01-01T00:00:01.008Z\",\"sum\":3} ");
    instance_free(running);
    instance_free(follower);
}

TEST(new_snapshot_replaces_the_standby_state)
{
    struct instance *running = make(PROGRAM), *follower = make(PROGRAM);
    uint64_t known;
    begin(follower, running);
    for (uint16_t i = 1; i <= 3; i++) CHECK_INT(tell(follower, message(i, "{\"n\":1}"), &known), 0);
    CHECK(pipeline_has_state(follower->pipeline));
    begin(follower, running);
    CHECK(!pipeline_has_state(follower->pipeline));
    check_kept(follower, "");
    instance_free(running);
    instance_free(follower);
}

TEST(standby_rejects_invalid_records_and_foreign_snapshots)
{
    struct instance *running = make(PROGRAM), *other = make(THREES);
    struct instance *follower = make(PROGRAM);
    struct pipeline_result result;
    OWNED(bytes_buffer) state = { 0 };
    OWNED(text_builder) why = { 0 };
    uint64_t known;
    instance_start_following(follower);
    /* An input record must not precede the snapshot. */
    CHECK_INT(tell(follower, message(1, "{\"n\":1}"), &known), ERR_PROTOCOL);
    pipeline_input(other->pipeline, 0, TEXT("in"), bytes_of("{\"n\":1}", 7), 1, &result);
    following_begin(other, &state);
    CHECK_INT(instance_follow(follower, bytes_buffer_view(&state), &known, &why), ERR_CONFLICT);
    begin(follower, running);
    struct input_record elsewhere = message(1, "{\"n\":1}");
    elsewhere.lane = 7;
    CHECK_INT(tell(follower, elsewhere, &known), ERR_PROTOCOL);
    instance_free(running);
    instance_free(other);
    instance_free(follower);
}

TEST(truncated_and_oversized_records_are_detected)
{
    OWNED(bytes_buffer) bytes = { 0 };
    struct input_record record = message(1, "{}"), read;
    input_record_write(&bytes, &record);
    struct bytes rest = bytes_buffer_view(&bytes);
    CHECK(input_record_read(&rest, &read) == INPUT_FOUND && rest.length == 0 && read.packet_id == 1 && text_is(read.topic, "in"));
    for (size_t length = 0; length < bytes.length; length++) {
        rest = bytes_of(bytes.data, length);
        CHECK(input_record_read(&rest, &read) == INPUT_INCOMPLETE && rest.length == length);
    }
    memset(bytes.data + 8, 0xFF, 8); /* Corrupt the topic and payload lengths. */
    rest = bytes_buffer_view(&bytes);
    CHECK(input_record_read(&rest, &read) == INPUT_BROKEN);
}
