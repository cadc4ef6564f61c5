/* Proposes a shard for each stored topic that has none. A proposed shard is missing if it would have a record to read,
 * so records from before `start` and those that a removed shard has read do not count. */
#include "worker/connectors/log/log_coverage.h"

#include "common/base/arena.h"
#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/map.h"
#include "common/base/mem.h"
#include "common/catalog/shard.h"
#include "worker/connectors/log/log_job.h"
#include "worker/connectors/log/log_seek.h"

/* The pause after a check grows with the work that the check caused on the server. */
#define PAUSE_MS 10000u
#define PAUSE_PER_TOPIC_MS 1u
#define PAUSE_PER_PROPOSAL_MS 50u
#define FAILURES_MAX 3u /* Consecutive failed checks before the failure is reported. */

struct log_coverage {
    struct log_job job;
    const struct topic_syntax *syntax;
    struct arena arena;
    struct text shards[LIMIT_SHARDS_MAX];
    uint32_t shards_count;
    int64_t sharded_ms;
    struct source_session sources;
    /* The job's data. */
    struct map proposals; /* The keys are filters. */
    struct text_builder topic, shard; /* The result. `topic` is empty if no shard is missing. */
    uint64_t offset; /* Of the first waiting record of `topic`. */
    struct text_builder loss; /* Describes a waiting record that was removed, until that is reported. */
    uint64_t pause_ms;
    /* The loop's data. */
    uint64_t due_ms;
    uint32_t failures;
    struct text_builder cause, fix;
};

/* ---- The job ---- */

static void on_topic(void *self, struct text topic)
{
    struct log_coverage *coverage = self;
    coverage->pause_ms += PAUSE_PER_TOPIC_MS;
    for (uint32_t i = 0; i < coverage->shards_count; i++)
        if (coverage->syntax->matches(coverage->shards[i], topic)) return;
    text_builder_clear(&coverage->shard);
    shard_append_proposal(&coverage->shard, coverage->syntax, topic, coverage->shards, coverage->shards_count);
    (void)map_put(&coverage->proposals, text_builder_view(&coverage->shard), coverage);
}

/* Finds the offset at which a new shard would begin. */
static bool find_start(struct log_coverage *coverage, struct connection_filter filter, bool inherits, uint64_t *offset)
{
    struct log_seek seek = {0};
    struct log_seek_request request = {.session = {.filters = &filter, .filters_count = 1}};
    if (inherits) request.session.readers = coverage->sources.readers;
    bool is_ok = log_seek_run(&seek, &coverage->job.client, &request);
    if (is_ok) *offset = seek.partitions.items[0].next;
    log_seek_free(&seek);
    return is_ok;
}

/* Most proposals are settled by one request at the start of the whole source. */
static bool check_proposal(struct log_coverage *coverage, struct connection_filter source, uint64_t start)
{
    OWNED(text_builder) filter = {0};
    struct log_client *client = &coverage->job.client;
    shard_append_intersection(&filter, coverage->syntax, text_of(source.filter), text_builder_view(&coverage->shard));
    struct log_partition partition = {.filter = filter.data, .next = start};
    coverage->pause_ms += PAUSE_PER_PROPOSAL_MS;
    if (!client->driver->peek_topic(client, &partition, &coverage->topic)) return false;
    if (coverage->topic.length > 0 && coverage->sources.readers != NULL) {
        text_builder_clear(&coverage->topic);
        source.filter = filter.data;
        if (!find_start(coverage, source, true, &partition.next) ||
            !client->driver->peek_topic(client, &partition, &coverage->topic))
            return false;
    }
    coverage->offset = partition.next;
    return true;
}

/* Looks for the record that the previous check found. Otherwise its removal would only clear the condition. */
static bool check_waiting_record(struct log_coverage *coverage)
{
    OWNED(text_builder) found = {0};
    struct log_partition partition = {.filter = coverage->topic.data, .next = coverage->offset};
    if (coverage->topic.length == 0) return true;
    if (!coverage->job.client.driver->peek_topic(&coverage->job.client, &partition, &found)) return false;
    if (partition.next != coverage->offset)
        text_append_format(&coverage->loss, "at least one record of \"%s\" was removed while it had no shard",
                           partition.filter);
    return true;
}

static bool check_source(struct log_coverage *coverage, struct connection_filter source)
{
    struct log_client *client = &coverage->job.client;
    uint64_t start = 0;
    if (!client->driver->list_topics(client, source.filter, on_topic, coverage)) return false;
    MAP_EACH (entry, &coverage->proposals) {
        if (coverage->topic.length > 0 || job_thread_is_closing(&coverage->job.thread)) return true;
        text_builder_clear(&coverage->shard);
        text_append_cstr(&coverage->shard, entry->key);
        if (start == 0 && !find_start(coverage, source, false, &start)) return false;
        if (!check_proposal(coverage, source, start)) return false;
    }
    return true;
}

