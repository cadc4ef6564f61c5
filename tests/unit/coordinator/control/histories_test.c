/* Property tests on random cluster histories. Workers join, fail and run out of memory, groups and a connector change,
 * and reports may be late or wrong. The tests check these properties:
 * - The program assigned at an epoch never changes, because a worker would not be notified of the change.
 * - An instance with status Running runs its desired program.
 * - A standby takes over only if it was in sync. An in-sync standby takes over when its primary is lost.
 * - The state passes only to a worker that was reported as in sync, whether its source was running or had stopped.
 * - A worker is notified of every change to its desired set.
 * - Once all workers are healthy, every placeable pipeline runs, every stateful pipeline has a standby, and every
 *   rollout ends.
 * - A new cluster restored from a backup also converges, and uses epochs that the old cluster has not used.
 *
 * Set `HISTORY=31 HISTORIES=1` to repeat one history, or `HISTORIES=20000` for a longer search. A failing history is
 * minimized before it is printed. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/apply/new_cluster.h"
#include "coordinator/control/state/copies.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define STEPS 120u
#define WORKERS 4u
#define CONVERGE_ROUNDS 200u

struct step { /* The action of a step is determined by its seed and the current state. */
    uint64_t seed;
};
struct standby_model { /* The most recent standby of a pipeline. */
    uint64_t epoch, link; /* See instance_standby_link. */
    const char *worker, *source; /* Worker ids of the standby and the primary. */
    uint64_t incarnation, source_incarnation;
    bool is_in_sync; /* True if the primary reported the standby as in sync and has not continued without it. */
};
struct copy_model {
    const char *primary; /* The worker with the primary copy at the last check, or NULL. */
    uint64_t complete_epoch; /* The highest epoch that has been the primary or was reported as in sync. */
};
struct history {
    struct world world;
    struct map standbys; /* Maps a pipeline id to its struct standby_model. */
    struct map copies; /* Maps a pipeline id to its struct copy_model. */
    /* Maps a pipeline id and epoch to the hash of the assigned program (a heap-allocated uint64_t). */
    struct map assigned;
    struct {
        uint64_t hash, index;
    } desired[WORKERS]; /* Each worker's desired set and desired_index at the last check. */
    struct text_builder trace;
    bool has_failed;
};

static const char *const worker_ids[WORKERS] = {"w1", "w2", "w3", "w4"};
static const char *zone_of(uint32_t worker)
{
    return worker < WORKERS / 2 ? "a" : "b";
}
static void join(struct history *h, uint32_t at, uint64_t incarnation, uint32_t capacity)
{
    int rc = world_join_with(&h->world, worker_ids[at], incarnation, 4, capacity, "zone", zone_of(at));
    text_append_format(&h->trace, "%s joins with incarnation %u and capacity %u: %d\n", worker_ids[at],
                       (unsigned)incarnation, capacity, rc);
}
static void history_begin(struct history *h)
{
    *h = (struct history){0};
    world_init(&h->world);
    for (uint32_t i = 0; i < WORKERS; i++) join(h, i, 1, 100);
    (void)!world_connector(&h->world, "mq", "b1");
    text_builder_clear(&h->trace);
}
static void history_end(struct history *h)
{
    MAP_EACH (entry, &h->assigned) free(entry->value);
    MAP_EACH (entry, &h->standbys) free(entry->value);
    MAP_EACH (entry, &h->copies) free(entry->value);
    map_free(&h->copies);
    map_free(&h->standbys);
    map_free(&h->assigned);
    text_builder_free(&h->trace);
    world_free(&h->world);
}

