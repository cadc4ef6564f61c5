/* Parses arbitrary bytes as a history, and replays its records. The records must survive a round trip, and must not
 * depend on how the stream is split into pieces. */
#include "common/history/replay.h"
#include "common/vpl/program/program.h"

#define PERIOD_MS_MAX 600000u /* A replay fires every timer, so it would take too long for a longer period. */
#define PIECE_BYTES 7u

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define CONNECTOR "connector mq = mqtt(host: \"h\")\n"
static const char *const sources[] = {
    CONNECTOR "stream Limits = Limit.from(mq, topic: \"limit/+\")\n"
              "stream In = Level.from(mq, topic: \"level/+\")\n"
              "stream Each = In.lookup(Limits, tank).emit(v, high: Limits.high, site: header(\"site\"))\n"
              "stream High = In.partition_by(tank).alarm(when: v > 80, for: 1s)\n"
              "stream Quiet = In.partition_by(tank).debounce(1s)\n",

    CONNECTOR "stream Timed = Reading.from(mq, topic: \"timed\", time: ts, allowed_lateness: 0s, idle: "
              "null).window(1s).aggregate(n: count())\n",
};

struct reader {
    struct history_parser parser;
    struct history_replay replay;
    struct bytes expected; /* The part of the input that no record has matched yet. */
};

static bool on_record(void *self, const struct history_record *record)
{
    OWNED(bytes_buffer) encoded = {0};
    struct reader *reader = self;
    struct bytes original;
    uint64_t end_ms = reader->parser.since_ms + PERIOD_MS_MAX;
    history_record_write(&encoded, record);
    INVARIANT(bytes_cut(&reader->expected, encoded.length, &original));
    INVARIANT(memcmp(original.data, encoded.data, encoded.length) == 0);
    bool has_own_time = record->kind == HISTORY_CLOCK_STEP || record->kind == HISTORY_OUTAGE;
    if (record->time_ms > end_ms || (has_own_time && record->number > end_ms)) return false;
    return history_replay_apply(&reader->replay, record) == 0;
}

static void on_output(void *self UNUSED, const struct pipeline_output *output UNUSED)
{
}

/* Returns the number of bytes that follow the last record. */
static size_t replay(const struct program *program, struct bytes in, size_t piece_bytes)
{
    struct diag_list why = {0};
    struct pipeline *pipeline;
    struct pipeline_options options = {.on_output = on_output, .has_virtual_clock = true};
    struct reader reader = {.parser = {.on_record = on_record, .self = &reader}, .expected = in};
    struct bytes piece;
    INVARIANT(pipeline_create(&pipeline, program, &options, &why) == 0);
    history_replay_init(&reader.replay, pipeline, program, NULL, NULL);
    while (in.length > 0 && bytes_cut(&in, in.length < piece_bytes ? in.length : piece_bytes, &piece))
        if (history_parser_feed(&reader.parser, piece) != 0) break;
    history_parser_free(&reader.parser);
    history_replay_free(&reader.replay);
    pipeline_free(pipeline);
    diag_list_free(&why);
    return reader.expected.length;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct program *programs[ARRAY_COUNT(sources)];
    struct vpl_options options = {.mode = VPL_SIMULATE};
    struct bytes in = bytes_of(data, size);
    for (size_t i = 0; i < ARRAY_COUNT(sources); i++) {
        struct diag_list why = {0};
        if (programs[i] == NULL) INVARIANT(vpl_compile(&programs[i], text_of(sources[i]), &options, &why) == 0);
        diag_list_free(&why);
        INVARIANT(replay(programs[i], in, size) == replay(programs[i], in, PIECE_BYTES));
    }
    return 0;
}
