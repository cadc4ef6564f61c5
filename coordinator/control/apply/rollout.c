/* Rolling updates of a pipeline group. Instances are updated one at a time in spec order, and each keeps its old
 * program (instance.program) until its step. The command that completes one step starts the next, so the leader only
 * has to detect timeouts.
 *
 * The previous program keeps running until the new one has reached its brokers. If the worker is lost, restarted or
 * drained before that, the previous program is started again first (rollout_postpone). The update then continues
 * (rollout_resume).
 *
 * group.base is the rollback target: the last fully deployed version with its connector settings. A new update
 * supersedes a rollout in progress but keeps its base. */
#include <stdlib.h>
#include <string.h>

#include "common/base/mem.h"
#include "common/catalog/connector_type.h"
#include "coordinator/control/state/instance_index.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/snapshot_fields.h"
#include "coordinator/control/state/sharing.h"

#define NOT_IN_SPEC UINT32_MAX /* Value of instance.pipeline for an instance that is not in the active spec. */

/* Returns the group's rollback target, creating it if needed. It records the connector settings in use, which are older
 * than the stored ones after a rollback. */
static struct rollout_base *base_of(struct group *group)
{
    if (group->base != NULL) return group->base;
    group->base = mem_zalloc(sizeof *group->base);
    group->base->version = group->version;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct program_copy *program = group->instances.items[i]->program;
        for (uint32_t k = 0; program != NULL && k < program->contents.count; k++)
            connector_list_add(&group->base->contents, &program->contents.items[k]);
    }
    return group->base;
}

void rollout_take_base(struct group *group)
{
    struct rollout_base *base = base_of(group);
    if (base->spec == NULL) {
        base->spec = group->spec;
        base->connectors = group->connectors;
    } else {
        uses_free(group->connectors, group->spec->pipelines.count);
        spec_free(group->spec);
    }
    group->spec = NULL;
    group->connectors = NULL;
}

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
        if (instance->roll == ROLL_LEAVING && is_complete(group, instance_spec(instance)->name))
            draining_begin(change, instance);
    }
}

/* Deletes the instances of removed pipelines, successors that never took over, and replicas that have already drained.
 * Other removed replicas must drain their broker sessions first. */