/* ---- Invariants ---- */
static void add(uint64_t *hash, const char *text)
{
    *hash = text == NULL ? bytes_hash(*hash, "\1", 2) : bytes_hash(*hash, text, strlen(text) + 1);
}
static uint64_t hash_of(const struct history *h, struct program_view program)
{
    const struct connector_spec *used[8];
    uint64_t hash = bytes_hash(BYTES_HASH_SEED, &program.pipeline->replicas, sizeof program.pipeline->replicas);
    uint32_t count = program_connectors(h->world.control, program, used, 8);
    add(&hash, program.pipeline->source);
    add(&hash, program.pipeline->partition_key);
    add(&hash, program.dead_letter_topic);
    for (uint32_t i = 0; i < count; i++) add(&hash, label_get(&used[i]->params, "host"));
    return hash;
}
static void check_assignment(void *arg, const struct instance *instance, uint64_t epoch)
{
    struct history *h = arg;
    char key[64];
    /* An outdated standby never runs under its epoch. */
    if (epoch == instance->standby.epoch && instance_standby_is_outdated(instance)) return;
    uint64_t hash = hash_of(h, instance_program_at(instance, epoch)), *assigned;
    (void)snprintf(key, sizeof key, "%s %" PRIu64, instance->pipeline_id, epoch);
    assigned = map_get_cstr(&h->assigned, key);
    if (assigned == NULL) {
        assigned = mem_zalloc(sizeof *assigned);
        *assigned = hash;
        (void)map_put_cstr(&h->assigned, key, assigned);
    }
    if (*assigned == hash || h->has_failed) return;
    h->has_failed = true;
    text_append_format(&h->trace, "!! the program of %s/%s changed within epoch %u\n", instance->group->name,
                       instance->name, (unsigned)epoch);
}
static void show(struct history *h, const struct instance *instance)
{
    const char *worker = instance->current.worker == NULL ? "-" : instance->current.worker->id;
    const char *target = instance->target.worker == NULL ? "-" : instance->target.worker->id;
    text_append_format(&h->trace, "   %s/%s %s, %s, on %s at epoch %u, target %s at epoch %u%s%s\n",
                       instance->group->name, instance->name, instance_status_name(instance->status),
                       roll_name(instance->roll), worker, (unsigned)instance->current.epoch, target,
                       (unsigned)instance->target.epoch, instance_is_source_gone(instance) ? ", source stopped" : "",
                       instance->group->rollout.state == ROLLOUT_ROLLING ? ", rollout in progress" : "");
}

static const char *id_of(const struct worker *worker)
{
    return worker_ids[worker->id[1] - '1'];
}

/* Returns the assignment that is connected or connecting to the broker, or NULL. */
static const struct assignment *connecting(const struct instance *instance)
{
    if (instance->target.worker != NULL) return instance_is_target_paused(instance) ? NULL : &instance->target;
    bool is_available = instance->current.worker != NULL && !instance_is_source_gone(instance) &&
                        !worker_is_lost(instance->current.worker);
    return is_available ? &instance->current : NULL;
}

/* ---- Moves ---- */
static struct copy_model *copy_model_of(struct history *h, const struct instance *instance)
{
    if (map_get_cstr(&h->copies, instance->pipeline_id) == NULL)
        (void)map_put_cstr(&h->copies, instance->pipeline_id, mem_zalloc(sizeof(struct copy_model)));
    return map_get_cstr(&h->copies, instance->pipeline_id);
}
static void note_complete(struct history *h, const struct instance *instance, uint64_t epoch)
{
    struct copy_model *model = copy_model_of(h, instance);
    if (epoch > model->complete_epoch) model->complete_epoch = epoch;
}
static void check_primary(struct history *h, const struct instance *instance)
{
    struct copy_model *model = copy_model_of(h, instance);
    const struct copy_role *primary = &instance->copies.primary;
    bool has_moved = model->primary != NULL && primary->worker != NULL && !copy_role_is(primary, model->primary);
    if (has_moved && primary->epoch > model->complete_epoch && !h->has_failed) {
        h->has_failed = true;
        text_append_format(&h->trace, "!! %s/%s moved to a worker that was not in sync\n", instance->group->name,
                           instance->name);
    }
    model->primary = primary->worker == NULL ? NULL : worker_ids[primary->worker[1] - '1'];
    note_complete(h, instance, primary->epoch);
}
/* Sends the report of the worker that replicates to the next assignment, if there is one. That worker either runs the
 * instance or serves a stopped copy. */
