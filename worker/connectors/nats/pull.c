/* A sequence that disappears before the reader has passed it is a possible loss. A scan finds such sequences exactly,
 * because it receives all subjects. A filtered consumer is cheaper, but hides them among the other subjects. Its
 * records are therefore deferred until the gaps between them are known to be harmless. Otherwise a scan reads them. */
#include "worker/connectors/nats/pull.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/catalog/nats_syntax.h"
#include "worker/connectors/nats/consumer.h"
#include "worker/connectors/nats/purge_watch.h"

#define LIVE_RECORDS 1024u /* A consumer with this many pending records lags. */
#define SHORT_HISTORY 100u /* With a lower max_msgs_per_subject, a burst can overtake a consumer without lag. */
#define STALL_MS 1000u /* The wait for a consumer that delivers nothing although there are unread sequences. */

struct jetstream_pull {
    struct log_partition *partition;
    uint64_t live_records; /* LIVE_RECORDS, or max_msgs_per_subject if that is lower. */
    bool is_sparse; /* The stream is a filtered mirror, which never had some of its sequences. */
    uint64_t waiting_since_ms, waiting_at; /* Measures how long partition->next has not advanced. */

    struct consumer filtered;
    uint64_t filtered_next; /* Earlier records of `filtered` are duplicates, or are left to the scan. */
    /* From this sequence on, `filtered` always had an open request and no lag, so the server sent each record as it
     * was stored. LOG_NO_OFFSET if there is no such sequence. */
    uint64_t live_from;
    uint64_t skipped_to; /* The leader found no record below this sequence. */
    struct purge_watch purges;
    struct bytes_buffer deferred; /* An array of struct consumer_reply, which own their messages. */
    size_t deferred_taken, deferred_payload_bytes;

    struct consumer scan;
    uint64_t scan_end; /* LOG_NO_OFFSET if there is no filtered consumer. */
    uint64_t scan_unread; /* An estimate of the matching records that only the scan will deliver. */
    uint64_t widest_gap; /* The longest gap of the scan that the leader has confirmed. */
    uint64_t old_holes, old_end; /* The missing sequences and the end of the stream when it was first read. */
};

/* ---- Streams ---- */

static uint64_t time_or(const struct json *object, const char *key, uint64_t fallback_ms)
{
    int64_t ms;
    return clock_parse_time(text_of(json_text_or(object, key, "")), 0, &ms) == 0 && ms > 0 ? (uint64_t)ms : fallback_ms;
}

/* Returns the identity of the stream in js->response. */
static uint64_t update_history(struct jetstream *js, const char *stream)
{
    struct jetstream_history *history = map_get(&js->histories, text_of(stream));
    if (history == NULL) (void)map_put(&js->histories, text_of(stream), history = mem_zalloc(sizeof *history));
    const struct json *state = json_get(js->response, "state");
    uint64_t created_ms = time_or(js->response, "created", 0), last_ms = time_or(state, "last_ts", created_ms),
             first_ms = time_or(state, "first_ts", last_ms);
    if (created_ms != history->created_ms) history->identity = history->created_ms = created_ms;
    history->oldest_ms = first_ms < created_ms ? first_ms : created_ms;
    history->newest_ms = last_ms > created_ms ? last_ms : created_ms;
    return history->identity;
}

static bool covers_stream(const char *filter, const struct json *description)
{
    const struct json *subjects = json_get(json_get(description, "config"), "subjects");
    struct text subject;
    for (const struct json *item = json_first(subjects); item != NULL; item = json_next(item))
        if (json_as_text(item, &subject) != 0 || !subject_covers(text_of(filter), subject)) return false;
    return json_count(subjects) > 0;
}

