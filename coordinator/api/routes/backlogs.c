/* Compares a deletion or an edit with the backlogs that the workers have reported. */
#include "coordinator/api/routes/backlogs.h"

#include <inttypes.h>

#include "common/base/clock.h"
#include "common/catalog/connector_type.h"
#include "coordinator/api/compile/dropped.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/routes/alarms.h"
#include "coordinator/control/plan/liveness.h"
#include "coordinator/control/state/health.h"
#include "coordinator/sessions/telemetry.h"

#define REPORT_DELAY_MS 7000u /* The time in which a new assignment reports its backlogs, with default heartbeats. */
#define REPORT_POLL_MS 200u
#define REPORT_LEFT_MS_MIN 2000u /* A request waits for such a report while this much time is left. */
#define DIRECT_CATCH_UP_MS 3000u /* Enough for 1,000 queued inputs at a round-trip time of 50 ms. */
#define INPUTS "" /* The connector of a backlog of inputs. */

/* True if the replicated state suggests a backlog whose size is unknown. Sizes come with heartbeats, so they are
 * missing without a worker and after a restart of the coordinator. The first heartbeats after a takeover omit them. */
static bool has_unreported_backlog(const struct request *req, const struct instance *instance, bool counts_outputs)
{
    static const enum condition_type signs[] = {CONDITION_SINK_BACKLOG, CONDITION_BUFFER_FULL,
                                                CONDITION_FALLING_BEHIND};
    if (!instance->has_run || !instance_has_feed(instance)) return false;
    bool has_report = telemetry_row(req->backend->telemetry, instance) != NULL;
    bool is_new = clock_wall_ms() < instance->assigned_at_ms + REPORT_DELAY_MS;
    for (size_t i = 0; i < ARRAY_COUNT(signs); i++) {
        const struct condition_record *record = health_record(instance, signs[i]);
        if (record == NULL || !record->is_active || (signs[i] == CONDITION_SINK_BACKLOG && !counts_outputs)) continue;
        if (!has_report || (is_new && record->since_ms < instance->assigned_at_ms)) return true;
    }
    return !has_report && instance_must_pause(instance);
}

/* Restarts the request after a delay. Returns false instead if its deadline is too close. */
static bool wait_for_report(struct request *req)
{
    if (request_left_ms(req) <= REPORT_LEFT_MS_MIN) return false;
    request_restart(req, REPORT_POLL_MS);
    return true;
}

/* Describes the instance's backlog for `connector`, or all its backlogs if that is NULL. Appends nothing if there is
 * none. Returns false after restarting the request to wait for a report. */
static bool describe_backlog(struct request *req, const struct instance *instance, const char *connector,
                             struct text_builder *out)
{
    uint64_t records = telemetry_backlog_records(req->backend->telemetry, instance, connector);
    /* A quarantined instance may have no worker that reports its backlog. */
    bool is_quarantined = instance_is_quarantined(instance) && instance_has_feed(instance);
    if (records > 0) {
        text_append_format(out, "has a backlog of %" PRIu64 " records", records);
    } else if (is_quarantined && connector == NULL) {
        text_append_cstr(out, "is quarantined and may have a backlog");
    } else if (has_unreported_backlog(req, instance, connector == NULL || strcmp(connector, INPUTS) != 0)) {
        if (instance->current.worker != NULL && wait_for_report(req)) return false;
        text_append_cstr(out, "has no report from a worker and may have a backlog");
    }
    return true;
}

static bool check_deletion(struct request *req, const struct instance *instance)
{
    OWNED(text_builder) backlog = {0};
    if (!describe_backlog(req, instance, NULL, &backlog)) return false;
    if (backlog.length > 0)
        request_fail(req, 409, "confirmation_required",
                     "Pipeline '%s' %s, which would be lost. Let it catch up" DISCARD_FIX, instance->name,
                     backlog.data);
    return backlog.length == 0;
}

/* Queued rows keep their table and upsert keys, which `target` names as "table(key,key)". They become dead letters if
 * neither the database nor the program has these. */
static bool check_table(struct request *req, const struct instance *instance, const char *connector, struct text target)
{
    OWNED(text_builder) backlog = {0};
    struct text table, keys;
    (void)text_cut(target, '(', &table, &keys);
    if (!describe_backlog(req, instance, connector, &backlog)) return false;
    if (backlog.length > 0)
        request_fail(req, 409, "confirmation_required",
                     "Pipeline '%s/%s' %s for connector '%s', and the edit drops the table \"%.*s\" or changes its "
                     "upsert keys. Deliver the rows first (if that table is missing, create it as a view of the "
                     "correct one)" DISCARD_FIX,
                     instance->group->name, instance->name, backlog.data, connector, TEXT_ARGS(table));
    return backlog.length == 0;
}

/* An instance that failed with an error of its own has a retry time. It does not count, as it may need the edit. */
static bool awaits_worker(const struct instance *instance)
{
    const struct instance *host = instance_host(instance);
    const struct worker *worker = instance_next(host)->worker;
    if (!instance->has_run) return false;
    if (host->status == INSTANCE_FAILED) return host->retry_at_ms == 0;
    return host->status == INSTANCE_WAITING_FOR_STATE || worker == NULL || worker_is_lost(worker);
}

/* True until an instance that starts again has failed or has had time to read the broker's queue. After a restart of
 * the coordinator, this includes every instance whose worker has not reconnected. */
