/* Each consumer has at most one pull request outstanding. A consumer that misses a delivery or stops responding is
 * replaced by a new one at the same position. The server removes abandoned consumers. */
#include "worker/connectors/nats/pull.h"

#include <inttypes.h>
#include <stdio.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/catalog/nats_syntax.h"
#include "worker/connectors/nats/client.h"

#define PULL_RECORDS 4096u
#define PULL_BYTES (1u << 20) /* In addition to the size of the largest possible message. */
#define PULL_MS 1000u
#define EXPIRED_MS 1200u /* nats-server 2.9 sends no status if a request expires during a delivery. */
#define OVERDUE_MS 3000u
#define INACTIVE_MS 10000u
#define RECOUNT_MS 900u /* Limits the rate of temporary consumers. */
#define PENDING_ERROR 1u /* nats-server 2.9 can omit a record from the pending count of a filter. */
#define NS_PER_MS UINT64_C(1000000)
#define NAME_PREFIX "perun-"

/* The unread records that are known to have existed. A stream does not report removals from its middle, so they are
 * found by counting these records again. */
struct backlog {
    uint64_t start, end; /* The range of sequences. `end` is 0 until the first count. */
    uint64_t records; /* A lower bound for the records in the range that the reader has not received. */
    uint64_t stream_removed; /* The number of all removed messages of the stream at the last comparison. */
    uint64_t recounted_ms;
};

struct jetstream_pull {
    struct backlog backlog; /* Outlives the consumer. */
    const char *stream;
    char consumer[48]; /* NAME_PREFIX, the partition's index and a random suffix. Empty if there is no consumer. */
    uint64_t received; /* The consumer sequence of the latest record. */
    uint64_t serial; /* Of the latest request. */
    uint32_t outstanding; /* Records that the request may still deliver. */
    uint64_t requested_ms, heard_ms;
    uint64_t widest_gap; /* The longest range of sequences that the consumer has rightly passed over. */
    bool is_unfiltered; /* The filter covers the stream. nats-server 2.9 is much faster without it. */
};

/* ---- Consumers ---- */

/* Starts at the time if it is positive, and otherwise at partition->next. */
static bool create_consumer(struct jetstream *js, const struct jetstream_pull *pull,
                            const struct log_partition *partition, int64_t time_ms)
{
    struct json_writer w = jetstream_begin_body(js);
    json_field_cstr(&w, "stream_name", pull->stream);
    json_field_object(&w, "config");
    json_field_cstr(&w, "name", pull->consumer);
    json_field_cstr(&w, "description", js->client->consumer);
    if (!pull->is_unfiltered) json_field_cstr(&w, "filter_subject", partition->filter);
    json_field_cstr(&w, "deliver_policy", time_ms > 0 ? "by_start_time" : "by_start_sequence");
    if (time_ms > 0)
        json_field_time(&w, "opt_start_time", (uint64_t)time_ms);
    else
        json_field_u64(&w, "opt_start_seq", partition->next);
    json_field_cstr(&w, "ack_policy", "none");
    json_field_u64(&w, "inactive_threshold", INACTIVE_MS * NS_PER_MS);
    json_field_u64(&w, "num_replicas", 1);
    json_field_bool(&w, "mem_storage", true);
    json_end_object(&w);
    json_end_object(&w);
    return jetstream_request(js, 0, "%s.CONSUMER.CREATE.%s.%s", js->api.data, pull->stream, pull->consumer);
}

static struct jetstream_pull new_pull(struct jetstream *js, const char *filter, uint32_t index)
{
    struct jetstream_pull pull = {.stream = jetstream_stream_of(js, filter)};
    (void)snprintf(pull.consumer, sizeof pull.consumer, NAME_PREFIX "%u-%016" PRIx64, index, rng_seed_from_system());
    return pull;
}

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
    return true;
}

static bool covers_stream(const char *filter, const struct json *description)
{
    const struct json *subjects = json_get(json_get(description, "config"), "subjects");
    struct text subject;
    for (const struct json *item = json_first(subjects); item != NULL; item = json_next(item))
        if (json_as_text(item, &subject) != 0 || !subject_covers(text_of(filter), subject)) return false;
    return json_count(subjects) > 0;
}

/* A consumer also disappears when its stream is recreated. */
static bool verify_stream(struct jetstream *js, const struct log_partition *partition)
{
    struct log_partition now = *partition;
    return describe_stream(js, &now) &&
           (now.identity == partition->identity ||
            log_fail(js->client, CONNECTION_BUSY, "the stream of subject \"%s\" was recreated", partition->filter));
}