static bool describe_stream(struct jetstream *js, struct log_partition *partition)
{
    const char *stream = jetstream_stream_of(js, partition->filter);
    if (stream == NULL || !jetstream_request(js, 0, "%s.STREAM.INFO.%s", js->api.data, stream)) return false;
    const struct json *config = json_get(js->response, "config"), *state = json_get(js->response, "state"),
                      *cluster = json_get(js->response, "cluster");
    if (strcmp(json_text_or(config, "retention", ""), "limits") != 0)
        return log_fail(js->client, CONNECTION_REFUSED,
                        "stream %s deletes consumed messages, so it cannot be replayed; use retention \"limits\"",
                        stream);
    js->replicas = json_u64_or(config, "num_replicas", 1);
    if (js->replicas > 1 && json_get(cluster, "leader") == NULL)
        return log_fail(js->client, CONNECTION_BUSY, "stream %s has no leader; check the NATS servers", stream);
    partition->identity = update_history(js, stream);
    partition->end = json_u64_or(state, "last_seq", 0) + 1;
    js->messages = json_u64_or(state, "messages", 0);
    partition->first = js->messages == 0 ? partition->end : json_u64_or(state, "first_seq", 1);
    partition->is_shared = !covers_stream(partition->filter, js->response);
    return true;
}

/* Describes the stream in *now, and fails if it was recreated. */
static bool verify_stream(struct jetstream *js, struct jetstream_pull *pull, struct log_partition *now)
{
    *now = *pull->partition;
    if (!describe_stream(js, now)) return false;
    if (now->identity != pull->partition->identity)
        return log_fail(js->client, CONNECTION_BUSY, "the stream of subject \"%s\" was recreated", now->filter);
    if (pull->live_from == LOG_NO_OFFSET && consumer_has_request(&pull->filtered, clock_monotonic_ms()))
        pull->live_from = now->end;
    pull->partition->first = now->first;
    return true;
}

static uint64_t count_holes(const struct jetstream *js, const struct log_partition *described)
{
    uint64_t sequences = described->end - described->first;
    return js->messages < sequences ? sequences - js->messages : 0;
}

/* ---- Records ---- */

static void add_record(const struct jetstream *js, struct log_partition *partition, const struct consumer_reply *reply)
{
    natsMsg *message = reply->message;
    struct log_record record = {
        .topic = text_of(libnats.natsMsg_GetSubject(message)), .offset = reply->sequence, .time_ms = reply->time_ms};
    const char **names = NULL, *value;
    struct log_header *headers = NULL;
    int count = 0;
    if (js->client->needs_headers && libnats.natsMsgHeader_Keys(message, &names, &count) == NATS_OK)
        headers = mem_zalloc_array((size_t)count + 1, sizeof *headers);
    for (int i = 0; headers != NULL && i < count; i++)
        if (libnats.natsMsgHeader_Get(message, names[i], &value) == NATS_OK)
            headers[record.headers_count++] = (struct log_header){text_of(names[i]), text_of(value)};
    struct text payload = jetstream_payload(message);
    record.payload = bytes_of(payload.data, payload.length);
    record.headers = headers;
    log_partition_add(partition, &record);
    free(headers);
    free(names);
}

static size_t count_deferred(const struct jetstream_pull *pull)
{
    return pull->deferred.length / sizeof(struct consumer_reply) - pull->deferred_taken;
}

static const struct consumer_reply *first_deferred(const struct jetstream_pull *pull)
{
    return (const struct consumer_reply *)(const void *)pull->deferred.data + pull->deferred_taken;
}

static void drop_deferred(struct jetstream_pull *pull)
{
    pull->deferred_payload_bytes -= jetstream_payload(first_deferred(pull)->message).length;
    libnats.natsMsg_Destroy(first_deferred(pull)->message);
    pull->deferred_taken++;
    if (pull->deferred_taken < count_deferred(pull)) return;
    bytes_buffer_consume(&pull->deferred, pull->deferred_taken * sizeof(struct consumer_reply));
    pull->deferred_taken = 0;
}

static bool can_defer(const struct jetstream_pull *pull)
{
    return count_deferred(pull) < CONSUMER_RECORDS && pull->deferred_payload_bytes < CONSUMER_BYTES;
}