static bool work(struct log_job *job)
{
    struct log_coverage *coverage = container_of(job, struct log_coverage, job);
    if (!check_waiting_record(coverage)) return false;
    bool is_ok = true;
    text_builder_clear(&coverage->topic);
    for (uint32_t i = 0; is_ok && coverage->topic.length == 0 && i < coverage->sources.filters_count; i++) {
        is_ok = check_source(coverage, coverage->sources.filters[i]);
        map_free(&coverage->proposals);
    }
    log_job_disconnect(job);
    return is_ok;
}

/* ---- The loop ---- */

static void on_done(void *self, const char *error)
{
    struct log_coverage *coverage = self;
    coverage->due_ms = clock_monotonic_ms() + coverage->pause_ms;
    coverage->failures = error == NULL ? 0 : coverage->failures + 1;
    if (error != NULL && coverage->failures < FAILURES_MAX) return;
    text_builder_clear(&coverage->cause);
    text_builder_clear(&coverage->fix);
    if (error != NULL) {
        text_append_format(&coverage->cause, "cannot check for topics without a shard: %s", error);
        text_append_cstr(&coverage->fix, "remove the cause; if the log has very many topics, raise timeout_ms");
    } else if (coverage->topic.length > 0) {
        text_append_format(&coverage->cause, "no shard reads \"%s\"", coverage->topic.data);
        text_append_format(&coverage->fix, "add \"%s\" to the pipeline's shards and run: perun apply FILE",
                           coverage->shard.data);
    }
}

struct connection_problem log_coverage_poll(struct log_coverage *coverage, const struct connection *connection)
{
    if (!coverage->job.thread.is_busy && coverage->loss.length > 0) {
        connection_report(connection,
                          (struct connection_problem){CONDITION_INPUTS_LOST, 1, coverage->loss.data,
                                                      "add a shard for the topic, unless its records are unwanted"});
        text_builder_clear(&coverage->loss);
    }
    if (!coverage->job.thread.is_busy && coverage->sources.filters_count > 0 &&
        clock_monotonic_ms() >= coverage->due_ms) {
        coverage->pause_ms = PAUSE_MS;
        job_thread_run(&coverage->job.thread);
    }
    return (struct connection_problem){.type = CONDITION_SHARD_MISSING,
                                       .cause = coverage->cause.length > 0 ? coverage->cause.data : NULL,
                                       .fix = coverage->fix.data};
}

void log_coverage_add_source(struct log_coverage *coverage, struct text filter, int64_t start_ms)
{
    if (start_ms == 0) start_ms = coverage->sharded_ms;
    for (uint32_t i = 0; i < coverage->shards_count; i++)
        if (coverage->syntax->covers(coverage->shards[i], filter)) return;
    for (uint32_t i = 0; i < coverage->sources.filters_count; i++) {
        const struct connection_filter *known = &coverage->sources.filters[i];
        if (known->start_ms <= start_ms && coverage->syntax->covers(text_of(known->filter), filter)) return;
    }
    struct connection_filter source = {.filter = mem_strndup(filter.data, filter.length), .start_ms = start_ms};
    source_session_add_filter(&coverage->sources, source);
}

static void free_coverage(struct log_job *job)
{
    struct log_coverage *coverage = container_of(job, struct log_coverage, job);
    arena_free(&coverage->arena);
    source_session_free(&coverage->sources);
    text_builder_free(&coverage->topic);
    text_builder_free(&coverage->shard);
    text_builder_free(&coverage->loss);
    text_builder_free(&coverage->cause);
    text_builder_free(&coverage->fix);
    free(coverage);
}

struct log_coverage *log_coverage_open(const struct connection *like, const struct run_history *spec)
{
    if (like->class->log == NULL || like->class->log->list_topics == NULL) return NULL;
    struct log_coverage *coverage = mem_alloc(sizeof *coverage);
    *coverage =
        (struct log_coverage){.job = {.work = work, .on_done = on_done, .free = free_coverage, .self = coverage},
                              .syntax = connector_topic_syntax(text_of(like->class->type)),
                              .sharded_ms = (int64_t)spec->since_ms};
    struct text rest = arena_text(&coverage->arena, text_of(spec->checked_shards));
    while (rest.length > 0 && coverage->shards_count < LIMIT_SHARDS_MAX)
        (void)text_cut(rest, '\n', &coverage->shards[coverage->shards_count++], &rest);
    mem_replace(&coverage->sources.readers, spec->readers);
    log_job_open(&coverage->job, &like->options.thread->loop, like->class, like->options.params,
                 LOG_CONSUMER_PREFIX "coverage");
    return coverage;
}

void log_coverage_close(struct log_coverage *coverage)
{
    if (coverage != NULL) job_thread_close(&coverage->job.thread);
}
