/* Rolling updates of a pipeline group (docs/internals/architecture.md). Instances are updated in spec order,
 * and each keeps its old program (instance.program) until its step. A step ends when each of its instances runs, waits
 * for a connector or a worker, or fails. The outcome never changes the stored spec or connectors.
 *
 * A new update supersedes a rollout in progress. */
#include <string.h>

#include "common/base/mem.h"
#include "common/catalog/connector_type.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/control/state/instance_index.h"
#include "coordinator/control/apply/machine.h"

#define NOT_IN_SPEC UINT32_MAX /* Value of instance.pipeline for an instance that is not in the active spec. */
/* The cost of a step grows with the size of the group, so each step takes one more instance for this many in total. */
#define INSTANCES_PER_WIDTH 20u

/* ---- Selecting the instances to update ---- */

static uint32_t find_pipeline_index(const struct spec *spec, const struct map *at, const struct instance *instance)
{
    const struct spec_pipeline *pipeline = map_get_cstr(at, instance_spec(instance)->name);
    return pipeline != NULL && instance_position(instance, pipeline) != POSITION_NONE
               ? (uint32_t)(pipeline - spec->pipelines.items)
               : NOT_IN_SPEC;
}

static void index_pipelines(struct map *at, const struct spec *spec)
{
    for (uint32_t i = 0; i < spec->pipelines.count; i++)
        map_put_cstr(at, spec->pipelines.items[i].name, &spec->pipelines.items[i]);
}

static bool is_unstarted(const struct instance *instance)
{
    return instance->roll == ROLL_WAITING && instance->program == NULL;
}

static void pin_if_changed(struct instance *instance, const struct spec *spec, const struct text_list *connectors,
                           uint32_t pipeline_index)
{
    if (is_unstarted(instance)) return;
    if (instance_is_draining(instance) && pipeline_index == NOT_IN_SPEC) {
        instance->roll = ROLL_DRAINING;
        return;
    }
    if (pipeline_index == NOT_IN_SPEC ||
        instance_must_update(instance, program_view_in(spec, connectors, pipeline_index))) {
        update_pin_program(instance);
        instance->roll = pipeline_index == NOT_IN_SPEC ? ROLL_LEAVING : ROLL_WAITING;
        return;
    }
    update_unpin_program(instance);
    if (instance->roll != ROLL_STARTED) instance->roll = ROLL_NONE;
}

void rollout_pin_changed(struct group *group, const struct spec *spec, const struct text_list *connectors)
{
    struct map at = {0};
    index_pipelines(&at, spec);
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        pin_if_changed(instance, spec, connectors, find_pipeline_index(spec, &at, instance));
    }
    map_free(&at);
}

/* ---- Steps ---- */

static bool is_complete(const struct group *group, const char *pipeline)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->pipeline == NOT_IN_SPEC) break; /* Instances that are being removed come last. */
        if (instance->status != INSTANCE_RUNNING && strcmp(instance_spec(instance)->name, pipeline) == 0) return false;
    }
    return true;
}

/* Starts draining removed instances. They must keep reading until all instances that remain have subscribed. */
static void drain_removed_replicas(struct change *change, const struct group *group)
{
    for (uint32_t i = group->instances.count; i > 0 && group->instances.items[i - 1]->pipeline == NOT_IN_SPEC; i--) {
        struct instance *instance = group->instances.items[i - 1];
        if (instance->roll == ROLL_LEAVING && instance->deletion == DELETION_NONE &&
            is_complete(group, instance_spec(instance)->name))
            draining_begin(change, instance);
    }
}

/* Deletes the instances of removed pipelines, and successors that never took over. Other removed replicas must drain
 * their broker sessions first. */
static void remove_leaving(struct change *change, struct group *group)
{
    struct map at = {0};
    uint32_t kept = 0;
    index_pipelines(&at, group->spec);
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        bool is_leaving = instance->roll == ROLL_LEAVING,
             is_replica = map_get_cstr(&at, instance_spec(instance)->name) != NULL;
        bool is_unused = !is_replica || (is_leaving && instance_awaits_predecessors(instance, UINT64_MAX));
        if (is_unused && !deletion_start(change, instance)) {
            if (instance_is_member(instance)) quarantine_on_state_discarded(change, instance);
            instance_remove(change, instance, "no longer part of its group");
            continue;
        }
        group->instances.items[kept++] = instance;
    }
    group->instances.count = kept;
    map_free(&at);
}

static void finish(struct change *change, struct group *group)
{
    group->rollout.state = ROLLOUT_DONE;
    remove_leaving(change, group);
    drain_removed_replicas(change, group);
}