static void report_target_status(struct history *h, const struct instance *instance, bool is_lost)
{
    const struct worker *source = control_connected_worker(h->world.control, instance->copies.primary.worker);
    uint64_t epoch = instance_next(instance)->epoch;
    bool is_served = instance_awaits_copy(instance);
    if (source == NULL || (!is_served && !instance_is_target_copying(instance))) return;
    text_append_format(&h->trace, "%s reports that the target of %s/%s at epoch %u %s\n", source->id,
                       instance->group->name, instance->name, (unsigned)epoch, is_lost ? "is lost" : "is in sync");
    if (!is_lost) note_complete(h, instance, epoch);
    if (is_served)
        (void)!world_report_server(&h->world, instance, RUN_PREPARED, is_lost ? 0 : epoch, is_lost ? epoch : 0);
    else
        (void)!world_report_feed(&h->world, source->id, instance, instance->current.epoch, is_lost ? 0 : epoch,
                                 is_lost ? epoch : 0);
}

struct desired_hash {
    const struct worker *worker;
    uint64_t sum;
};
static void hash_desired(void *arg, const struct instance *instance, uint64_t epoch)
{
    struct desired_hash *desired = arg;
    bool is_paused_target = epoch == instance->target.epoch && instance_is_target_paused(instance);
    bool is_waiting = epoch == instance->standby.epoch || instance_lacks_copy_on(instance, desired->worker);
    uint64_t fields[] = {epoch, is_paused_target || is_waiting, instance_is_served_by(instance, desired->worker)};
    desired->sum += bytes_hash(text_hash(BYTES_HASH_SEED, text_of(instance->pipeline_id)), fields, sizeof fields);
}
static void check_notified(struct history *h, const struct worker *worker)
{
    struct desired_hash now = {.worker = worker};
    uint32_t at = (uint32_t)(worker->id[1] - '1');
    control_desired(h->world.control, worker, hash_desired, &now);
    if (now.sum != h->desired[at].hash && worker->desired_index == h->desired[at].index && !h->has_failed) {
        h->has_failed = true;
        text_append_format(&h->trace, "!! %s was not notified of a change to its desired set\n", worker->id);
    }
    h->desired[at].hash = now.sum;
    h->desired[at].index = worker->desired_index;
}

/* ---- Standbys ---- */
static struct standby_model *standby_model_of(struct history *h, const struct instance *instance)
{
    struct standby_model *standby_model = map_get_cstr(&h->standbys, instance->pipeline_id);
    if (standby_model != NULL) return standby_model;
    standby_model = mem_zalloc(sizeof *standby_model);
    (void)map_put_cstr(&h->standbys, instance->pipeline_id, standby_model);
    return standby_model;
}
static bool is_up(const struct history *h, const char *worker_id, uint64_t incarnation)
{
    const struct worker *worker = control_worker(h->world.control, worker_id);
    return !worker_is_lost(worker) && worker->incarnation == incarnation &&
           liveness_loss_cause(&h->world.liveness, worker, h->world.now_ms) == WORKER_REASON_NONE;
}
/* Returns true if a standby that was removed should have taken over instead. The primary counts as lost only once the
 * log records the loss, which may happen after an update. */
