/* Fuzzes a standby with a corrupted replication stream, which is also what a journal contains. The standby must either
 * refuse the stream or keep a state from which it can write a snapshot.
 *
 * The target builds a valid log, in which a pipeline is edited and then joins a shared feed. The first input byte
 * selects the size of the pieces in which the log arrives. Each further group of four bytes overwrites one byte of a
 * record. Checksums are then recomputed, because they would hide the validation behind them. */
#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/replication/standby.h"
#include "worker/runtime/feed/feed.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/input/input_queue.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/state/copy_program.h"

#define START_MS UINT64_C(1772359203123)
#define PROGRAM \
    "stream In = A.from(mq, topic: \"in/#\")\n" \
    "stream Sum = In.partition_by(k).aggregate(k, s: sum(v)).to(mq, topic: \"sum\", qos: 2)\n" \
    "stream Last = In.partition_by(k).debounce(1s).to(hook)\n" \
    "stream Beat = timer(5s).to(mq, topic: \"beat\")\n"
#define EDITED_PROGRAM \
    "stream In = A.from(mq, topic: \"in/+\")\n" \
    "stream Sum = In.partition_by(k).aggregate(k, n: count(), s: sum(v)).to(mq, topic: \"sum\", qos: 2)\n"
#define CARRIER_PROGRAM "stream In0 = Input.from(mq, topic: \"in/+\")\n"
#define MEMBER_PROGRAM EDITED_PROGRAM "stream Hot = In.partition_by(k).alarm(when: v > 2).to(mq, topic: \"hot\")\n"
#define RECORDS_MAX 32u

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void write_program(struct bytes_buffer *out, const char *id, struct run_feed feed, const char *source)
{
    static const struct named_text host = {"host", "127.0.0.1"}, url = {"url", "http://127.0.0.1/"};
    static const struct connector_def connectors[] = {{"mq", "mqtt", &host, 1}, {"hook", "http", &url, 1}};
    struct run_assignment assignment = {.pipeline_id = id,
                                        .group = "g",
                                        .name = "p",
                                        .epoch = 1,
                                        .replicas = feed.id == NULL ? 2 : 1,
                                        .partition_key = feed.id == NULL ? "k" : NULL,
                                        .feed = feed,
                                        .source = source,
                                        .connectors = connectors,
                                        .connectors_count = 2};
    struct runner_spec spec = {.spec = &assignment, .worker_id = "w", .is_replay = true};
    struct runner *runner;
    OWNED(text_builder) why = {0};
    INVARIANT(runner_create_inheriting(&runner, &spec, &why) == 0);
    copy_program_write(&runner->assignment, spec, runner->sessions);
    mem_replace(&runner->replication->pipeline_id, "p1"); /* A member uses the log of its carrier. */
    copy_program_store(runner);
    bytes_buffer_append(out, member_program(runner->member)->data, member_program(runner->member)->length);
    runner_free(runner);
}

static struct feed *create_standby(void)
{
    struct runner_spec environment = {.worker_id = "w"};
    struct feed *feed = NULL;
    OWNED(text_builder) why = {0};
    OWNED(bytes_buffer) program = {0};
    write_program(&program, "p1", (struct run_feed){0}, PROGRAM);
    INVARIANT(feed_create_replay(&feed, environment, bytes_buffer_view(&program), &why) == 0);
    standby_start(&feed->replication);
    return feed;
}

static void append_edit(struct bytes_buffer *log, uint16_t member, struct run_feed feed, const char *source)
{
    OWNED(bytes_buffer) program = {0};
    write_program(&program, member == 0 ? "p1" : "m1", feed, source);
    input_record_write(log, &(struct input_record){.kind = INPUT_PROGRAM,
                                                   .member = member,
                                                   .subscription = PROGRAM_KEEPS_STATE,
                                                   .payload = bytes_buffer_view(&program)});
    input_record_write(log, &(struct input_record){.kind = INPUT_CONVERTED, .member = member});
}

/* The member starts behind, processes a retained message and its backlog, and is then deleted. */
static void append_shared_feed(struct bytes_buffer *log, uint64_t now_ms)
{
    static const char event[] = "{\"k\":1,\"v\":2.5}";
    OWNED(bytes_buffer) retained = {0};
    struct bytes payload = bytes_of(event, sizeof event - 1);
    input_record_write(&retained,
                       &(struct input_record){.kind = INPUT_RETAINED, .topic = TEXT("in/b"), .payload = payload});
    append_edit(log, 0, (struct run_feed){.id = "p1"}, CARRIER_PROGRAM);
    input_record_write(
        log,
        &(struct input_record){
            .kind = INPUT_MEMBER, .member = 1, .subscription = MEMBER_ADDED, .number = now_ms, .topic = TEXT("m1")});
    append_edit(log, 1, (struct run_feed){.id = "p1"}, MEMBER_PROGRAM);
    const struct input_record records[] = {
        {.kind = INPUT_MEMBER, .member = 2, .subscription = MEMBER_ADDED, .number = now_ms, .topic = TEXT("m2")},
        {.kind = INPUT_MEMBER, .member = 1, .subscription = MEMBER_MISSED_UPDATES, .number = 1},
        {.kind = INPUT_MEMBER, .member = 1, .subscription = MEMBER_RETAINED, .payload = bytes_buffer_view(&retained)},
        {.kind = INPUT_MEMBER, .member = 1, .subscription = MEMBER_FETCHED, .payload = bytes_of("in/+\n", 5)},
        {.kind = INPUT_MESSAGE, .number = now_ms, .position.offset = 2, .topic = TEXT("in/a"), .payload = payload},
        {.kind = INPUT_CLOCK, .is_broadcast = true, .number = now_ms + 1},
        {.kind = INPUT_RETAINED, .member = 1, .number = now_ms},
        {.kind = INPUT_NEXT, .member = 1, .subscription = 1, .number = 2},
        {.kind = INPUT_ALARM_REMOVED,
         .member = 1,
         .number = now_ms + 2,
         .topic = TEXT("Hot"),
         .payload = bytes_of("1", 1)},
        {.kind = INPUT_MESSAGE, .number = now_ms + 3, .position.offset = 3, .topic = TEXT("in/a"), .payload = payload},
        {.kind = INPUT_DISCARD, .channel = INPUT_QUEUE_INDEX, .number = 1},
        {.kind = INPUT_MEMBER, .member = 1, .subscription = MEMBER_DELETED, .number = now_ms + 4},
        {.kind = INPUT_MEMBER, .member = 2, .subscription = MEMBER_REMOVED},
    };
    for (size_t i = 0; i < ARRAY_COUNT(records); i++) input_record_write(log, &records[i]);
}