static void remove_leaving(struct change *change, struct group *group)
{
    struct map at = {0};
    uint32_t kept = 0;
    index_pipelines(&at, group->spec);
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        bool is_leaving = instance->roll == ROLL_LEAVING,
             is_replica = map_get_cstr(&at, instance_spec(instance)->name) != NULL;
        bool has_stopped = instance->status == INSTANCE_STOPPED && instance->reshard != RESHARD_PREDECESSOR;
        if (!is_replica || (is_leaving && instance_awaits_predecessors(instance, UINT64_MAX)) || has_stopped) {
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
    rollout_base_free(group->base);
    group->base = NULL;
}

static bool uses_shared_subscription(const struct spec_pipeline *pipeline)
{
    return pipeline->replicas > 1 && pipeline->partition_key == NULL;
}

/* Returns a removed replica that must unsubscribe before `next` is updated, or NULL. When `next` switches from a shared
 * to a plain subscription, any replica left in the shared subscription would process duplicates. */
static struct instance *must_leave_before(const struct group *group, const struct instance *next)
{
    bool ends_share = next->status == INSTANCE_RUNNING && uses_shared_subscription(instance_spec(next)) &&
                      !uses_shared_subscription(&group->spec->pipelines.items[next->pipeline]);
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

void rollout_continue(struct change *change, struct group *group)
{
    struct instance *next = NULL;
    carriers_update(change, group);
    if (carriers_are_rolling(group)) return;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (instance->roll == ROLL_STARTED) return;
        if (instance->roll == ROLL_WAITING && next == NULL) next = instance;
    }
    struct instance *leaving = next == NULL ? NULL : must_leave_before(group, next);
    if (leaving != NULL)
        start_leaving(change, leaving);
    else if (next != NULL)
        update_start(change, next);
    else
        finish(change, group);
}

void rollout_begin(struct change *change, struct group *group)
{
    free(group->rollout.failed_pipeline);
    free(group->rollout.error);
    group->rollout = (struct rollout){.version = group->version, .state = ROLLOUT_ROLLING};
    for (uint32_t i = 0; i < group->instances.count; i++) {
        enum roll roll = group->instances.items[i]->roll;
        group->rollout.total += roll == ROLL_WAITING || roll == ROLL_STARTED;
    }
    carriers_touch(change, group);
    rollout_continue(change, group);
}

/* Advances the rollout when an instance reports that it is running. */
void rollout_running(struct change *change, struct instance *instance)
{
    struct group *group = instance->group;
    if (update_is_postponed(instance)) return; /* rollout_resume starts the postponed update. */
    if (instance_is_carrier(instance)) {
        instance->roll = ROLL_NONE;
        instance_touch_feed(change, instance); /* The next step may update this carrier again, so it must wait. */
    } else if (instance->roll == ROLL_STARTED) {
        instance->roll = instance->is_unsubscribed ? ROLL_DRAINING : ROLL_NONE;
        group->rollout.done += !instance->is_unsubscribed;
        rollout_continue(change, group);
    } else if (group->rollout.state != ROLLOUT_ROLLING) {
        drain_removed_replicas(change, group);
    }
}

/* ---- Connectors ---- */

/* Pins the old settings of a connector in `program` if the program uses it. */
static void pin_connector(struct program_copy *program, const struct connector_spec *old)
{
    if (program != NULL && program_view_uses(program_view_of(program), old->name))
        connector_list_add(&program->contents, old);
}

static void pin_connector_in_earlier_programs(struct instance *instance, const struct connector_spec *old)
{
    for (uint32_t i = 0; i < instance->previous.count; i++) pin_connector(&instance->previous.items[i], old);
    pin_connector(instance->current.program, old);
}

/* A draining instance keeps the settings of its broker sessions. It follows other changes, which may repair its sink.
 */
static bool follows_while_draining(const struct instance *instance, const struct connector_spec *connector)
{
    const struct connector_type *type = connector_type_find(text_of(connector->type));
    return instance->roll == ROLL_DRAINING && instance->status != INSTANCE_STOPPED && type != NULL &&
           (type->capabilities & (CONNECTOR_SOURCE | CONNECTOR_LOG)) != CONNECTOR_SOURCE;
}

static void connector_changes(struct change *change, struct instance *instance, const struct connector_spec *old)
{
    pin_connector_in_earlier_programs(instance, old);
    if (is_unstarted(instance) || !program_view_uses(instance_program(instance), old->name)) return;
    update_pin_program(instance);
    connector_list_add(&instance->program->contents, old);
    if (follows_while_draining(instance, old)) {
        update_pin_current_program(instance);
        connector_list_remove(&instance->program->contents, old->name);
        instance_reassign(change, instance, NULL);
        return;
    }
    if (instance->roll == ROLL_STARTED && !instance->is_unsubscribed) {
        update_add_previous(change->c, instance);
        update_start(change, instance);
        return;
    }
    if (instance->roll == ROLL_NONE) instance->roll = ROLL_WAITING;
}

/* Returns the connector settings that the group actually uses. They predate `old` if the last change was rolled
 * back. */
static const struct connector_spec *content_in_use(const struct group *group, const struct connector_spec *old)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct program_copy *pinned = group->instances.items[i]->program;
        const struct connector_spec *content =
            pinned == NULL ? NULL : connector_list_find(&pinned->contents, old->name);
        if (content != NULL) return content;
    }
    return old;
}

static bool is_used(const struct group *group, const char *connector)
{
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (instance_uses(group->instances.items[i], connector)) return true;
    return false;
}

