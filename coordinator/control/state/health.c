/* Derives the health of instances and connectors. */
#include "coordinator/control/state/health.h"

#include <stdio.h>

#include "common/base/mem.h"
#include "coordinator/control/state/copies.h"
#include "coordinator/control/state/dependencies.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/control/state/state_internal.h"

#define UPDATE_MS 5000u /* A new count or cause of a visible condition is committed at most once per period. */
#define START_GRACE_MS 10000u
#define RESTORE_GRACE_MS 180000u /* Exceeds the default wait for state. */
#define RESTORE_WAIT_MS 15000u /* A restore that waits for a worker this long is degraded. */
#define STANDBY_GRACE_MS 3000u
#define SYNC_GRACE_MS 15000u /* Time without an in-sync standby, over all attempts, that degrades a pipeline. */
#define FAILURE_FIX \
    "correct that problem, for example by freeing disk space; only if no pipeline is waiting for its state, you can " \
    "instead start another worker"
#define SYNC_FIX "check the network between the workers, and the load and the log of the standby's worker"

/* ---- Records ---- */

struct condition_record *health_record(const struct instance *instance, enum condition_type type)
{
    for (uint32_t i = 0; i < instance->conditions.count; i++)
        if (instance->conditions.items[i].type == type) return &instance->conditions.items[i];
    return NULL;
}

bool health_is_present(const struct condition_record *record, uint64_t epoch, uint64_t wall_ms)
{
    enum condition_kind kind = condition_def(record->type).kind;
    if (kind != CONDITION_KIND_ONGOING && record->count == 0) return false;
    return kind == CONDITION_KIND_LOSS ||
           (record->is_active && (record->epoch >= epoch || wall_ms < record->retained_until_ms));
}

bool health_is_newer(const struct condition_record *record, uint64_t epoch, uint64_t seq)
{
    return record == NULL || epoch > record->epoch || (epoch == record->epoch && seq > record->seq);
}

/* The note about QoS 0 stays acknowledged without any state of its own. An acknowledgement resets the count of a
 * record, and the leader commits no further report for such a record. Older workers report no connector. */
static bool is_acknowledged_note(const struct condition_record *record)
{
    return record != NULL && record->type == CONDITION_INPUTS_AT_MOST_ONCE && record->is_active && record->count == 0 &&
           text_starts_with(text_of(record->cause), "connector ");
}

/* Returns the address in the cause "connector NAME: ADDRESS, topic TOPIC". */
static struct text broker_of_note(const char *cause)
{
    struct text name, address, rest;
    (void)text_cut(text_of(cause), ':', &name, &rest);
    (void)text_cut(rest, ',', &address, &rest);
    return address;
}

bool health_is_acknowledged(const struct control *c, enum condition_type type, const char *cause)
{
    if (type != CONDITION_INPUTS_AT_MOST_ONCE) return false;
    MAP_EACH (entry, &c->instances) {
        const struct condition_record *record = health_record(entry->value, type);
        if (is_acknowledged_note(record) && text_equal(broker_of_note(record->cause), broker_of_note(cause)))
            return true;
    }
    return false;
}

bool health_report_is_due(const struct control *c, const struct worker *worker, const struct condition_report *report,
                          uint64_t wall_ms)
{
    const struct instance *instance = control_instance(c, report->pipeline_id);
    enum condition_type type = condition_find(report->type);
    if (instance == NULL || type == CONDITION_TYPES) return false;
    if ((type == CONDITION_MEMORY_HOLD || type == CONDITION_MEMORY_LOW) && control_format(c) < 11) return false;
    bool is_past_loss = condition_def(type).kind == CONDITION_KIND_LOSS && report->epoch < instance->current.epoch &&
                        instance_was_assigned_to(instance, worker);
    if (!is_past_loss && instance_seq(instance, worker, report->epoch) == NULL) return false;
    const struct condition_record *record = health_record(instance, type);
    if (!health_is_newer(record, report->epoch, report->seq) || is_acknowledged_note(record)) return false;
    return record == NULL || is_past_loss || record->epoch != report->epoch ||
           health_is_present(record, report->epoch, wall_ms) != report->is_active ||
           (type != CONDITION_INPUTS_AT_MOST_ONCE && wall_ms / UPDATE_MS != record->reported_ms / UPDATE_MS);
}

