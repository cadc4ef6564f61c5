/* Detects gaps in sequence numbers by tracking the highest number seen on each topic. */
#include "common/engine/diagnose/gap_watch.h"

#include "common/base/limits.h"
#include "common/base/mem.h"

struct gap_stream {
    uint64_t highest;
    uint64_t restart_number; /* The previous input's number (0 or 1). Valid only if `may_be_restart` is set. */
    bool may_be_restart;
};

static uint64_t record_higher(struct gap_watch *watch, struct gap_stream *stream, uint64_t number)
{
    uint64_t missing = number - stream->highest - 1;
    watch->counts.repeated += stream->may_be_restart;
    stream->highest = number;
    stream->may_be_restart = false;
    if (missing > GAP_MAX) {
        watch->counts.restarts++;
        return 0;
    }
    watch->counts.missing += missing;
    return missing;
}
/* Handles a number that does not exceed the highest one. The input is a duplicate unless it is part of a restart. */
static void record_not_higher(struct gap_watch *watch, struct gap_stream *stream, uint64_t number, bool is_redelivery)
{
    if (!is_redelivery && stream->may_be_restart && number == stream->restart_number + 1) {
        watch->counts.restarts++;
        stream->highest = number;
        stream->may_be_restart = false;
        return;
    }
    /* The previous input turned out to be a duplicate, not a restart. */
    watch->counts.repeated += stream->may_be_restart;
    stream->may_be_restart = !is_redelivery && number <= 1 && stream->highest > number;
    watch->counts.repeated += !is_redelivery && !stream->may_be_restart;
    stream->restart_number = number;
}
uint64_t gap_watch_record(struct gap_watch *watch, struct text topic, uint64_t number, bool is_redelivery)
{
    struct gap_stream *stream = map_get(&watch->streams, topic);
    if (stream == NULL && watch->streams.count >= LIMIT_SEQUENCE_TOPICS_MAX) {
        watch->counts.unnumbered++;
        return 0;
    }
    if (stream == NULL) {
        stream = mem_zalloc(sizeof *stream);
        stream->highest = number;
        (void)map_put(&watch->streams, topic, stream);
        return 0;
    }
    if (number > stream->highest) return record_higher(watch, stream, number);
    record_not_higher(watch, stream, number, is_redelivery);
    return 0;
}
void gap_watch_free(struct gap_watch *watch)
{
    MAP_EACH (at, &watch->streams) free(at->value);
    map_free(&watch->streams);
}
