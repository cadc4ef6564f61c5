/* Serializes the members of a shared feed. Each has a struct member_head, followed by seven parts with a 64-bit length:
 * its id, name, fetched filters, retained messages, program and inherited state, and the snapshot of its instance. */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "worker/runtime/runtime.h"
#include "worker/runtime/snapshot.h"

struct member_head {
    struct cursor cursor;
    struct discard_totals discards;
    uint64_t epoch;
    uint16_t number;
    uint8_t is_frozen, has_imported, has_fetched, has_missed_updates, unused[2];
};

struct stored_member {
    struct member_head head;
    struct bytes id, name, fetched, retained, program, inherited, snapshot;
};

/* ---- Writing ---- */

static void write_part(struct bytes_buffer *out, const void *data, uint64_t length)
{
    bytes_buffer_append(out, &length, sizeof length);
    if (length > 0) bytes_buffer_append(out, data, length);
}

static void write_member(const struct member *member, struct bytes_buffer *out)
{
    struct member_head head = {.cursor = member->cursor,
                               .discards = member->discards,
                               .epoch = member->epoch,
                               .number = member->number,
                               .is_frozen = member->is_frozen,
                               .has_imported = member->has_imported,
                               .has_fetched = member->fetched != NULL,
                               .has_missed_updates = member->has_missed_updates};
    bytes_buffer_append(out, &head, sizeof head);
    write_part(out, member->id, strlen(member->id));
    struct text name = text_of(member->instance == NULL ? NULL : member->instance->name);
    write_part(out, name.data, name.length);
    write_part(out, member->fetched, text_of(member->fetched).length);
    write_part(out, member_retained(member).data, member_retained(member).length);
    write_part(out, member->program.data, member->program.length);
    write_part(out, member->inherited.data, member->inherited.length);
    write_part(out, NULL, 0);
    size_t begin = out->length;
    if (member->instance != NULL) instance_write_state(member->instance, out);
    uint64_t length = out->length - begin;
    memcpy(out->data + begin - sizeof length, &length, sizeof length);
}

void feed_write_state(const struct instance *instance, struct bytes_buffer *out)
{
    if (instance->is_carrier) {
        size_t body_at = snapshot_begin_members(out);
        EACH_READER (member, instance->feed) write_member(member, out);
        snapshot_end_members(out, body_at);
    }
    instance_write_state(instance, out);
}

/* ---- Reading ---- */

static bool take_member(struct bytes *in, struct stored_member *out)
{
    struct bytes *parts[] = {&out->id,      &out->name,      &out->fetched, &out->retained,
                             &out->program, &out->inherited, &out->snapshot};
    uint64_t length;
    if (!bytes_take(in, &out->head, sizeof out->head)) return false;
    for (size_t i = 0; i < ARRAY_COUNT(parts); i++)
        if (!bytes_take(in, &length, sizeof length) || !bytes_cut(in, length, parts[i])) return false;
    return true;
}

bool feed_find_place(struct bytes snapshot, struct text pipeline_id, struct stored_place *out)
{
    struct bytes members;
    struct stored_member stored;
    if (!snapshot_take_members(&snapshot, &members)) return false;
    while (take_member(&members, &stored)) {
        if (!text_equal(text_slice((const char *)stored.id.data, stored.id.length), pipeline_id)) continue;
        *out = (struct stored_place){stored.head.number, stored.head.cursor.is_behind != 0, stored.program,
                                     stored.inherited.length > 0 ? stored.inherited : stored.snapshot};
        return true;
    }
    return false;
}

static bool is_valid(const struct feed *feed, const struct cursor *cursor)
{
    return cursor->index <= feed->backlog.records.count && cursor->time_ms <= CLOCK_MS_MAX;
}