static bool missed_takeover(const struct history *h, const struct instance *instance,
                            const struct standby_model *standby_model)
{
    /* A later command of the same plan may have given the promoted standby a new epoch. */
    if (!standby_model->is_in_sync || instance->copies.primary.epoch == standby_model->link) return false;
    const struct worker *worker = control_worker(h->world.control, standby_model->worker),
                        *source = control_worker(h->world.control, standby_model->source);
    bool is_source_gone = worker_is_lost(source) || source->incarnation != standby_model->source_incarnation;
    bool was_free = is_up(h, standby_model->worker, standby_model->incarnation) && worker_is_ready(worker) &&
                    worker->max_pipelines > 2 * h->world.control->instances.count;
    return instance->status != INSTANCE_QUARANTINED && !instance_is_draining(instance) && was_free && is_source_gone;
}
static void check_standby(struct history *h, const struct instance *instance)
{
    struct standby_model *standby_model = standby_model_of(h, instance);
    const struct standby *standby = &instance->standby;
    const struct assignment *now = connecting(instance);
    const char *violation = NULL;
    if (standby->worker != NULL && instance_standby_link(instance) == standby_model->link)
        standby_model->epoch = standby->epoch;
    bool took_over = now != NULL && standby_model->epoch != 0 && now->epoch == standby_model->epoch;
    bool is_same_process = took_over && strcmp(now->worker->id, standby_model->worker) == 0 &&
                           now->worker->incarnation == standby_model->incarnation;
    if (took_over && !(standby_model->is_in_sync && is_same_process))
        violation = "runs at the epoch of a standby that was not in sync";
    if (took_over) *standby_model = (struct standby_model){0};
    /* A standby that is the target of a planned move keeps replicating until the move ends. */
    bool is_target = instance->target.worker != NULL && instance->target.epoch == standby_model->epoch;
    bool is_over = standby_model->epoch != standby->epoch && !is_target;
    if (is_over && missed_takeover(h, instance, standby_model))
        violation = "had an in-sync standby that did not take over";
    if (is_over) standby_model->is_in_sync = false; /* The primary continues without this standby. */
    if (standby->worker != NULL && standby->epoch != standby_model->epoch)
        *standby_model = (struct standby_model){.epoch = standby->epoch,
                                                .link = standby->epoch,
                                                .worker = id_of(standby->worker),
                                                .incarnation = standby->worker->incarnation,
                                                .source = id_of(instance->current.worker),
                                                .source_incarnation = instance->current.worker->incarnation};
    if (violation == NULL || h->has_failed) return;
    h->has_failed = true;
    text_append_format(&h->trace, "!! %s/%s %s\n", instance->group->name, instance->name, violation);
    show(h, instance);
}
/* Sends the primary's report that its standby is in sync or, if `is_lost` is set, no longer responds. */
static void report_standby_status(struct history *h, const struct instance *instance, bool is_lost)
{
    struct standby_model *standby_model = standby_model_of(h, instance);
    if (instance->standby.worker == NULL || !is_up(h, standby_model->source, standby_model->source_incarnation)) return;
    if (!is_lost && (instance->standby.is_in_sync || !is_up(h, standby_model->worker, standby_model->incarnation)))
        return;
    text_append_format(&h->trace, "%s reports that the standby of %s/%s at epoch %u %s\n", standby_model->source,
                       instance->group->name, instance->name, (unsigned)standby_model->epoch,
                       is_lost ? "is lost" : "is in sync");
    standby_model->is_in_sync = !is_lost;
    if (!is_lost) note_complete(h, instance, standby_model->link);
    (void)!world_report_feed(&h->world, standby_model->source, instance, instance->current.epoch,
                             is_lost ? 0 : standby_model->link, is_lost ? standby_model->link : 0);
}

static void check(struct history *h)
{
    const struct control *c = h->world.control;
    MAP_EACH (entry, &c->workers)
        if (!worker_is_lost(entry->value)) control_desired(c, entry->value, check_assignment, h);
    MAP_EACH (entry, &c->instances) check_standby(h, entry->value);
    MAP_EACH (entry, &c->instances) check_primary(h, entry->value);
    MAP_EACH (entry, &c->workers)
        if (worker_is_lost(entry->value))
            h->desired[entry->key[1] - '1'].index = 0; /* Its next session gets the full set. */
        else
            check_notified(h, entry->value);
    MAP_EACH (entry, &c->instances) {
        const struct instance *instance = entry->value;
        if (instance->status != INSTANCE_RUNNING || instance->current.program == NULL || h->has_failed) continue;
        h->has_failed = true;
        text_append_format(&h->trace, "!! %s/%s has status Running but runs the previous program\n",
                           instance->group->name, instance->name);
    }
}