static bool is_restarting(const struct request *req, const struct instance *instance)
{
    const struct worker *worker = instance_next(instance_host(instance))->worker;
    const char *error = instance_error(instance);
    if (!instance->has_run || worker == NULL) return false;
    if (error != NULL) return text_ends_with(text_of(error), CONDITION_CONNECTING);
    const struct liveness_session *session =
        liveness_session(req->backend->liveness(req->backend->self), worker->session);
    if (session == NULL || session->holding != LIVENESS_HELD) return true;
    /* A direct pipeline takes few inputs at a time, so it runs before it has emptied the broker's queue. */
    if (instance->status == INSTANCE_RUNNING)
        return !instance_has_feed(instance) && clock_wall_ms() - instance->since_ms < DIRECT_CATCH_UP_MS;
    bool is_unsettled = instance->status == INSTANCE_DEPLOYING || instance->status == INSTANCE_MIGRATING;
    return is_unsettled && !instance_is_running(instance);
}

static bool has_condition(const struct instance *instance, enum condition_type type)
{
    const struct condition_record *record = health_record(instance, type);
    return record != NULL && health_is_present(record, instance->current.epoch, clock_wall_ms());
}

/* A direct pipeline has no queue of its own, so its backlog is at the broker. If its filter is too wide, it can
 * never catch up, so it accepts a narrower one. */
static bool lags_behind_broker(const struct instance *instance, bool is_narrowed)
{
    if (!instance_has_feed(instance) && instance_is_running(instance))
        return !is_narrowed &&
               (has_condition(instance, CONDITION_FALLING_BEHIND) || has_condition(instance, CONDITION_STALLED));
    return text_ends_with(text_of(instance_error(instance)), CONDITION_CATCHING_UP);
}

/* The broker may hold inputs of a pipeline that is not running, even without a reported backlog. */
static bool check_topics(struct request *req, const struct instance *instance, struct text filter, bool is_narrowed)
{
    OWNED(text_builder) backlog = {0};
    const char *fix = "Let it catch up";
    if (!instance->has_run && !instance_host(instance)->has_run) return true;
    if (instance_must_pause(instance)) {
        bool is_requested = instance_is_pause_requested(instance);
        text_append_cstr(&backlog, is_requested ? "is paused" : "is quarantined");
        fix = is_requested ? "First resume it and let it catch up" : "First correct or release it and let it catch up";
    } else if (awaits_worker(instance)) {
        text_append_cstr(&backlog, "has no worker");
        fix = "First start its worker and let it catch up";
    } else if (is_restarting(req, instance)) {
        if (wait_for_report(req)) return false;
        text_append_cstr(&backlog, "is still starting");
    } else if (lags_behind_broker(instance, is_narrowed)) {
        text_append_cstr(&backlog, "lags behind its broker");
    } else {
        if (!describe_backlog(req, instance, INPUTS, &backlog)) return false;
        if (instance_error(instance) != NULL) fix = "Fix its error and let it catch up";
    }
    if (backlog.length > 0)
        request_fail(req, 409, "confirmation_required",
                     "Pipeline '%s/%s' %s, and the edit drops topics of \"%.*s\", whose queued inputs would be lost. "
                     "Those of the topics that it still reads are kept. %s" DISCARD_FIX,
                     instance->group->name, instance->name, backlog.data, TEXT_ARGS(filter), fix);
    return backlog.length == 0;
}

static bool check_edit(struct request *req, const struct instance *instance, const char *dropped)
{
    struct text line, connector, name;
    for (struct text rest = text_of(dropped); text_cut(rest, '\n', &line, &rest);) {
        if (!text_cut(line, '\t', &connector, &name)) continue;
        bool is_narrowed = text_is(connector, DROPPED_NARROWED);
        bool is_safe = connector.length == 0 || is_narrowed
                           ? check_topics(req, instance, name, is_narrowed)
                           : check_table(req, instance, arena_text(&req->arena, connector).data, name);
        if (!is_safe) return false;
    }
    return true;
}

bool api_check_backlogs(struct request *req, const struct group *group, const struct spec *next,
                        const char *const *dropped)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance_is_being_deleted(instance)) continue;
        const struct spec_pipeline *kept =
            next == NULL ? NULL : spec_pipeline_find(next, text_of(instance_spec(instance)->name));
        if (kept == NULL ? !check_deletion(req, instance)
                         : !check_edit(req, instance, dropped[kept - next->pipelines.items]))
            return false;
    }
    return true;
}

static struct text default_of(const struct connector_spec *spec, const struct topic_syntax *syntax)
{
    for (uint32_t i = 0; i < spec->params.count; i++)
        if (strcmp(spec->params.items[i].key, syntax->argument) == 0) return text_of(spec->params.items[i].value);
    return TEXT("");
}

/* The programs are not compiled here, so every user of the connector counts as a user of its default. */
bool api_check_connector_backlogs(struct request *req, const struct connector_spec *stored,
                                  const struct connector_spec *next)
{
    const struct topic_syntax *syntax = connector_topic_syntax(text_of(stored->type));
    struct text before = default_of(stored, syntax), after = default_of(next, syntax);
    if (before.length == 0 || syntax->covers(after, before)) return true;
    MAP_EACH (entry, &backend_control(req->backend)->instances) {
        const struct instance *instance = entry->value;
        if (instance_is_carrier(instance) || !instance_uses(instance, stored->name)) continue;
        if (!check_topics(req, instance, before, after.length > 0 && syntax->covers(before, after))) return false;
    }
    return true;
}