bool health_selects(const struct instance *instance, const char *name)
{
    return name == NULL || strcmp(instance->name, name) == 0 || strcmp(instance_spec(instance)->name, name) == 0;
}

/* ---- Connectors. A broker's count of dropped messages covers all of its clients. ---- */

static uint64_t running_epoch(const struct instance *instance)
{
    return instance->current.worker == NULL ? UINT64_MAX : instance->current.epoch;
}

/* Returns the present record of a pipeline or of its feed, or NULL. Its cause starts with "connector NAME:". */
static const struct condition_record *broker_record(const struct instance *instance, enum condition_type type,
                                                    uint64_t wall_ms)
{
    const struct instance *owners[] = {instance_host(instance), instance};
    for (size_t i = 0; !instance_is_carrier(instance) && i < ARRAY_COUNT(owners); i++) {
        const struct condition_record *record = health_record(owners[i], type);
        if (record != NULL && text_starts_with(text_of(record->cause), "connector ") &&
            health_is_present(record, running_epoch(owners[i]), wall_ms))
            return record;
    }
    return NULL;
}

static const enum condition_type broker_types[] = {CONDITION_BROKER_DROPS, CONDITION_LOSS_UNDETECTABLE,
                                                   CONDITION_INPUTS_AT_MOST_ONCE};

static bool is_same_condition(const struct connector_condition *known, const struct condition_record *record)
{
    if (known->type != record->type) return false;
    if (record->type != CONDITION_INPUTS_AT_MOST_ONCE) return strcmp(known->condition.cause, record->cause) == 0;
    return text_equal(broker_of_note(known->condition.cause), broker_of_note(record->cause));
}

static struct connector_condition *connector_condition_of(struct connector_health *health,
                                                          const struct condition_record *record)
{
    for (struct connector_condition *known = health->items; known < health->items + health->count; known++)
        if (is_same_condition(known, record)) return known;
    struct text word, name, details;
    (void)text_cut(text_of(record->cause), ':', &name, &details);
    (void)text_cut(name, ' ', &word, &name);
    health->items = mem_realloc_array(health->items, health->count + 1, sizeof *health->items);
    health->items[health->count] = (struct connector_condition){
        .type = record->type,
        .connector = name,
        .condition = {.is_present = true, .since_ms = record->since_ms, .cause = record->cause, .fix = record->fix}};
    return &health->items[health->count++];
}

static void add_to_connector(struct connector_health *health, const struct instance *instance,
                             const struct condition_record *record)
{
    struct connector_condition *shared = connector_condition_of(health, record);
    if (record->type != CONDITION_INPUTS_AT_MOST_ONCE && record->count > shared->condition.count)
        shared->condition.count = record->count;
    if (record->since_ms < shared->condition.since_ms) shared->condition.since_ms = record->since_ms;
    shared->instances =
        mem_realloc_array((void *)shared->instances, shared->instances_count + 1, sizeof *shared->instances);
    shared->instances[shared->instances_count++] = instance;
}

struct connector_health health_of_connectors(const struct control *c, uint64_t wall_ms)
{
    struct connector_health health = {0};
    for (size_t i = 0; i < ARRAY_COUNT(broker_types); i++)
        MAP_EACH (entry, &c->instances) {
            const struct condition_record *record = broker_record(entry->value, broker_types[i], wall_ms);
            if (record != NULL) add_to_connector(&health, entry->value, record);
        }
    uint32_t count = health.count;
    health.count = 0;
    for (uint32_t i = 0; i < count; i++)
        if (health_is_acknowledged(c, health.items[i].type, health.items[i].condition.cause))
            free((void *)health.items[i].instances);
        else
            health.items[health.count++] = health.items[i];
    return health;
}

void connector_health_free(struct connector_health *health)
{
    for (uint32_t i = 0; i < health->count; i++) free((void *)health->items[i].instances);
    free(health->items);
}

/* ---- Derived conditions ---- */