static bool replace_consumer(struct jetstream *js, struct log_partition *partition, uint32_t index)
{
    struct jetstream_pull *pull = &js->pulls[index];
    if (!verify_stream(js, partition)) return false;
    struct backlog backlog = pull->backlog;
    *pull = new_pull(js, partition->filter, index);
    pull->backlog = backlog;
    pull->is_unfiltered = covers_stream(partition->filter, js->response);
    if (!create_consumer(js, pull, partition, 0)) return false;
    partition->unread = json_u64_or(js->response, "num_pending", 0);
    return true;
}

/* ---- Removed records ---- */

static bool has_holes(const struct jetstream *js, const struct log_partition *described)
{
    return js->messages < described->end - described->first;
}

/* Counts the records from range.next to range.end. Concurrent publications can only make the result too high. */
static bool count_range(struct jetstream *js, struct log_partition range, bool is_unfiltered, uint64_t *count)
{
    uint64_t starts[] = {range.end, range.next}, pending[] = {0, 0};
    for (size_t i = 0; starts[1] < starts[0] && i < ARRAY_COUNT(starts); i++) {
        struct jetstream_pull counter = new_pull(js, range.filter, 0);
        counter.is_unfiltered = is_unfiltered;
        range.next = starts[i];
        if (!create_consumer(js, &counter, &range, 0)) return false;
        pending[i] = json_u64_or(js->response, "num_pending", 0);
    }
    *count = pending[1] > pending[0] ? pending[1] - pending[0] : 0;
    return true;
}

/* Without a filter, every sequence is a record. */
static void extend_backlog(struct jetstream_pull *pull, uint64_t end)
{
    if (!pull->is_unfiltered || pull->backlog.end == 0 || end <= pull->backlog.end) return;
    pull->backlog.records += end - pull->backlog.end;
    pull->backlog.end = end;
}

static void take_from_backlog(struct jetstream_pull *pull, const struct log_partition *partition, uint64_t sequence)
{
    struct backlog *backlog = &pull->backlog;
    if (sequence < partition->next || partition->allows_gaps) return;
    extend_backlog(pull, sequence + 1);
    backlog->records -= sequence < backlog->end && backlog->records > 0;
}

/* The subjects of messages that were removed before the start are unknown, so all of them count. */
static bool start_backlog(struct jetstream *js, struct jetstream_pull *pull, struct log_partition *partition)
{
    if (partition->allows_gaps || (!partition->is_resumed && partition->next < partition->end)) return true;
    pull->backlog = (struct backlog){.start = partition->next, .end = partition->next};
    if (pull->is_unfiltered || partition->next >= partition->end) return true;
    struct log_partition now = *partition;
    if (!describe_stream(js, &now)) return false;
    uint64_t expected = partition->end - partition->next, present = expected;
    if (has_holes(js, &now) && !count_range(js, *partition, true, &present)) return false;
    if (present < expected) partition->removed += expected - present;
    pull->backlog.end = now.end;
    pull->backlog.records = partition->unread;
    return true;
}

/* Requires that partition->unread was counted first, and that the stream was described last. */
static bool check_backlog(struct jetstream *js, struct log_partition *partition, uint32_t index)
{
    struct jetstream_pull *pull = &js->pulls[index];
    struct backlog *backlog = &pull->backlog;
    if (partition->allows_gaps || partition->next < partition->first) {
        *backlog = (struct backlog){0};
        return true;
    }
    extend_backlog(pull, partition->end);
    uint64_t stream_removed = partition->end - 1 - js->messages, present = backlog->records;
    bool may_lack_records = present > 0 && (has_holes(js, partition) || backlog->start < partition->first);
    if (may_lack_records && partition->next >= backlog->end) {
        present = 0;
    } else if (may_lack_records && stream_removed != backlog->stream_removed) {
        struct log_partition range = {.filter = partition->filter, .next = partition->next, .end = backlog->end};
        if (clock_monotonic_ms() < backlog->recounted_ms + RECOUNT_MS) return true;
        if (!count_range(js, range, pull->is_unfiltered, &present)) return false;
        backlog->recounted_ms = clock_monotonic_ms();
        /* The count of a filter can be too low, so only reading the range proves a loss. */
        if (!pull->is_unfiltered && present < backlog->records) return true;
    }
    backlog->stream_removed = stream_removed;
    if (present < backlog->records) {
        partition->removed += backlog->records - present;
        backlog->records = present;
        return replace_consumer(js, partition, index); /* A purge can leave its position and its count wrong. */
    }
    backlog->start = partition->next;
    if (!pull->is_unfiltered || backlog->end == 0) backlog->records = partition->unread;
    backlog->end = partition->end;
    return true;
}