static void advance_to(struct log_partition *partition, uint64_t sequence)
{
    if (sequence > partition->next) partition->next = sequence;
}

/* Adds the deferred records that no gap precedes. */
static void release_deferred(const struct jetstream *js, struct jetstream_pull *pull)
{
    while (count_deferred(pull) > 0 && first_deferred(pull)->sequence <= pull->partition->next) {
        add_record(js, pull->partition, first_deferred(pull));
        drop_deferred(pull);
    }
}

/* ---- Consumers ---- */

static bool is_scanning(const struct jetstream_pull *pull)
{
    return pull->partition->next < pull->scan_end;
}

static bool is_live(const struct jetstream_pull *pull)
{
    return pull->live_from <= pull->partition->next;
}

static bool has_waited(struct jetstream_pull *pull, uint64_t duration_ms)
{
    uint64_t now_ms = clock_monotonic_ms();
    if (pull->waiting_at != pull->partition->next) pull->waiting_since_ms = now_ms;
    pull->waiting_at = pull->partition->next;
    return now_ms >= pull->waiting_since_ms + duration_ms;
}

static bool create_filtered(struct jetstream *js, struct jetstream_pull *pull, uint64_t sequence)
{
    if (!consumer_create(js, &pull->filtered, sequence, 0)) return false;
    if (sequence > pull->filtered_next) pull->filtered_next = sequence;
    pull->live_from = LOG_NO_OFFSET;
    return true;
}

static bool ensure_consumer(struct jetstream *js, struct jetstream_pull *pull, struct consumer *consumer)
{
    struct log_partition now;
    if (consumer_exists(consumer)) return true;
    if (!verify_stream(js, pull, &now)) return false;
    if (consumer == &pull->scan) return consumer_create(js, consumer, now.next, 0);
    return create_filtered(js, pull, now.next > pull->filtered_next ? now.next : pull->filtered_next);
}

static struct consumer *active_consumer(struct jetstream_pull *pull)
{
    return is_scanning(pull) ? &pull->scan : &pull->filtered;
}

static bool request(struct jetstream *js, struct jetstream_pull *pull, struct consumer *consumer, uint64_t records)
{
    if (consumer_is_overdue(consumer, clock_monotonic_ms())) consumer_drop(consumer);
    if (!ensure_consumer(js, pull, consumer)) return false;
    uint64_t now_ms = clock_monotonic_ms();
    if (!consumer_has_request(consumer, now_ms)) {
        if (consumer == &pull->filtered) pull->live_from = LOG_NO_OFFSET;
        if (consumer == active_consumer(pull)) pull->waiting_at = 0;
    }
    return consumer_request(js, consumer, records < CONSUMER_RECORDS ? (uint32_t)records : CONSUMER_RECORDS, now_ms);
}

static bool request_records(struct jetstream *js, struct jetstream_pull *pull)
{
    if (pull->partition->is_full || pull->partition->is_lost) return true;
    if (is_scanning(pull) && !request(js, pull, &pull->scan, pull->scan_end - pull->partition->next)) return false;
    return pull->scan_end == LOG_NO_OFFSET || !can_defer(pull) || request(js, pull, &pull->filtered, CONSUMER_RECORDS);
}

/* ---- Scanning ---- */

/* Scans up to the sequence from which a new filtered consumer is live. */
static bool start_scan(struct jetstream *js, struct jetstream_pull *pull)
{
    struct log_partition now;
    pull->scan_unread = pull->filtered.pending;
    if (!verify_stream(js, pull, &now) || !create_filtered(js, pull, now.end) ||
        !request(js, pull, &pull->filtered, CONSUMER_RECORDS) || !verify_stream(js, pull, &now))
        return false;
    pull->scan_end = now.end;
    consumer_drop(&pull->scan);
    return !is_scanning(pull) || request(js, pull, &pull->scan, now.end - now.next);
}

