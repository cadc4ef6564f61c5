/* Creates, updates and removes the carriers of shared feeds (state/sharing.h).
 *
 * A carrier's program is derived from its members whenever they change. During a rollout, a changed program is a step
 * of its own. It precedes the steps of the members, so that they find their filters subscribed. */
#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/sharing.h"

/* ---- Creating ---- */

/* The carrier has the program of this member until carriers_update gives it its own. */
static struct instance *create(struct change *change, const struct instance *member, const char *id)
{
    struct group *group = member->group;
    struct instance *carrier = instance_new(change, group, member->pipeline, 0, id);
    carrier->sharing.program = program_copy_of(instance_program(carrier));
    carrier->sharing.feed_id = mem_strdup(id);
    carrier->pipeline = UINT32_MAX;
    group->carriers.items = mem_realloc_array(group->carriers.items, group->carriers.count + 1, sizeof carrier);
    group->carriers.items[group->carriers.count++] = carrier;
    return carrier;
}

void carriers_add_member(struct change *change, struct instance *member)
{
    const char *id = instance_spec(member)->reads.feed_id;
    struct instance *carrier = control_instance(change->c, id);
    member->sharing.carrier = carrier != NULL ? carrier : create(change, member, id);
    member->sharing.feed_id = mem_strdup(id);
    member->has_feed = true;
    instance_touch(change, member);
}

/* ---- Updating ---- */

/* Ignores the name, which follows the first member, and the connector's description. */
static bool is_same_program(const struct program_copy *a, const struct program_copy *b)
{
    return program_views_equal(program_view_of(a), program_view_of(b)) &&
           (a->contents.count == 0 || connector_spec_difference(a->contents.items, b->contents.items) == NULL);
}

static void replace_program(struct change *change, struct instance *carrier, struct program_copy *next, bool is_first)
{
    bool is_step = carrier->group->rollout.state == ROLLOUT_ROLLING;
    if (!is_first) update_pin_program(carrier);
    program_copy_free(carrier->sharing.program);
    carrier->sharing.program = next;
    if (is_step)
        update_start(change, carrier);
    else
        update_assign(change, carrier);
}

static bool has_switching_member(const struct instance *carrier)
{
    const struct instance *member;
    for (uint32_t at = 0; (member = sharing_next_pipeline(carrier, &at)) != NULL;)
        if (member->roll == ROLL_STARTED) return true;
    return false;
}

static void update(struct change *change, struct instance *carrier)
{
    bool is_first = carrier->sharing.program->pipeline.reads.connector != NULL; /* It is still that of a pipeline. */
    bool is_rolling = carrier->group->rollout.state == ROLLOUT_ROLLING;
    /* Narrower filters can wait until a takeover or a move has ended. */
    if (!is_first && !is_rolling && carrier->target.worker != NULL && carrier->current.program == NULL) return;
    /* The previous version of a member needs its filters until the member has switched. */
    if (!is_first && has_switching_member(carrier)) return;
    struct program_copy *next = sharing_carrier_program(change->c, carrier);
    if (next != NULL && (is_first || !is_same_program(carrier->sharing.program, next)))
        replace_program(change, carrier, next, is_first);
    else
        program_copy_free(next);
    if (!update_is_postponed(carrier)) mem_free_at(&carrier->preferred_worker);
}

void carriers_update(struct change *change, const struct group *group)
{
    for (uint32_t i = 0; i < group->carriers.count; i++)
        if (map_get_cstr(&change->feeds, group->carriers.items[i]->pipeline_id) != NULL)
            update(change, group->carriers.items[i]);
}

void carriers_touch(struct change *change, const struct group *group)
{
    for (uint32_t i = 0; i < group->carriers.count; i++) instance_touch(change, group->carriers.items[i]);
}

static bool has_members(const struct instance *carrier)
{
    return sharing_next_pipeline(carrier, &(uint32_t){0}) != NULL;
}

/* ---- Removing ---- */

void carriers_remove_unused(struct change *change, struct group *group)
{
    uint32_t kept = 0;
    for (uint32_t i = 0; i < group->carriers.count; i++) {
        struct instance *carrier = group->carriers.items[i];
        if (map_get_cstr(&change->feeds, carrier->pipeline_id) == NULL || has_members(carrier))
            group->carriers.items[kept++] = carrier;
        else
            instance_remove(change, carrier, "its last pipeline was removed");
    }
    group->carriers.count = kept;
}
