/* Applies pipeline group commands. A command is fully validated before the state changes. Instances are matched by
 * pipeline name and replica number, so unchanged instances keep running. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/state/checkers.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/control/state/health.h"
#include "coordinator/control/state/instance_index.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/snapshot_fields.h"
#include "coordinator/control/state/sharing.h"
#include "coordinator/control/state/spec_changes.h"

#define EVENT_CHANGES_MAX 5u /* The pipelines that the event of an edit names. All members must store the same. */

struct put { /* Context for applying one GROUP_PUT. */
    struct change *change;
    const struct command_group_put *cmd;
    struct spec *spec; /* Owned until it is moved into the group. */
    struct text_list *connectors; /* Connector names per pipeline. Owned until they are moved into the group. */
    struct group *group; /* NULL until a new group has been created. */
    struct map existing; /* Maps "pipeline#replica" to the instance of the previous version. */
};

/* `before` is the spec that an edit has replaced, and NULL for other events. */
static void add_event(struct change *change, enum history_kind kind, const struct group *group,
                      const struct spec *before)
{
    struct text_builder detail = {0};
    struct json_writer w = json_writer_of(&detail);
    json_begin_object(&w);
    json_field_cstr(&w, "group_id", group->id);
    json_field_u64(&w, "version", group->version);
    json_field_u64(&w, "pipelines", group->instances.count);
    if (before != NULL && control_format(change->c) >= 11)
        spec_changes_write(&w, before, group->spec, EVENT_CHANGES_MAX);
    json_end_object(&w);
    history_add(change, kind, SUBJECT_GROUP, group->name, "", text_builder_cstr(&detail));
    text_builder_free(&detail);
}

/* ---- Validation ---- */

/* Reads the spec from the JSON tree of a decoded command. A command built in memory has no tree, so its spec string is
 * parsed instead. */
static int parse_spec(struct put *put)
{
    struct json *parsed = NULL;
    const struct json *body = json_get(json_get(put->change->cmd->tree, "data"), "spec");
    if (body == NULL) {
        if (json_parse_trusted(&parsed, text_of(put->cmd->spec)) != 0) return ERR_INVALID;
        body = parsed;
    }
    int rc = spec_read_stored(&put->spec, body);
    if (rc == 0) rc = spec_parse_reads(put->spec, text_of(put->cmd->reads));
    json_free(parsed);
    return rc == 0 ? 0 : ERR_INVALID;
}

static int check_identity(struct put *put)
{
    struct control *c = put->change->c;
    const struct command_group_put *cmd = put->cmd;
    if (cmd->version == 1) {
        if (control_group(c, put->spec->name) != NULL || control_group(c, cmd->id) != NULL) return ERR_EXISTS;
        return is_at_limit(c->groups.count, cmd->groups_max) ? ERR_FULL : 0;
    }
    put->group = map_get_cstr(&c->groups, cmd->id);
    if (put->group == NULL) return ERR_NOT_FOUND;
    if (strcmp(put->group->name, put->spec->name) != 0) return ERR_INVALID;
    return put->group->last_version + 1 == cmd->version ? 0 : ERR_STALE;
}

static int copy_uses(const struct control *c, const struct text_list *from, struct text_list *to)
{
    to->items = mem_zalloc_array(from->count, sizeof *to->items);
    for (uint32_t i = 0; i < from->count; i++) {
        if (control_connector(c, from->items[i]) == NULL) return ERR_CONFLICT;
        to->items[to->count++] = mem_strdup(from->items[i]);
    }
    return 0;
}

/* Checks that all referenced connectors exist. `uses` is in spec order and may omit pipelines. */
static int check_connectors(struct put *put)
{
    const struct control *c = put->change->c;
    uint32_t at = 0, count = put->spec->pipelines.count;
    put->connectors = mem_zalloc_array(count, sizeof *put->connectors);
    for (uint32_t i = 0; i < count && at < put->cmd->uses.count; i++) {
        const struct command_use *use = &put->cmd->uses.items[at];
        if (use->pipeline == NULL) return ERR_INVALID;
        if (strcmp(use->pipeline, put->spec->pipelines.items[i].name) != 0) continue;
        int rc = copy_uses(c, &use->connectors, &put->connectors[i]);
        if (rc != 0) return rc;
        at++;
    }
    if (at < put->cmd->uses.count) return ERR_INVALID;
    const char *dead_letter = put->spec->dead_letter_connector;
    return dead_letter != NULL && control_connector(c, dead_letter) == NULL ? ERR_CONFLICT : 0;
}

