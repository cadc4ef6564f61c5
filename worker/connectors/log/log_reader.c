/* Buffers, verifies and merges the records of a log's partitions. */
#include "worker/connectors/log/log_reader.h"

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/model/metadata.h"
#include "common/catalog/nats_syntax.h"
#include "common/json/value.h"

#define FETCH_WAIT_MS 100u /* A close waits for the fetch before its final commit. */
#define COUNT_MS 5000u /* The interval of checks for new partitions. */
/* The interval of checks for a successor while there is nothing to commit. */
#define VERIFY_MS (LOG_CHECK_MS * 3 / 2)
#define LIVE_MS 200 /* A record that is older on arrival indicates lag. */
#define BUFFER_BYTES (512u << 10) /* Per partition. */

struct record_head {
    uint64_t offset;
    int64_t time_ms;
    uint32_t partition, topic_bytes, headers_bytes, payload_bytes;
};

struct log_buffer {
    struct log_reader *reader;
    struct log_batch waiting;
    int64_t newest_ms;
    uint64_t initial_end, checked_end;
    uint64_t skipped; /* The first offset that the latest fetch passed over, or LOG_NO_OFFSET. */
    bool follows_first; /* Reading starts at the oldest record, which retention may change until it is read. */
};

/* ---- Batches ---- */

static struct record_head peek(const struct log_batch *batch)
{
    struct record_head head;
    memcpy(&head, batch->records.data + batch->taken_bytes, sizeof head);
    return head;
}

static struct bytes take_record(struct log_batch *batch)
{
    struct record_head head = peek(batch);
    struct bytes record = bytes_of(batch->records.data + batch->taken_bytes,
                                   sizeof head + head.topic_bytes + head.headers_bytes + head.payload_bytes);
    batch->taken_bytes += record.length;
    if (--batch->count == 0) batch->taken_bytes = batch->records.length = 0;
    return record;
}

void log_batch_take(struct log_batch *batch, struct connection_message *message)
{
    struct record_head head = peek(batch);
    message->topic = text_slice((const char *)take_record(batch).data + sizeof head, head.topic_bytes);
    message->headers = text_slice(message->topic.data + head.topic_bytes, head.headers_bytes);
    message->payload = bytes_of(message->headers.data + head.headers_bytes, head.payload_bytes);
    message->position = (struct record_position){head.offset, (uint16_t)head.partition};
}

/* ---- Receiving ---- */

static bool was_read_by_replaced_filter(const struct log_seek *seek, const struct log_record *record)
{
    for (uint32_t i = seek->partitions.count; i < seek->positions.count; i++)
        if (record->offset < seek->positions.items[i].mark.next &&
            subject_covers(text_of(seek->positions.items[i].filter), record->topic))
            return true;
    return false;
}

static struct text encode_headers(struct text_builder *out, const struct log_record *record)
{
    text_builder_clear(out);
    for (uint32_t i = 0; i < record->headers_count; i++)
        if (!text_is(record->headers[i].name, METADATA_KEY))
            json_object_add_text(out, record->headers[i].name, record->headers[i].value);
    if (record->key.data != NULL) json_object_add_text(out, TEXT(METADATA_KEY), record->key);
    return text_builder_view(out);
}

void log_partition_add(struct log_partition *partition, const struct log_record *record)
{
    struct log_buffer *buffer = partition->buffer;
    struct log_reader *reader = buffer->reader;
    if (record->offset < partition->next) return;
    if (record->offset > partition->next && buffer->skipped == LOG_NO_OFFSET && !buffer->follows_first)
        buffer->skipped = partition->next;
    partition->next = record->offset + 1;
    buffer->follows_first = false;
    if (was_read_by_replaced_filter(&reader->seek, record)) return;
    if (record->offset < partition->processed && !partition->repeat.is_found)
        partition->repeat = (struct log_repeat){true, record->offset, record->time_ms};
    struct text headers = reader->job.client.needs_headers ? encode_headers(&reader->headers, record) : TEXT("");
    struct record_head head = {.offset = record->offset,
                               .time_ms = record->time_ms,
                               .partition = (uint32_t)(buffer - reader->buffers),
                               .topic_bytes = (uint32_t)record->topic.length,
                               .headers_bytes = (uint32_t)headers.length,
                               .payload_bytes = (uint32_t)record->payload.length};
    /* The engine rejects the payload at this length too. */
    if (head.payload_bytes > LIMIT_BODY_BATCH_BYTES_MAX) head.payload_bytes = LIMIT_BODY_BATCH_BYTES_MAX;
    struct bytes_buffer *out = &buffer->waiting.records;
    bytes_buffer_append(out, &head, sizeof head);
    bytes_buffer_append(out, record->topic.data, head.topic_bytes);
    bytes_buffer_append(out, headers.data, head.headers_bytes);
    bytes_buffer_append(out, record->payload.data, head.payload_bytes);
    buffer->waiting.count++;
    buffer->newest_ms = record->time_ms;
    partition->is_full = out->length >= BUFFER_BYTES;
}

