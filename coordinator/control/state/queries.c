/* Conditions on the replicated state that command handlers, the planner and the API share. */
#include <string.h>

#include "common/catalog/shard.h"
#include "common/catalog/session_list.h"
#include "coordinator/control/state/copies.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/control/state/state_internal.h"

bool is_at_limit(size_t count, uint32_t count_max)
{
    return count_max != 0 && count >= count_max;
}

bool status_needs_attention(enum instance_status status)
{
    return status != INSTANCE_RUNNING && status != INSTANCE_STOPPED && status != INSTANCE_QUARANTINED;
}

/* ---- Moves and updates ---- */

bool instance_is_source_gone(const struct instance *instance)
{
    return instance->handover == HANDOVER_RELEASED || instance->handover == HANDOVER_GONE;
}

bool handover_is_stop_requested(const struct instance *instance)
{
    return instance->handover == HANDOVER_STOPPING || instance->handover == HANDOVER_RELEASED;
}

bool handover_can_reverse(const struct instance *instance)
{
    return handover_is_stop_requested(instance) && instance->current.worker != NULL &&
           !worker_is_lost(instance->current.worker);
}

bool instance_must_update(const struct instance *instance, struct program_view next)
{
    bool has_old_contents = instance->program != NULL && instance->program->contents.count > 0;
    /* The subscriptions of an instance that is not running are unknown. */
    bool is_starting = instance->program != NULL && instance->status != INSTANCE_RUNNING;
    /* A new reader must not end a quarantine. The instance gets its feed with the release. */
    bool changes_feed = instance_spec(instance)->reads.is_counted != next.pipeline->reads.is_counted &&
                        !instance_is_quarantined(instance);
    return instance_is_draining(instance) || has_old_contents || is_starting || changes_feed ||
           !program_views_equal(instance_program(instance), next);
}

bool update_is_postponed(const struct instance *instance)
{
    return instance->roll == ROLL_STARTED && instance->program != NULL && !instance->is_unsubscribed;
}

/* ---- Standbys ---- */

bool instance_has_feed(const struct instance *instance)
{
    return instance->has_feed || instance->has_state;
}

bool instance_is_in_place(const struct instance *instance)
{
    bool is_preparing = instance->handover == HANDOVER_PREPARING &&
                        (migration_is_probe(instance->migration) || instance->target_sync != TARGET_SYNC_NONE);
    bool is_stable =
        (instance->target.worker == NULL || is_preparing) && instance->roll == ROLL_NONE && !instance->is_unsubscribed;
    return is_stable && instance->current.program == NULL && !worker_is_lost(instance->current.worker);
}

bool instance_runs_undisturbed(const struct instance *instance)
{
    return instance_is_processing(instance) && instance->target.worker == NULL && instance_is_in_place(instance);
}

/* True if the primary has its state open, whether or not its connectors are reachable. */
static bool is_open(const struct instance *instance)
{
    bool is_disconnected = instance->status == INSTANCE_DEPLOYING && instance->current.waiting.error != NULL &&
                           instance->current.worker != NULL &&
                           copy_role_is(&instance->copies.primary, instance->current.worker->id);
    return instance_is_processing(instance) || is_disconnected;
}

bool instance_wants_standby(const struct instance *instance)
{
    return instance_has_feed(instance) && !instance_is_member(instance) && !instance->standby.is_in_sync &&
           is_open(instance);
}

bool instance_can_replicate(const struct instance *instance)
{
    return instance_has_feed(instance) && is_open(instance) && instance->target.worker == NULL &&
           instance_is_in_place(instance) && copy_role_is(&instance->copies.primary, instance->current.worker->id);
}

bool instance_is_target_copying(const struct instance *instance)
{
    return instance->target_sync == TARGET_SYNC_COPYING && instance_is_target_paused(instance);
}

