/* Lookups and derived views of the replicated state. */
#include "coordinator/control/state/state.h"

#include <stdlib.h>

#include "common/base/mem.h"
#include "common/catalog/broker_traits.h"
#include "coordinator/control/state/snapshot_fields.h"
#include "coordinator/control/state/state_internal.h"

/* ---- Enum names ---- */
#define ENUM(type) static const char *const type##_texts[] = {
#define VALUE(constant, text) [constant] = text,
#define END(type) \
    } \
    ;
#include "coordinator/control/state/state.def"
#define ENUM(type) \
    const struct names type##_names = {type##_texts, ARRAY_COUNT(type##_texts)}; \
    const char *type##_name(enum type value) \
    { \
        return names_text(&type##_names, (int)value); \
    }
#include "coordinator/control/state/state.def"

const struct names run_state_names = {run_state_words, RUN_STATES_COUNT};

const struct retention retention_initial = {
#define RETENTION(name, limit, initial, minimum) .name = (initial),
#include "coordinator/control/state/retention.def"
};

bool retention_is_valid(const struct retention *retention)
{
#define RETENTION(name, limit, initial, minimum) \
    if ((int64_t)retention->name - (minimum) < 0) return false;
#include "coordinator/control/state/retention.def"
    return true;
}

struct control *control_new(void)
{
    struct control *c = mem_zalloc(sizeof *c);
    c->retention = retention_initial;
    list_init(&c->attention);
    list_init(&c->standbys_wanted);
    list_init(&c->missing_dependencies);
    list_init(&c->requests_by_age);
    list_init(&c->requests_with_body);
    return c;
}

/* ---- Lookups ---- */

struct worker *control_worker(const struct control *c, const char *id)
{
    return id == NULL ? NULL : map_get_cstr(&c->workers, id);
}

struct connector *control_connector(const struct control *c, const char *name)
{
    return name == NULL ? NULL : map_get_cstr(&c->connectors, name);
}

struct group *control_group(const struct control *c, const char *id_or_name)
{
    if (id_or_name == NULL) return NULL;
    /* This is unambiguous because a group name cannot be a UUID. */
    struct group *group = map_get_cstr(&c->groups, id_or_name);
    return group != NULL ? group : map_get_cstr(&c->groups_by_name, id_or_name);
}

struct instance *control_instance(const struct control *c, const char *pipeline_id)
{
    return pipeline_id == NULL ? NULL : map_get_cstr(&c->instances, pipeline_id);
}

struct instance *group_instance(const struct group *group, const char *name)
{
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (strcmp(group->instances.items[i]->name, name) == 0) return group->instances.items[i];
    return NULL;
}

struct migration *control_migration(const struct control *c, const char *id)
{
    return id == NULL ? NULL : map_get_cstr(&c->migrations, id);
}

const struct cluster_member *control_member_at(const struct control *c, const char *address)
{
    for (uint32_t i = 0; i < c->members_count; i++)
        if (text_equal(text_of(address), text_of(c->members[i].address))) return &c->members[i];
    return NULL;
}

const struct cluster_member *control_member(const struct control *c, uint32_t node_id)
{
    for (uint32_t i = 0; i < c->members_count; i++)
        if (c->members[i].node_id == node_id) return &c->members[i];
    return NULL;
}

const struct removed_worker *control_removed_worker(const struct control *c, const char *id)
{
    return id == NULL ? NULL : map_get_cstr(&c->removed_workers, id);
}

const struct history_event *control_history(const struct control *c, uint32_t at)
{
    return at < c->history_count ? &c->history[(c->history_first + at) % c->history_capacity] : NULL;
}

/* ---- Workers ---- */

bool worker_is_lost(const struct worker *worker)
{
    return worker->status == WORKER_UNHEALTHY || worker->status == WORKER_DEAD || worker->reason == WORKER_REASON_LOST;
}

bool worker_is_flapping(const struct worker *worker)
{
    return worker->flap_count >= WORKER_FLAPS;
}

bool worker_is_ready(const struct worker *worker)
{
    return worker->status == WORKER_READY;
}

uint32_t worker_pipelines(const struct worker *worker)
{
    return worker->assigned_count + worker->incoming_count;
}

uint32_t worker_load(const struct worker *worker)
{
    return worker_pipelines(worker) + worker->standbys_count;
}

bool worker_has_capacity(const struct worker *worker)
{
    return worker_pipelines(worker) < worker->max_pipelines;
}

/* ---- Groups and instances ---- */

bool instance_is_pause_requested(const struct instance *instance)
{
    const struct group *group = instance->group;
    return group->paused_at_ms != 0 || text_list_has(&group->paused_pipelines, instance_spec(instance)->name);
}

/* An instance that waits for a connector can confirm a pause too, because an outage is a common reason to pause. */
static bool has_confirmed_pause(const struct instance *instance)
{
    bool is_waiting = instance->status == INSTANCE_DEPLOYING && instance->current.waiting.error != NULL &&
                      instance->roll == ROLL_NONE;
    return instance->is_paused && (instance->status == INSTANCE_RUNNING || is_waiting);
}

bool instance_is_pause_pending(const struct instance *instance)
{
    enum instance_status status = instance_shown_status(instance);
    if (status != INSTANCE_RUNNING && status != INSTANCE_DEPLOYING && status != INSTANCE_MIGRATING) return false;
    return instance_is_pause_requested(instance) ? !has_confirmed_pause(instance) : instance->is_paused;
}

static bool is_pause_confirmed(const struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->status == INSTANCE_STOPPED && instance->reshard == RESHARD_PREDECESSOR) continue;
        if (!has_confirmed_pause(instance)) return false;
    }
    return true;
}

