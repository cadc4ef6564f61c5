/* Applies replicated records on a standby, and writes the snapshots that initialize a standby. */
#include "worker/host/follower.h"

#include <inttypes.h>

#include "common/base/mem.h"
#include "worker/connector/outbox.h"
#include "worker/host/journal.h"
#include "worker/host/standby.h"

struct kept { /* One channel's outputs, oldest first, in the format of pending_output_write. */
    struct bytes_buffer outputs;
    size_t from;
    uint64_t unreleased_from; /* The last value received from the primary. */
};
struct following {
    struct bytes_buffer in; /* An incomplete record. */
    uint64_t known;
    struct kept *kept; /* Indexed by channel. */
    bool has_journal, has_diverged;
};

void instance_start_following(struct instance *instance)
{
    journal_close(instance); /* Close the journal of the previous replication connection. */
    following_free(instance->following, instance->lanes_count);
    instance->following = mem_zalloc(sizeof *instance->following);
    instance->following->kept = mem_zalloc_array(instance->lanes_count, sizeof *instance->following->kept);
    instance->outputs_hash = 0;
}
void following_keep_journal(struct instance *instance)
{
    instance->following->has_journal = true;
}
bool following_is_in_record(const struct instance *instance)
{
    return instance->following->in.length > 0;
}
const char *following_lack(const struct instance *instance)
{
    const struct following *following = instance->following;
    if (following == NULL || following->known == 0) return "the standby had not received a snapshot yet";
    return following->has_diverged ? "the standby had diverged from the primary" : NULL;
}
void following_free(struct following *following, uint32_t lanes_count)
{
    if (following == NULL) return;
    for (uint32_t i = 0; i < lanes_count; i++) bytes_buffer_free(&following->kept[i].outputs);
    bytes_buffer_free(&following->in);
    free(following->kept);
    free(following);
}
void following_keep_output(const struct lane *lane, const struct connection_publication *publication)
{
    owed_write(&lane->instance->following->kept[lane->index].outputs, lane->name, publication);
}
struct bytes following_kept(const struct instance *instance, uint32_t lane)
{
    const struct kept *kept = &instance->following->kept[lane];
    return bytes_of(kept->outputs.data + kept->from, kept->outputs.length - kept->from);
}
/* The value is reliable only for a live standby that will check the fence. A journal may be outdated, and only the
 * fence check proves that the primary did not continue alone. */
uint64_t following_unreleased_from(const struct instance *instance, uint32_t lane)
{
    const struct following *following = instance->following;
    bool is_newest = following != NULL && following->has_journal && following_lack(instance) == NULL && fence_is_unread(&instance->fence);
    return is_newest ? following->kept[lane].unreleased_from : 0;
}
static void take_settled(const struct instance *instance, const struct input_record *record)
{
    struct kept *kept = &instance->following->kept[record->lane];
    struct bytes rest = following_kept(instance, record->lane), payload = record->payload;
    if (!bytes_take(&payload, &kept->unreleased_from, sizeof kept->unreleased_from)) kept->unreleased_from = 0;
    struct text connector;
    struct connection_publication publication;
    for (struct bytes next = rest; owed_read(&next, &connector, &publication) && publication.number <= record->number;) rest = next;
    kept->from = kept->outputs.length - rest.length;
    if (kept->from * 2 < kept->outputs.length) return;
    bytes_buffer_consume(&kept->outputs, kept->from);
    kept->from = 0;
}
static void each_kept(const struct instance *instance, uint32_t lane, void (*fn)(void *arg, const struct connection_publication *publication), void *arg)
{
    struct text connector;
    struct connection_publication publication;
    for (struct bytes left = following_kept(instance, lane); owed_read(&left, &connector, &publication);) fn(arg, &publication);
}
/* Returns a hash that identifies the program. */
static uint64_t program_id(const struct instance *instance)
{
    uint64_t id = BYTES_HASH_SEED;
    for (uint32_t i = 0; i < instance->program->streams_count; i++)
        id = bytes_hash(id, &instance->program->streams[i].fingerprint, sizeof instance->program->streams[i].fingerprint);
    return id;
}
static int take_state(struct instance *instance, const struct input_record *record, struct text_builder *why)
{
    OWNED(text_builder) forgotten = { 0 };
    if (record->number != program_id(instance)) {
        text_append_cstr(why, "the state belongs to a different program");
        return ERR_CONFLICT;
    }
    int rc = instance_read_memory(instance, record->payload, &forgotten);
    if (rc != 0) text_append_cstr(why, "the state cannot be read");
    return rc;
}
/* Compares the output hashes. Journal replay skips the check, because a journal can start at any hash and a later perun
 * version may format outputs differently. */
