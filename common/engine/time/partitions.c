/* The progress and the idleness of partitions. */
#include "common/engine/time/partitions.h"

#include "common/base/mem.h"

#define DEFAULT_IDLE_MS 60000

#define EACH_PARTITION(name, log) \
    for (struct watermark_partition *name = (log)->items; name != NULL && name < (log)->items + (log)->count; name++)

static int64_t timeout_of(const struct watermark *w)
{
    return w->idle_ms > 0 ? w->idle_ms : DEFAULT_IDLE_MS;
}

static bool is_idle(const struct watermark *w, const struct watermark_partition *partition)
{
    return !partition->is_timed || (!partition->reported.has_lag && partition->silent_ms >= timeout_of(w));
}

static void find_slowest(const struct watermark *w, struct watermark_log *log)
{
    log->slowest = NULL;
    EACH_PARTITION (partition, log)
        if ((log->slowest == NULL || partition->newest_ms < log->slowest->newest_ms) && !is_idle(w, partition))
            log->slowest = partition;
}

/* ---- Events ---- */

/* With `idle`, only a newer event counts as activity, as it does for a whole connection. */
bool partitions_observe(struct pipeline *p, const struct source *source, int64_t time_ms)
{
    struct watermark_log *log = source->log;
    /* An injected event has no partition, and a message of a previous version has that of another connection. */
    if (source->route != p->matched.route || p->input.partition >= log->count) return false;
    struct watermark_partition *partition = &log->items[p->input.partition];
    if (time_ms <= partition->newest_ms && p->watermark.idle_ms > 0) return false;
    bool affects_slowest = partition == log->slowest || is_idle(&p->watermark, partition);
    partition->newest_ms = clock_later(partition->newest_ms, time_ms);
    partition->silent_ms = PARTITION_JUST_ACTIVE;
    if (affects_slowest) find_slowest(&p->watermark, log);
    return affects_slowest;
}

/* ---- Reports ---- */

static bool is_timed_log(const struct source *source)
{
    return source->from->has_keys && source->from->time.code.count > 0;
}

static struct watermark_log *log_of_route(const struct pipeline *p, uint32_t route)
{
    for (uint32_t i = 0; i < p->routes.sources_count; i++)
        if (p->routes.sources[i].route == route && is_timed_log(&p->routes.sources[i])) return p->routes.sources[i].log;
    return NULL;
}

/* Returns a source that reads the topic with event time, or NULL. */
static const struct source *find_source(const struct pipeline *p, const struct watermark_log *log, uint64_t topic_hash)
{
    for (const struct source *s = p->routes.sources; s < p->routes.sources + p->routes.sources_count; s++)
        if (s->log == log && is_timed_log(s) && text_hash(BYTES_HASH_SEED, s->from->topic) == topic_hash) return s;
    return NULL;
}

/* Searches from `index` on, which is where the partition is unless the list has changed. */
static const struct watermark_partition *find_partition(const struct watermark_log *log, uint32_t index,
                                                        struct partition_status reported)
{
    for (uint32_t i = 0; i < log->count; i++) {
        const struct watermark_partition *known = &log->items[(index + i) % log->count];
        if (known->reported.topic_hash == reported.topic_hash && known->reported.number == reported.number)
            return known;
    }
    return NULL;
}

/* Returns the state that the partition at `index` has after the report. */
static struct watermark_partition after_report(const struct pipeline *p, const struct watermark_log *log,
                                               struct partition_report report, uint32_t index)
{
    struct watermark_partition next = {.newest_ms = WATERMARK_NONE};
    memcpy(&next.reported, report.partitions.data + index * sizeof next.reported, sizeof next.reported);
    next.is_timed = find_source(p, log, next.reported.topic_hash) != NULL;
    const struct watermark_partition *known = find_partition(log, index, next.reported);
    if (known == NULL || !next.is_timed) return next;
    next.newest_ms = known->newest_ms;
    next.silent_ms = known->silent_ms;
    if (report.observed_ms > 0 && !next.reported.has_lag && next.silent_ms < timeout_of(&p->watermark))
        next.silent_ms += next.silent_ms == PARTITION_JUST_ACTIVE ? 1 : (int64_t)report.observed_ms;
    return next;
}

static uint32_t count_of(struct partition_report report)
{
    return (uint32_t)(report.partitions.length / sizeof(struct partition_status));
}