static void pass_hole(struct jetstream_pull *pull, uint64_t end)
{
    struct log_partition *partition = pull->partition;
    log_partition_follow_first(partition, end < partition->first ? end : partition->first);
    uint64_t size = end - partition->next;
    bool is_inside = partition->next >= partition->first;
    bool is_old = is_inside && end <= pull->old_end && size <= pull->old_holes;
    if (is_old) pull->old_holes -= size;
    if (is_old || (is_inside && pull->is_sparse)) partition->next = end;
    log_partition_skip_removed(partition, end);
}

/* Passes sequences that the stream no longer contains. The filtered consumer may have received some of them in time. */
static void pass_missing(const struct jetstream *js, struct jetstream_pull *pull, uint64_t end)
{
    if (end > pull->scan_end) end = pull->scan_end;
    release_deferred(js, pull);
    while (pull->partition->next < end && !pull->partition->is_lost) {
        bool has_record = count_deferred(pull) > 0 && first_deferred(pull)->sequence < end;
        pass_hole(pull, has_record ? first_deferred(pull)->sequence : end);
        release_deferred(js, pull);
    }
}

/* A gap can also be a jump (see purge_watch.h). To save a request per gap, a reader that passes many verifies only
 * unusually long ones. */
static bool on_scanned(struct jetstream *js, struct jetstream_pull *pull, const struct consumer_reply *reply)
{
    struct log_partition *partition = pull->partition;
    uint64_t found = reply->sequence;
    if (found > partition->next + 2 * pull->widest_gap) {
        struct log_partition now;
        if (!consumer_query_next(js, &pull->scan, partition->next, &found) || !verify_stream(js, pull, &now))
            return false;
        if (found < reply->sequence) consumer_drop(&pull->scan);
        if (partition->next >= now.first) pull->widest_gap = found - partition->next;
    }
    if (reply->pending == 0) pull->widest_gap = 0;
    pass_missing(js, pull, found);
    if (partition->next != reply->sequence || reply->sequence >= pull->scan_end) return true;
    if (subject_covers(text_of(partition->filter), text_of(libnats.natsMsg_GetSubject(reply->message)))) {
        add_record(js, partition, reply);
        pull->scan_unread -= pull->scan_unread > 0;
    }
    partition->next = reply->sequence + 1;
    return true;
}

/* ---- Receiving ---- */

static bool on_reply(struct jetstream *js, struct consumer_reply *reply, uint64_t now_ms)
{
    if (reply->index >= js->pulls_count || js->pulls[reply->index].partition->is_lost) return true;
    struct jetstream_pull *pull = &js->pulls[reply->index];
    if (is_scanning(pull) && consumer_accept(&pull->scan, reply, now_ms)) return on_scanned(js, pull, reply);
    uint64_t announced = pull->filtered.pending;
    if (!consumer_accept(&pull->filtered, reply, now_ms) || reply->sequence < pull->filtered_next) return true;
    if (reply->pending + 1 >= pull->live_records || reply->pending + 1 < announced) pull->live_from = LOG_NO_OFFSET;
    /* The record was removed in transit, and the leader's response has overtaken it. */
    if (reply->sequence < pull->skipped_to && reply->sequence >= pull->scan_end && !pull->partition->allows_gaps)
        pull->partition->removed++;
    pull->filtered_next = reply->sequence + 1;
    pull->deferred_payload_bytes += jetstream_payload(reply->message).length;
    bytes_buffer_append(&pull->deferred, reply, sizeof *reply);
    reply->message = NULL;
    return true;
}