/* A worker that is shutting down has no time for a failed attempt. With a standby, the next attempt switches to it. */
bool instance_is_move_urgent(const struct instance *instance)
{
    const struct worker *source = instance->current.worker;
    if (instance->target_sync == TARGET_SYNC_NONE || source == NULL || instance->standby.is_in_sync) return false;
    return source->is_leaving || (source->drain != WORKER_REASON_NONE && instance->failures > 0);
}

bool instance_defers_move(const struct instance *instance)
{
    if (!instance->standby.is_in_sync || instance_can_replicate(instance)) return false;
    bool is_editing = instance->status == INSTANCE_DEPLOYING && instance->current.waiting.error == NULL;
    return is_editing || instance->current.worker->is_leaving;
}

bool instance_lacks_copy_on(const struct instance *instance, const struct worker *worker)
{
    const struct copy_role *primary = &instance->copies.primary;
    if (worker == NULL || !copies_are_needed(instance) || copy_role_is(primary, worker->id)) return false;
    uint64_t epoch = worker == instance->target.worker ? instance->target.epoch : instance->current.epoch;
    if (epoch == instance->copies.stateless_epoch) return false;
    /* A primary that was wrongly believed to have exited still runs, and its next report claims the state again. */
    return primary->worker != NULL || worker != instance->current.worker || primary->epoch != epoch;
}

bool instance_awaits_copy(const struct instance *instance)
{
    const struct worker *worker = instance_next(instance)->worker;
    bool is_starting = instance->status == INSTANCE_DEPLOYING || instance->status == INSTANCE_MIGRATING;
    return is_starting && instance_lacks_copy_on(instance, worker) && !instance_is_target_paused(instance) &&
           instance_desired_epoch(instance, worker) != 0;
}

bool instance_is_served_by(const struct instance *instance, const struct worker *worker)
{
    return instance_awaits_copy(instance) && copy_role_is(&instance->copies.primary, worker->id);
}

bool instance_target_report_is_new(const struct instance *instance, const struct worker *worker, uint64_t epoch,
                                   uint64_t standby, uint64_t standby_lost)
{
    bool is_from_source = instance->current.worker == worker && instance->current.epoch == epoch;
    return is_from_source && instance_is_target_copying(instance) &&
           (standby_lost == instance->target.epoch ||
            (standby == instance->target.epoch && instance->handover == HANDOVER_PREPARING));
}

bool instance_standby_is_outdated(const struct instance *instance)
{
    return instance->standby.worker != NULL && instance->standby.epoch < instance->current.epoch;
}

uint64_t instance_standby_link(const struct instance *instance)
{
    bool is_confirmed = instance->standby.worker == NULL || instance->standby.is_in_sync;
    return is_confirmed ? instance->copies.standby.epoch : instance->standby.epoch;
}

bool instance_session_record_is_new(const struct instance *instance, const struct worker *worker, uint64_t epoch,
                                    const char *record)
{
    const struct assignment *newest = instance_next(instance);
    return text_of(record).length > 0 && newest->worker == worker && newest->epoch == epoch &&
           !worker_is_lost(worker) && !session_list_contains(instance->sessions, record);
}

bool instance_can_fail_over(const struct instance *instance)
{
    return instance->standby.is_in_sync && instance_is_in_place(instance);
}

bool worker_is_in_standby_pair(const struct worker *worker)
{
    LIST_EACH (node, &worker->assigned)
        if (instance_can_fail_over(container_of(node, struct instance, current.node))) return true;
    LIST_EACH (node, &worker->standbys)
        if (instance_runs_undisturbed(container_of(node, struct instance, standby.node))) return true;
    return false;
}

bool instance_standby_report_is_new(const struct instance *instance, const struct worker *worker, uint64_t epoch,
                                    uint64_t standby, uint64_t standby_lost)
{
    if (instance_is_served_by(instance, worker))
        return epoch == instance_next(instance)->epoch && (standby == epoch || standby_lost == epoch);
    if (instance_target_report_is_new(instance, worker, epoch, standby, standby_lost)) return true;
    if (instance->standby.worker == NULL)
        return standby_lost != 0 && standby_lost == instance->copies.standby.epoch &&
               copy_role_is(&instance->copies.primary, worker->id) && instance_desired_epoch(instance, worker) == epoch;
    bool is_from_primary = instance->current.worker == worker && instance->current.epoch == epoch;
    bool is_awaited = !instance->standby.is_in_sync || instance_standby_is_outdated(instance);
    uint64_t link = instance_standby_link(instance);
    return is_from_primary && (standby_lost == link || (standby == link && is_awaited));
}