static int read_member(struct feed *feed, const struct stored_member *stored)
{
    OWNED(text_builder) ignored = {0};
    const struct member_head *head = &stored->head;
    if (feed_member(feed, head->number) != NULL || !is_valid(feed, &head->cursor)) return ERR_CORRUPT;
    struct member *member =
        feed_add_member(feed, head->number, text_slice((const char *)stored->id.data, stored->id.length));
    struct input_record program = {.kind = INPUT_PROGRAM, .payload = stored->program};
    int rc = stored->program.length == 0 ? 0 : feed->apply_program(member, &program, &ignored);
    member->cursor = head->cursor;
    member->discards = head->discards;
    member->epoch = head->epoch;
    member->is_frozen = head->is_frozen != 0;
    member->has_imported = head->has_imported != 0;
    member->has_missed_updates = head->has_missed_updates != 0;
    if (head->has_fetched) member->fetched = mem_strndup((const char *)stored->fetched.data, stored->fetched.length);
    if (stored->retained.length > 0)
        bytes_buffer_append(&member->retained, stored->retained.data, stored->retained.length);
    if (stored->inherited.length > 0)
        bytes_buffer_append(&member->inherited, stored->inherited.data, stored->inherited.length);
    return rc != 0 || member->instance == NULL ? rc : instance_read_state(member->instance, stored->snapshot, &ignored);
}

static int read_members(struct feed *feed, struct bytes in)
{
    struct stored_member stored;
    int rc = 0;
    while (rc == 0 && in.length > 0) rc = take_member(&in, &stored) ? read_member(feed, &stored) : ERR_CORRUPT;
    return rc;
}

void feed_adopt_state(struct instance *carrier, struct bytes snapshot)
{
    struct feed *feed = carrier->feed;
    instance_drop_input(carrier);
    if (carrier->first_member != NULL) {
        struct member *member = feed_add_member(feed, feed_unused_number(feed), text_of(carrier->first_member));
        cursor_start(&feed->own, clock_wall_ms());
        member->cursor = feed->own.cursor;
        if (snapshot.length > 0) snapshot_copy_rules(snapshot, &member->inherited);
    }
    cursor_finish(&feed->own, true);
}

/* A restored backup can assign the carrier's id to the pipeline that had it before the feed was shared. */
static int read_own_member(struct instance *instance, struct bytes in, struct text_builder *reset_streams)
{
    struct stored_member stored;
    while (take_member(&in, &stored)) {
        OWNED(bytes_buffer) rules = {0};
        struct text name = text_slice((const char *)stored.name.data, stored.name.length);
        if (stored.inherited.length == 0 && !text_is(name, instance->name)) continue;
        if (!is_valid(instance->feed, &stored.head.cursor)) return ERR_CORRUPT;
        instance->member->cursor = stored.head.cursor;
        cursor_finish(instance->member, false);
        snapshot_copy_rules(stored.inherited.length > 0 ? stored.inherited : stored.snapshot, &rules);
        return instance_read_state(instance, bytes_buffer_view(&rules), reset_streams);
    }
    cursor_finish(instance->member, true);
    text_append_cstr(reset_streams, "the stored copy has the state of other pipelines only");
    return 0;
}

int feed_read_snapshot(struct instance *instance, struct bytes in, struct text_builder *reset_streams)
{
    struct bytes members;
    bool has_members = !instance->is_member && snapshot_take_members(&in, &members);
    if (!has_members && !instance->is_carrier) return instance_read_state(instance, in, reset_streams);
    bool is_cleared = instance->handoff.skips_engine_state;
    feed_clear(instance->feed);
    instance->handoff.skips_engine_state = true;
    int rc = instance_read_state(instance, in, reset_streams);
    instance->handoff.skips_engine_state = is_cleared;
    if (rc == 0 && !has_members)
        feed_adopt_state(instance, is_cleared ? (struct bytes){0} : in);
    else if (rc == 0)
        rc = instance->is_carrier ? read_members(instance->feed, members)
                                  : read_own_member(instance, members, reset_streams);
    if (rc != 0) feed_clear(instance->feed);
    return rc;
}