/* libnats discards an empty record with the header "Status: 503", which would block its partition forever. */
static bool recover_discarded(struct jetstream *js, struct jetstream_pull *pull)
{
    struct log_partition now, *partition = pull->partition;
    uint64_t found = LOG_NO_OFFSET;
    uint64_t from = is_scanning(pull) || count_deferred(pull) == 0 ? partition->next : pull->filtered_next;
    if (!verify_stream(js, pull, &now) || !consumer_query_next(js, active_consumer(pull), from, &found)) return false;
    const struct json *message = json_get(js->response, "message");
    if (message == NULL || json_get(message, "data") != NULL) return true;
    if (!is_scanning(pull)) return start_scan(js, pull);
    struct log_record record = {.topic = text_of(json_text_or(message, "subject", "")),
                                .offset = found,
                                .time_ms = (int64_t)time_or(message, "time", 0)};
    pass_missing(js, pull, found);
    if (partition->next != found || found >= pull->scan_end) return true;
    if (subject_covers(text_of(partition->filter), record.topic)) log_partition_add(partition, &record);
    partition->next = found + 1;
    return true;
}

static bool receive(struct jetstream *js, uint32_t wait_ms)
{
    natsMsg *message;
    natsStatus status = libnats.natsSubscription_NextMsg(&message, js->replies, wait_ms);
    for (uint64_t now_ms = clock_monotonic_ms(); status == NATS_OK;) {
        struct consumer_reply reply = consumer_parse_reply(message);
        bool is_ok = consumer_check_reply(js, &reply) && on_reply(js, &reply, now_ms);
        libnats.natsMsg_Destroy(reply.message);
        if (!is_ok) return false;
        status = libnats.natsSubscription_NextMsg(&message, js->replies, 0);
    }
    if (status == NATS_TIMEOUT) return jetstream_check_permissions(js);
    if (status != NATS_NO_RESPONDERS) return jetstream_check(js, status);
    for (uint32_t i = 0; i < js->pulls_count; i++)
        if (!recover_discarded(js, &js->pulls[i])) return false;
    return true;
}

/* ---- Advancing ---- */

/* Sets *is_intact if no removed record can hide in the gaps that the filtered consumer has passed so far. */
static bool check_gaps(struct jetstream *js, struct jetstream_pull *pull, bool *is_intact)
{
    struct log_partition now;
    *is_intact = is_live(pull) || pull->partition->allows_gaps;
    if (*is_intact) return true;
    if (!verify_stream(js, pull, &now)) return false;
    log_partition_follow_first(pull->partition, now.first);
    *is_intact = pull->partition->next >= now.first && (pull->is_sparse || count_holes(js, &now) == 0);
    return true;
}

/* Adds the deferred records if their gaps are harmless, and otherwise starts a scan. */
static bool settle_deferred(struct jetstream *js, struct jetstream_pull *pull)
{
    struct log_partition *partition = pull->partition;
    bool is_intact;
    if (!check_gaps(js, pull, &is_intact)) return false;
    while (is_intact && count_deferred(pull) > 0) {
        struct sequence_gap gap = {partition->next, first_deferred(pull)->sequence};
        if (!purge_watch_check_gap(js, &pull->purges, gap, &is_intact)) return false;
        if (is_intact) advance_to(partition, gap.end);
        release_deferred(js, pull);
    }
    if (!is_intact) return start_scan(js, pull);
    purge_watch_renew_consumer(&pull->purges);
    return true;
}

/* Passes the sequences before the next record, or before the end. Records in transit are received first. */
static bool skip_other_subjects(struct jetstream *js, struct jetstream_pull *pull)
{
    struct log_partition *partition = pull->partition;
    uint64_t found = partition->end;
    bool is_intact;
    if (partition->next >= partition->end) return true;
    if (!consumer_query_next(js, &pull->filtered, partition->next, &found) || !receive(js, 0)) return false;
    if (count_deferred(pull) > 0 || is_scanning(pull)) return true;
    if (pull->filtered.pending > 0 || !consumer_has_request(&pull->filtered, clock_monotonic_ms()))
        pull->live_from = LOG_NO_OFFSET;
    if (found < partition->end && pull->filtered.pending == 0) pull->filtered.pending = 1;
    if (found == partition->next) return true;
    if (!check_gaps(js, pull, &is_intact)) return false;
    if (!is_intact) return !js->has_fetched || start_scan(js, pull);
    advance_to(partition, found);
    if (is_live(pull)) pull->skipped_to = found;
    return true;
}