static bool has_another_worker(const struct control *c, const struct worker *excluded)
{
    MAP_EACH (entry, &c->workers)
        if (entry->value != excluded && worker_is_ready(entry->value)) return true;
    return false;
}

enum standby_prospect { STANDBY_NO_WORKER, STANDBY_ONLY_OLDER, STANDBY_ONLY_FULL, STANDBY_POSSIBLE };

/* Returns how close the other ready workers with matching labels come to hosting the instance's standby. Unlike a
 * primary, a standby cannot evict another standby, so the worker's whole load counts. */
static enum standby_prospect standby_prospect(const struct control *c, const struct instance *instance)
{
    enum standby_prospect best = STANDBY_NO_WORKER;
    MAP_EACH (entry, &c->workers) {
        const struct worker *worker = entry->value;
        if (worker == instance->current.worker || !worker_is_ready(worker) ||
            !labels_match(&worker->labels, &instance_spec(instance)->worker_selector))
            continue;
        bool reads_state = worker_reads_state_of(worker, instance->current.worker);
        if (reads_state && worker_load(worker) < worker->max_pipelines) return STANDBY_POSSIBLE;
        if (best != STANDBY_ONLY_FULL) best = reads_state ? STANDBY_ONLY_FULL : STANDBY_ONLY_OLDER;
    }
    return best;
}

uint32_t control_standbys_pending(const struct control *c)
{
    uint32_t count = 0;
    LIST_EACH (node, &c->standbys_wanted) {
        const struct instance *instance = container_of(node, struct instance, standby.wanted);
        count += instance_wants_standby(instance) && standby_prospect(c, instance) >= STANDBY_ONLY_FULL;
    }
    return count;
}

const char *instance_standby_obstacle(const struct control *c, const struct instance *instance)
{
    if (!instance_has_feed(instance) || instance->standby.worker != NULL) return NULL;
    if (!is_open(instance))
        return instance->current.is_running ? "an update is pending" : "the pipeline is not running";
    if (!has_another_worker(c, instance->current.worker)) return "only one worker";
    enum standby_prospect prospect = standby_prospect(c, instance);
    if (prospect == STANDBY_ONLY_OLDER) return "the other workers run an older version of perun";
    if (instance->standby.error != NULL) return instance->standby.error;
    return prospect == STANDBY_POSSIBLE ? "the standby is not assigned yet"
                                        : "no other worker has free capacity and matching labels";
}

/* ---- Replicas and shards ---- */

/* True if the number of the instance is its position. */
static bool is_numbered(const struct instance *instance)
{
    return instance->shard == NULL || shard_kind_of(instance->shard) == SHARD_HASH;
}

static bool instances_are_siblings(const struct instance *a, const struct instance *b)
{
    return is_numbered(a) == is_numbered(b) && strcmp(instance_spec(a)->name, instance_spec(b)->name) == 0;
}

struct instance *instance_sibling(const struct instance *instance, uint32_t replica)
{
    const struct group *group = instance->group;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *other = group->instances.items[i];
        if (other->replica == replica && instances_are_siblings(other, instance)) return other;
    }
    return NULL;
}

bool instance_awaits_predecessors(const struct instance *instance, uint64_t epoch)
{
    return instance->reshard == RESHARD_SUCCESSOR && (instance->first_epoch == 0 || epoch < instance->first_epoch);
}