static bool stops_at_loss(const struct log_reader *reader)
{
    const char *choice = connector_param_or_default(&reader->job.client.params, reader->job.type, "on_data_loss");
    return strcmp(choice, "continue") != 0;
}

void log_partition_skip_removed(struct log_partition *partition, uint64_t end)
{
    if (end <= partition->next) return;
    if (end > partition->end) partition->end = end; /* Other partitions wait for a lost one. */
    if (!partition->allows_gaps) {
        partition->removed += end - partition->next;
        partition->is_lost = stops_at_loss(partition->buffer->reader);
    }
    if (!partition->is_lost) partition->next = end;
}

void log_partition_follow_first(struct log_partition *partition, uint64_t first)
{
    if (first <= partition->next || !(partition->buffer->follows_first || partition->allows_gaps)) return;
    if (partition->buffer->reader->was_blocked && !partition->allows_gaps)
        partition->removed += first - partition->next;
    partition->next = first;
}

/* ---- Checks. A failed check reconnects, and the next seek reports the problem. ---- */

/* Retention may have overtaken a lagging reader, and an empty partition may only seem to be caught up. */
static bool lag_needs_check(const struct log_reader *reader)
{
    int64_t live_ms = (int64_t)clock_wall_ms() - LIVE_MS;
    for (uint32_t i = 0; i < reader->seek.partitions.count; i++) {
        const struct log_buffer *buffer = &reader->buffers[i];
        if (buffer->waiting.count == 0 || peek(&buffer->waiting).time_ms >= live_ms) continue;
        if (buffer->skipped != LOG_NO_OFFSET) return true;
        if (reader->seek.partitions.count > 1 && clock_earlier(buffer->newest_ms, live_ms) > reader->checked_wall_ms)
            return true;
    }
    return false;
}

static bool is_intact(const struct log_reader *reader, uint32_t index)
{
    const struct log_partition *partition = &reader->seek.partitions.items[index];
    const struct log_buffer *buffer = partition->buffer;
    if (partition->identity != reader->seek.positions.items[index].mark.identity ||
        partition->end < buffer->checked_end)
        return false;
    return buffer->follows_first || partition->allows_gaps ||
           (partition->next >= partition->first && buffer->skipped >= partition->first);
}

static bool check_counts(struct log_reader *reader)
{
    struct log_client *client = &reader->job.client;
    const struct log_partition *partitions = reader->seek.partitions.items;
    reader->counted_ms = reader->checked_ms;
    for (uint32_t i = 0, total; i < reader->seek.partitions.count; i++) {
        if (i > 0 && partitions[i].filter == partitions[i - 1].filter) continue;
        if (!client->driver->count_partitions(client, partitions[i].filter, &total)) return false;
        if (total != reader->seek.positions.items[i].mark.total)
            return log_fail(client, CONNECTION_BUSY, "the partitions of topic \"%s\" changed", partitions[i].filter);
    }
    return true;
}

static bool check(struct log_reader *reader)
{
    struct log_client *client = &reader->job.client;
    reader->checked_ms = clock_monotonic_ms();
    reader->checked_wall_ms = (int64_t)clock_wall_ms();
    if (!client->driver->describe(client, reader->seek.partitions)) return false;
    for (uint32_t i = 0; i < reader->seek.partitions.count; i++) {
        struct log_partition *partition = &reader->seek.partitions.items[i];
        if (!is_intact(reader, i)) {
            partition->removed = 0;
            return log_fail(client, CONNECTION_BUSY, "records of topic \"%s\" were removed", partition->filter);
        }
        log_partition_follow_first(partition, partition->first);
        partition->buffer->skipped = LOG_NO_OFFSET;
        partition->previous_end = partition->buffer->checked_end;
        partition->buffer->checked_end = partition->end;
    }
    return reader->checked_ms - reader->counted_ms < COUNT_MS || check_counts(reader);
}

/* ---- Merging ---- */

