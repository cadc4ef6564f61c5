/* The input queue holds the inputs that arrive while an engine is paused, loads a table or cannot keep up
 * (docs/internals/feeds.md). A feed stores each input once, and every pipeline that is behind has
 * its own cursor. A primary, a standby and a replay all maintain the input queue and the cursors. cursor.c moves them.
 */
#include "worker/runtime/input/input_queue.h"

#include "common/base/clock.h"
#include "common/base/topic.h"
#include "worker/buffer/queue.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/health/backlog_watch.h"
#include "worker/runtime/health/conditions.h"
#include "worker/runtime/input/cursor.h"
#include "worker/runtime/output/output_queue.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

#define COUNTED_RECORDS_MAX 16384u /* Per health check. */

/* Precedes each input record. An update can renumber the channels, so the session identifies the source. */
struct input_queue_head {
    uint64_t sequence;
    uint32_t session, address;
};

static uint32_t session_hash(const struct channel *channel)
{
    return (uint32_t)text_hash(BYTES_HASH_SEED, text_of(channel->data->session.id));
}

static bool has_channel(const struct input_record *record)
{
    return record->kind == INPUT_MESSAGE || record->kind == INPUT_LISTENING;
}

void input_queue_remove(struct feed *feed, struct queue_range range)
{
    queue_remove(&feed->input_queue.records, range.index, range.count);
    EACH_MEMBER (member, feed) {
        uint64_t passed = member->cursor.index > range.index ? member->cursor.index - range.index : 0;
        if (passed > range.count) passed = range.count;
        member->cursor.index -= passed;
        if (member->cursor.is_behind) member->processed += range.count - passed;
    }
}

/* ---- Appending and reading ---- */

void input_queue_append(struct feed *feed, const struct input_record *record)
{
    struct input_queue *input_queue = &feed->input_queue;
    struct input_queue_head head = {.sequence = ++input_queue->last};
    if (has_channel(record) && record->channel < feed->runner->channels_count) {
        head.session = session_hash(feed->runner->channels[record->channel]);
        head.address = feed->runner->channels[record->channel]->data->session.address;
    }
    input_queue->scratch.length = 0;
    bytes_buffer_append(&input_queue->scratch, &head, sizeof head);
    input_record_write(&input_queue->scratch, record);
    uint32_t length = (uint32_t)input_queue->scratch.length;
    memcpy(queue_append(&input_queue->records, record->number, length), input_queue->scratch.data, length);
}

/* Prefers the same address, because a retired channel can have the session id of its successor. */
static uint32_t find_channel(const struct runner *runner, const struct input_queue_head *head)
{
    uint32_t found = PROGRAM_NONE;
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        const struct channel *channel = runner->channels[i];
        if (channel->class->source == NULL || session_hash(channel) != head->session) continue;
        if (found == PROGRAM_NONE || channel->data->session.address == head->address) found = i;
    }
    return found;
}

/* Returns the first source, whose streams then receive the message if their filters match. */
static uint32_t any_source(const struct runner *runner)
{
    return runner->inputs_count == 0 ? PROGRAM_NONE : runner->inputs[0].channel;
}

int input_queue_read(struct feed *feed, const struct runner *runner, uint64_t index, struct input_record *out,
                     uint64_t *sequence)
{
    struct queue_record stored;
    struct input_queue_head head;
    int rc = queue_read(&feed->input_queue.records, index, &stored);
    if (rc != 0) return rc;
    if (!bytes_take(&stored.content, &head, sizeof head) || input_record_read(&stored.content, out) != INPUT_FOUND)
        return ERR_CORRUPT;
    *sequence = head.sequence;
    if (!has_channel(out) || runner == NULL) return 0;
    uint32_t channel = runner->is_member ? any_source(runner) : find_channel(runner, &head);
    if (channel == PROGRAM_NONE && out->kind == INPUT_MESSAGE) channel = any_source(runner);
    out->channel = (uint16_t)channel;
    if (channel == PROGRAM_NONE) *out = (struct input_record){.kind = INPUT_CLOCK, .number = out->number};
    return 0;
}