/* ---- Worker reports ---- */
/* Takes the next step that brings the state to `worker`. */
static void advance_move(struct history *h, const struct instance *instance, const struct worker *worker,
                         uint64_t epoch)
{
    const struct worker *source = instance->current.worker;
    if (instance->handover == HANDOVER_STOPPING) {
        (void)!world_report(&h->world, source->id, instance->group->name, instance->pipeline_id,
                            instance->current.epoch, RUN_STOPPED);
    } else if (instance->handover == HANDOVER_PREPARING && !instance_is_target_copying(instance)) {
        (void)!world_report(&h->world, worker->id, instance->group->name, instance->pipeline_id, epoch, RUN_PREPARED);
    } else {
        report_target_status(h, instance, false);
    }
}
static void report_running(struct history *h, const struct instance *instance, const struct worker *worker,
                           uint64_t epoch)
{
    if (instance_lacks_copy_on(instance, worker)) {
        if (worker == instance_next(instance)->worker) advance_move(h, instance, worker, epoch);
        return;
    }
    bool has_state = strcmp(instance_program_at(instance, epoch).pipeline->source, "s0") != 0;
    if (has_state && worker == instance->current.worker && instance_standby_is_outdated(instance) && epoch % 4 != 0)
        (void)!world_report_edit(&h->world, instance);
    if (!has_state)
        (void)!world_report(&h->world, worker->id, instance->group->name, instance->pipeline_id, epoch, RUN_RUNNING);
    else
        (void)!world_report_feed(&h->world, worker->id, instance, epoch, 0,
                                 instance->standby.worker == NULL ? instance->copies.standby.epoch : 0);
    MAP_EACH (entry, &h->world.control->instances)
        check_primary(h, entry->value); /* The state may have been released. */
}
static void report_all_running(struct history *h)
{
    for (uint32_t i = 0; i < WORKERS; i++) {
        const struct worker *worker = control_worker(h->world.control, worker_ids[i]);
        MAP_EACH (entry, &h->world.control->instances) {
            uint64_t epoch = worker_is_lost(worker) ? 0 : instance_desired_epoch(entry->value, worker);
            if (epoch != 0 && epoch == ((const struct instance *)entry->value)->standby.epoch)
                report_standby_status(h, entry->value, false);
            else if (epoch != 0)
                report_running(h, entry->value, worker, epoch);
        }
    }
}