/* Returns the buffer with the oldest record, or NULL if there is none or an older one may still arrive. */
static struct log_batch *oldest(struct log_partitions partitions)
{
    struct log_batch *found = NULL;
    for (const struct log_partition *p = partitions.items; p < partitions.items + partitions.count; p++) {
        struct log_batch *waiting = &p->buffer->waiting;
        if (waiting->count == 0 && p->next < p->end) return NULL;
        if (waiting->count > 0 && (found == NULL || peek(waiting).time_ms < peek(found).time_ms)) found = waiting;
    }
    return found;
}

static void merge(struct log_reader *reader)
{
    for (struct log_batch *from; (from = oldest(reader->seek.partitions)) != NULL; reader->batch.count++) {
        struct bytes record = take_record(from);
        bytes_buffer_append(&reader->batch.records, record.data, record.length);
    }
    reader->has_read_initial_records = true;
    for (uint32_t i = 0; i < reader->seek.partitions.count; i++) {
        struct log_partition *partition = &reader->seek.partitions.items[i];
        struct log_buffer *buffer = partition->buffer;
        bytes_buffer_consume(&buffer->waiting.records, buffer->waiting.taken_bytes);
        buffer->waiting.taken_bytes = 0;
        buffer->skipped = LOG_NO_OFFSET;
        partition->is_full = buffer->waiting.records.length >= BUFFER_BYTES;
        uint64_t next = buffer->waiting.count > 0 ? peek(&buffer->waiting).offset : partition->next;
        reader->seek.positions.items[i].mark.next = next;
        reader->seek.positions.items[i].fingerprint = partition->fingerprint;
        reader->has_read_initial_records &= next >= buffer->initial_end;
        buffer->follows_first &= next < buffer->initial_end;
    }
}

static uint64_t count_lag(struct log_partitions partitions)
{
    uint64_t lag = 0;
    for (const struct log_partition *p = partitions.items; p < partitions.items + partitions.count; p++) {
        lag += p->unread != LOG_NO_OFFSET ? p->unread : p->next < p->end ? p->end - p->next : 0;
        if (p->buffer != NULL) lag += p->buffer->waiting.count;
    }
    return lag;
}

/* ---- Commits ---- */

/* A log does not disconnect a deposed owner, which therefore looks for a commit of its successor. */
static bool check_epoch(struct log_reader *reader, const struct log_partition *partition)
{
    reader->verified_ms = clock_monotonic_ms();
    return partition->stamp.epoch <= reader->epoch ||
           log_fail(&reader->job.client, CONNECTION_TAKEN_OVER, "another worker has taken over topic \"%s\"",
                    partition->filter);
}

static bool verify_owner(struct log_reader *reader)
{
    struct log_client *client = &reader->job.client;
    struct log_partition first = reader->seek.partitions.items[0];
    bool is_due = reader->should_commit || clock_monotonic_ms() - reader->verified_ms >= VERIFY_MS;
    if (reader->request.purpose != LOG_CONSUME || !is_due) return true;
    if (!client->driver->read_commits(client, (struct log_partitions){&first, 1})) return false;
    /* The next seek restores the commits, which a change of shards and a direct pipeline's successor need. */
    if (first.committed == LOG_NO_OFFSET && client->driver->fingerprint != NULL)
        return log_fail(client, CONNECTION_BUSY, "the committed offsets of topic \"%s\" were deleted", first.filter);
    return check_epoch(reader, &first);
}

static bool commit(struct log_reader *reader)
{
    const struct log_seek *seek = &reader->seek;
    for (struct log_partition *p = seek->partitions.items; p < seek->partitions.items + seek->partitions.count; p++) {
        p->stamp = (struct log_commit_stamp){.epoch = reader->epoch};
        for (uint32_t i = seek->partitions.count; i < seek->positions.count; i++)
            p->stamp.is_inherited |= seek->positions.items[i].mark.next > p->committed;
    }
    return reader->job.client.driver->commit(&reader->job.client, seek->partitions);
}

/* A new shard commits even if it cannot read yet, because its next owner would take missing commits for deleted ones.
 */
static bool commit_inherited(struct log_reader *reader)
{
    const struct log_seek *seek = &reader->seek;
    if (!seek->inherits || seek->is_reset) return true;
    for (struct log_partition *p = seek->partitions.items; p < seek->partitions.items + seek->partitions.count; p++) {
        if (p->committed == LOG_NO_OFFSET) p->committed = p->next;
        p->committed_identity = p->identity;
        p->stamp.is_inherited = true;
    }
    return reader->job.client.driver->commit(&reader->job.client, seek->partitions);
}

