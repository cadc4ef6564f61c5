/* Creates, updates and removes the carriers of shared feeds (state/sharing.h).
 *
 * A carrier's program is derived from its members whenever they change. During a rollout, a changed program is a step
 * of its own. It precedes the steps of the members, so that they find their filters subscribed. */
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/sharing.h"

/* ---- Creating ---- */

/* The carrier keeps the program of its instance until carriers_update gives it its own. */
static void make_carrier(struct change *change, struct instance *instance)
{
    struct group *group = instance->group;
    instance->sharing.program = program_copy_of(instance_program(instance));
    instance->sharing.feed_id = mem_strdup(instance->pipeline_id);
    instance->sharing.first_epoch = instance->last_epoch + 1;
    instance->pipeline = UINT32_MAX;
    group->carriers.items = mem_realloc_array(group->carriers.items, group->carriers.count + 1, sizeof instance);
    group->carriers.items[group->carriers.count++] = instance;
    instance_touch_feed(change, instance);
}

static void make_member(struct instance *instance, struct instance *carrier)
{
    instance->sharing.carrier = carrier;
    instance->sharing.feed_id = mem_strdup(carrier->pipeline_id);
    instance->is_stateful = true;
}

void carriers_add_member(struct change *change, struct instance *member)
{
    const char *id = instance_spec(member)->reads.feed_id;
    struct instance *carrier = control_instance(change->c, id);
    if (carrier == NULL) {
        carrier = instance_new(change, member->group, member->pipeline, 0, id);
        make_carrier(change, carrier);
    }
    make_member(member, carrier);
    instance_touch_feed(change, member);
}

/* Makes an earlier version of the pipeline a member too, because a rollback cannot undo a demotion. */
static void move_version(struct spec *spec, const struct spec_pipeline *next)
{
    const struct spec_pipeline *found = spec == NULL ? NULL : spec_pipeline_find(spec, text_of(next->name));
    if (found == NULL) return;
    struct spec_pipeline *earlier = &spec->pipelines.items[found - spec->pipelines.items];
    if (strcmp(earlier->source, next->source) == 0) {
        spec_reads_free(&earlier->reads);
        fields_copy(spec_reads_fields(), &earlier->reads, &next->reads);
    }
    mem_replace(&earlier->reads.feed_id, next->reads.feed_id);
}

void carriers_demote(struct change *change, struct instance *solo, const struct spec_pipeline *next)
{
    struct group *group = solo->group;
    struct rng ids;
    char id[RNG_UUID_BYTES];
    rng_init(&ids, text_hash(change->index, text_of(solo->pipeline_id)));
    rng_uuid(&ids, id);
    move_version(group->spec, next);
    if (group->base != NULL) move_version(group->base->spec, next);
    struct instance *member = instance_new(change, group, solo->pipeline, 0, id);
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (group->instances.items[i] == solo) group->instances.items[i] = member;
    member->version = solo->version;
    member->last_epoch = solo->last_epoch;
    member->has_state = solo->has_state;
    member->is_paused = solo->is_paused;
    member->sharing.has_started = solo->has_run || copies_are_needed(solo);
    member->sharing.has_run_alone = solo->has_run;
    member->states_lost = solo->states_lost;
    solo->states_lost = 0;
    member->conditions = solo->conditions;
    memset(&solo->conditions, 0, sizeof solo->conditions);
    solo->sharing.first_member = mem_strdup(id);
    solo->sharing.publishes_exactly_once = instance_spec(solo)->reads.has_exactly_once_sink;
    update_pin_current_program(solo);
    make_carrier(change, solo);
    make_member(member, solo);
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

static void update(struct change *change, struct instance *carrier)
{
    bool is_first = carrier->sharing.program->pipeline.reads.connector != NULL; /* It is still that of a pipeline. */
    bool is_rolling = carrier->group->rollout.state == ROLLOUT_ROLLING;
    /* Narrower filters can wait until a takeover or a move has ended. */
    if (!is_first && !is_rolling && carrier->target.worker != NULL && carrier->current.program == NULL) return;
    struct program_copy *next = sharing_carrier_program(change->c, carrier);
    bool was_postponed = carrier->program != NULL && carrier->roll == ROLL_NONE;
    if (next != NULL && (is_first || was_postponed || !is_same_program(carrier->sharing.program, next)))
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
    for (uint32_t i = 0; i < group->carriers.count; i++) instance_touch_feed(change, group->carriers.items[i]);
}

static bool has_members(const struct instance *carrier)
{
    return sharing_next_pipeline(carrier, &(uint32_t){0}) != NULL;
}

bool carriers_are_rolling(const struct group *group)
{
    for (uint32_t i = 0; i < group->carriers.count; i++)
        if (group->carriers.items[i]->roll == ROLL_STARTED && has_members(group->carriers.items[i])) return true;
    return false;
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
