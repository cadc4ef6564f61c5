/* Resolves the start of each partition, and detects positions that the log no longer contains. */
#include "worker/connectors/log/log_seek.h"

#include <inttypes.h>

#include "common/base/mem.h"
#include "common/model/run_assignment.h"
#include "common/catalog/nats_syntax.h"

#define SAMPLE_OFFSETS 100u
#define PEEKED_TOPICS_MAX 256u
#define DELETED_IDENTITY UINT64_MAX

struct topic { /* The partitions of one filter. */
    struct log_seek *seek;
    struct log_client *client;
    const struct log_seek_request *request;
    const struct connection_filter *filter;
    struct log_partitions partitions;
    struct log_positions *processed; /* The commits of all predecessors. No record below one is processed again. */
    struct log_positions replaced; /* The commits of the direct predecessors for this filter. */
    uint32_t total;
    bool inherits; /* See log_seek.inherits. */
    bool was_read; /* Some partition has a position, so those without one are new. */
    bool lacks_commits; /* Some partition has a saved position but no commit. */
};

static struct log_partition new_partition(const char *filter, uint32_t number)
{
    return (struct log_partition){
        .filter = filter, .number = number, .unread = LOG_NO_OFFSET, .committed = LOG_NO_OFFSET};
}

static bool add_partitions(struct topic *topic)
{
    const struct connection_filter *filter = topic->filter;
    struct log_partitions *all = &topic->seek->partitions;
    if (!topic->client->driver->count_partitions(topic->client, filter->filter, &topic->total)) return false;
    if (filter->shard >= topic->total)
        return log_fail(topic->client, CONNECTION_REFUSED,
                        "topic \"%s\" has %u partitions for %u shards; set shards to %u or less", filter->filter,
                        topic->total, filter->shards, topic->total);
    if (topic->total > UINT16_MAX - all->count)
        return log_fail(topic->client, CONNECTION_REFUSED, "a connector can read at most %u partitions", UINT16_MAX);
    all->items = mem_realloc_array(all->items, all->count + topic->total, sizeof *all->items);
    topic->partitions.items = all->items + all->count;
    for (uint32_t number = filter->shard; number < topic->total; number += filter->shards == 0 ? 1 : filter->shards)
        topic->partitions.items[topic->partitions.count++] = new_partition(filter->filter, number);
    all->count += topic->partitions.count;
    return true;
}

/* ---- Earlier positions. These functions store their result in the partition's commit. ---- */

static void report_change(const struct topic *topic)
{
    if (topic->seek->change.length == 0)
        text_append_format(&topic->seek->change, "topic \"%s\" now has %u partitions", topic->filter->filter,
                           topic->total);
}

static bool shares_records(const struct log_position *position, const struct log_partition *partition)
{
    return position->mark.number == partition->number && position->mark.identity == partition->identity &&
           subjects_overlap(text_of(position->filter), text_of(partition->filter));
}

/* An edited filter continues at the lowest position of the filters that it replaces. */
static void find_saved(struct topic *topic, struct log_partition *partition)
{
    struct log_mark found = {.next = LOG_NO_OFFSET};
    bool has_own_commit = partition->committed != LOG_NO_OFFSET && partition->stamp.epoch != 0;
    for (uint32_t i = 0; i < topic->request->saved.count; i++) {
        const struct log_position *saved = &topic->request->saved.items[i];
        bool is_own = saved->mark.number == partition->number && strcmp(saved->filter, partition->filter) == 0;
        if (is_own || (shares_records(saved, partition) && saved->mark.next < found.next)) found = saved->mark;
        if (is_own) partition->fingerprint = saved->fingerprint;
        if (is_own && has_own_commit && partition->committed > found.next &&
            partition->committed_identity == found.identity)
            partition->processed = partition->committed;
        if (is_own) break;
    }
    if (found.next == LOG_NO_OFFSET) return;
    if (found.total != topic->total) report_change(topic);
    topic->lacks_commits |= partition->committed == LOG_NO_OFFSET;
    partition->committed = found.next;
    partition->committed_identity = found.identity;
}

/* A record that retention or compaction has removed proves nothing. */
static bool compare_fingerprints(const struct topic *topic, bool *is_recreated)
{
    struct log_partition *known = topic->partitions.items;
    struct log_partitions found = {mem_zalloc_array(topic->partitions.count, sizeof *found.items), 0};
    for (const struct log_partition *p = known; p < known + topic->partitions.count; p++) {
        if (p->fingerprint.next <= p->first) continue;
        found.items[found.count] = *p;
        found.items[found.count++].next = p->fingerprint.next - 1;
    }
    bool is_ok = found.count == 0 || topic->client->driver->fingerprint(topic->client, found);
    for (const struct log_partition *p = found.items; is_ok && p < found.items + found.count; p++) {
        while (known->number != p->number) known++;
        *is_recreated |= p->fingerprint.next == known->fingerprint.next &&
                         memcmp(&p->fingerprint, &known->fingerprint, sizeof p->fingerprint) != 0;
    }
    free(found.items);
    return is_ok;
}