/* The old settings are saved even if only the rollback target or a previous program uses the connector. */
void rollout_connector(struct change *change, struct group *group, const struct connector_spec *old)
{
    bool has_users = is_used(group, old->name);
    if (has_users || group->base != NULL) connector_list_add(&base_of(group)->contents, content_in_use(group, old));
    for (uint32_t i = 0; i < group->instances.count; i++) connector_changes(change, group->instances.items[i], old);
    if (has_users) rollout_begin(change, group);
}

void rollout_retry_connector(struct change *change, struct group *group, const char *connector)
{
    uint32_t lagging = 0;
    if (group->rollout.state == ROLLOUT_ROLLING) return;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (instance->roll != ROLL_NONE || !instance_has_old_connector(instance, connector)) continue;
        instance->roll = ROLL_WAITING;
        lagging++;
    }
    if (lagging == 0) return;
    (void)base_of(group); /* Capture the rollback target while the instances still have the old settings. */
    rollout_begin(change, group);
}

/* True if the connector is in use, and every user has been rolled back from its stored settings. */
static bool is_rejected_by_all_users(const struct control *c, const char *connector)
{
    bool has_users = false;
    MAP_EACH (entry, &c->instances) {
        const struct instance *instance = entry->value;
        if (!instance_uses(instance, connector) || instance_is_carrier(instance)) continue;
        if (!instance_has_old_connector(instance, connector) || instance->group->rollout.state == ROLLOUT_ROLLING)
            return false;
        has_users = true;
    }
    return has_users;
}

/* Drops the instance's own copy of settings that are now the stored ones. Its assignment does not change. */
static void unpin_connector(struct instance *instance, const struct connector_spec *stored)
{
    if (instance->roll != ROLL_NONE || instance->program == NULL) return;
    const struct connector_spec *pinned = connector_list_find(&instance->program->contents, stored->name);
    if (pinned == NULL || connector_spec_difference(pinned, stored) != NULL) return;
    connector_list_remove(&instance->program->contents, stored->name);
    if (instance->program->contents.count == 0) update_unpin_program(instance);
}

/* Stores the settings that a group was rolled back to, so that exports and later deployments do not use the rejected
 * ones. If other pipelines use the stored settings, they stay, and health reports CONDITION_CONNECTOR_OUTDATED. */
static void restore_connector(struct change *change, const struct connector_spec *working, const char *reason)
{
    struct connector *connector = control_connector(change->c, working->name);
    if (connector == NULL) return;
    if (connector_spec_difference(&connector->spec, working) == NULL) return;
    if (!is_rejected_by_all_users(change->c, working->name)) return;
    MAP_EACH (entry, &change->c->instances) {
        if (instance_is_carrier(entry->value)) continue; /* Its programs always contain their settings. */
        pin_connector_in_earlier_programs(entry->value, &connector->spec);
        unpin_connector(entry->value, working);
    }
    connector_expire_probe(change, connector, working);
    connector_spec_free(&connector->spec);
    fields_copy(connector_spec_fields(), &connector->spec, working);
    connector->updated_at_ms = change->cmd->at_ms;
    connector->restored_index = change->index;
    history_add(change, HISTORY_CONNECTOR_ROLLED_BACK, SUBJECT_CONNECTOR, working->name, reason, NULL);
}

/* ---- Rollback ---- */

struct rollback {
    struct change *change;
    struct group *group;
    struct rollout_base *base;
    const struct spec *spec; /* The spec to restore. This is the active spec if only a connector changed. */
    const struct text_list *connectors;
    struct map at; /* Maps names to the pipelines of `spec`. */
    const struct instance *failed; /* The instance that caused the rollback. It is always restarted. */
};

static bool uses_old_content(const struct rollback *rollback, struct program_view view)
{
    for (uint32_t i = 0; i < rollback->base->contents.count; i++)
        if (program_view_uses(view, rollback->base->contents.items[i].name)) return true;
    return false;
}

