/* Tests how a standby applies replicated records and buffers outputs. The tests in tests/api cover replication between
 * real workers. */
#include "tests/unit/test.h"
#include "worker/buffer/queue.h"
#include "worker/replication/standby.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/output/deferred.h"
#include "worker/runtime/output/output_queue.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/sessions/channel.h"

#define THREES "stream Threes = Ev.from(mq, topic: \"in\").window(3).aggregate(sum: sum(n)).to(mq, topic: \"out\")"
#define PROGRAM "stream Twos = Ev.from(mq, topic: \"in\").window(2).aggregate(sum: sum(n)).to(mq, topic: \"out\")"

static struct runner *create_runner(const char *source)
{
    static const struct named_text params[] = {{"host", "127.0.0.1"}};
    static const struct connector_def mq = {.name = "mq", .type = "mqtt", .params = params, .params_count = 1};
    struct run_assignment assignment = {.pipeline_id = "p1",
                                        .group = "g",
                                        .name = "p",
                                        .epoch = 1,
                                        .source = source,
                                        .connectors = &mq,
                                        .connectors_count = 1};
    struct runner_spec spec = {.spec = &assignment, .worker_id = "w"};
    struct runner *runner = NULL;
    OWNED(text_builder) why = {0};
    INVARIANT(runner_create(&runner, &spec, &why) == 0);
    return runner;
}
static struct input_record message(uint16_t id, const char *payload)
{
    return (struct input_record){.kind = INPUT_MESSAGE,
                                 .position.offset = id,
                                 .number = 1000 + id,
                                 .topic = TEXT("in"),
                                 .payload = bytes_of(payload, strlen(payload))};
}
static struct input_record settled(uint64_t outputs)
{
    return (struct input_record){.kind = INPUT_SETTLED, .number = outputs};
}
static void send_snapshot(struct runner *standby, const struct runner *primary)
{
    OWNED(bytes_buffer) record = {0};
    OWNED(text_builder) why = {0};
    uint64_t applied = 0;
    standby_start(standby->replication);
    replication_write_snapshot(primary->replication, &record);
    for (size_t at = 0; at < record.length; at++) { /* Deliver the snapshot one byte at a time. */
        CHECK_INT(applied, 0);
        CHECK_INT(standby_apply(standby->replication, bytes_of(record.data + at, 1), &applied, &why), 0);
    }
    CHECK_INT(applied, 1);
}
static int replicate(struct runner *standby, struct input_record record, uint64_t *applied)
{
    OWNED(bytes_buffer) bytes = {0};
    OWNED(text_builder) why = {0};
    input_record_write(&bytes, &record);
    int rc = standby_apply(standby->replication, bytes_buffer_view(&bytes), applied, &why);
    INVARIANT((rc == 0) == (why.length == 0));
    return rc;
}
static bool read_output(const struct runner *runner, uint64_t index, struct connection_publication *out)
{
    struct queue *records = &channel_queue(runner->channels[0])->records;
    struct queue_record record;
    return index < records->count && queue_read(records, index, &record) == 0 &&
           pending_output_read(&record.content, out);
}
static void check_buffered_outputs(const struct runner *runner, const char *expected)
{
    OWNED(text_builder) found = {0};
    struct connection_publication publication;
    for (uint64_t i = 0; read_output(runner, i, &publication); i++)
        text_append_format(&found, "%.*s ", (int)publication.payload.length, (const char *)publication.payload.data);
    CHECK_STR(text_builder_cstr(&found), expected);
}

TEST(standby_buffers_outputs_until_their_delivery_is_confirmed)
{
    struct runner *primary = create_runner(PROGRAM), *standby = create_runner(PROGRAM);
    uint64_t applied;
    send_snapshot(standby, primary);
    for (uint16_t i = 1; i <= 7; i++) CHECK_INT(replicate(standby, message(i, "{\"n\":1}"), &applied), 0);
    CHECK_INT(applied, 8);
    CHECK_INT(replicate(standby, settled(2), &applied), 0);
    CHECK_INT(replicate(standby, message(8, "{\"n\":2}"), &applied), 0);
    CHECK(pipeline_has_state(standby->pipeline) == false);
    check_buffered_outputs(standby, "{\"event_type\":\"Twos\",\"timestamp\":\"1970-01-01T00:00:01.006Z\",\"sum\":2} "
                                    "{\"event_type\":\"Twos\",\"timestamp\":\"1970-01-01T00:00:01.008Z\",\"sum\":3} ");
    runner_free(primary);
    runner_free(standby);
}