/* A scan stalls if it has jumped, or if the last sequences were removed. */
static bool check_scan(struct jetstream *js, struct jetstream_pull *pull)
{
    struct log_partition now;
    uint64_t next = pull->partition->next;
    bool is_done = pull->scan_end == LOG_NO_OFFSET && next >= pull->partition->end && pull->scan.pending == 0;
    if (is_done || !has_waited(pull, STALL_MS)) return true;
    if (!verify_stream(js, pull, &now) || !consumer_query_next(js, &pull->scan, next, &now.end) || !receive(js, 0))
        return false;
    if (pull->partition->next != next) return true;
    pass_missing(js, pull, now.end);
    consumer_drop(&pull->scan);
    return true;
}

static bool advance(struct jetstream *js, struct jetstream_pull *pull)
{
    if (pull->partition->is_lost) return true;
    if (!purge_watch_poll(js, &pull->purges, &pull->partition->removed)) return false;
    bool is_reading = js->has_fetched && !pull->partition->is_full;
    release_deferred(js, pull);
    if (is_scanning(pull)) return !is_reading || check_scan(js, pull);
    if (count_deferred(pull) > 0) return settle_deferred(js, pull);
    if (pull->filtered.pending == 0 || !js->has_fetched) return skip_other_subjects(js, pull);
    return !is_reading || !has_waited(pull, STALL_MS) || start_scan(js, pull);
}

static void update_unread(const struct jetstream_pull *pull)
{
    uint64_t scanned = pull->scan_end == LOG_NO_OFFSET ? pull->scan.pending : pull->scan_unread;
    pull->partition->unread = pull->filtered.pending + count_deferred(pull) + (is_scanning(pull) ? scanned : 0);
    if (pull->partition->is_lost) pull->partition->unread = LOG_NO_OFFSET;
}

/* Records carry the number of pending ones, so this is needed only under backpressure. */
static bool count_pending(struct jetstream *js, struct jetstream_pull *pull)
{
    struct consumer *consumer = pull->scan_end == LOG_NO_OFFSET ? &pull->scan : &pull->filtered;
    return consumer_count_pending(js, consumer) && ensure_consumer(js, pull, consumer);
}

/* ---- The driver's operations ---- */

static bool start_pull(struct jetstream *js, struct jetstream_pull *pull, uint32_t index)
{
    struct log_partition now;
    if (!verify_stream(js, pull, &now)) return false;
    const struct json *config = json_get(js->response, "config"), *mirror = json_get(config, "mirror");
    uint64_t history = json_u64_or(config, "max_msgs_per_subject", 0);
    pull->live_records = history > 0 && history < LIVE_RECORDS && !now.allows_gaps ? history : LIVE_RECORDS;
    bool can_jump = json_get(js->response, "ts") == NULL; /* Version 2.10 added this field. */
    pull->is_sparse = json_get(mirror, "filter_subject") != NULL || json_get(mirror, "subject_transforms") != NULL;
    pull->old_holes = now.is_resumed ? 0 : count_holes(js, &now);
    pull->old_end = pull->partition->end;
    pull->scan = pull->filtered = (struct consumer){.stream = jetstream_stream_of(js, now.filter), .index = index};
    pull->filtered.filter = now.filter;
    pull->scan_end = now.is_shared && pull->live_records >= SHORT_HISTORY ? now.next : LOG_NO_OFFSET;
    if (can_jump && pull->scan_end != LOG_NO_OFFSET && !purge_watch_open(js, &pull->purges, &pull->filtered))
        return false;
    if (!ensure_consumer(js, pull, active_consumer(pull)) || !jetstream_check_permissions(js)) return false;
    update_unread(pull);
    return true;
}

