/* The input backlog holds the inputs that arrive while the engine is paused, loads a table or cannot keep up
 * (docs/internals/adr/0017-store-and-forward.md). A primary, a standby and a replay all maintain it. cursor.c reads it.
 *
 * An input is logged twice, when it is queued and when it is processed. A standby therefore never reads its backlog. */
#include "common/base/clock.h"
#include "worker/runtime/runtime.h"

/* Precedes each input record. An update can renumber the channels, so the session identifies the source. */
struct backlog_head {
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

/* ---- Appending and removing ---- */

void backlog_append(struct instance *instance, const struct input_record *record)
{
    struct input_backlog *backlog = &instance->feed->backlog;
    struct backlog_head head = {.sequence = ++backlog->position.last};
    if (has_channel(record) && record->channel < instance->channels_count) {
        head.session = session_hash(instance->channels[record->channel]);
        head.address = instance->channels[record->channel]->data->session.address;
    }
    if (backlog->position.cursor + 1 == head.sequence) backlog->position.cursor_ms = record->number;
    backlog->scratch.length = 0;
    bytes_buffer_append(&backlog->scratch, &head, sizeof head);
    input_record_write(&backlog->scratch, record);
    uint32_t length = (uint32_t)backlog->scratch.length;
    memcpy(queue_append(&backlog->records, record->number, length), backlog->scratch.data, length);
}

void backlog_add(struct instance *instance, struct input_record record)
{
    record.queuing = INPUT_QUEUED;
    replication_append(instance->replication, &record);
    backlog_append(instance, &record);
}

bool backlog_remove_first(struct instance *instance, uint64_t time_ms)
{
    struct input_backlog *backlog = &instance->feed->backlog;
    if (backlog->records.count == 0) return false;
    queue_remove(&backlog->records, 0, 1);
    backlog->position.cursor++;
    backlog->position.cursor_ms = time_ms;
    /* A snapshot omits an empty backlog, so every copy must then start from 0. */
    if (backlog->position.cursor == backlog->position.last) backlog->position.cursor = backlog->position.last = 0;
    return true;
}

void backlog_clear(struct input_backlog *backlog)
{
    queue_free(&backlog->records);
    bytes_buffer_free(&backlog->scratch);
    backlog->position = (struct backlog_position){0};
}

/* ---- Reading ---- */

/* Prefers the same address, because a retired channel can have the session id of its successor. */
static uint32_t find_channel(const struct instance *instance, const struct backlog_head *head)
{
    uint32_t found = PROGRAM_NONE;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct channel *channel = instance->channels[i];
        if (channel->class->source == NULL || session_hash(channel) != head->session) continue;
        if (found == PROGRAM_NONE || channel->data->session.address == head->address) found = i;
    }
    return found;
}

/* Returns the first source, whose streams then receive the message if their filters match. */
static uint32_t any_source(const struct instance *instance)
{
    return instance->inputs_count == 0 ? PROGRAM_NONE : instance->inputs[0].channel;
}

int backlog_read(struct instance *instance, uint64_t index, struct input_record *out, uint64_t *sequence)
{
    struct queue_record stored;
    struct backlog_head head;
    int rc = queue_read(&instance->feed->backlog.records, index, &stored);
    if (rc != 0) return rc;
    if (!bytes_take(&stored.content, &head, sizeof head) || input_record_read(&stored.content, out) != INPUT_FOUND)
        return ERR_CORRUPT;
    *sequence = head.sequence;
    if (!has_channel(out)) return 0;
    uint32_t channel = find_channel(instance, &head);
    if (channel == PROGRAM_NONE && out->kind == INPUT_MESSAGE) channel = any_source(instance);
    out->channel = (uint16_t)channel;
    if (channel == PROGRAM_NONE) *out = (struct input_record){.kind = INPUT_CLOCK, .number = out->number};
    return 0;
}

/* ---- Discards ---- */

/* An unreadable record counts as a message. */
static uint64_t count_messages(struct instance *instance, struct queue_range range)
{
    uint64_t count = range.count, sequence;
    struct input_record record;
    for (uint64_t i = 0; i < range.count && backlog_read(instance, range.index + i, &record, &sequence) == 0; i++)
        count -= record.kind != INPUT_MESSAGE;
    return count;
}

void backlog_discard(struct instance *instance, struct queue_range range, const char *cause, const char *fix)
{
    uint64_t messages = count_messages(instance, range);
    struct input_record record = {
        .kind = INPUT_DISCARD, .channel = BACKLOG_QUEUE, .position.offset = range.index, .number = range.count};
    record.payload = bytes_of(&messages, sizeof messages);
    instance_log_discard(instance, &record);
    instance->data->inputs_discarded += messages;
    if (messages > 0) condition_observe(instance, CONDITION_INPUTS_LOST, fix, "%s", cause);
    /* The engine stops listening at the gap. The next clock reading queues the current states again. */
    for (uint32_t i = 0; i < instance->channels_count; i++)
        instance->channels[i]->data->listening.applied = PIPELINE_NOT_LISTENING;
}

/* ---- Snapshots ---- */

void backlog_write(const struct instance *instance, struct bytes_buffer *out)
{
    const struct input_backlog *backlog = &instance->feed->backlog;
    bytes_buffer_append(out, &backlog->position, sizeof backlog->position);
    queue_write(&backlog->records, out);
}

bool backlog_load(struct instance *instance, struct bytes in)
{
    struct input_backlog *backlog = &instance->feed->backlog;
    return bytes_take(&in, &backlog->position, sizeof backlog->position) &&
           backlog->position.cursor_ms <= CLOCK_MS_MAX && queue_load(&backlog->records, in);
}