/* Commits disappear with their topic, but also with their consumer group. The saved positions stay valid unless the
 * records show that the topic was recreated. */
static bool verify_saved(const struct topic *topic)
{
    struct log_partition *begin = topic->partitions.items, *end = begin + topic->partitions.count;
    bool is_recreated = false;
    if (!topic->lacks_commits || topic->client->driver->fingerprint == NULL) return true;
    for (const struct log_partition *p = begin; p < end; p++)
        is_recreated |= (p->committed != LOG_NO_OFFSET && p->committed > p->end) || p->fingerprint.next > p->end;
    if (!is_recreated && !compare_fingerprints(topic, &is_recreated)) return false;
    for (struct log_partition *p = begin; is_recreated && p < end; p++) p->committed_identity = DELETED_IDENTITY;
    return true;
}

static bool inherit_commit(const struct topic *topic, struct log_partition *partition)
{
    const struct source_session *session = &topic->request->session;
    struct log_partition lowest = {.committed = LOG_NO_OFFSET};
    for (uint32_t i = 0; i < session->previous_filters_count; i++) {
        struct log_partition old = new_partition(session->previous_filters[i], partition->number);
        if (!subjects_overlap(text_of(old.filter), text_of(partition->filter))) continue;
        if (!topic->client->driver->read_commits(topic->client, (struct log_partitions){&old, 1})) return false;
        if (old.committed < lowest.committed) lowest = old;
    }
    bool is_newer =
        lowest.committed_identity == partition->committed_identity && lowest.committed > partition->committed;
    if (lowest.committed != LOG_NO_OFFSET && (partition->committed == LOG_NO_OFFSET || is_newer)) {
        partition->committed = lowest.committed;
        partition->committed_identity = lowest.committed_identity;
        partition->stamp = lowest.stamp;
    }
    return true;
}

/* ---- Predecessors. A new shard continues where the instances that it replaces stopped. ---- */

/* Sources with overlapping filters each read their common records, which count as processed once all have done so. */
static struct log_mark lowest_overlapping(const struct log_positions *commits, const struct log_position *commit)
{
    struct log_mark lowest = commit->mark;
    for (uint32_t i = 0; i < commits->count; i++) {
        const struct log_position *other = &commits->items[i];
        if (other->mark.number == lowest.number && other->mark.next < lowest.next &&
            subjects_overlap(text_of(other->filter), text_of(commit->filter)))
            lowest = other->mark;
    }
    return lowest;
}

static bool read_predecessors(struct topic *topic, struct log_partitions partitions)
{
    for (struct text id, rest = text_of(topic->request->session.readers); rest.length > 0;) {
        OWNED(text_builder) consumer = {0};
        OWNED(log_positions) commits = {0};
        (void)text_cut(rest, ' ', &id, &rest);
        bool is_direct = !text_consume(&id, RUN_EARLIER_READER);
        text_append_format(&consumer, LOG_CONSUMER_PREFIX "%.*s", TEXT_ARGS(id));
        if (!topic->client->driver->list_commits(topic->client, consumer.data, partitions, &commits)) return false;
        for (uint32_t i = 0; i < commits.count; i++) {
            struct log_mark mark = lowest_overlapping(&commits, &commits.items[i]);
            mark.total = topic->total;
            log_positions_add(topic->processed, text_of(commits.items[i].filter), mark);
            if (is_direct) log_positions_add(&topic->replaced, text_of(commits.items[i].filter), mark);
        }
    }
    return true;
}

/* Returns the highest of the commits that cover a topic or filter, or 0. */
static uint64_t covering_commit(const struct log_positions *commits, const struct log_partition *partition,
                                struct text name)
{
    uint64_t highest = 0;
    for (uint32_t i = 0; i < commits->count; i++) {
        const struct log_position *commit = &commits->items[i];
        if (commit->mark.next > highest && subject_covers(text_of(commit->filter), name) &&
            shares_records(commit, partition))
            highest = commit->mark.next;
    }
    return highest;
}