static bool must_revert(const struct rollback *rollback, const struct instance *instance, uint32_t pipeline_index)
{
    struct program_view wanted = program_view_in(rollback->spec, rollback->connectors, pipeline_index);
    if (instance == rollback->failed || !program_views_equal(instance_program(instance), wanted)) return true;
    return instance->program == NULL && uses_old_content(rollback, wanted);
}

static void restore_program(const struct rollback *rollback, struct instance *instance)
{
    struct program_view wanted = program_view_in(rollback->spec, rollback->connectors, instance->pipeline);
    update_unpin_program(instance);
    instance->version = rollback->group->version;
    if (!uses_old_content(rollback, wanted)) return;
    instance->program = program_copy_of(wanted);
    for (uint32_t i = 0; i < rollback->base->contents.count; i++)
        if (program_view_uses(wanted, rollback->base->contents.items[i].name))
            connector_list_add(&instance->program->contents, &rollback->base->contents.items[i]);
}

/* True if an instance that is not in the restored spec must drain its broker session. This applies only to replicas
 * that have run. */
static bool may_drain(const struct rollback *rollback, const struct instance *instance)
{
    if (instance->reshard == RESHARD_PREDECESSOR) return true;
    if (instance->status == INSTANCE_STOPPED || instance_awaits_predecessors(instance, UINT64_MAX)) return false;
    if (instance_is_draining(instance)) return true;
    bool has_run = instance->roll != ROLL_STARTED || instance->previous.count > 0;
    return has_run && !is_unstarted(instance) && map_get_cstr(&rollback->at, instance_spec(instance)->name) != NULL;
}

/* Removes or retires instances that are not in the restored spec. Marks those that must be reverted with
 * ROLL_WAITING. */
static void classify_instances(struct rollback *rollback)
{
    struct group *group = rollback->group;
    uint32_t count = 0;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        uint32_t pipeline_index = find_pipeline_index(rollback->spec, &rollback->at, instance);
        if (pipeline_index == NOT_IN_SPEC && !may_drain(rollback, instance)) {
            instance_remove(rollback->change, instance, "the group was rolled back to a version without this pipeline");
            continue;
        }
        mem_replace(&instance->preferred_worker, NULL);
        if (pipeline_index == NOT_IN_SPEC) {
            update_pin_program(instance);
            instance->roll = instance_is_draining(instance) ? ROLL_DRAINING : ROLL_LEAVING;
            instance->pipeline = NOT_IN_SPEC;
            group->instances.items[count++] = instance;
            continue;
        }
        instance->roll = instance_is_draining(instance) || must_revert(rollback, instance, pipeline_index)
                             ? ROLL_WAITING
                             : ROLL_NONE;
        if (instance->roll == ROLL_WAITING) {
            update_add_previous(rollback->change->c, instance);
            update_pin_current_program(instance);
        }
        instance->pipeline = pipeline_index;
        group->instances.items[count++] = instance;
    }
    group->instances.count = count;
}

static int compare_spec_order(const void *a, const void *b)
{
    const struct instance *left = *(struct instance *const *)a, *right = *(struct instance *const *)b;
    if (left->pipeline != right->pipeline) return left->pipeline < right->pipeline ? -1 : 1;
    return left->replica < right->replica ? -1 : left->replica > right->replica;
}

static void restore_spec(struct rollback *rollback)
{
    struct group *group = rollback->group;
    if (rollback->base->spec == NULL) return;
    uses_free(group->connectors, group->spec->pipelines.count);
    spec_free(group->spec);
    group->spec = rollback->base->spec;
    group->connectors = rollback->base->connectors;
    group->version = rollback->base->version;
    rollback->base->spec = NULL;
    for (uint32_t i = 0; i < group->versions.count; i++) {
        struct group_version *version = &group->versions.items[i];
        if (version->version == group->version)
            version->state = VERSION_ACTIVE;
        else if (version->version == group->rollout.version)
            version->state = VERSION_ROLLED_BACK;
    }
}