const struct connection_filter *runner_match(const struct runner *runner, struct text topic)
{
    const struct source_session *session = &runner_source(runner)->data->session;
    for (uint32_t i = 0; i < session->filters_count; i++)
        if (topic_matches(text_of(session->filters[i].filter), topic)) return &session->filters[i];
    return NULL;
}

bool member_reads(const struct member *member, const struct input_record *record)
{
    if (record->kind != INPUT_MESSAGE) return false;
    return member->number == 0 || member->runner == NULL || runner_match(member->runner, record->topic) != NULL;
}

uint64_t input_queue_count_messages(struct member *member)
{
    struct message_count *count = &member->waiting;
    struct input_record record;
    uint64_t sequence;
    if (!member->cursor.is_behind) return 0;
    if (!count->is_valid || count->processed != member->processed || count->filters_hash != member->filters_hash) {
        *count = (struct message_count){.is_valid = true,
                                        .processed = member->processed,
                                        .filters_hash = member->filters_hash,
                                        .end = member->feed->input_queue.records.count - member->cursor.index};
        if (!runner_is_parked(member->runner)) return count->end; /* The cursor is probably still moving. */
    }
    for (uint32_t i = 0; i < COUNTED_RECORDS_MAX && count->next < count->end; i++, count->next++) {
        if (input_queue_read(member->feed, NULL, member->cursor.index + count->next, &record, &sequence) != 0) break;
        count->messages += member_reads(member, &record);
    }
    return count->messages + count->end - count->next;
}

/* ---- Discards ---- */

/* Writes the payload of the INPUT_DISCARD record for this range to *out, which must be empty. An unreadable record
 * counts as a message. */
static void count_losses(struct feed *feed, struct queue_range range, struct bytes_buffer *out)
{
    size_t bytes = feed->members_count * sizeof(uint64_t);
    uint64_t *counts = memset(bytes_buffer_reserve(out, bytes), 0, bytes), sequence;
    struct input_record record;
    bool is_readable = true;
    out->length += bytes;
    for (uint64_t index = range.index; index < range.index + range.count; index++) {
        is_readable = is_readable && input_queue_read(feed, NULL, index, &record, &sequence) == 0;
        EACH_MEMBER (member, feed)
            counts[member->number] += member->cursor.is_behind && member->cursor.index <= index &&
                                      (!is_readable || member_reads(member, &record));
    }
}

/* ---- Snapshots ---- */

void input_queue_write(const struct feed *feed, struct bytes_buffer *out)
{
    bytes_buffer_append(out, &feed->input_queue.last, sizeof feed->input_queue.last);
    bytes_buffer_append(out, &feed->own.cursor, sizeof feed->own.cursor);
    queue_write(&feed->input_queue.records, out);
}

bool input_queue_load(struct feed *feed, struct bytes in)
{
    struct cursor *cursor = &feed->own.cursor;
    return bytes_take(&in, &feed->input_queue.last, sizeof feed->input_queue.last) &&
           bytes_take(&in, cursor, sizeof *cursor) && cursor->time_ms <= CLOCK_MS_MAX &&
           queue_load(&feed->input_queue.records, in) && cursor->index <= feed->input_queue.records.count;
}

void input_queue_discard(struct feed *feed, struct queue_range range, const char *cause, const char *fix)
{
    OWNED(bytes_buffer) counts = {0};
    count_losses(feed, range, &counts);
    runner_log_discard(feed->runner, &(struct input_record){.kind = INPUT_DISCARD,
                                                            .channel = INPUT_QUEUE_INDEX,
                                                            .position.offset = range.index,
                                                            .number = range.count,
                                                            .payload = bytes_buffer_view(&counts)});
    EACH_READER (member, feed) {
        uint64_t messages;
        memcpy(&messages, counts.data + member->number * sizeof messages, sizeof messages);
        if (messages == 0 || !runner_is_open(member->runner)) continue;
        member->last_discard = feed->replication.records;
        member->is_touched = true;
        member->runner->data->inputs_discarded += messages;
        condition_observe(member->runner, CONDITION_INPUTS_LOST, fix, "%s", cause);
    }
    /* The engine stops listening at the gap. The next clock reading queues the current states again. */
    for (uint32_t i = 0; i < feed->runner->channels_count; i++)
        feed->runner->channels[i]->data->listening.applied = PIPELINE_NOT_LISTENING;
}
