/* Reads the shared feeds and the keys of release 0.3. */
#include "worker/runtime/release_0_3.h"

#include "common/base/clock.h"
#include "worker/runtime/copy_program.h"
#include "worker/runtime/runtime.h"
#include "worker/runtime/snapshot.h"

void release_0_3_add_member(struct instance *carrier, struct bytes program, bool keeps_state)
{
    OWNED(arena) arena = {0};
    struct feed *feed = carrier->feed;
    const char *id = copy_program_first_member(program, &arena);
    instance_drop_input(carrier);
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

bool release_0_3_has_same_role(const struct instance *instance, struct bytes snapshot, struct text_builder *why)
{
    if (snapshot_take_members(&snapshot, &(struct bytes){0}) == instance->is_carrier) return true;
    text_append_cstr(why, "perun 0.3.0 moved a pipeline into a shared feed, and only one of the restored backup and "
                          "the stored state has that change");
    return false;
}

void release_0_3_describe_collisions(const struct feed *feed, struct text_builder *loss)
{
    EACH_MEMBER (member, feed) {
        OWNED(text_builder) streams = {0};
        if (member->instance == NULL || pipeline_take_collisions(member->instance->pipeline, &streams) == 0) continue;
        if (loss->length == 0)
            text_append_cstr(loss, "of keys both with and without quotes, only an active alarm or else the newer "
                                   "state was kept");
        text_append_format(loss, "; %s: %s", member->instance->label, text_builder_cstr(&streams));
    }
}