/* ---- Random steps ---- */
static void put_group(struct history *h, struct rng *r)
{
    struct text_builder spec = {0};
    static const char *const zones[] = {"a", "b", "c"}; /* No worker is in zone c. */
    bool uses_mq = rng_below(r, 2) == 0;
    uint64_t count = 1 + rng_below(r, 3);
    text_append_format(&spec, "{'name':'%s','pipelines':[", rng_below(r, 3) == 0 ? "h" : "g");
    for (uint64_t i = 0; i < count; i++) {
        text_append_format(&spec, "%s{'name':'p%u','source':'s%u','replicas':%u", i == 0 ? "" : ",", (unsigned)i,
                           (unsigned)rng_below(r, 3), (unsigned)rng_below(r, 4));
        if (rng_below(r, 3) == 0) text_append_cstr(&spec, ",'partition_key':'k'");
        if (rng_below(r, 3) == 0) text_append_format(&spec, ",'worker_selector':{'zone':'%s'}", zones[rng_below(r, 3)]);
        text_append_char(&spec, '}');
    }
    text_append_cstr(&spec, rng_below(r, 4) == 0 ? "],'dead_letter':{'connector':'mq','topic':'dl'}}" : "]}");
    int rc = world_put(&h->world, text_builder_cstr(&spec), uses_mq ? "mq" : NULL);
    text_append_format(&h->trace, "put%s %s: %d\n", uses_mq ? ", with mq," : "", text_builder_cstr(&spec), rc);
    text_builder_free(&spec);
}
static const struct instance *any_instance(const struct history *h, struct rng *r)
{
    const struct map *instances = &h->world.control->instances;
    uint64_t skip = instances->count == 0 ? 0 : rng_below(r, instances->count);
    MAP_EACH (entry, instances)
        if (skip-- == 0) return entry->value;
    return NULL;
}
static void report(struct history *h, struct rng *r)
{
    const struct instance *instance = any_instance(h, r);
    if (instance == NULL) return;
    bool is_target = instance->target.worker != NULL && rng_below(r, 2) == 0;
    const struct worker *worker = is_target ? instance->target.worker : instance->current.worker;
    uint64_t epoch = is_target ? instance->target.epoch : instance->current.epoch;
    enum run_state state = (enum run_state)rng_below(r, 7);
    if (worker == NULL) return;
    if (state == RUN_DRAINED && !instance_program_at(instance, epoch).is_draining) state = RUN_RUNNING;
    bool was_standby = instance->copies.previous.worker != NULL && epoch >= instance->copies.primary.epoch;
    if (was_standby && (state == RUN_FENCED || state == RUN_FAILED) &&
        (!is_target || instance_is_source_gone(instance)))
        state = RUN_STALE;
    const struct worker *server = control_connected_worker(h->world.control, instance->copies.primary.worker);
    if (instance_awaits_copy(instance) && server != NULL && state == RUN_PREPARED) {
        text_append_format(&h->trace, "%s cannot serve %s/%s\n", server->id, instance->group->name, instance->name);
        (void)!world_report_server(&h->world, instance, RUN_STALE, 0, 0);
        return;
    }
    text_append_format(&h->trace, "%s reports %s/%s at epoch %u: %s\n", worker->id, instance->group->name,
                       instance->name, (unsigned)epoch, run_state_name(state));
    if (state == RUN_RUNNING)
        report_running(h, instance, worker, epoch);
    else if (state == RUN_STARTING)
        (void)!world_report_waiting(&h->world, worker->id, instance->group->name, instance->pipeline_id, epoch, "away",
                                    0);
    else
        (void)!world_report(&h->world, worker->id, instance->group->name, instance->pipeline_id, epoch, state);
}
static void report_standby(struct history *h, struct rng *r)
{
    const struct instance *instance = any_instance(h, r);
    if (instance == NULL) return;
    if (instance_awaits_copy(instance) || instance_is_target_copying(instance)) {
        report_target_status(h, instance, rng_below(r, 3) == 0);
        return;
    }
    if (instance_standby_is_outdated(instance) && !worker_is_lost(instance->current.worker) && rng_below(r, 2) == 0) {
        text_append_format(&h->trace, "%s edits %s/%s\n", instance->current.worker->id, instance->group->name,
                           instance->name);
        (void)!world_report_edit(&h->world, instance);
        return;
    }
    if (rng_below(r, 2) == 0) {
        report_standby_status(h, instance, rng_below(r, 3) == 0);
        return;
    }
    const char *target = worker_ids[rng_below(r, WORKERS)];
    text_append_format(&h->trace, "%s/%s is moved to %s\n", instance->group->name, instance->name, target);
    (void)!world_move(&h->world, instance, target);
}
static void plan(struct history *h)
{
    text_append_format(&h->trace, "plan at %u: %s\n", (unsigned)h->world.wall_ms, world_plan(&h->world));
    (void)world_run(&h->world);
}
static void change_worker(struct history *h, struct rng *r)
{
    uint32_t at = (uint32_t)rng_below(r, WORKERS);
    const struct worker *worker = control_worker(h->world.control, worker_ids[at]);
    uint64_t choice = rng_below(r, 6);
    if (choice < 3) {
        join(h, at, worker->incarnation + (rng_below(r, 3) == 0), rng_below(r, 6) == 0 ? 2 : 100);
    } else if (choice == 3) {
        text_append_format(&h->trace, "%s drains\n", worker->id);
        (void)!world_drain(&h->world, worker->id, WORKER_REASON_DRAIN, h->world.wall_ms + 3000);
    } else if (worker->session != 0) {
        enum worker_reason cause = rng_below(r, 3) == 0 ? WORKER_REASON_OUT_OF_MEMORY : WORKER_REASON_CLOSED;
        text_append_format(&h->trace, "%s is lost: %s\n", worker->id, worker_reason_name(cause));
        liveness_closed(&h->world.liveness, worker->id, worker->session, worker->coordinator, cause, h->world.now_ms);
    }
}
static void mark_silent(struct history *h, const char *worker_id)
{
    if (world_silent(&h->world, worker_id) != 0) return;
    text_append_format(&h->trace, "%s is silent\n", worker_id);
    check(h);
}
static void change_connector(struct history *h, struct rng *r)
{
    const char *host = rng_below(r, 2) == 0 ? "b1" : "b2";
    text_append_format(&h->trace, "mq is at %s\n", host);
    (void)!world_connector(&h->world, "mq", host);
}
static void take_step(struct history *h, const struct step *step)
{
    struct rng r;
    rng_init(&r, step->seed);
    world_advance(&h->world, rng_below(&r, 1500));
    uint64_t choice = rng_below(&r, 20);
    if (step->seed % 8 == 0) mark_silent(h, worker_ids[step->seed / 8 % WORKERS]);
    if (choice < 6)
        change_worker(h, &r);
    else if (choice < 9)
        put_group(h, &r);
    else if (choice == 9)
        change_connector(h, &r);
    else if (choice < 13)
        report(h, &r);
    else if (choice == 13)
        report_standby(h, &r);
    else if (choice > 14)
        plan(h);
    else {
        text_append_cstr(&h->trace, "all workers report running\n");
        report_all_running(h);
    }
    check(h);
}