bool control_is_one_machine(const struct control *c)
{
    return c->members_count <= 1 && c->workers.count <= 1;
}

enum group_status group_status(const struct group *group)
{
    uint32_t counts[ARRAY_COUNT(group->status_counts)] = {0};
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        counts[instance_awaits_restore(instance_host(instance)) ? INSTANCE_DEPLOYING
                                                                : instance_shown_status(instance)]++;
    }
    if (group->paused_at_ms != 0 && is_pause_confirmed(group)) return GROUP_PAUSED;
    if (counts[INSTANCE_DEPLOYING] + counts[INSTANCE_MIGRATING] > 0) return GROUP_DEPLOYING;
    if (counts[INSTANCE_RUNNING] + counts[INSTANCE_STOPPED] == group->instances.count && group_is_resharding(group))
        return GROUP_DEPLOYING;
    if (counts[INSTANCE_RUNNING] < group->instances.count)
        return counts[INSTANCE_RUNNING] > 0 ? GROUP_PARTIALLY_RUNNING : GROUP_FAILED;
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (group->instances.items[i]->is_paused != instance_must_pause(group->instances.items[i]))
            return GROUP_DEPLOYING;
    return group->paused_at_ms != 0 ? GROUP_DEPLOYING : GROUP_RUNNING;
}

struct program_view instance_program(const struct instance *instance)
{
    const struct program_copy *own = instance->program != NULL ? instance->program : instance->sharing.program;
    struct program_view program =
        own != NULL ? program_view_of(own)
                    : program_view_in(instance->group->spec, instance->group->connectors, instance->pipeline);
    program.version = instance->version;
    program.is_draining = instance->is_unsubscribed;
    return program;
}

const struct assignment *instance_next(const struct instance *instance)
{
    return instance->target.worker != NULL ? &instance->target : &instance->current;
}

struct program_view instance_program_at(const struct instance *instance, uint64_t epoch)
{
    bool is_previous = instance->current.program != NULL && epoch == instance->current.epoch;
    return is_previous ? program_view_of(instance->current.program) : instance_program(instance);
}

const struct spec_pipeline *instance_fallback_spec(const struct instance *instance)
{
    if (!instance_is_draining(instance)) return NULL;
    return spec_pipeline_find(instance->group->spec, text_of(instance_spec(instance)->name));
}