/* Returns a removed replica that must unsubscribe before `next` is updated, or NULL. When `next` switches from a shared
 * to a plain subscription, any replica left in the shared subscription would process duplicates. */
static struct instance *must_leave_before(const struct group *group, const struct instance *next)
{
    bool ends_share = next->status == INSTANCE_RUNNING && spec_is_load_balanced(instance_spec(next)) &&
                      !spec_is_load_balanced(&group->spec->pipelines.items[next->pipeline]);
    for (uint32_t i = group->instances.count;
         ends_share && i > 0 && group->instances.items[i - 1]->pipeline == NOT_IN_SPEC; i--) {
        struct instance *instance = group->instances.items[i - 1];
        if (instance->roll != ROLL_LEAVING || instance->status != INSTANCE_RUNNING) continue;
        if (strcmp(instance_spec(instance)->name, instance_spec(next)->name) == 0) return instance;
    }
    return NULL;
}

static void start_leaving(struct change *change, struct instance *instance)
{
    update_pin_current_program(instance);
    instance->is_unsubscribed = true;
    instance->roll = ROLL_STARTED;
    instance->rolled_at_ms = change->cmd->at_ms;
    instance_reassign(change, instance, NULL);
}

/* A member depends on its carrier for a worker and a connection, so the carrier's problems also end its step. */
static bool is_step_over(const struct instance *instance)
{
    bool is_starting = instance->status == INSTANCE_DEPLOYING || instance->status == INSTANCE_MIGRATING;
    return !is_starting || instance_error(instance) != NULL || instance_next(instance_host(instance))->worker == NULL;
}

static void end_step(struct instance *instance)
{
    instance->roll = instance->is_unsubscribed ? ROLL_DRAINING : ROLL_NONE;
    instance->group->rollout.done += !instance->is_unsubscribed && !instance_is_carrier(instance);
}

/* Advances the instance's step. Returns true if it is still in progress. */
static bool advance_step(struct change *change, struct instance *instance)
{
    if (instance->roll != ROLL_STARTED) return false;
    update_resume(change, instance);
    if (update_is_postponed(instance) || !is_step_over(instance)) return true;
    end_step(instance);
    return false;
}

/* Returns true while a carrier's step is in progress. The next step may update that carrier again, so it must wait. */
static bool advance_carriers(struct change *change, const struct group *group)
{
    bool is_busy = false;
    carriers_update(change, group);
    for (uint32_t i = 0; i < group->carriers.count; i++) is_busy |= advance_step(change, group->carriers.items[i]);
    return is_busy;
}

/* Replicas, shards and the successors of a changed feed depend on the order of their steps. */
static bool may_share_step(const struct instance *instance)
{
    return instance->reshard == RESHARD_NONE && spec_pipeline_instances(instance_spec(instance)) == 1 &&
           spec_pipeline_instances(&instance->group->spec->pipelines.items[instance->pipeline]) == 1;
}

static void start_step(struct change *change, struct instance *next)
{
    const struct group *group = next->group;
    struct instance *leaving = must_leave_before(group, next);
    if (leaving != NULL) {
        start_leaving(change, leaving);
        return;
    }
    bool is_shared = control_format(change->c) >= 11 && may_share_step(next);
    uint32_t more = is_shared ? group->rollout.total / INSTANCES_PER_WIDTH : 0;
    update_start(change, next);
    for (uint32_t i = 0; i < group->instances.count && more > 0; i++) {
        struct instance *other = group->instances.items[i];
        if (other->roll != ROLL_WAITING) continue;
        if (!may_share_step(other)) return;
        update_start(change, other);
        more--;
    }
}

void rollout_continue(struct change *change, struct group *group)
{
    while (group->rollout.state == ROLLOUT_ROLLING) {
        struct instance *next = NULL;
        bool is_busy = false;
        for (uint32_t i = 0; i < group->instances.count; i++) {
            struct instance *instance = group->instances.items[i];
            is_busy |= advance_step(change, instance);
            if (instance->roll == ROLL_WAITING && next == NULL) next = instance;
        }
        if (advance_carriers(change, group) || is_busy) return;
        if (next != NULL)
            start_step(change, next);
        else
            finish(change, group);
    }
}

void rollout_begin(struct change *change, struct group *group)
{
    group->rollout = (struct rollout){.version = group->version, .state = ROLLOUT_ROLLING};
    for (uint32_t i = 0; i < group->instances.count; i++) {
        enum roll roll = group->instances.items[i]->roll;
        group->rollout.total += roll == ROLL_WAITING || roll == ROLL_STARTED;
    }
    carriers_touch(change, group);
    rollout_continue(change, group);
}