/* ---- Convergence after the last fault ---- */
static bool matches_a_worker(const struct spec_pipeline *pipeline)
{
    return pipeline == NULL || !text_is(text_of(label_get(&pipeline->worker_selector, "zone")), "c");
}
/* A removed instance may stay blocked only if an update of the active version could unblock it. */
static bool may_run(const struct instance *instance)
{
    const struct spec_pipeline *own = instance_spec(instance);
    const struct spec_pipeline *active = spec_pipeline_find(instance->group->spec, text_of(own->name));
    return instance->status != INSTANCE_QUARANTINED &&
           (matches_a_worker(own) || (instance_is_draining(instance) && matches_a_worker(active)));
}
/* A change of shards waits for every instance that takes part in it. */
static bool is_blocked(const struct instance *instance)
{
    for (uint32_t i = 0; instance->reshard != RESHARD_NONE && i < instance->group->instances.count; i++) {
        const struct instance *other = instance->group->instances.items[i];
        if (other->reshard != RESHARD_NONE && other->status != INSTANCE_STOPPED && !may_run(other)) return true;
    }
    return !may_run(instance);
}
static const struct instance *find_unconverged(const struct control *c)
{
    MAP_EACH (entry, &c->instances) {
        const struct instance *instance = entry->value;
        /* Draining replicas need no special case, because they always count as not converged. */
        bool lacks_standby = !list_is_empty(&instance->standby.wanted);
        if ((instance->status != INSTANCE_RUNNING || instance_is_draining(instance) || lacks_standby) &&
            !is_blocked(instance))
            return instance;
    }
    return NULL;
}
static void find_drained(void *arg, const struct instance *instance, uint64_t epoch)
{
    if (instance_program_at(instance, epoch).is_draining) *(const struct instance **)arg = instance;
}
static void complete_assignments(struct history *h)
{
    size_t before;
    report_all_running(h);
    do {
        const struct instance *drained = NULL;
        for (uint32_t i = 0; i < WORKERS; i++)
            control_desired(h->world.control, control_worker(h->world.control, worker_ids[i]), find_drained, &drained);
        if (drained == NULL) return;
        const struct worker *worker = drained->target.worker != NULL ? drained->target.worker : drained->current.worker;
        uint64_t epoch = drained->target.worker != NULL ? drained->target.epoch : drained->current.epoch;
        before = h->world.control->instances.count;
        (void)!world_report(&h->world, worker->id, drained->group->name, drained->pipeline_id, epoch, RUN_DRAINED);
        /* During a rollout, a drained replica is stopped but not deleted. */
    } while (h->world.control->instances.count < before);
}
static void converge(struct history *h)
{
    const struct control *c = h->world.control;
    const struct instance *unconverged = NULL;
    bool is_rolling = true;
    for (uint32_t i = 0; i < WORKERS; i++) {
        struct command *undrained = world_command(&h->world, COMMAND_WORKER_UNDRAINED);
        undrained->worker_undrained.id = command_text(undrained, text_of(worker_ids[i]));
        (void)!world_apply(&h->world, undrained);
        join(h, i, control_worker(c, worker_ids[i])->incarnation, 100);
    }
    for (uint32_t i = 0; i < CONVERGE_ROUNDS && !h->has_failed && (unconverged != NULL || is_rolling); i++) {
        world_advance(&h->world, 1000);
        (void)world_run(&h->world);
        check(h);
        complete_assignments(h);
        check(h);
        unconverged = find_unconverged(c);
        is_rolling = false;
        MAP_EACH (entry, &c->groups)
            is_rolling |= ((const struct group *)entry->value)->rollout.state == ROLLOUT_ROLLING;
    }
    if (h->has_failed || (unconverged == NULL && !is_rolling)) return;
    h->has_failed = true;
    text_append_format(&h->trace, "!! the cluster did not converge%s%s\n", unconverged == NULL ? "" : ": ",
                       unconverged == NULL ? "" : unconverged->name);
    MAP_EACH (entry, &c->instances) show(h, entry->value);
}