static int check_placement(const struct put *put, const struct command_placement *placement,
                           const struct spec_pipeline *pipeline, uint32_t position, struct map *ids)
{
    if (placement->pipeline == NULL || strcmp(placement->pipeline, pipeline->name) != 0) return ERR_INVALID;
    if (pipeline->shards.count == 0 && placement->replica != position) return ERR_INVALID;
    if (instance_index_find(&put->existing, pipeline, position) != NULL) return 0;
    if (placement->pipeline_id == NULL || control_instance(put->change->c, placement->pipeline_id) != NULL)
        return ERR_INVALID;
    return map_put_cstr(ids, placement->pipeline_id, ids) == NULL ? 0 : ERR_INVALID;
}

/* Checks that there is one placement per instance, in spec order, and that new instance ids are unique. */
static int check_placements(const struct put *put)
{
    struct map ids = {0};
    uint32_t at = 0;
    int rc = put->cmd->placements.count == spec_instances(put->spec) ? 0 : ERR_INVALID;
    for (uint32_t i = 0; rc == 0 && i < put->spec->pipelines.count; i++) {
        const struct spec_pipeline *pipeline = &put->spec->pipelines.items[i];
        for (uint32_t k = 0; rc == 0 && k < spec_pipeline_instances(pipeline); k++)
            rc = check_placement(put, &put->cmd->placements.items[at++], pipeline, k, &ids);
    }
    map_free(&ids);
    return rc;
}

/* Checks that each feed is new, or has a carrier in this group. */
static int check_feeds(const struct put *put)
{
    for (uint32_t i = 0; i < put->spec->pipelines.count; i++) {
        const struct spec_reads *reads = &put->spec->pipelines.items[i].reads;
        const struct instance *host = control_instance(put->change->c, reads->feed_id);
        if (reads->feed_id != NULL && reads->declaration == NULL &&
            !text_list_has(&put->connectors[i], reads->connector))
            return ERR_INVALID;
        if (host != NULL && (!instance_is_carrier(host) || host->group != put->group)) return ERR_CONFLICT;
    }
    return 0;
}

static int check(struct put *put)
{
    if (put->cmd->id == NULL || put->cmd->spec == NULL || put->cmd->version == 0) return ERR_INVALID;
    int rc = parse_spec(put);
    if (rc == 0) rc = check_identity(put);
    if (rc == 0) rc = check_connectors(put);
    if (rc != 0) return rc;
    if (checkers_hash(put->change->c, &put->cmd->checked) != put->cmd->checked_hash) return ERR_STALE;
    if (put->group != NULL && group_reshard_conflict(put->group, put->spec) != NULL) return ERR_CONFLICT;
    if (put->group != NULL && group_deletion_conflict(put->group, put->spec) != NULL) return ERR_CONFLICT;
    instance_index_build(&put->existing, put->group);
    rc = check_feeds(put);
    return rc == 0 ? check_placements(put) : rc;
}

/* ---- Execution ---- */

static void create_group(struct put *put)
{
    struct control *c = put->change->c;
    struct group *group = mem_zalloc(sizeof *group);
    group->id = mem_strdup(put->cmd->id);
    group->name = mem_strdup(put->spec->name);
    group->created_at_ms = put->change->cmd->at_ms;
    map_put_cstr(&c->groups, group->id, group);
    map_put_cstr(&c->groups_by_name, group->name, group);
    put->group = group;
}

/* Evicts old versions before a spec of `bytes` is added. The latest one stays, so that a rollback is possible. */
static void evict_versions(struct group *group, const struct retention *retention, size_t bytes)
{
    for (uint32_t i = 0; i < group->versions.count; i++) bytes += strlen(group->versions.items[i].spec);
    while (group->versions.count >= retention->versions ||
           (group->versions.count > 1 && bytes > retention->versions_bytes)) {
        struct group_version *oldest = group->versions.items;
        bytes -= strlen(oldest->spec);
        fields_free(group_version_fields(), oldest);
        memmove(oldest, oldest + 1, (size_t)--group->versions.count * sizeof *oldest);
    }
}

/* Only the active version keeps its outlines. */
static void store_outlines(struct group *group, struct text_list *to, const struct text_list *from)
{
    for (uint32_t i = 0; i < group->versions.count; i++) text_list_free(&group->versions.items[i].outlines);
    to->items = mem_zalloc_array(from->count, sizeof *to->items);
    for (uint32_t i = 0; i < from->count; i++) to->items[to->count++] = mem_strdup(from->items[i]);
}