/* Removed instances come last. Those that never stopped waiting have neither input nor state of their own. */
struct instance *instance_next_predecessor(const struct instance *successor, uint32_t *at)
{
    const struct group *group = successor->group;
    while (*at < group->instances.count) {
        struct instance *old = group->instances.items[(*at)++];
        if (old->pipeline == UINT32_MAX && !instance_awaits_predecessors(old, UINT64_MAX) &&
            (old->shard != NULL || successor->shard != NULL || instance_is_member(old) ||
             instance_is_member(successor)) &&
            strcmp(instance_spec(old)->name, instance_spec(successor)->name) == 0)
            return old;
    }
    return NULL;
}

bool group_is_resharding(const struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (group->instances.items[i]->reshard != RESHARD_NONE) return true;
    return false;
}

const struct spec_pipeline *group_reshard_conflict(const struct group *group, const struct spec *next)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->reshard != RESHARD_PREDECESSOR && instance->first_epoch == 0) continue;
        const struct spec_pipeline *pipeline = spec_pipeline_find(next, text_of(instance_spec(instance)->name));
        if (pipeline == NULL) continue;
        const struct spec_pipeline *now = spec_pipeline_find(group->spec, text_of(pipeline->name));
        if (now == NULL || !spec_has_same_division(now, pipeline)) return pipeline;
    }
    return NULL;
}

/* ---- Quarantine and unreachable connectors ---- */

bool instance_is_suspect(const struct instance *instance, uint64_t now_ms)
{
    bool has_run = instance->status == INSTANCE_RUNNING && now_ms >= instance->since_ms &&
                   now_ms - instance->since_ms >= QUARANTINE_CLEAR_MS;
    return instance->oom_count > 0 && !has_run;
}

bool instance_is_prime_suspect(const struct instance *instance, uint32_t pending_ooms, uint64_t now_ms)
{
    return instance_is_suspect(instance, now_ms) && instance->oom_count + pending_ooms >= QUARANTINE_OOM_COUNT;
}

/* True if the record applies to the instance. A cluster connector's record applies to all its users. The record of a
 * connector declared in a program applies only to that pipeline. */
static bool applies_to(const struct unreachable_connector *record, const struct instance *instance,
                       const char *connector)
{
    if (strcmp(record->connector, connector) != 0) return false;
    if (record->declared_by == NULL) return instance_uses(instance, connector);
    size_t group_length = strlen(instance->group->name);
    return strncmp(record->declared_by, instance->group->name, group_length) == 0 &&
           record->declared_by[group_length] == '/' &&
           strcmp(record->declared_by + group_length + 1, instance_spec(instance)->name) == 0;
}

struct unreachable_connector *worker_find_unreachable(const struct worker *worker, const struct instance *instance,
                                                      const char *connector)
{
    for (uint32_t i = 0; i < worker->unreachable_connectors.count; i++)
        if (applies_to(&worker->unreachable_connectors.items[i], instance, connector))
            return &worker->unreachable_connectors.items[i];
    return NULL;
}

uint64_t worker_unreachable_at_ms(const struct worker *worker, const struct instance *instance, const char *connector)
{
    const struct unreachable_connector *record = worker_find_unreachable(worker, instance, connector);
    return record == NULL ? 0 : record->at_ms;
}

/* ---- Deletions ---- */

bool instance_has_alarms(const struct instance *instance)
{
    const struct group *group = instance->group;
    for (uint32_t i = 0; i < group->versions.count; i++) {
        const struct group_version *version = &group->versions.items[i];
        if ((version->version == group->version || version->version == instance_running_version(instance)) &&
            text_list_has(&version->alarm_pipelines, instance_spec(instance)->name))
            return true;
    }
    return false;
}

const struct instance *group_pending_deletion(const struct group *group, const char *pipeline)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->deletion == DELETION_STARTED &&
            (pipeline == NULL || strcmp(instance_spec(instance)->name, pipeline) == 0))
            return instance;
    }
    return NULL;
}

const struct instance *group_deletion_conflict(const struct group *group, const struct spec *next)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->deletion == DELETION_STARTED &&
            (group_is_being_deleted(group) || spec_pipeline_find(next, text_of(instance_spec(instance)->name)) != NULL))
            return instance;
    }
    return NULL;
}