/* ---- Restoring a backup ---- */
static void restore_elsewhere(struct history *h)
{
    struct control *c = h->world.control;
    struct bytes_buffer snapshot = {0};
    text_append_cstr(&h->trace, "a backup is restored into a new cluster\n");
    control_move_to_new_cluster(c, "another", h->world.wall_ms);
    h->world.index = c->applied_index;
    MAP_EACH (entry, &h->standbys) *(struct standby_model *)entry->value = (struct standby_model){0};
    MAP_EACH (entry, &h->copies) *(struct copy_model *)entry->value = (struct copy_model){0};
    control_snapshot(c, &snapshot);
    h->has_failed |=
        c->workers.count != 0 || c->members_count != 0 || control_restore(c, bytes_buffer_view(&snapshot)) != 0;
    bytes_buffer_free(&snapshot);
    /* Epochs must jump far ahead, because the old cluster may still be running. */
    MAP_EACH (entry, &c->instances) h->has_failed |= ((const struct instance *)entry->value)->last_epoch < 1000000;
    for (uint32_t i = 0; i < WORKERS; i++) join(h, i, 1, 100);
}

/* ---- Running and minimizing histories ---- */
static bool should_restore; /* If true, the state is restored into a new cluster before the convergence check. */
/* Runs a history and returns true if it violates a property. With `should_print`, a failure prints the trace. */
static bool fails(const struct step *steps, uint32_t count, bool should_print)
{
    struct history h;
    history_begin(&h);
    for (uint32_t i = 0; i < count && !h.has_failed; i++) take_step(&h, &steps[i]);
    if (should_restore && !h.has_failed) restore_elsewhere(&h);
    if (!h.has_failed) converge(&h);
    if (h.has_failed && should_print) fprintf(stderr, "%s", text_builder_cstr(&h.trace));
    bool has_failed = h.has_failed;
    history_end(&h);
    return has_failed;
}
/* Minimizes a failing history by removing ever smaller ranges of steps. Returns the new step count. */
static uint32_t minimize(struct step *steps, uint32_t count)
{
    struct step fewer[STEPS];
    for (uint32_t size = count / 2; size > 0; size = size == 1 ? 0 : size / 2) {
        for (uint32_t at = 0; at + size <= count;) {
            memcpy(fewer, steps, at * sizeof *steps);
            memcpy(fewer + at, steps + at + size, (count - at - size) * sizeof *steps);
            if (!fails(fewer, count - size, false)) {
                at++;
                continue;
            }
            count -= size;
            memcpy(steps, fewer, count * sizeof *steps);
        }
    }
    return count;
}
static void check_histories(void)
{
    uint64_t first = test_setting("HISTORY", 1), count = test_setting("HISTORIES", TEST_MANY(300, 60));
    for (uint64_t seed = first; seed < first + count; seed++) {
        struct step steps[STEPS];
        struct rng r;
        rng_init(&r, seed);
        for (uint32_t i = 0; i < STEPS; i++) steps[i].seed = rng_next(&r);
        if (!fails(steps, STEPS, false)) continue;
        (void)fails(steps, minimize(steps, STEPS), true);
        test_fail(__FILE__, __LINE__, "history %u", (unsigned)seed);
        return;
    }
}
TEST(random_histories_preserve_invariants_and_converge)
{
    should_restore = false;
    check_histories();
}
TEST(backup_of_a_random_history_converges_in_a_new_cluster)
{
    should_restore = true;
    check_histories();
}