static void continue_predecessors(const struct topic *topic, struct log_partition *partition)
{
    struct log_position own = {.filter = topic->filter->filter,
                               .mark = {.next = LOG_NO_OFFSET, .number = partition->number}};
    struct log_mark lowest = lowest_overlapping(&topic->replaced, &own);
    if (partition->committed == LOG_NO_OFFSET && topic->filter->was_subscribed) return;
    bool is_unread = partition->stamp.epoch == 0 && lowest.next < partition->committed;
    bool is_outdated = partition->committed < partition->first && lowest.next > partition->committed;
    if (lowest.next != LOG_NO_OFFSET && (is_unread || is_outdated)) {
        partition->committed = lowest.next;
        partition->committed_identity = lowest.identity;
    }
    uint64_t covered = covering_commit(topic->processed, partition, text_of(partition->filter));
    if (partition->committed_identity == partition->identity && covered > partition->committed)
        partition->committed = covered;
}

struct unread_topics {
    const struct topic *topic;
    struct log_partition *partition;
    uint64_t start;
    struct log_positions found; /* The offset from which each topic is unread. */
};

static void add_if_unread(void *self, struct text name)
{
    struct unread_topics *unread = self;
    uint64_t next = covering_commit(unread->topic->processed, unread->partition, name);
    if (next < unread->start) next = unread->start;
    if (next >= unread->partition->committed) return;
    if (unread->found.count < PEEKED_TOPICS_MAX)
        log_positions_add(&unread->found, name, (struct log_mark){.next = next});
    else
        unread->partition->committed = next;
}

/* A filter that is wider than those of its predecessors moves back to the first record that had no shard. */
static bool include_unread_topics(const struct topic *topic, struct log_partition *partition)
{
    const struct log_driver *driver = topic->client->driver;
    if (driver->list_topics == NULL || topic->filter->start_ms == 0 || partition->stamp.epoch != 0 ||
        partition->committed == LOG_NO_OFFSET || topic->replaced.count == 0 ||
        covering_commit(topic->processed, partition, text_of(partition->filter)) >= partition->committed)
        return true;
    partition->next = partition->first;
    if (topic->filter->start_ms > 0 && !driver->find_time(topic->client, partition, topic->filter->start_ms))
        return false;
    struct unread_topics unread = {.topic = topic, .partition = partition, .start = partition->next};
    bool is_ok = driver->list_topics(topic->client, partition->filter, add_if_unread, &unread);
    for (uint32_t i = 0; is_ok && i < unread.found.count; i++) {
        OWNED(text_builder) name = {0};
        struct log_partition record = {.filter = unread.found.items[i].filter, .next = unread.found.items[i].mark.next};
        is_ok = driver->peek_topic(topic->client, &record, &name);
        if (record.next < partition->committed) partition->committed = record.next;
    }
    log_positions_free(&unread.found);
    return is_ok;
}

static bool find_commits(struct topic *topic)
{
    bool has_position = topic->request->saved.count > 0;
    if (!topic->client->driver->read_commits(topic->client, topic->partitions)) return false;
    for (uint32_t i = 0; i < topic->partitions.count; i++) {
        struct log_partition *partition = &topic->partitions.items[i];
        if (!inherit_commit(topic, partition)) return false;
        has_position |= partition->committed != LOG_NO_OFFSET && !partition->stamp.is_inherited;
    }
    if (has_position || topic->filter->skips_stored || topic->request->session.readers == NULL) return true;
    topic->inherits = topic->seek->inherits = true;
    if (!read_predecessors(topic, topic->partitions)) return false;
    if (topic->filter->shard == 0 || topic->replaced.count > 0) return true;
    /* The shard may own only partitions that were added after its predecessors last looked. */
    struct log_partition first = new_partition(topic->filter->filter, 0);
    if (!read_predecessors(topic, (struct log_partitions){&first, 1})) return false;
    topic->was_read = topic->replaced.count > 0;
    return true;
}

/* ---- Starting ---- */

static void report_deleted_commits(const struct topic *topic)
{
    struct log_seek *seek = topic->seek;
    seek->is_reset = true;
    if (seek->loss.length > 0) return;
    text_append_format(&seek->loss, "topic \"%s\" was read before, but ", topic->filter->filter);
    topic->client->driver->explain_deleted_commits(topic->client, &seek->loss, &seek->fix);
    text_append_cstr(
        &seek->fix,
        "; only if you cannot, set on_data_loss to \"continue\" on the connector to read all retained records");
}

static void resume(const struct topic *topic, struct log_partition *partition)
{
    struct text_builder *loss = &topic->seek->loss;
    bool is_same_log = partition->committed_identity == partition->identity && partition->committed <= partition->end;
    bool is_retained = is_same_log && partition->committed >= partition->first;
    partition->next = is_retained ? partition->committed : partition->first;
    partition->is_resumed = is_same_log;
    if (!is_same_log) partition->fingerprint = (struct log_fingerprint){0};
    if (is_retained || partition->allows_gaps) return;
    if (is_same_log) topic->seek->lost_records += partition->first - partition->committed;
    topic->seek->is_reset |= !is_same_log;
    if (loss->length > 0) return;
    if (topic->total > 1) text_append_format(loss, "partition %u of ", partition->number);
    text_append_format(loss, "topic \"%s\" was read up to offset %" PRIu64, partition->filter, partition->committed);
    if (is_same_log)
        text_append_format(loss, ", but retention or a purge has removed all records before %" PRIu64 "%s",
                           partition->first,
                           partition->is_shared ? ", which may have included some of this topic" : "");
    else
        text_append_cstr(loss, ", but its log was recreated or truncated");
}