static void append_inputs(struct bytes_buffer *log, uint64_t now_ms)
{
    static const char event[] = "{\"k\":1,\"v\":2.5}";
    struct bytes payload = bytes_of(event, sizeof event - 1);
    struct state_version version = {1, 2};
    const struct input_record records[] = {
        {.kind = INPUT_VERSION, .topic = state_version_encode(&version)},
        {.kind = INPUT_EVENT, .number = now_ms, .topic = TEXT("A"), .payload = payload},
        {.kind = INPUT_CLOCK, .number = now_ms + 6000},
        {.kind = INPUT_MESSAGE,
         .number = now_ms + 6000,
         .position.offset = 1,
         .topic = TEXT("in/a"),
         .payload = payload},
        {.kind = INPUT_SETTLED, .number = 1},
        {.kind = INPUT_ACKS_CONFIRMED, .number = 1},
        {.kind = INPUT_RESTART, .number = now_ms + 7000},
        {.kind = INPUT_LISTENING, .number = now_ms + 8000, .subscription = PIPELINE_QUIET},
        {.kind = INPUT_CLOCK_STEP, .number = now_ms, .position.offset = now_ms + 9000},
        {.kind = INPUT_HASH},
        {.kind = INPUT_PING},
    };
    for (size_t i = 0; i < ARRAY_COUNT(records); i++) input_record_write(log, &records[i]);
}

static int apply(struct feed *standby, struct bytes log, size_t piece_bytes)
{
    OWNED(text_builder) why = {0};
    struct bytes piece;
    uint64_t applied;
    int rc = 0;
    while (rc == 0 && log.length > 0 && bytes_cut(&log, piece_bytes < log.length ? piece_bytes : log.length, &piece))
        rc = standby_apply(&standby->replication, piece, &applied, &why);
    INVARIANT((rc == 0) == (why.length == 0));
    return rc;
}

/* Returns a log whose snapshot has state and undelivered outputs. It is built once. */
static struct bytes valid_log(void)
{
    static struct bytes_buffer log;
    if (log.length > 0) return bytes_buffer_view(&log);
    log_configure(&(struct log_options){.level = LOG_ERROR, .node = "w", .fd = 2});
    struct feed *feed = create_standby();
    for (uint64_t round = 0; round < 2; round++) {
        log.length = 0;
        replication_write_snapshot(&feed->replication, &log);
        append_inputs(&log, START_MS + 6000 * round);
        INVARIANT(apply(feed, bytes_buffer_view(&log), SIZE_MAX) == 0);
    }
    feed_discard(feed);
    append_edit(&log, 0, (struct run_feed){0}, EDITED_PROGRAM);
    append_shared_feed(&log, START_MS + 20000);
    return bytes_buffer_view(&log);
}

/* Each edit consists of a record number, a 16-bit offset and a value. */
static void append_corrupted(struct bytes_buffer *out, struct bytes content, uint8_t number, struct bytes edits)
{
    uint8_t edit[4];
    size_t begin = out->length;
    bytes_buffer_append(out, content.data, content.length);
    while (bytes_take(&edits, edit, sizeof edit))
        if (edit[0] % RECORDS_MAX == number)
            out->data[begin + (size_t)(edit[1] | edit[2] << 8) % content.length] = edit[3];
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    OWNED(bytes_buffer) log = {0};
    struct bytes rest = valid_log(), edits = bytes_of(data, size);
    struct input_record record;
    uint8_t piece_bytes = 0, number = 0;
    (void)bytes_take(&edits, &piece_bytes, 1);
    for (const uint8_t *at = rest.data; input_record_read(&rest, &record) == INPUT_FOUND; at = rest.data) {
        size_t begin = log.length, checksums = record.kind == INPUT_STATE ? 2 : 1;
        append_corrupted(&log, bytes_of(at, (size_t)(rest.data - at) - checksums * BYTES_CRC_BYTES), number++, edits);
        if (record.kind == INPUT_STATE) bytes_buffer_append_crc(&log, begin + (size_t)(record.payload.data - at));
        bytes_buffer_append_crc(&log, begin);
    }
    INVARIANT(number <= RECORDS_MAX);
    struct feed *standby = create_standby();
    INVARIANT(apply(standby, bytes_buffer_view(&log), 1 + 8 * (size_t)piece_bytes) == 0 || edits.length >= 4);
    if (standby_unusable_reason(&standby->replication) == NULL) replication_write_snapshot(&standby->replication, &log);
    feed_discard(standby);
    return 0;
}