/* ---- Positions ---- */

bool jetstream_start(struct log_client *client, struct log_partitions partitions)
{
    struct jetstream *js = client->handle;
    js->pulls = mem_zalloc_array(partitions.count, sizeof *js->pulls);
    for (; js->pulls_count < partitions.count; js->pulls_count++) {
        struct log_partition *partition = &partitions.items[js->pulls_count];
        if (!replace_consumer(js, partition, js->pulls_count) ||
            !start_backlog(js, &js->pulls[js->pulls_count], partition))
            return false;
    }
    return true;
}

bool jetstream_count_partitions(struct log_client *client, const char *filter, uint32_t *count)
{
    *count = 1;
    return jetstream_stream_of(client->handle, filter) != NULL;
}

bool jetstream_find_time(struct log_client *client, struct log_partition *partition, int64_t time_ms)
{
    struct jetstream *js = client->handle;
    struct jetstream_pull pull = new_pull(js, partition->filter, 0);
    if (pull.stream == NULL || !create_consumer(js, &pull, partition, time_ms)) return false;
    uint64_t next = json_u64_or(json_get(js->response, "delivered"), "stream_seq", 0) + 1;
    partition->next = next < partition->first ? partition->first : next;
    return true;
}

static bool query_next(struct jetstream *js, const char *stream, const struct log_partition *partition)
{
    struct json_writer w = jetstream_begin_body(js);
    json_field_u64(&w, "seq", partition->next);
    json_field_cstr(&w, "next_by_subj", partition->filter);
    json_end_object(&w);
    return jetstream_request(js, JETSTREAM_NO_MESSAGE, "%s.STREAM.MSG.GET.%s", js->api.data, stream);
}

/* Advances past the records of other subjects. Only the stream's leader can confirm that none matches, because the
 * consumer may run on a replica that lags. A purge before the query must not pass for other subjects. */
static bool skip_other_subjects(struct jetstream *js, const char *stream, struct log_partition *partition)
{
    if ((partition->unread > 0 && js->has_fetched) || partition->next >= partition->end ||
        partition->next < partition->first)
        return true;
    if (!query_next(js, stream, partition)) return false;
    if (js->response != NULL && partition->unread == 0) partition->unread = 1;
    uint64_t next = json_u64_or(json_get(js->response, "message"), "seq", partition->end);
    if (next == partition->next || (js->response != NULL && js->has_fetched)) return true;
    struct log_partition now = *partition;
    if (!describe_stream(js, &now)) return false;
    partition->first = now.first;
    if (partition->next >= now.first) partition->next = next;
    return true;
}

/* Records carry the number of pending ones, so this is needed only under backpressure. */
static bool count_unread(struct jetstream *js, struct log_partition *partition, uint32_t index)
{
    const struct jetstream_pull *pull = &js->pulls[index];
    if (js->has_fetched) return true;
    if (pull->consumer[0] == '\0') return replace_consumer(js, partition, index);
    if (!jetstream_request(js, JETSTREAM_NO_CONSUMER, "%s.CONSUMER.INFO.%s.%s", js->api.data, pull->stream,
                           pull->consumer))
        return false;
    uint64_t sent = json_u64_or(json_get(js->response, "delivered"), "consumer_seq", 0);
    uint64_t unread = json_u64_or(js->response, "num_pending", 0) + sent - pull->received;
    if (js->response == NULL || sent < pull->received || unread + PENDING_ERROR < partition->unread)
        return replace_consumer(js, partition, index);
    partition->unread = unread;
    return true;
}

static bool receive(struct jetstream *js, struct log_partitions partitions, uint32_t wait_ms);

/* Records that the server has already sent are taken first, so that their removal is not a loss. */
bool jetstream_describe(struct log_client *client, struct log_partitions partitions)
{
    struct jetstream *js = client->handle;
    if (js->pulls_count > 0 && !js->has_fetched && !receive(js, partitions, 0)) return false;
    for (uint32_t i = 0; i < partitions.count; i++) {
        struct log_partition *partition = &partitions.items[i];
        if ((i < js->pulls_count && !count_unread(js, partition, i)) || !describe_stream(js, partition)) return false;
        if (i >= js->pulls_count) continue;
        if (!check_backlog(js, partition, i) || !skip_other_subjects(js, js->pulls[i].stream, partition)) return false;
    }
    js->has_fetched = false;
    return true;
}