struct program_view instance_running_program(const struct instance *instance)
{
    return instance_program_at(instance, instance->current.epoch);
}

uint32_t instance_running_version(const struct instance *instance)
{
    return instance_running_program(instance).version;
}

bool instance_awaits_target(const struct instance *instance)
{
    return instance->current.program != NULL && instance->target.worker == NULL && !instance_is_source_gone(instance);
}

const struct spec_pipeline *instance_spec(const struct instance *instance)
{
    const struct program_copy *own = instance->program != NULL ? instance->program : instance->sharing.program;
    return own != NULL ? &own->pipeline : &instance->group->spec->pipelines.items[instance->pipeline];
}

bool instance_uses(const struct instance *instance, const char *connector)
{
    return program_view_uses(instance_program(instance), connector);
}

static void add_connector(const struct control *c, const struct connector_list *contents, const char *name,
                          const struct connector_spec **out, uint32_t out_max, uint32_t *count)
{
    const struct connector *connector = control_connector(c, name);
    const struct connector_spec *spec = contents == NULL ? NULL : connector_list_find(contents, name);
    if (spec == NULL && connector != NULL) spec = &connector->spec;
    if (spec == NULL) return;
    if (out != NULL && *count < out_max) out[*count] = spec;
    (*count)++;
}

uint32_t program_connectors(const struct control *c, struct program_view program, const struct connector_spec **out,
                            uint32_t out_max)
{
    const char *dead_letter = program.dead_letter_connector;
    uint32_t count = 0;
    for (uint32_t i = 0; i < program.connectors->count; i++) {
        if (dead_letter != NULL && strcmp(program.connectors->items[i], dead_letter) == 0) dead_letter = NULL;
        add_connector(c, program.contents, program.connectors->items[i], out, out_max, &count);
    }
    if (dead_letter != NULL) add_connector(c, program.contents, dead_letter, out, out_max, &count);
    return count;
}

/* During an update, a program can have other settings than the stored connector. */
static bool program_has_stored_broker(struct program_view program, const struct connector *connector)
{
    const struct connector_spec *own =
        program.contents == NULL ? NULL : connector_list_find(program.contents, connector->spec.name);
    return own == NULL || connector_spec_has_same_peer(own, &connector->spec);
}

void program_list_brokers(const struct control *c, struct program_view program, struct text_builder *list)
{
    for (uint32_t i = 0; i < program.connectors->count; i++) {
        const struct connector *connector = control_connector(c, program.connectors->items[i]);
        if (connector != NULL && connector->probed_traits != 0 && program_has_stored_broker(program, connector))
            broker_list_add(list, text_of(connector->spec.name), connector->probed_traits);
    }
}

uint32_t control_broker_traits(const struct control *c, const struct connector *connector)
{
    uint32_t traits = connector->probed_traits;
    MAP_EACH (entry, &c->instances) {
        const struct instance *instance = entry->value;
        if (instance->brokers != NULL && instance->brokers_epoch == instance->current.epoch &&
            program_has_stored_broker(instance_program_at(instance, instance->current.epoch), connector))
            traits |= broker_list_find(instance->brokers, text_of(connector->spec.name));
    }
    return traits;
}

const char *instance_outline(const struct instance *instance)
{
    const struct group *group = instance->group;
    for (uint32_t i = 0; i < group->versions.count; i++) {
        const struct text_list *outlines = &group->versions.items[i].outlines;
        if (group->versions.items[i].version == group->version && instance->pipeline < outlines->count)
            return outlines->items[instance->pipeline];
    }
    return "";
}

bool instance_is_draining(const struct instance *instance)
{
    return instance->is_unsubscribed;
}