static void add_version(struct put *put)
{
    struct group *group = put->group;
    const struct command *cmd = put->change->cmd;
    for (uint32_t i = 0; i < group->versions.count; i++)
        if (group->versions.items[i].state == VERSION_ACTIVE) group->versions.items[i].state = VERSION_SUPERSEDED;
    evict_versions(group, &put->change->c->retention, strlen(put->cmd->spec));
    group->versions.items =
        mem_realloc_array(group->versions.items, group->versions.count + 1, sizeof *group->versions.items);
    struct group_version *version = &group->versions.items[group->versions.count++];
    *version = (struct group_version){.version = put->cmd->version, .action = put->cmd->action, .at_ms = cmd->at_ms};
    version->actor = mem_strdup(cmd->actor == NULL ? "system" : cmd->actor);
    mem_replace(&version->request_id, cmd->request_id);
    version->spec = mem_strdup(put->cmd->spec); /* Already in normal form. */
    store_outlines(group, &version->outlines, &put->cmd->outlines);
    for (uint32_t i = 0; i < put->cmd->alarm_pipelines.count; i++)
        text_list_add(&version->alarm_pipelines, put->cmd->alarm_pipelines.items[i]);
}

static bool belongs_to(const struct instance *instance, const char *pipeline) /* NULL means any pipeline. */
{
    return pipeline == NULL || strcmp(instance_spec(instance)->name, pipeline) == 0;
}

static bool has_instance_of(const struct group *group, const char *pipeline)
{
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (belongs_to(group->instances.items[i], pipeline)) return true;
    return false;
}

/* A new pipeline must not inherit the pause of a deleted one with its name. */
static void forget_deleted_pauses(struct group *group)
{
    struct text_list *paused = &group->paused_pipelines;
    for (uint32_t i = paused->count; i-- > 0;)
        if (!has_instance_of(group, paused->items[i])) text_list_remove(paused, paused->items[i]);
}

/* Returns the previous spec or NULL. The caller owns it. */
static struct spec *take_spec(struct put *put)
{
    struct group *group = put->group;
    struct spec *before = group->spec;
    if (before != NULL) uses_free(group->connectors, before->pipelines.count);
    group->spec = put->spec;
    group->connectors = put->connectors;
    put->spec = NULL;
    put->connectors = NULL;
    group->version = put->cmd->version;
    group->last_version = put->cmd->version;
    group->updated_at_ms = put->change->cmd->at_ms;
    mem_replace(&group->diagnostics, put->cmd->diagnostics);
    return before;
}

/* Handles the instances that are not in the new spec. They keep running until the rollout completes. */
static void add_leaving(struct put *put)
{
    struct group *group = put->group;
    MAP_EACH (entry, &put->existing) {
        struct instance *instance = entry->value;
        if (instance->program == NULL) { /* The instance was never started, so remove it now. */
            instance_remove(put->change, instance, "no longer part of its group");
            continue;
        }
        instance->pipeline = UINT32_MAX;
        group->instances.items[group->instances.count++] = instance;
    }
}

static struct instance *make_instance(struct put *put, uint32_t pipeline, uint32_t position,
                                      const struct command_placement *placement)
{
    struct instance *instance =
        instance_new(put->change, put->group, pipeline, placement->replica, placement->pipeline_id);
    OWNED(text_builder) name = {0};
    const struct spec_pipeline *spec = &put->group->spec->pipelines.items[pipeline];
    mem_replace(&instance->shard, instance_shard_name(spec, position, &name));
    struct worker *worker = control_worker(put->change->c, placement->worker_id);
    if (spec->reads.feed_id != NULL) carriers_add_member(put->change, instance);
    if (put->cmd->version > 1)
        instance->roll = ROLL_WAITING;
    else if (!instance_is_member(instance) && worker != NULL && worker_is_ready(worker) && worker_has_capacity(worker))
        instance_assign(put->change, instance, worker, MOVE_DEPLOY, NULL);
    return instance;
}