static int take_hash(const struct instance *instance, const struct input_record *record, struct text_builder *why)
{
    if (!instance->following->has_journal || record->number == instance->outputs_hash) return 0;
    instance->following->has_diverged = true;
    text_append_format(why, "the standby's outputs differ from the primary's before record %" PRIu64, instance->following->known + 1);
    return ERR_STALE;
}
static int take_record(struct instance *instance, const struct input_record *record, struct text_builder *why)
{
    struct pipeline_result result;
    uint64_t now_ms = record->number;
    if (instance->following->known == 0 && record->kind != INPUT_STATE) return ERR_PROTOCOL;
    bool has_lane = record->kind == INPUT_MESSAGE || record->kind == INPUT_PENDING || record->kind == INPUT_SETTLED || record->kind == INPUT_KNOWN;
    if (has_lane && record->lane >= instance->lanes_count) return ERR_PROTOCOL;
    struct lane *lane = has_lane ? &instance->lanes[record->lane] : NULL;
    switch (record->kind) {
    case INPUT_SETTLED: take_settled(instance, record); return 0;
    case INPUT_KNOWN: recent_forget(&lane->recent, record->number); return 0;
    case INPUT_ASK: return 0;
    case INPUT_FENCE: return fence_take_unread(&instance->fence, record->number) ? 0 : ERR_PROTOCOL;
    case INPUT_HASH: return take_hash(instance, record, why);
    case INPUT_STATE: return take_state(instance, record, why);
    case INPUT_PENDING:
        following_keep_output(lane, &(struct connection_publication){ record->topic, record->payload, (uint8_t)record->packet_id,
                                                                      record->subscription != 0, record->number });
        return 0;
    case INPUT_CLOCK: pipeline_advance(instance->pipeline, now_ms); return 0;
    case INPUT_EVENT: pipeline_inject(instance->pipeline, record->topic, record->payload, now_ms, &result); return 0;
    case INPUT_MESSAGE:
        (void)lane_take(lane, &(struct connection_message){ .topic = record->topic, .payload = record->payload, .ack = record->packet_id,
                                                            .subscription = record->subscription }, now_ms);
        return 0;
    }
    UNREACHABLE();
}
int instance_follow(struct instance *instance, struct bytes bytes, uint64_t *known, struct text_builder *why)
{
    struct following *following = instance->following;
    struct input_record record;
    enum input_found found;
    int rc = 0;
    bool has_begun = following->in.length > 0;
    if (has_begun) bytes_buffer_append(&following->in, bytes.data, bytes.length);
    struct bytes all = has_begun ? bytes_buffer_view(&following->in) : bytes, rest = all;
    while (rc == 0 && (found = input_record_read(&rest, &record)) == INPUT_FOUND) {
        rc = take_record(instance, &record, why);
        following->known += record.kind != INPUT_PENDING;
    }
    pipeline_batch_end(instance->pipeline);
    if (following->has_journal && rc == 0 && rest.length < all.length) journal_follow(instance, bytes_of(all.data, all.length - rest.length));
    if (has_begun) bytes_buffer_consume(&following->in, all.length - rest.length);
    else bytes_buffer_append(&following->in, rest.data, rest.length);
    *known = following->known;
    if (rc == 0 && found == INPUT_BROKEN) rc = ERR_PROTOCOL;
    if (rc != 0 && why->length == 0) text_append_cstr(why, "invalid replication record");
    return rc;
}
static void publish(void *arg, const struct connection_publication *publication)
{
    struct lane *lane = arg;
    if (lane->instance->series.outputs_repeated != NULL) metric_add(lane->instance->series.outputs_repeated, 1);
    lane_publish(lane, publication);
}
void instance_stop_following(struct instance *instance)
{
    struct following *following = instance->following;
    for (uint32_t i = 0; i < instance->lanes_count; i++) each_kept(instance, i, publish, &instance->lanes[i]);
    instance->following = NULL;
    following_free(following, instance->lanes_count);
    pipeline_reset_counters(instance->pipeline);
}

/* ---- Writing snapshots ---- */
static void write_state(const struct instance *instance, void (*take)(void *arg, const struct input_record *record), void *arg)
{
    OWNED(bytes_buffer) state = { 0 };
    instance_write_memory(instance, &state);
    take(arg, &(struct input_record){ .kind = INPUT_STATE, .number = program_id(instance), .payload = bytes_buffer_view(&state) });
}
static void tell(void *arg, const struct input_record *record)
{
    instance_tell(arg, record);
}
void instance_tell_state(struct instance *instance)
{
    write_state(instance, tell, instance);
}
static void append(void *arg, const struct input_record *record)
{
    input_record_write(arg, record);
}
struct pending {
    struct bytes_buffer *out;
    uint16_t lane;
};
static void append_pending(void *arg, const struct connection_publication *publication)
{
    const struct pending *pending = arg;
    append(pending->out, &(struct input_record){ .kind = INPUT_PENDING, .lane = pending->lane, .number = publication->number,
                                                 .packet_id = publication->qos, .subscription = publication->retain, .topic = publication->topic,
                                                 .payload = publication->payload });
}
void following_begin(const struct instance *instance, struct bytes_buffer *out)
{
    write_state(instance, append, out);
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        const struct connection *connection = instance->lanes[i].connection;
        struct pending pending = { out, (uint16_t)i };
        if (instance->following != NULL) each_kept(instance, i, append_pending, &pending);
        if (connection != NULL && connection->outbox != NULL) outbox_each(connection->outbox, append_pending, &pending);
        if (instance->standby != NULL) standby_each_held(&instance->lanes[i], append_pending, &pending);
    }
}