/* An added shard begins after the records that a removed shard has read. That commit may be much older than the shard's
 * first record, so its expiry is not a loss. Returns false if no removed shard has read the whole partition. */
static bool follow_removed(const struct topic *topic, struct log_partition *partition)
{
    uint64_t covered = covering_commit(topic->processed, partition, text_of(partition->filter));
    if (covered > partition->next) partition->next = covered;
    return covered > 0;
}

static bool place(const struct topic *topic, struct log_partition *partition)
{
    int64_t start_ms = topic->filter->skips_stored ? 0 : topic->filter->start_ms;
    /* A lookup table needs only the records that the log still retains. */
    partition->allows_gaps = topic->request->purpose != LOG_CONSUME || topic->filter->skips_stored;
    partition->next = partition->first;
    if (topic->request->purpose == LOG_SAMPLE && partition->end > partition->first + SAMPLE_OFFSETS)
        partition->next = partition->end - SAMPLE_OFFSETS;
    if (topic->request->purpose != LOG_CONSUME) return true;
    if (partition->committed != LOG_NO_OFFSET)
        resume(topic, partition);
    else if (topic->was_read)
        report_change(topic);
    else if ((topic->filter->was_subscribed || topic->filter->expects_commits) && !partition->allows_gaps)
        report_deleted_commits(topic);
    else if (start_ms == 0)
        partition->next = partition->end;
    else if (!follow_removed(topic, partition) && start_ms > 0)
        return topic->client->driver->find_time(topic->client, partition, start_ms);
    return true;
}

/* The log is described last, so that a commit of a deposed owner cannot lie beyond its end. */
static bool seek_topic(struct topic *topic)
{
    if (!add_partitions(topic) || (topic->request->purpose == LOG_CONSUME && !find_commits(topic)) ||
        !topic->client->driver->describe(topic->client, topic->partitions))
        return false;
    for (uint32_t i = 0; i < topic->partitions.count; i++) {
        if (topic->inherits) continue_predecessors(topic, &topic->partitions.items[i]);
        if (!include_unread_topics(topic, &topic->partitions.items[i])) return false;
        find_saved(topic, &topic->partitions.items[i]);
        topic->was_read |= topic->partitions.items[i].committed != LOG_NO_OFFSET;
    }
    if (!verify_saved(topic)) return false;
    for (uint32_t i = 0; i < topic->partitions.count; i++) {
        struct log_partition *partition = &topic->partitions.items[i];
        if (!place(topic, partition)) return false;
        log_positions_add(&topic->seek->positions, text_of(partition->filter),
                          (struct log_mark){partition->next, partition->identity, partition->number, topic->total});
        topic->seek->positions.items[topic->seek->positions.count - 1].fingerprint = partition->fingerprint;
    }
    return true;
}

static void keep_if_ahead(struct log_seek *seek, const struct log_position *saved)
{
    for (uint32_t i = 0; i < seek->partitions.count; i++) {
        const struct log_partition *partition = &seek->partitions.items[i];
        if (shares_records(saved, partition) && saved->mark.next > partition->next &&
            strcmp(saved->filter, partition->filter) != 0) {
            log_positions_add(&seek->positions, text_of(saved->filter), saved->mark);
            return;
        }
    }
}

bool log_seek_run(struct log_seek *seek, struct log_client *client, const struct log_seek_request *request)
{
    OWNED(log_positions) processed = {0};
    log_seek_free(seek);
    for (uint32_t i = 0; i < request->session.filters_count; i++) {
        struct topic topic = {.seek = seek,
                              .client = client,
                              .request = request,
                              .filter = &request->session.filters[i],
                              .processed = &processed};
        bool is_ok = seek_topic(&topic);
        log_positions_free(&topic.replaced);
        if (!is_ok) return false;
    }
    for (uint32_t i = 0; i < processed.count; i++) keep_if_ahead(seek, &processed.items[i]);
    for (uint32_t i = 0; i < request->saved.count; i++) keep_if_ahead(seek, &request->saved.items[i]);
    return true;
}

void log_seek_free(struct log_seek *seek)
{
    free(seek->partitions.items);
    log_positions_free(&seek->positions);
    text_builder_free(&seek->loss);
    text_builder_free(&seek->fix);
    text_builder_free(&seek->change);
    *seek = (struct log_seek){0};
}