/* Finds or creates each instance of the new spec, in spec order. */
static void match_instances(struct put *put)
{
    struct group *group = put->group;
    uint32_t at = 0;
    free(group->instances.items);
    group->instances.items =
        mem_zalloc_array(put->cmd->placements.count + put->existing.count, sizeof *group->instances.items);
    for (uint32_t i = 0; i < group->spec->pipelines.count; i++) {
        const struct spec_pipeline *pipeline = &group->spec->pipelines.items[i];
        for (uint32_t k = 0; k < spec_pipeline_instances(pipeline); k++, at++) {
            struct instance *instance = instance_index_take(&put->existing, pipeline, k);
            if (instance == NULL) instance = make_instance(put, i, k, &put->cmd->placements.items[at]);
            instance->pipeline = i;
            instance_rename(instance);
            mem_replace(&instance->preferred_worker,
                        instance->roll == ROLL_WAITING ? put->cmd->placements.items[at].worker_id : NULL);
            if (instance_is_member(instance))
                mem_replace(&instance->sharing.carrier->preferred_worker, put->cmd->placements.items[at].worker_id);
            group->instances.items[at] = instance;
            group->instances.count = at + 1;
        }
    }
    add_leaving(put);
    for (uint32_t i = 0; put->cmd->version > 1 && i < at; i++)
        if (group->instances.items[i]->last_epoch == 0) reshard_add(group->instances.items[i]);
}

static enum history_kind kind_of(const struct put *put, bool is_update)
{
    if (put->cmd->action == VERSION_ROLLBACK) return HISTORY_GROUP_ROLLED_BACK;
    return is_update ? HISTORY_GROUP_UPDATED : HISTORY_GROUP_CREATED;
}

/* Raises a condition on the pipeline that the leader has restored. A later change of its shards or feed clears it. */
static void note_abandoned_change(const struct put *put)
{
    const struct command_group_put *cmd = put->cmd;
    bool is_raised = cmd->restored_pipeline == NULL;
    for (uint32_t i = 0; i < put->group->instances.count; i++) {
        struct instance *instance = put->group->instances.items[i];
        struct condition_record *record = health_record(instance, CONDITION_RESHARD_ABANDONED);
        const struct spec_pipeline *next = spec_pipeline_find(put->spec, text_of(instance_spec(instance)->name));
        if (record != NULL && next != NULL && !spec_has_same_division(instance_spec(instance), next)) record->count = 0;
        if (is_raised || !belongs_to(instance, cmd->restored_pipeline) || instance->roll != ROLL_LEAVING ||
            instance->reshard != RESHARD_NONE)
            continue;
        health_count(instance, CONDITION_RESHARD_ABANDONED, 1, cmd->restore_cause, put->change->cmd->at_ms);
        is_raised = true;
    }
}

static void execute(struct put *put)
{
    bool is_update = put->group != NULL;
    if (is_update) {
        forget_deleted_pauses(put->group);
        note_abandoned_change(put);
        deletion_plan(put->group, put->spec, put->cmd->discards_backlog);
        rollout_pin_changed(put->group, put->spec, put->connectors);
    } else {
        create_group(put);
    }
    add_version(put);
    struct spec *before = take_spec(put);
    put->group->instances.count = put->cmd->placements.count;
    add_event(put->change, kind_of(put, is_update), put->group, before);
    spec_free(before);
    match_instances(put);
    shard_history_update(put->change, put->group);
    group_mark_desired_changed(put->change, put->group); /* An unchanged pipeline may have other readers now. */
    if (is_update) rollout_begin(put->change, put->group);
    reshard_advance(put->change, put->group);
    deletion_advance(put->change, put->group);
}

int apply_group_put(struct change *change, const struct command_group_put *cmd)
{
    struct put put = {.change = change, .cmd = cmd};
    int rc = check(&put);
    if (rc == 0) execute(&put);
    if (put.spec != NULL) uses_free(put.connectors, put.spec->pipelines.count);
    spec_free(put.spec);
    map_free(&put.existing);
    return rc;
}

int apply_group_deleted(struct change *change, const struct command_group_deleted *cmd)
{
    struct control *c = change->c;
    struct group *group = cmd->id == NULL ? NULL : map_get_cstr(&c->groups, cmd->id);
    if (group == NULL) return ERR_NOT_FOUND;
    if (cmd->version != 0 && cmd->version != group->version) return ERR_STALE;
    if (!group_is_being_deleted(group)) add_event(change, HISTORY_GROUP_DELETED, group, NULL);
    group->updated_at_ms = change->cmd->at_ms;
    deletion_start_group(change, group, cmd->discards_backlog);
    return 0;
}

/* ---- Pausing and resetting ---- */