uint64_t instance_desired_epoch(const struct instance *instance, const struct worker *worker)
{
    if (instance->target.worker == worker) return instance->target.epoch;
    if (instance->standby.worker == worker) return instance->standby.epoch;
    bool is_stop_requested = instance_is_source_gone(instance) || instance->handover == HANDOVER_STOPPING;
    return instance->current.worker == worker && !is_stop_requested ? instance->current.epoch : 0;
}

bool instance_is_target_paused(const struct instance *instance)
{
    return instance->target.worker != NULL &&
           (instance->handover == HANDOVER_PREPARING || instance->handover == HANDOVER_STOPPING);
}

bool instance_must_reach(const struct instance *instance)
{
    bool is_optional = migration_is_probe(instance->migration) ||
                       (instance->migration != NULL && instance->migration->reason == MOVE_REBALANCE);
    bool is_state_move = instance->target_sync != TARGET_SYNC_NONE && instance->current.is_running &&
                         instance->current.worker != NULL && !instance->current.worker->is_leaving;
    return (is_optional || is_state_move) && instance_is_target_paused(instance);
}

bool migration_is_probe(const struct migration *migration)
{
    return migration != NULL && migration->reason == MOVE_CONNECTOR_FAILURE;
}

/* Visits an instance, followed by its members on that worker if it is a carrier. */
static void visit_with_members(const struct instance *instance, uint64_t epoch, const struct worker *worker,
                               control_desired_fn visit, void *arg)
{
    visit(arg, instance, epoch);
    for (uint32_t i = 0; instance_is_carrier(instance) && i < instance->group->instances.count; i++) {
        const struct instance *member = instance->group->instances.items[i];
        if (member->sharing.carrier != instance) continue;
        if (member->current.worker == worker)
            visit(arg, member, member->current.epoch);
        else if (text_is(text_of(member->sharing.prepared_worker), worker->id))
            visit(arg, member, member->sharing.prepared_epoch);
    }
}

void control_desired(const struct control *c, const struct worker *worker, control_desired_fn visit, void *arg)
{
    LIST_EACH (node, &worker->assigned) {
        const struct instance *instance = container_of(node, struct instance, current.node);
        uint64_t epoch = instance_desired_epoch(instance, worker);
        if (epoch != 0 && instance->target.worker != worker) visit_with_members(instance, epoch, worker, visit, arg);
    }
    LIST_EACH (node, &worker->incoming) {
        const struct instance *instance = container_of(node, struct instance, target.node);
        visit_with_members(instance, instance->target.epoch, worker, visit, arg);
    }
    LIST_EACH (node, &worker->standbys) {
        const struct instance *instance = container_of(node, struct instance, standby.node);
        if (instance->target.worker != worker)
            visit_with_members(instance, instance->standby.epoch, worker, visit, arg);
    }
    LIST_EACH (node, &c->attention) {
        const struct instance *instance = container_of(node, struct instance, attention);
        if (instance_is_served_by(instance, worker)) visit(arg, instance, instance_next(instance)->epoch);
    }
}

static bool is_new_error(const struct waiting *waiting, const char *error)
{
    return error != NULL && (waiting->error == NULL || strcmp(waiting->error, error) != 0);
}

enum instance_status instance_source_status(const struct instance *instance)
{
    bool is_outdated = instance->current.epoch < instance->first_epoch;
    return instance->current.is_running && !is_outdated ? INSTANCE_RUNNING : INSTANCE_DEPLOYING;
}

static bool source_report_changes_state(const struct instance *instance, struct report_view report)
{
    if (instance_is_source_gone(instance)) return false;
    bool is_source = instance->target.worker != NULL || instance_awaits_target(instance);
    enum instance_status status = is_source ? instance_source_status(instance) : instance->status;
    if (report.state == RUN_RUNNING) return status == INSTANCE_DEPLOYING || status == INSTANCE_FAILED;
    bool has_changed = is_new_error(&instance->current.waiting, report.error) ||
                       (report.error != NULL && instance->current.is_running);
    if (report.state == RUN_STARTING) return status != INSTANCE_FAILED && has_changed;
    return is_source || status != INSTANCE_FAILED;
}