bool pipeline_needs_report(const struct pipeline *p, uint32_t route, struct partition_report report)
{
    const struct watermark_log *log = log_of_route(p, route);
    if (log == NULL) return false;
    if (log->count != count_of(report)) return true;
    for (uint32_t i = 0; i < log->count; i++) {
        struct watermark_partition next = after_report(p, log, report, i);
        if (memcmp(&next, &log->items[i], sizeof next) != 0) return true;
    }
    return false;
}

void pipeline_report_partitions(struct pipeline *p, uint32_t route, struct partition_report report, uint64_t now_ms)
{
    struct watermark_log *log = log_of_route(p, route);
    if (log == NULL) return;
    struct watermark_partition *items = mem_zalloc_array(count_of(report) + 1, sizeof *items);
    for (uint32_t i = 0; i < count_of(report); i++) items[i] = after_report(p, log, report, i);
    free(log->items);
    *log = (struct watermark_log){.items = items, .count = count_of(report)};
    find_slowest(&p->watermark, log);
    pipeline_advance(p, now_ms);
}

void partitions_describe(const struct pipeline *p, struct pipeline_time_progress *out)
{
    int64_t slowest_ms = p->event_time->newest_ms;
    for (uint32_t i = 0; i < p->watermark.connections_count; i++) {
        const struct watermark_log *log = &p->watermark.logs[i];
        if (log->slowest == NULL || log->slowest->newest_ms >= slowest_ms) continue;
        const struct source *source = find_source(p, log, log->slowest->reported.topic_hash);
        if (source == NULL) continue;
        slowest_ms = log->slowest->newest_ms;
        out->slowest_topic = source->from->topic;
        out->slowest_partition = log->slowest->reported.number;
        out->partition_idle_ms = (uint64_t)timeout_of(&p->watermark);
    }
}

/* ---- Snapshots ---- */

struct saved_log { /* Precedes the partitions of one connection. */
    uint64_t connection_id, bytes;
};

void partitions_clear(struct watermark *w)
{
    for (uint32_t i = 0; i < w->connections_count; i++) {
        free(w->logs[i].items);
        w->logs[i] = (struct watermark_log){0};
    }
}

void partitions_write(const struct pipeline *p, struct bytes_buffer *out)
{
    for (uint32_t i = 0; i < p->watermark.connections_count; i++) {
        const struct watermark_log *log = &p->watermark.logs[i];
        struct saved_log head = {p->watermark.connections[i].id, log->count * sizeof *log->items};
        if (log->count == 0) continue;
        bytes_buffer_append(out, &head, sizeof head);
        bytes_buffer_append(out, log->items, head.bytes);
    }
}

static bool take_log(struct bytes *in, struct saved_log *head, struct bytes *items)
{
    return bytes_take(in, head, sizeof *head) && head->bytes > 0 &&
           head->bytes % sizeof(struct watermark_partition) == 0 && bytes_cut(in, head->bytes, items);
}

bool partitions_are_valid(struct bytes saved)
{
    struct saved_log head;
    struct bytes items;
    while (saved.length > 0) {
        if (!take_log(&saved, &head, &items)) return false;
        for (struct watermark_partition item; bytes_take(&items, &item, sizeof item);)
            if ((item.newest_ms != WATERMARK_NONE && !clock_is_valid(item.newest_ms)) ||
                item.silent_ms < PARTITION_JUST_ACTIVE)
                return false;
    }
    return true;
}

void partitions_restore(struct pipeline *p, struct bytes saved)
{
    partitions_clear(&p->watermark);
    partitions_add(p, saved);
}

void partitions_add(struct pipeline *p, struct bytes saved)
{
    struct saved_log head;
    struct bytes items;
    /* A simulation can start from the snapshot of a worker, but its inputs have no partitions. */
    while (!p->options.has_virtual_clock && take_log(&saved, &head, &items)) {
        const struct source *source = p->routes.sources, *end = source + p->routes.sources_count;
        while (source < end && !(source->connection->id == head.connection_id && is_timed_log(source))) source++;
        if (source == end) continue;
        struct watermark_log *log = source->log;
        uint32_t count = (uint32_t)(items.length / sizeof *log->items);
        log->items = mem_realloc_array(log->items, log->count + count, sizeof *log->items);
        memcpy(log->items + log->count, items.data, items.length);
        log->count += count;
        find_slowest(&p->watermark, log);
    }
}