TEST(outputs_keep_their_numbers_if_the_writer_of_the_log_had_more_of_them)
{
    struct runner *primary = create_runner(PROGRAM), *standby = create_runner(PROGRAM);
    struct connection_publication output;
    uint64_t applied;
    send_snapshot(standby, primary);
    for (uint16_t i = 1; i <= 2; i++) CHECK_INT(replicate(standby, message(i, "{\"n\":1}"), &applied), 0);
    CHECK_INT(replicate(standby, settled(3), &applied), 0);
    CHECK_INT(replicate(standby, (struct input_record){.kind = INPUT_DISCARD, .number = 2}, &applied), 0);
    for (uint16_t i = 3; i <= 4; i++) CHECK_INT(replicate(standby, message(i, "{\"n\":1}"), &applied), 0);
    CHECK_INT(channel_queue(standby->channels[0])->settled_number, 3);
    CHECK(read_output(standby, 0, &output) && output.id.count == 4);
    runner_free(primary);
    runner_free(standby);
}

TEST(standby_applies_no_input_until_its_own_conversion_has_finished)
{
    struct runner *primary = create_runner(PROGRAM), *standby = create_runner(PROGRAM);
    OWNED(text_builder) why = {0};
    uint64_t applied;
    send_snapshot(standby, primary);
    standby->member->is_converting = true;
    CHECK_INT(replicate(standby, (struct input_record){.kind = INPUT_CONVERTED, .number = 1}, &applied), 0);
    CHECK_INT(replicate(standby, message(1, "{\"n\":1}"), &applied), 0);
    CHECK(applied == 1 && !pipeline_has_state(standby->pipeline));
    standby->member->is_converting = false;
    CHECK_INT(standby_apply(standby->replication, (struct bytes){0}, &applied, &why), 0);
    CHECK(applied == 3 && pipeline_has_state(standby->pipeline));
    runner_free(primary);
    runner_free(standby);
}

TEST(unsent_outputs_wait_until_the_edit_is_committed)
{
    struct runner *empty = create_runner(PROGRAM), *runner = create_runner(PROGRAM);
    struct replication *replication = runner->replication;
    uint64_t applied;
    send_snapshot(runner, empty);
    for (uint16_t i = 1; i <= 6; i++) CHECK_INT(replicate(runner, message(i, "{\"n\":1}"), &applied), 0);
    standby_stop(replication);
    struct output_queue *queue = channel_queue(runner->channels[0]);
    queue->sent = 1;
    replication->journal = (void *)&applied; /* Effects are deferred if there is a journal, which is not accessed. */
    replication->grouping = GROUPING_ON;
    replication->records = 10;
    deferred_continue(runner);
    replication->journal = NULL;
    CHECK(deferred_release(runner->feed, 9) && queue->uncommitted == 2);
    CHECK(deferred_release(runner->feed, 10) && queue->uncommitted == 0);
    deferred_close(runner);
    runner_free(empty);
    runner_free(runner);
}

TEST(snapshot_preserves_pending_identities_and_continues_the_series)
{
    struct runner *primary = create_runner(PROGRAM), *standby = create_runner(PROGRAM);
    struct connection_publication output;
    char id[OUTPUT_ID_BYTES_MAX];
    uint64_t applied;
    send_snapshot(primary, standby);
    for (uint16_t i = 1; i <= 4; i++) {
        CHECK_INT(replicate(primary, message(i, "{\"n\":1}"), &applied), 0);
        if (i == 2)
            CHECK_INT(replicate(primary, (struct input_record){.kind = INPUT_SERIES, .number = 0xab}, &applied), 0);
    }
    send_snapshot(standby, primary);
    for (uint16_t i = 5; i <= 6; i++) CHECK_INT(replicate(standby, message(i, "{\"n\":1}"), &applied), 0);
    const char *expected[] = {"0000000000000000-1", "00000000000000ab-1", "00000000000000ab-2"};
    for (size_t i = 0; i < ARRAY_COUNT(expected); i++) {
        CHECK(read_output(standby, i, &output));
        CHECK_TEXT(output_id_format(output.id, id), expected[i]);
    }
    runner_free(primary);
    runner_free(standby);
}