static bool advance_commits_to_saved(struct log_reader *reader)
{
    struct log_client *client = &reader->job.client;
    for (uint32_t i = 0; i < reader->request.saved.count; i++) {
        const struct log_position *saved = &reader->request.saved.items[i];
        struct log_partition p = {.filter = saved->filter, .number = saved->mark.number, .committed = LOG_NO_OFFSET};
        /* A deleted topic must not block the removal of its source. */
        if (!client->driver->read_commits(client, (struct log_partitions){&p, 1}))
            return client->end == CONNECTION_REFUSED;
        if (p.committed >= saved->mark.next || p.committed_identity != saved->mark.identity) continue;
        p.committed = saved->mark.next;
        if (!client->driver->commit(client, (struct log_partitions){&p, 1})) return false;
    }
    return true;
}

/* ---- Jobs ---- */

/* The first commit ensures that a successor does not resolve "latest" again. */
static bool start(struct log_reader *reader)
{
    struct log_client *client = &reader->job.client;
    if (!log_seek_run(&reader->seek, client, &reader->request)) return false;
    if (!reader->is_owner && !check_epoch(reader, &reader->seek.partitions.items[0])) return false;
    if (reader->seek.inherits && reader->should_wait) return commit_inherited(reader);
    if (reader->seek.loss.length > 0 && stops_at_loss(reader)) return commit_inherited(reader);
    struct log_partitions partitions = reader->seek.partitions;
    reader->buffers = mem_zalloc_array(partitions.count, sizeof *reader->buffers);
    for (uint32_t i = 0; i < partitions.count; i++) {
        struct log_partition *p = &partitions.items[i];
        p->buffer = &reader->buffers[i];
        *p->buffer =
            (struct log_buffer){.reader = reader,
                                .initial_end = p->end,
                                .checked_end = p->end,
                                .skipped = LOG_NO_OFFSET,
                                .follows_first = p->next != p->committed && p->next == p->first && p->next < p->end};
        p->previous_end = p->end;
        p->committed = p->next;
        p->committed_identity = p->identity;
    }
    reader->counted_ms = clock_monotonic_ms();
    reader->is_started = client->driver->start(client, partitions) &&
                         (!reader->was_refused || client->driver->fetch(client, partitions, LOG_CHECK_MS)) &&
                         (reader->request.purpose != LOG_CONSUME || commit(reader));
    return reader->is_started;
}

static bool step(struct log_reader *reader)
{
    struct log_client *client = &reader->job.client;
    struct log_partitions partitions = reader->seek.partitions;
    if (!verify_owner(reader) || (reader->should_commit && !commit(reader))) return false;
    reader->was_blocked |= !reader->should_fetch;
    if (!reader->should_fetch) return !reader->should_check || check(reader);
    if (!client->driver->fetch(client, partitions, FETCH_WAIT_MS)) return false;
    bool is_due = reader->should_check || clock_monotonic_ms() - reader->checked_ms >= LOG_CHECK_MS;
    if ((is_due || lag_needs_check(reader)) && !check(reader)) return false;
    merge(reader);
    return true;
}

static bool work(struct log_job *job)
{
    struct log_reader *reader = container_of(job, struct log_reader, job);
    if (reader->request.session.filters_count == 0) return advance_commits_to_saved(reader);
    if (!(reader->is_started ? step(reader) : start(reader))) return false;
    reader->lag_records = count_lag(reader->seek.partitions);
    return true;
}

static void free_reader(struct log_job *job)
{
    struct log_reader *reader = container_of(job, struct log_reader, job);
    for (uint32_t i = 0; reader->buffers != NULL && i < reader->seek.partitions.count; i++)
        bytes_buffer_free(&reader->buffers[i].waiting.records);
    free(reader->buffers);
    log_seek_free(&reader->seek);
    source_session_free(&reader->request.session);
    log_positions_free(&reader->request.saved);
    bytes_buffer_free(&reader->batch.records);
    text_builder_free(&reader->headers);
    free(reader);
}

struct log_reader *log_reader_open(const struct connection *like, void (*on_done)(void *self, const char *error),
                                   void *self)
{
    const struct connection_options *options = &like->options;
    struct log_reader *reader = mem_zalloc(sizeof *reader);
    reader->job = (struct log_job){.client = {.role = LOG_READER, .needs_headers = options->needs_headers},
                                   .work = work,
                                   .on_done = on_done,
                                   .free = free_reader,
                                   .self = self};
    reader->epoch = options->epoch;
    log_job_open(&reader->job, &options->thread->loop, like->class, options->params, options->session_id);
    return reader;
}