void rollout_running(struct change *change, const struct instance *instance)
{
    if (instance->group->rollout.state != ROLLOUT_ROLLING) drain_removed_replicas(change, instance->group);
}

int apply_step_expired(struct change *change, const struct command_step_expired *cmd)
{
    struct instance *instance = control_instance(change->c, cmd->pipeline_id);
    if (instance == NULL) return ERR_NOT_FOUND;
    if (instance->roll != ROLL_STARTED || instance->rolled_at_ms != cmd->rolled_at_ms) return ERR_STALE;
    if (update_is_postponed(instance)) update_assign(change, instance);
    end_step(instance);
    instance_touch(change, instance);
    return 0;
}

/* ---- Counted outputs ---- */

static void set_counted(struct change *change, struct group *group, uint32_t at, bool is_counted)
{
    struct spec_pipeline next = group->spec->pipelines.items[at];
    struct program_view view = program_view_in(group->spec, group->connectors, at);
    next.reads.is_counted = is_counted;
    view.pipeline = &next;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (instance->pipeline != at || is_unstarted(instance) || !instance_must_update(instance, view)) continue;
        update_pin_program(instance);
        instance->roll = ROLL_WAITING;
    }
    group->spec->pipelines.items[at].reads.is_counted = is_counted;
    rollout_begin(change, group);
}

int apply_outputs_counted(struct change *change, const struct command_outputs_counted *cmd)
{
    int rc = ERR_STALE;
    for (uint32_t i = 0; i < cmd->pipelines.count; i++) {
        const struct command_counted *item = &cmd->pipelines.items[i];
        struct group *group = item->group_id == NULL ? NULL : map_get_cstr(&change->c->groups, item->group_id);
        if (group == NULL || group->version != item->version || item->pipeline >= group->spec->pipelines.count ||
            group_is_being_deleted(group))
            continue;
        set_counted(change, group, item->pipeline, item->is_counted);
        rc = 0;
    }
    return rc;
}

/* ---- Connectors ---- */

/* A removed instance keeps the address and the ids of its broker sessions. It follows other changes, which may repair
 * its sink or its login. A deleted pipeline drains no session, and follows every change. */
static bool follows_while_removed(const struct instance *instance, const struct connector_spec *old,
                                  const struct connector_spec *next)
{
    const struct connector_type *type = connector_type_find(text_of(old->type));
    bool has_sessions = type == NULL || (type->capabilities & (CONNECTOR_SOURCE | CONNECTOR_LOG)) == CONNECTOR_SOURCE;
    bool is_same_session = has_sessions && type != NULL && connector_spec_has_same_peer(old, next);
    for (const char *const *name = is_same_session ? type->session : NULL; name != NULL && *name != NULL; name++)
        is_same_session &=
            text_equal(text_of(label_get(&old->params, *name)), text_of(label_get(&next->params, *name)));
    return instance->pipeline == NOT_IN_SPEC && instance->status != INSTANCE_STOPPED && instance->last_epoch > 0 &&
           (!has_sessions || is_same_session || instance_is_being_deleted(instance));
}

static void connector_changes(struct change *change, struct instance *instance, const struct connector_spec *old)
{
    struct program_copy *assigned = instance->current.program;
    if (assigned != NULL && program_view_uses(program_view_of(assigned), old->name))
        connector_list_add(&assigned->contents, old);
    if (is_unstarted(instance) || !instance_uses(instance, old->name)) return;
    update_pin_program(instance);
    connector_list_add(&instance->program->contents, old);
    const struct connector_spec *in_use = connector_list_find(&instance->program->contents, old->name);
    if (follows_while_removed(instance, in_use, &control_connector(change->c, old->name)->spec)) {
        update_pin_current_program(instance);
        connector_list_remove(&instance->program->contents, old->name);
        instance_reassign(change, instance, NULL);
    } else if (instance->roll == ROLL_STARTED && !instance->is_unsubscribed) {
        update_start(change, instance);
    } else if (instance->roll == ROLL_NONE) {
        instance->roll = ROLL_WAITING;
    }
}

static bool is_used(const struct group *group, const char *connector)
{
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (instance_uses(group->instances.items[i], connector)) return true;
    return false;
}

void rollout_connector(struct change *change, struct group *group, const struct connector_spec *old)
{
    bool has_users = is_used(group, old->name);
    for (uint32_t i = 0; i < group->instances.count; i++) connector_changes(change, group->instances.items[i], old);
    if (has_users) rollout_begin(change, group);
}