static void revert_instances(struct rollback *rollback)
{
    struct group *group = rollback->group;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        bool is_reverted = instance->roll == ROLL_WAITING;
        if (instance->pipeline == NOT_IN_SPEC) continue;
        instance->roll = ROLL_NONE;
        instance->is_unsubscribed = false;
        if (is_reverted)
            restore_program(rollback, instance);
        else if (instance->program != NULL && instance->program->contents.count == 0)
            update_unpin_program(instance);
        instance_rename(instance);
        if (is_reverted) instance_reassign(rollback->change, instance, NULL);
    }
}

static void add_rollback_event(const struct rollback *rollback)
{
    const struct rollout *rollout = &rollback->group->rollout;
    struct text_builder detail = {0};
    struct json_writer w = json_writer_of(&detail);
    json_begin_object(&w);
    json_field_cstr(&w, "group_id", rollback->group->id);
    json_field_u64(&w, "version", rollback->group->version);
    json_field_u64(&w, "failed_version", rollout->version);
    json_field_cstr(&w, "failed_pipeline", rollout->failed_pipeline);
    json_end_object(&w);
    history_add(rollback->change, HISTORY_GROUP_ROLLED_BACK, SUBJECT_GROUP, rollback->group->name, rollout->error,
                text_builder_cstr(&detail));
    text_builder_free(&detail);
}

/* Returns the pipeline that a failed step is attributed to. For a carrier, this is a member that needed the step. */
static const char *failed_name(const struct instance *failed)
{
    const struct instance *first = sharing_next_pipeline(failed, &(uint32_t){0}), *other;
    for (uint32_t at = 0; (other = sharing_next_pipeline(failed, &at)) != NULL;)
        if (other->roll != ROLL_NONE) return other->name;
    return first != NULL ? first->name : failed->name;
}

bool rollout_failed(struct change *change, struct instance *instance, const char *error)
{
    struct group *group = instance->group;
    if (instance->roll != ROLL_STARTED) return false;
    if (instance_was_as_down(instance)) {
        if (update_is_postponed(instance)) update_assign(change, instance);
        /* The previous program was down too, so a rollback would not help. Continue the rollout. */
        rollout_running(change, instance);
        return false;
    }
    struct rollback rollback = {.change = change, .group = group, .base = base_of(group), .failed = instance};
    bool has_spec = rollback.base->spec != NULL;
    rollback.spec = has_spec ? rollback.base->spec : group->spec;
    rollback.connectors = has_spec ? rollback.base->connectors : group->connectors;
    group->base = NULL;
    group->rollout.state = ROLLOUT_ROLLED_BACK;
    mem_replace(&group->rollout.failed_pipeline, failed_name(instance));
    mem_replace(&group->rollout.error, error);
    group->updated_at_ms = change->cmd->at_ms;
    index_pipelines(&rollback.at, rollback.spec);
    classify_instances(&rollback);
    qsort(group->instances.items, group->instances.count, sizeof(struct instance *), compare_spec_order);
    restore_spec(&rollback);
    revert_instances(&rollback);
    for (uint32_t i = 0; i < group->carriers.count; i++) group->carriers.items[i]->roll = ROLL_NONE;
    carriers_touch(change, group);
    shard_history_update(change, group);
    drain_removed_replicas(change, group);
    add_rollback_event(&rollback);
    for (uint32_t i = 0; i < rollback.base->contents.count; i++)
        restore_connector(change, &rollback.base->contents.items[i], group->rollout.error);
    map_free(&rollback.at);
    rollout_base_free(rollback.base);
    return true;
}

int apply_rollout_failed(struct change *change, const struct command_rollout_failed *cmd)
{
    struct instance *instance = control_instance(change->c, cmd->pipeline_id);
    if (instance == NULL) return ERR_NOT_FOUND;
    if (instance->roll != ROLL_STARTED || instance->rolled_at_ms != cmd->rolled_at_ms) return ERR_STALE;
    struct group *group = instance->group;
    (void)rollout_failed(change, instance, cmd->error == NULL ? "aborted" : cmd->error);
    reshard_advance(change, group);
    return 0;
}