static bool target_report_changes_state(const struct instance *instance, struct report_view report)
{
    bool is_awaited = instance->target_sync == TARGET_SYNC_NONE || instance->target_sync == TARGET_SYNC_CHECKING;
    if (report.state == RUN_PREPARED) return instance->handover == HANDOVER_PREPARING && is_awaited;
    return report.state != RUN_STARTING || is_new_error(&instance->target.waiting, report.error);
}

bool standby_has_ended(enum run_state state)
{
    return state != RUN_STARTING && state != RUN_PREPARED && state != RUN_RUNNING;
}

const uint64_t *instance_seq(const struct instance *instance, const struct worker *worker, uint64_t epoch)
{
    if (instance->target.worker == worker && epoch == instance->target.epoch) return &instance->target.seq;
    if (instance->standby.worker == worker && epoch == instance->standby.epoch) return &instance->standby.seq;
    if (epoch == instance->sharing.prepared_epoch && text_is(text_of(instance->sharing.prepared_worker), worker->id))
        return &instance->standby.seq;
    return instance->current.worker == worker && epoch == instance->current.epoch ? &instance->current.seq : NULL;
}

bool instance_report_changes_state(const struct instance *instance, const struct worker *worker,
                                   struct report_view report)
{
    if (instance_is_served_by(instance, worker) && report.epoch == instance_next(instance)->epoch)
        return !worker_is_lost(worker) && standby_has_ended(report.state);
    const uint64_t *seq = instance_seq(instance, worker, report.epoch);
    if (seq == NULL || worker_is_lost(worker) || (report.seq != 0 && report.seq <= *seq)) return false;
    if (seq == &instance->target.seq) return target_report_changes_state(instance, report);
    if (seq == &instance->standby.seq) return standby_has_ended(report.state);
    return report.state != RUN_PREPARED && source_report_changes_state(instance, report);
}

bool instance_was_assigned_to(const struct instance *instance, const struct worker *worker)
{
    return worker == instance->current.worker || worker == instance->target.worker ||
           worker == instance->standby.worker || text_list_has(&instance->workers, worker->id);
}

bool instance_session_loss_is_new(const struct instance *instance, uint64_t epoch, uint64_t sessions_lost)
{
    uint64_t known = epoch == instance->sessions_lost_epoch ? instance->sessions_lost : 0;
    return sessions_lost > known && epoch >= instance->sessions_lost_epoch && epoch <= instance->last_epoch;
}

bool instance_is_processing(const struct instance *instance)
{
    if (instance->status != INSTANCE_DEPLOYING) return instance->status == INSTANCE_RUNNING;
    return instance->current.worker != NULL && instance->processing_epoch == instance->current.epoch;
}

bool instance_is_sink_down(const struct instance *instance)
{
    const struct worker *worker = instance->current.worker;
    bool is_unsettled = instance->status == INSTANCE_DEPLOYING || instance->status == INSTANCE_MIGRATING;
    return is_unsettled && instance->is_sink_down && instance->has_run && instance->roll == ROLL_NONE &&
           worker != NULL && !worker_is_lost(worker) && instance->processing_epoch >= instance->current.epoch;
}

bool instance_is_buffering(const struct instance *instance)
{
    return instance->status == INSTANCE_DEPLOYING && instance->is_sink_down && instance_is_processing(instance);
}

enum instance_status instance_shown_status(const struct instance *instance)
{
    const struct instance *host = instance_host(instance);
    if (instance_is_quarantined(instance) || instance_is_quarantined(host)) return INSTANCE_QUARANTINED;
    bool follows_host = instance->status == INSTANCE_RUNNING || instance->status == INSTANCE_DEPLOYING;
    if (follows_host && host->status != INSTANCE_RUNNING && host->status != INSTANCE_DEPLOYING) return host->status;
    bool is_running = instance->status == INSTANCE_DEPLOYING && instance_is_sink_down(instance);
    return is_running ? INSTANCE_RUNNING : instance->status;
}