/* ---- Fetching ---- */

static uint64_t take_number(struct text *rest, char separator)
{
    struct text token;
    uint64_t number;
    (void)text_cut(*rest, separator, &token, rest);
    return text_parse_u64(token, UINT64_MAX, &number) == 0 ? number : UINT64_MAX;
}

static void add_record(const struct jetstream *js, struct log_partition *partition, natsMsg *message,
                       struct log_record record)
{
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

/* After a purge by subject, nats-server 2.9 moves consumers past records that still exist. A suspicious gap before a
 * record is therefore verified, and a consumer that has jumped is dropped. */
static bool verify_gap(struct jetstream *js, struct jetstream_pull *pull, struct log_partition *partition,
                       uint64_t sequence, uint64_t unread)
{
    if (sequence <= partition->next) return true;
    const struct backlog *backlog = &pull->backlog;
    uint64_t gap = sequence - partition->next;
    bool lacks_records = pull->is_unfiltered || (backlog->records > 0 && sequence + backlog->records > backlog->end);
    bool has_shrunk = unread + 1 + PENDING_ERROR < partition->unread;
    if (!has_shrunk && gap <= 2 * pull->widest_gap && (!lacks_records || partition->needs_check)) return true;
    partition->needs_check |= lacks_records || has_shrunk;
    if (!query_next(js, pull->stream, partition)) return false;
    if (json_u64_or(json_get(js->response, "message"), "seq", sequence) < sequence)
        pull->consumer[0] = '\0';
    else if (gap > pull->widest_gap)
        pull->widest_gap = gap;
    return true;
}

/* The reply subject ends with <consumer>.<deliveries>.<stream sequence>.<consumer sequence>.<time>.<pending>. */
static bool on_record(struct jetstream *js, struct log_partitions partitions, natsMsg *message, uint64_t now_ms)
{
    const char *name = NULL;
    for (const char *at = libnats.natsMsg_GetReply(message); (at = strstr(at, "." NAME_PREFIX)) != NULL;) name = ++at;
    if (name == NULL) return true;
    struct text consumer, rest = text_of(name + strlen(NAME_PREFIX));
    uint64_t index = take_number(&rest, '-');
    (void)text_cut(text_of(name), '.', &consumer, &rest);
    if (index >= partitions.count || !text_is(consumer, js->pulls[index].consumer)) return true;
    struct jetstream_pull *pull = &js->pulls[index];
    (void)take_number(&rest, '.');
    struct log_record record = {.offset = take_number(&rest, '.')};
    if (take_number(&rest, '.') != ++pull->received) {
        pull->consumer[0] = '\0';
        return true;
    }
    record.time_ms = (int64_t)(take_number(&rest, '.') / NS_PER_MS);
    struct log_partition *partition = &partitions.items[index];
    uint64_t unread = take_number(&rest, '.');
    if (!verify_gap(js, pull, partition, record.offset, unread)) return false;
    if (pull->consumer[0] == '\0') return true;
    partition->unread = unread;
    take_from_backlog(pull, partition, record.offset);
    pull->outstanding -= pull->outstanding > 0;
    pull->heard_ms = now_ms;
    record.topic = text_of(libnats.natsMsg_GetSubject(message));
    if (pull->is_unfiltered && !subject_covers(text_of(partition->filter), record.topic)) return true;
    add_record(js, partition, message, record);
    return true;
}

/* A status ends the request whose index and serial are in its subject. */
static void on_status(const struct jetstream *js, struct log_partitions partitions, natsMsg *message)
{
    struct text rest = text_of(libnats.natsMsg_GetSubject(message));
    const char *description = "";
    if (!text_starts_with(rest, js->inbox)) return;
    rest = text_of(rest.data + strlen(js->inbox));
    uint64_t index = text_consume(&rest, '.') ? take_number(&rest, '.') : UINT64_MAX;
    if (index >= partitions.count || take_number(&rest, '.') != js->pulls[index].serial) return;
    (void)libnats.natsMsgHeader_Get(message, "Description", &description);
    if (strcmp(description, "Request Timeout") == 0) {
        bool has_jumped = js->pulls[index].outstanding == PULL_RECORDS && partitions.items[index].unread > 0;
        if (has_jumped) js->pulls[index].consumer[0] = '\0';
        partitions.items[index].unread = 0;
    } else if (strcmp(description, "Message Size Exceeds MaxBytes") != 0 &&
               strcmp(description, "Batch Completed") != 0) {
        return; /* The consumer is replaced once the request is overdue. */
    }
    js->pulls[index].outstanding = 0;
}

static bool request_if_due(struct jetstream *js, uint32_t index, uint64_t now_ms)
{
    OWNED(text_builder) subject = {0}, reply = {0}, body = {0};
    struct jetstream_pull *pull = &js->pulls[index];
    if (pull->outstanding > 0 && now_ms < pull->requested_ms + EXPIRED_MS) return true;
    if (pull->outstanding == 0) pull->heard_ms = now_ms;
    pull->serial = ++js->serial;
    pull->outstanding = PULL_RECORDS;
    pull->requested_ms = now_ms;
    text_append_format(&subject, "%s.CONSUMER.MSG.NEXT.%s.%s", js->api.data, pull->stream, pull->consumer);
    text_append_format(&reply, "%s.%u.%" PRIu64, js->inbox, index, pull->serial);
    text_append_format(&body, "{\"batch\":%u,\"max_bytes\":%" PRId64 ",\"expires\":%" PRIu64 "}", PULL_RECORDS,
                       libnats.natsConnection_GetMaxPayload(js->connection) + PULL_BYTES, PULL_MS * NS_PER_MS);
    return jetstream_check(
        js, libnats.natsConnection_PublishRequestString(js->connection, subject.data, reply.data, body.data));
}

/* libnats discards an empty record with the header "Status: 503", which would block its partition forever. */
static bool recover_discarded(struct jetstream *js, struct log_partitions partitions)
{
    for (uint32_t i = 0; i < partitions.count; i++) {
        if (!verify_stream(js, &partitions.items[i]) || !query_next(js, js->pulls[i].stream, &partitions.items[i]))
            return false;
        const struct json *message = json_get(js->response, "message");
        if (message == NULL || json_get(message, "data") != NULL) continue;
        take_from_backlog(&js->pulls[i], &partitions.items[i], json_u64_or(message, "seq", 0));
        partitions.items[i].unread = 0;
        log_partition_add(&partitions.items[i],
                          &(struct log_record){.topic = text_of(json_text_or(message, "subject", "")),
                                               .offset = json_u64_or(message, "seq", 0),
                                               .time_ms = (int64_t)time_or(message, "time", 0)});
    }
    return true;
}

static bool receive(struct jetstream *js, struct log_partitions partitions, uint32_t wait_ms)
{
    natsMsg *message;
    natsStatus status = libnats.natsSubscription_NextMsg(&message, js->replies, wait_ms);
    for (uint64_t now_ms = clock_monotonic_ms(); status == NATS_OK;) {
        bool is_ok = true;
        if (libnats.natsMsg_GetReply(message) != NULL)
            is_ok = on_record(js, partitions, message, now_ms);
        else
            on_status(js, partitions, message);
        libnats.natsMsg_Destroy(message);
        if (!is_ok) return false;
        status = libnats.natsSubscription_NextMsg(&message, js->replies, 0);
    }
    if (status == NATS_NO_RESPONDERS) return recover_discarded(js, partitions);
    return status == NATS_TIMEOUT || jetstream_check(js, status);
}

bool jetstream_fetch(struct log_client *client, struct log_partitions partitions, uint32_t wait_ms)
{
    struct jetstream *js = client->handle;
    for (uint32_t i = 0; i < partitions.count; i++)
        if (!partitions.items[i].is_full && !request_if_due(js, i, clock_monotonic_ms())) return false;
    if (!receive(js, partitions, wait_ms)) return false;
    js->has_fetched = true;
    uint64_t now_ms = clock_monotonic_ms();
    for (uint32_t i = 0; i < partitions.count; i++) {
        const struct jetstream_pull *pull = &js->pulls[i];
        bool is_overdue = pull->outstanding > 0 && !partitions.items[i].is_full && now_ms > pull->heard_ms + OVERDUE_MS;
        if (is_overdue && !jetstream_check_permissions(js)) return false;
        if ((is_overdue || pull->consumer[0] == '\0') && !replace_consumer(js, &partitions.items[i], i)) return false;
        if (!skip_other_subjects(js, pull->stream, &partitions.items[i])) return false;
    }
    return true;
}