bool jetstream_start(struct log_client *client, struct log_partitions partitions)
{
    struct jetstream *js = client->handle;
    js->pulls = mem_zalloc_array(partitions.count, sizeof *js->pulls);
    for (uint32_t i = 0; i < partitions.count; i++) {
        struct jetstream_pull *pull = &js->pulls[js->pulls_count++];
        *pull = (struct jetstream_pull){.partition = &partitions.items[i], .live_from = LOG_NO_OFFSET};
        if (!start_pull(js, pull, i)) return false;
    }
    return true;
}

void jetstream_close(struct log_client *client)
{
    struct jetstream *js = client->handle;
    for (uint32_t i = 0; i < js->pulls_count; i++) {
        while (count_deferred(&js->pulls[i]) > 0) drop_deferred(&js->pulls[i]);
        bytes_buffer_free(&js->pulls[i].deferred);
        purge_watch_close(&js->pulls[i].purges);
    }
    free(js->pulls);
    jetstream_disconnect(client);
}

bool jetstream_count_partitions(struct log_client *client, const char *filter, uint32_t *count)
{
    *count = 1;
    return jetstream_stream_of(client->handle, filter) != NULL;
}

bool jetstream_find_time(struct log_client *client, struct log_partition *partition, int64_t time_ms)
{
    struct jetstream *js = client->handle;
    struct consumer probe = {.stream = jetstream_stream_of(js, partition->filter), .filter = partition->filter};
    if (probe.stream == NULL || !consumer_create(js, &probe, 0, time_ms)) return false;
    uint64_t next = json_u64_or(json_get(js->response, "delivered"), "stream_seq", 0) + 1;
    partition->next = next < partition->first ? partition->first : next;
    return true;
}

/* Records that the server has already sent are taken first, so that their removal is not a loss. */
static bool describe_pull(struct jetstream *js, struct jetstream_pull *pull)
{
    struct log_partition now, *partition = pull->partition;
    if (!verify_stream(js, pull, &now)) return false;
    partition->end = now.end;
    if (!js->has_fetched && !(receive(js, 0) && advance(js, pull) && count_pending(js, pull))) return false;
    update_unread(pull);
    return true;
}

bool jetstream_describe(struct log_client *client, struct log_partitions partitions)
{
    struct jetstream *js = client->handle;
    for (uint32_t i = 0; i < partitions.count; i++)
        if (!(i < js->pulls_count ? describe_pull(js, &js->pulls[i]) : describe_stream(js, &partitions.items[i])))
            return false;
    /* While records are in transit, only a later fetch can decide whether the stream's start has overtaken any. */
    for (uint32_t i = 0; i < js->pulls_count; i++) {
        struct log_partition *partition = js->pulls[i].partition;
        bool is_receiving =
            js->has_fetched || consumer_has_request(active_consumer(&js->pulls[i]), clock_monotonic_ms());
        if (is_receiving && partition->first > partition->next) partition->first = partition->next;
    }
    js->has_fetched = false;
    return true;
}

/* An open request is renewed only after receiving, which shows whether it was exhausted in the meantime. */
bool jetstream_fetch(struct log_client *client, struct log_partitions partitions, uint32_t wait_ms)
{
    struct jetstream *js = client->handle;
    js->has_fetched = true;
    for (struct jetstream_pull *pull = js->pulls; pull < js->pulls + partitions.count; pull++) {
        if (active_consumer(pull)->outstanding == 0 && !request_records(js, pull)) return false;
        bool can_skip =
            !is_scanning(pull) && pull->filtered.pending == 0 && pull->partition->next < pull->partition->end;
        if (can_skip && (partitions.count > 1 || count_deferred(pull) > 0)) wait_ms = 0;
    }
    if (!receive(js, wait_ms)) return false;
    for (struct jetstream_pull *pull = js->pulls; pull < js->pulls + partitions.count; pull++) {
        if (!advance(js, pull) || !request_records(js, pull)) return false;
        update_unread(pull);
    }
    return true;
}