TEST(new_snapshot_replaces_the_standby_state)
{
    struct runner *primary = create_runner(PROGRAM), *standby = create_runner(PROGRAM);
    uint64_t applied;
    send_snapshot(standby, primary);
    for (uint16_t i = 1; i <= 3; i++) CHECK_INT(replicate(standby, message(i, "{\"n\":1}"), &applied), 0);
    CHECK(pipeline_has_state(standby->pipeline));
    send_snapshot(standby, primary);
    CHECK(!pipeline_has_state(standby->pipeline));
    check_buffered_outputs(standby, "");
    runner_free(primary);
    runner_free(standby);
}

TEST(standby_rejects_invalid_records_and_foreign_snapshots)
{
    struct runner *primary = create_runner(PROGRAM), *other = create_runner(THREES);
    struct runner *standby = create_runner(PROGRAM);
    struct pipeline_result result;
    OWNED(bytes_buffer) state = {0};
    OWNED(text_builder) why = {0};
    uint64_t applied;
    standby_start(standby->replication);
    /* An input record must not precede the snapshot. */
    CHECK_INT(replicate(standby, message(1, "{\"n\":1}"), &applied), ERR_PROTOCOL);
    pipeline_input(other->pipeline, 0, TEXT("in"), bytes_of("{\"n\":1}", 7), 1, &result);
    replication_write_snapshot(other->replication, &state);
    CHECK_INT(standby_apply(standby->replication, bytes_buffer_view(&state), &applied, &why), ERR_CONFLICT);
    send_snapshot(standby, primary);
    struct input_record unknown_channel = message(1, "{\"n\":1}");
    unknown_channel.channel = 7;
    CHECK_INT(replicate(standby, unknown_channel, &applied), ERR_PROTOCOL);
    runner_free(primary);
    runner_free(other);
    runner_free(standby);
}

TEST(snapshot_counts_only_if_it_is_undamaged_and_has_all_undelivered_outputs)
{
    struct runner *primary = create_runner(PROGRAM), *standby = create_runner(PROGRAM);
    OWNED(bytes_buffer) snapshot = {0};
    OWNED(text_builder) why = {0};
    uint64_t applied;
    send_snapshot(primary, standby);
    for (uint16_t i = 1; i <= 3; i++) CHECK_INT(replicate(primary, message(i, "{\"n\":1}"), &applied), 0);
    replication_write_snapshot(primary->replication, &snapshot);
    for (size_t at = 0; at < snapshot.length; at++) {
        snapshot.data[at] ^= 1;
        standby_start(standby->replication);
        CHECK(standby_apply(standby->replication, bytes_buffer_view(&snapshot), &applied, &why) != 0 || applied == 0);
        CHECK(standby_unusable_reason(standby->replication) != NULL);
        snapshot.data[at] ^= 1;
    }
    send_snapshot(standby, primary);
    CHECK(runner_queued_outputs(standby) > 0);
    CHECK_INT(standby->replication->copy.version.index, 3);
    runner_free(primary);
    runner_free(standby);
}

TEST(a_step_of_0_6_0_to_just_before_1970_is_read_as_a_step_to_zero)
{
    OWNED(bytes_buffer) bytes = {0};
    struct input_record record = {.kind = INPUT_CLOCK_STEP, .position.offset = 5000, .number = (uint64_t)-899};
    input_record_write(&bytes, &record);
    struct bytes rest = bytes_buffer_view(&bytes);
    CHECK(input_record_read(&rest, &record) == INPUT_FOUND && record.number == 0);
}

TEST(truncated_and_oversized_records_are_detected)
{
    OWNED(bytes_buffer) bytes = {0};
    struct input_record record = message(1, "{}"), read;
    input_record_write(&bytes, &record);
    struct bytes rest = bytes_buffer_view(&bytes);
    CHECK(input_record_read(&rest, &read) == INPUT_FOUND && rest.length == 0 && read.position.offset == 1 &&
          text_is(read.topic, "in"));
    for (size_t length = 0; length < bytes.length; length++) {
        rest = bytes_of(bytes.data, length);
        CHECK(input_record_read(&rest, &read) == INPUT_INCOMPLETE && rest.length == length);
    }
    memset(bytes.data + 16, 0xFF, 8); /* Corrupt the topic and payload lengths. */
    rest = bytes_buffer_view(&bytes);
    CHECK(input_record_read(&rest, &read) == INPUT_CORRUPT);
}
