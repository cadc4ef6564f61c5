/* Reads the shared feeds and the keys of release 0.3, and removes the secrets from its programs. */
#include "worker/runtime/state/release_0_3.h"

#include "common/base/clock.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/input/cursor.h"
#include "worker/runtime/input/evaluate.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/state/copy_program.h"
#include "worker/runtime/state/snapshot.h"

void release_0_3_add_member(struct runner *carrier, struct bytes program, bool keeps_state)
{
    OWNED(arena) arena = {0};
    struct feed *feed = carrier->feed;
    const char *id = copy_program_first_member(program, &arena);
    runner_drop_input(carrier);
    if (id != NULL) {
        struct member *member = feed_add_member(feed, feed_unused_number(feed), text_of(id));
        cursor_start(&feed->own, clock_wall_ms());
        member->cursor = feed->own.cursor;
        member->lacks_state = keeps_state;
    }
    cursor_finish(&feed->own, true);
}

bool release_0_3_is_complete(const struct feed *feed, struct text_builder *why)
{
    const struct member *first = feed_member(feed, RELEASE_0_3_FIRST_MEMBER);
    if (first == NULL || !first->lacks_state) return true;
    text_append_cstr(why, "perun 0.3.0 has not finished moving a pipeline into this shared feed");
    return false;
}

bool release_0_3_has_same_role(const struct runner *runner, struct bytes snapshot, struct text_builder *why)
{
    if (snapshot_take_members(&snapshot, &(struct bytes){0}) == runner->is_carrier) return true;
    text_append_cstr(why, "perun 0.3.0 moved a pipeline into a shared feed, and only one of the restored backup and "
                          "the stored state has that change");
    return false;
}

void release_0_3_describe_collisions(const struct feed *feed, struct text_builder *loss)
{
    EACH_MEMBER (member, feed) {
        OWNED(text_builder) streams = {0};
        if (member->runner == NULL || pipeline_take_collisions(member->runner->pipeline, &streams) == 0) continue;
        if (loss->length == 0)
            text_append_cstr(loss, "of keys both with and without quotes, only an active alarm or else the newer "
                                   "state was kept");
        text_append_format(loss, "; %s: %s", member->runner->label, text_builder_cstr(&streams));
    }
}

/* ---- Secrets in the programs of a state ---- */

/* A member's program and the program of its alarms have the same source. */
bool release_0_3_may_have_secrets(struct bytes state)
{
    struct bytes members = {0}, program;
    struct stored_place place;
    (void)snapshot_take_members(&state, &members);
    while (feed_take_place(&members, &(struct text){0}, &place))
        if (!copy_program_is_masked(place.program)) return true;
    return snapshot_alarm_program(state, &(uint64_t){0}, &program) && !copy_program_is_masked(program);
}

static void append_masked_snapshot(struct bytes_buffer *out, struct runner_spec environment, struct bytes snapshot)
{
    OWNED(bytes_buffer) masked = {0};
    struct bytes program;
    if (snapshot_alarm_program(snapshot, &(uint64_t){0}, &program) &&
        snapshot_engine_state(snapshot, &(struct bytes){0})) {
        copy_program_append(&masked, environment, program);
        snapshot_replace_alarm_program(snapshot, bytes_buffer_view(&masked), out);
    } else {
        bytes_buffer_append(out, snapshot.data, snapshot.length);
    }
}

/* Appends the bytes from *copied up to a part of a member, and then the replacement of that part. */
static void replace_part(struct bytes_buffer *out, const uint8_t **copied, struct bytes part, struct bytes replacement)
{
    uint64_t length = replacement.length;
    bytes_buffer_append(out, *copied, (size_t)(part.data - *copied) - sizeof length);
    bytes_buffer_append(out, &length, sizeof length);
    bytes_buffer_append(out, replacement.data, replacement.length);
    *copied = part.data + part.length;
}

void release_0_3_append_masked(struct bytes_buffer *out, struct runner_spec environment, struct bytes state)
{
    struct bytes members;
    struct stored_place place;
    if (snapshot_take_members(&state, &members)) {
        const uint8_t *copied = members.data, *end = members.data + members.length;
        size_t body_at = snapshot_begin_members(out);
        while (feed_take_place(&members, &(struct text){0}, &place)) {
            OWNED(bytes_buffer) program = {0}, snapshot = {0};
            copy_program_append(&program, environment, place.program);
            append_masked_snapshot(&snapshot, environment, place.snapshot);
            replace_part(out, &copied, place.program, bytes_buffer_view(&program));
            replace_part(out, &copied, place.snapshot, bytes_buffer_view(&snapshot));
        }
        bytes_buffer_append(out, copied, (size_t)(end - copied));
        snapshot_end_members(out, body_at);
    }
    append_masked_snapshot(out, environment, state);
}