const char *health_placement_reason(const struct instance *instance)
{
    const char *error = instance_error(instance);
    bool is_unplaced =
        instance->status == INSTANCE_DEPLOYING && instance->current.worker == NULL && instance->target.worker == NULL;
    if (error != NULL || !is_unplaced) return error;
    if (instance->roll == ROLL_WAITING) return "waiting for its turn in the rolling update";
    if (instance_is_member(instance)) return health_placement_reason(instance->sharing.carrier);
    if (instance->oom_count >= QUARANTINE_OOM_COUNT)
        return "workers ran out of memory while running this pipeline, so it is waiting for a worker with no other "
               "suspect pipeline";
    return "no ready worker has free capacity and the required labels";
}

static void add(struct instance_health *health, enum condition_type type, uint64_t since_ms, const char *cause)
{
    health->conditions[type] = (struct health_condition){.is_present = true, .since_ms = since_ms, .cause = cause};
}

/* True while the instance waits for its state as expected after a restore, so that it is not failing. */
static bool is_restoring(const struct control *c, const struct instance *instance, uint64_t wall_ms)
{
    const struct instance *host = instance_host(instance);
    if (!instance_awaits_restore(host)) return false;
    OWNED(copies_wait) wait = copies_wait_of(c, host);
    bool may_lose_all = wait.missing > 0 && host->copies.backup.parts == 0;
    return wait.unreadable == NULL && wall_ms < host->since_ms + (may_lose_all ? START_GRACE_MS : RESTORE_GRACE_MS);
}

/* Returns CONDITION_TYPES if the placement has no condition. */
static enum condition_type placement_condition(const struct control *c, const struct instance *instance,
                                               bool has_reason, uint64_t wall_ms)
{
    if (instance->status == INSTANCE_QUARANTINED) return CONDITION_QUARANTINED;
    if (is_restoring(c, instance, wall_ms)) return CONDITION_RESTORING;
    if (instance->status == INSTANCE_WAITING_FOR_STATE) return CONDITION_WAITING_FOR_STATE;
    if (instance->status == INSTANCE_FAILED) return CONDITION_NOT_RUNNING;
    if (instance->status == INSTANCE_STOPPED) return CONDITION_TYPES;
    /* The carrier has the condition that explains why a member has no worker. */
    if (instance_is_member(instance) && instance->current.worker == NULL) return CONDITION_STARTING;
    if (instance_is_running(instance)) return has_reason ? CONDITION_UPDATE_BLOCKED : CONDITION_TYPES;
    if (instance_next(instance)->worker == NULL)
        return instance->roll == ROLL_WAITING && !instance->has_run ? CONDITION_STARTING : CONDITION_UNPLACED;
    if (instance_awaits_target(instance)) return CONDITION_UNPLACED;
    if (has_reason) return instance_is_sink_down(instance) ? CONDITION_SINK_BACKLOG : CONDITION_CONNECTOR_DOWN;
    uint64_t down_ms = instance->handover_at_ms > instance->since_ms ? instance->handover_at_ms : instance->since_ms;
    bool is_overdue = instance->failures > 0 || wall_ms >= down_ms + START_GRACE_MS;
    return is_overdue ? CONDITION_NOT_RUNNING : CONDITION_STARTING;
}

/* A lost worker stays registered until it is deleted. See apply_worker_removed for an automatic removal. */
static bool expects_standby(const struct control *c, const struct instance *instance)
{
    return c->workers.count > 1 || instance->standby.lost_at_ms != 0 ||
           text_is(text_of(instance_spec(instance)->state_disk), "off");
}