/* Returns false if nothing changes. */
static bool set_group_paused(struct change *change, struct group *group, bool is_paused)
{
    if (is_paused == (group->paused_at_ms != 0)) return false;
    group->paused_at_ms = is_paused ? change->cmd->at_ms : 0;
    add_event(change, is_paused ? HISTORY_GROUP_PAUSED : HISTORY_GROUP_RESUMED, group, NULL);
    return true;
}

/* Returns false if nothing changes. */
static bool set_pipeline_paused(struct change *change, struct group *group, const char *pipeline, bool is_paused)
{
    if (is_paused == text_list_has(&group->paused_pipelines, pipeline)) return false;
    (is_paused ? text_list_add : text_list_remove)(&group->paused_pipelines, pipeline);
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (belongs_to(group->instances.items[i], pipeline))
            history_add_instance(change, is_paused ? HISTORY_PLACEMENT_PAUSED : HISTORY_PLACEMENT_RESUMED,
                                 group->instances.items[i], "");
    return true;
}

int apply_group_paused(struct change *change, const struct command_group_paused *cmd)
{
    struct group *group = cmd->id == NULL ? NULL : map_get_cstr(&change->c->groups, cmd->id);
    if (group == NULL || (cmd->pipeline != NULL && !has_instance_of(group, cmd->pipeline))) return ERR_NOT_FOUND;
    bool has_changed = cmd->pipeline == NULL ? set_group_paused(change, group, cmd->is_paused)
                                             : set_pipeline_paused(change, group, cmd->pipeline, cmd->is_paused);
    if (!has_changed) return 0;
    group_mark_desired_changed(change, group);
    /* A direct pipeline restarts with an input queue, which a worker creates only when it builds the pipeline. */
    for (uint32_t i = 0; cmd->is_paused && i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (belongs_to(instance, cmd->pipeline) && !instance->has_feed && instance_runs_undisturbed(instance) &&
            instance->roll == ROLL_NONE)
            instance_reassign(change, instance, NULL);
    }
    return 0;
}

static bool is_selected(const struct instance *instance, const struct command_state_reset *cmd)
{
    return belongs_to(instance, cmd->pipeline) && !instance_is_draining(instance);
}

/* An aborted move or update would continue at an old epoch, and a successor would import state again. */
static bool can_reset(const struct control *c, const struct instance *instance)
{
    if (control_format(c) < 11 && instance->group->rollout.state == ROLLOUT_ROLLING) return false;
    bool is_in_place = instance->target.worker == NULL && instance->current.program == NULL;
    bool is_failing_over = control_format(c) >= 11 && instance->handover == HANDOVER_GONE;
    return (is_in_place || is_failing_over) && instance->reshard == RESHARD_NONE;
}

/* The next epoch starts from the current copy as usual, so pending outputs and acknowledgements stay exact. */
static void reset_state(struct change *change, struct instance *instance)
{
    instance->cleared_before = instance->last_epoch + 1;
    instance->has_state = false;
    instance->copies.backup = (struct backup_copy){0};
    program_list_free(&instance->quarantine.programs);
    history_add_instance(change, HISTORY_STATE_RESET, instance, "");
    if (copies_reset_ends_wait(change->c, instance, control_format(change->c)))
        copies_end_wait(change, instance);
    else
        instance_reassign(change, instance, NULL);
}

/* A reset of one member must not end the wait for the state of the others. */
static bool selects_all(const struct instance *carrier, const struct command_state_reset *cmd)
{
    const struct instance *member;
    for (uint32_t at = 0; (member = sharing_next_pipeline(carrier, &at)) != NULL;)
        if (!belongs_to(member, cmd->pipeline)) return false;
    return true;
}

int apply_state_reset(struct change *change, const struct command_state_reset *cmd)
{
    const struct group *group = cmd->id == NULL ? NULL : map_get_cstr(&change->c->groups, cmd->id);
    if (group == NULL) return ERR_NOT_FOUND;
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (is_selected(group->instances.items[i], cmd) && !can_reset(change->c, group->instances.items[i]))
            return ERR_BUSY;
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (is_selected(group->instances.items[i], cmd)) reset_state(change, group->instances.items[i]);
    for (uint32_t i = 0; i < group->carriers.count; i++) {
        struct instance *carrier = group->carriers.items[i];
        if (!selects_all(carrier, cmd)) continue;
        carrier->copies.backup = (struct backup_copy){0};
        if (copies_reset_ends_wait(change->c, carrier, control_format(change->c))) copies_end_wait(change, carrier);
    }
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (is_selected(group->instances.items[i], cmd))
            quarantine_on_state_discarded(change, group->instances.items[i]);
    return 0;
}