bool instance_is_running(const struct instance *instance)
{
    const struct worker *worker = instance->current.worker;
    bool is_settled = instance->status != INSTANCE_DEPLOYING && instance->status != INSTANCE_MIGRATING;
    if (is_settled) return instance->status == INSTANCE_RUNNING;
    return worker != NULL && instance->current.is_running && !worker_is_lost(worker) &&
           !instance_is_source_gone(instance);
}

const char *instance_error(const struct instance *instance)
{
    if (instance->status == INSTANCE_FAILED || instance->status == INSTANCE_QUARANTINED ||
        instance->status == INSTANCE_WAITING_FOR_STATE)
        return instance->error;
    if (instance_is_member(instance) && instance->current.waiting.error == NULL)
        return instance_error(instance->sharing.carrier);
    if (instance->target.waiting.error != NULL) return instance->target.waiting.error;
    if (instance_awaits_target(instance))
        return "no ready worker has free capacity and matching labels for the new version; the previous version keeps "
               "running";
    return instance_is_source_gone(instance) && !migration_is_probe(instance->migration)
               ? NULL
               : instance->current.waiting.error;
}

/* ---- Connectors ---- */

static bool spec_uses(const struct spec *spec, const struct text_list *connectors, const char *connector)
{
    for (uint32_t i = 0; i < spec->pipelines.count; i++)
        if (program_view_uses(program_view_in(spec, connectors, i), connector)) return true;
    return false;
}

static bool instance_references(const struct instance *instance, const char *connector)
{
    const struct program_copy *assigned = instance->current.program;
    return instance_uses(instance, connector) ||
           (assigned != NULL && program_view_uses(program_view_of(assigned), connector));
}

/* True if the connector is used by the active spec, or by a program that may still be running. */
static bool group_uses(const struct group *group, const char *connector)
{
    if (spec_uses(group->spec, group->connectors, connector)) return true;
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (instance_references(group->instances.items[i], connector)) return true;
    for (uint32_t i = 0; i < group->carriers.count; i++)
        if (instance_references(group->carriers.items[i], connector)) return true;
    return false;
}

uint32_t control_connector_users(const struct control *c, const char *name, const struct group ***out)
{
    const struct group **users = mem_zalloc_array(c->groups.count, sizeof *users);
    uint32_t count = 0;
    MAP_EACH (entry, &c->groups)
        if (group_uses(entry->value, name)) users[count++] = entry->value;
    *out = users;
    return count;
}

void control_count(const struct control *c, struct control_counts *out)
{
    *out = (struct control_counts){
        .workers_total = (uint32_t)c->workers.count,
        .groups_total = (uint32_t)c->groups.count,
        .connectors = (uint32_t)c->connectors.count,
        .migrations_open = c->migrations_open,
    };
    MAP_EACH (entry, &c->workers) {
        const struct worker *worker = entry->value;
        out->workers[worker->status]++;
        out->workers_flapping += worker_is_flapping(worker);
    }
    MAP_EACH (entry, &c->groups) {
        const struct group *group = entry->value;
        out->groups[group_status(group)]++;
        for (uint32_t i = 0; i < group->instances.count; i++)
            out->placements[instance_shown_status(group->instances.items[i])]++;
    }
    LIST_EACH (node, &c->standbys_wanted)
        out->standbys_wanted += instance_wants_standby(container_of(node, struct instance, standby.wanted));
}

const struct connector_def *program_connector_defs(const struct control *control, struct program_view program,
                                                   struct arena *arena, uint32_t *count)
{
    *count = program_connectors(control, program, NULL, 0);
    const struct connector_spec **used = arena_alloc(arena, (*count + 1) * sizeof(struct connector_spec *));
    (void)program_connectors(control, program, used, *count);
    struct connector_def *connectors = arena_alloc(arena, (*count + 1) * sizeof *connectors);
    for (uint32_t i = 0; i < *count; i++) connectors[i] = connector_spec_def(used[i], arena);
    return connectors;
}