static void add_standby(struct instance_health *health, const struct control *c, const struct instance *instance,
                        uint64_t wall_ms)
{
    const struct standby *standby = &instance->standby;
    struct health_condition *missing = &health->conditions[CONDITION_STANDBY_MISSING];
    /* The primary reports why a sync fails, or that its standbys keep dropping out. Only the latter has a fix. */
    bool is_unstable = missing->is_present && missing->fix != NULL;
    const char *reported = missing->is_present && !is_unstable ? missing->cause : NULL;
    missing->is_present = false;
    if (!instance_has_feed(instance) || !instance_is_processing(instance) || !expects_standby(c, instance)) return;
    uint64_t since_ms = standby->since_ms > instance->since_ms ? standby->since_ms : instance->since_ms;
    uint64_t alone_ms = standby->lost_at_ms > instance->since_ms ? standby->lost_at_ms : instance->since_ms;
    missing->is_present = is_unstable;
    if (standby->is_in_sync || (is_unstable && wall_ms < alone_ms + SYNC_GRACE_MS)) return;
    if (standby->worker == NULL && (c->workers.count < 2 || wall_ms >= since_ms + STANDBY_GRACE_MS)) {
        add(health, CONDITION_STANDBY_MISSING, since_ms, instance_standby_obstacle(c, instance));
        if (standby->error != NULL && missing->cause == standby->error) missing->fix = FAILURE_FIX;
    } else if (standby->failures > 2 && reported == NULL) {
        add(health, CONDITION_STANDBY_MISSING, since_ms, standby->error);
        missing->fix = FAILURE_FIX;
    } else if (reported != NULL || wall_ms >= alone_ms + SYNC_GRACE_MS) {
        const char *cause = reported != NULL ? reported : standby->error;
        add(health, CONDITION_STANDBY_MISSING, alone_ms, cause != NULL ? cause : "the standby is not in sync yet");
        missing->fix = SYNC_FIX;
    } else {
        add(health, CONDITION_STANDBY_COPYING, since_ms, NULL);
    }
}

/* A worker without the pipeline's field history cannot distinguish a vanished field from one that never appeared. */
static void keep_vanished_field(struct instance_health *health, const struct instance *instance)
{
    static const enum condition_type guesses[] = {CONDITION_FIELD_MISSPELLED, CONDITION_FIELD_MISSING};
    const struct condition_record *vanished = health_record(instance, CONDITION_FIELD_MISMATCH);
    for (size_t i = 0; vanished != NULL && vanished->is_active && i < ARRAY_COUNT(guesses); i++) {
        struct health_condition *guess = &health->conditions[guesses[i]];
        if (!guess->is_present || !text_equal(text_of(guess->cause), text_of(vanished->cause))) continue;
        add(health, CONDITION_FIELD_MISMATCH, vanished->since_ms, vanished->cause);
        guess->is_present = false;
    }
}

/* Adds the conditions of a member's feed. The member's own description of a condition takes precedence. */
static void add_feed(struct instance_health *health, const struct control *c, const struct instance *carrier,
                     uint64_t wall_ms)
{
    struct instance_health feed;
    health_of_instance(c, carrier, wall_ms, &feed);
    for (enum condition_type type = 0; type < CONDITION_TYPES; type++) {
        if (!feed.conditions[type].is_present) continue;
        if (health->conditions[type].is_present) {
            health->conditions[type].count += feed.conditions[type].count;
            health->conditions[type].is_minor &= feed.conditions[type].is_minor;
        } else {
            health->conditions[type] = feed.conditions[type];
        }
    }
}

/* Reads the next type of a list in the form "Stream: TypeA TypeB Other: TypeC". Updates *stream, without the colon. */
static bool next_type(struct text *list, struct text *stream, struct text *type)
{
    while (list->length > 0) {
        (void)text_cut(*list, ' ', type, list);
        if (!text_ends_with(*type, ":")) return true;
        *stream = text_slice(type->data, type->length - 1);
    }
    return false;
}

static bool is_expected_type(struct text list, struct text stream, struct text type)
{
    for (struct text of = {0}, expected; next_type(&list, &of, &expected);)
        if (text_equal(of, stream) && (text_is(expected, "*") || text_equal(expected, type))) return true;
    return false;
}

/* A worker reports all types that its sources drop. Only those that the rest of the group does not read are lost. */
static void excuse_expected_types(struct instance_health *health, const struct instance *instance)
{
    struct health_condition *ignored = &health->conditions[CONDITION_INPUTS_IGNORED];
    struct text expected, rest, dropped = text_of(ignored->cause), stream = {0}, type;
    if (!ignored->is_present) return;
    ignored->is_present = false;
    if (!text_cut(text_of(instance_outline(instance)), '\n', &expected, &rest)) return;
    while (!ignored->is_present && next_type(&dropped, &stream, &type))
        ignored->is_present = !is_expected_type(expected, stream, type);
    if (!ignored->is_present) return;
    snprintf(health->ignored, sizeof health->ignored, "stream %.*s drops messages of the type %.*s", TEXT_ARGS(stream),
             TEXT_ARGS(type));
    ignored->cause = health->ignored;
    ignored->needs_action = true;
}

/* A pipeline that cannot run on its own worker either has a more severe condition for that. */
static void add_blocked_standby(struct instance_health *health, const struct instance *instance)
{
    const struct missing_dependency *obstacle = dependencies_standby_obstacle(instance);
    if (obstacle != NULL && dependencies_missing(instance, instance_host(instance)->current.worker) == NULL)
        add(health, CONDITION_STANDBY_BLOCKED, obstacle->reported_ms, obstacle->cause);
}

enum severity health_severity(enum condition_type type, const struct health_condition *condition)
{
    if (condition->needs_action) return SEVERITY_DEGRADED;
    return condition->is_minor ? SEVERITY_INFO : condition_def(type).severity;
}

void health_of_instance(const struct control *c, const struct instance *instance, uint64_t wall_ms,
                        struct instance_health *out)
{
    *out = (struct instance_health){0};
    uint64_t epoch = running_epoch(instance);
    for (uint32_t i = 0; i < instance->conditions.count; i++) {
        const struct condition_record *record = &instance->conditions.items[i];
        /* A worker reports a recurring condition again only after a further occurrence. */
        uint64_t span_ms = record->reported_ms > record->since_ms ? record->reported_ms - record->since_ms : 0;
        out->conditions[record->type] = (struct health_condition){
            .is_present = health_is_present(record, epoch, wall_ms),
            .since_ms = record->since_ms,
            .count = record->count,
            .cause = record->cause,
            .fix = record->fix,
            .is_minor = condition_is_minor(record->type, record->count, span_ms, record->fix)};
    }
    if (instance->deletion == DELETION_STARTED) add(out, CONDITION_DELETING, instance->group->updated_at_ms, NULL);
    keep_vanished_field(out, instance);
    excuse_expected_types(out, instance);
    const char *reason = health_placement_reason(instance);
    enum condition_type placement = placement_condition(c, instance, reason != NULL, wall_ms);
    /* The worker's own report of a backlog takes a few seconds to arrive, but has the details. */
    if (placement != CONDITION_TYPES && (placement != CONDITION_SINK_BACKLOG || !out->conditions[placement].is_present))
        add(out, placement, instance->since_ms, reason != NULL ? reason : instance->logged_error);
    if (placement == CONDITION_RESTORING)
        out->conditions[placement].needs_action = wall_ms >= instance_host(instance)->since_ms + RESTORE_WAIT_MS;
    out->conditions[CONDITION_SINK_BACKLOG].is_present &=
        placement != CONDITION_CONNECTOR_DOWN && !out->conditions[CONDITION_BUFFER_FULL].is_present;
    if (placement == CONDITION_TYPES && instance_awaits_predecessors(instance, epoch))
        add(out, wall_ms < instance->since_ms + START_GRACE_MS ? CONDITION_STARTING : CONDITION_STALLED,
            instance->since_ms,
            instance->shard != NULL ? "waiting for the replaced shards to deliver their outputs and stop"
                                    : "waiting for the replaced instances to deliver their outputs and stop");
    if (instance->quarantine.reason != NULL)
        add(out, CONDITION_QUARANTINED, instance->quarantine.since_ms, instance->quarantine.reason);
    if (instance_is_member(instance))
        add_feed(out, c, instance->sharing.carrier, wall_ms);
    else
        add_standby(out, c, instance, wall_ms);
    add_blocked_standby(out, instance);
    for (size_t i = 0; i < ARRAY_COUNT(broker_types); i++) out->conditions[broker_types[i]].is_present = false;
    for (enum condition_type type = 0; type < CONDITION_TYPES; type++)
        if (out->conditions[type].is_present && health_severity(type, &out->conditions[type]) > out->worst)
            out->worst = health_severity(type, &out->conditions[type]);
}
