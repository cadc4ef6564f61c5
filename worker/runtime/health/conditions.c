/* Decides when conditions appear and clear. health.c supplies the observations. */
#include "worker/runtime/health/conditions.h"

#include <stdarg.h>
#include <stdio.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/runtime/phases.h"
#include "worker/runtime/report.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"

#define GAP_CHECKS_MAX (600000u / CHECK_MS) /* Occurrences that are further apart count as unrelated. */

/* The number of checks for which an ongoing condition must hold before it is reported. */
static const uint32_t delays[CONDITION_TYPES] = {
    [CONDITION_SINK_FAILING] = 3,
    [CONDITION_MEMORY_HOLD] = 3,
    [CONDITION_MEMORY_LOW] = 2,
    [CONDITION_GUARANTEE_WEAKENED] = 2,
    [CONDITION_STALLED] = SUSTAINED_CHECKS,
    [CONDITION_INPUTS_UNUSABLE] = SUSTAINED_CHECKS,
    [CONDITION_INPUTS_UNROUTED] = SUSTAINED_CHECKS,
    [CONDITION_INPUTS_IGNORED] = SUSTAINED_CHECKS,
    [CONDITION_LISTENING_PAUSED] = 5,
    [CONDITION_STANDBY_MISSING] = SUSTAINED_CHECKS,
    [CONDITION_TABLE_EMPTY] = SUSTAINED_CHECKS,
    [CONDITION_FIELD_MISSPELLED] = SUSTAINED_CHECKS,
    [CONDITION_KEY_MISSING] = SUSTAINED_CHECKS,
    [CONDITION_FIELD_MISSING] = SUSTAINED_CHECKS,
    [CONDITION_NO_INPUT] = SUSTAINED_CHECKS,
    [CONDITION_LOSS_UNDETECTABLE] = 2 * SUSTAINED_CHECKS, /* mosquitto publishes its statistics every 10 s. */
};

bool condition_count(struct runner *runner, enum condition_type type, uint64_t count)
{
    struct condition *condition = &runner->data->health.conditions[type];
    /* A runner that is not open replays inputs that another runner has already counted. */
    if (count == 0 || runner->data->phase == RUNNER_BUILT) return false;
    condition->new_count += count;
    runner->data->health.seen_types[type / 64] |= UINT64_C(1) << type % 64;
    return !condition->is_observed;
}

/* Stores a printable prefix of `text`, which may contain untrusted input. Returns true if *stored has changed. */
static bool store_text(char **stored, const char *text)
{
    char line[CONDITION_TEXT_BYTES_MAX + 1];
    struct text prefix = text_prefix(text_of(text), CONDITION_TEXT_BYTES_MAX);
    for (size_t i = 0; i < prefix.length; i++) line[i] = (char)((uint8_t)prefix.data[i] < ' ' ? ' ' : prefix.data[i]);
    line[prefix.length] = '\0';
    if (text_is(text_of(*stored), line)) return false;
    mem_replace(stored, prefix.length == 0 ? NULL : line);
    return true;
}

void condition_observe(struct runner *runner, enum condition_type type, const char *fix, const char *cause, ...)
{
    struct condition *condition = &runner->data->health.conditions[type];
    if (condition->is_observed) return;
    char line[2 * CONDITION_TEXT_BYTES_MAX];
    va_list arguments;
    va_start(arguments, cause);
    (void)vsnprintf(line, sizeof line, cause, arguments);
    va_end(arguments);
    condition->is_observed = true;
    runner->data->health.seen_types[type / 64] |= UINT64_C(1) << type % 64;
    condition->is_changed = store_text(&condition->cause, line);
    condition->is_changed |= store_text(&condition->fix, fix);
}

/* The condition is held for twice the longest gap between occurrences, so that a slow device does not make it flap.
 * Silence alone does not clear it. */
static bool is_recurring(struct condition *condition, uint64_t attempts)
{
    if (condition->new_count == 0) {
        condition->streak++;
        condition->has_recovered |= attempts > 0;
        return condition->is_active && (condition->streak < condition->hold || !condition->has_recovered);
    }
    bool is_related = condition->count > 0 && condition->streak <= GAP_CHECKS_MAX;
    if (!condition->is_active) condition->hold = SUSTAINED_CHECKS;
    if (is_related && 2 * condition->streak > condition->hold) condition->hold = 2 * condition->streak;
    condition->active_count = (condition->is_active ? condition->active_count : 0) + condition->new_count;
    condition->active_ms =
        condition->is_active ? condition->active_ms + (condition->streak + 1) * (uint64_t)CHECK_MS : 0;
    condition->streak = 0;
    condition->has_recovered = attempts > condition->new_count;
    return true;
}

static bool evaluate(struct condition *condition, enum condition_type type, uint64_t attempts)
{
    switch (condition_def(type).kind) {
    case CONDITION_KIND_ONGOING:
        condition->streak = condition->is_observed ? condition->streak + 1 : 0;
        return condition->is_observed && condition->streak >= delays[type];
    case CONDITION_KIND_RECURRING: return is_recurring(condition, attempts);
    case CONDITION_KIND_LOSS: return condition->count + condition->new_count > 0;
    }
    UNREACHABLE();
}

static void log_raised(const struct runner *runner, enum condition_type type, const char *cause)
{
    struct condition_def def = condition_def(type);
    /* A source that falls silent while it drops other event types suggests that the devices have changed their type. */
    bool may_be_renamed =
        type == CONDITION_SOURCE_SILENT && runner->data->health.conditions[CONDITION_INPUTS_IGNORED].is_active;
    bool may_be_mistake = may_be_renamed || type == CONDITION_INPUTS_UNROUTED || type == CONDITION_FIELD_MISSPELLED ||
                          type == CONDITION_KEY_MISSING;
    OWNED(text_builder) fields = {0};
    text_append_format(&fields, "pipeline=%s type=%s cause=%s", log_quote(runner->label), def.name,
                       log_quote(cause == NULL ? def.problem : cause));
    if (may_be_renamed)
        text_append_cstr(&fields, " fix=\"other event types still arrive; run perun doctor to see them\"");
    if (type == CONDITION_BROKER_DROPS)
        log_once(EVENT_BROKER_DROPS, "cause=%s", log_quote(cause));
    else if (may_be_mistake)
        log_once(EVENT_CONDITION_NOTED, "%s", fields.data);
    else if (def.severity != SEVERITY_INFO && def.kind == CONDITION_KIND_ONGOING)
        log_event(EVENT_CONDITION_RAISED, "%s", fields.data);
    else if (def.severity != SEVERITY_INFO)
        log_once(EVENT_CONDITION_RAISED, "%s", fields.data);
}

/* The end of a recurring condition is not logged, because a slow device would make the lines alternate. */
static void log_change(const struct runner *runner, enum condition_type type, struct condition *condition)
{
    struct condition_def def = condition_def(type);
    if (condition->is_active == condition->is_logged || runner_is_closing(runner)) return;
    /* The coordinator logs a broker outage once for all pipelines. */
    if (condition->is_active && type == CONDITION_SINK_BACKLOG && runner->data->health.reconnect_checks > 0) return;
    /* Invalid inputs have log events of their own. */
    if (condition->is_active && condition_is_minor(type, condition->active_count, condition->active_ms, condition->fix))
        return;
    condition->is_logged = condition->is_active;
    if (condition->is_active) {
        log_raised(runner, type, condition->cause);
    } else if (def.severity != SEVERITY_INFO && def.kind == CONDITION_KIND_ONGOING) {
        log_event(EVENT_CONDITION_CLEARED, "pipeline=%s type=%s", log_quote(runner->label), def.name);
        if (type == CONDITION_TABLE_INCOMPLETE) log_once_reset(EVENT_TABLE_REFRESH_FAILED, runner->label);
    }
}

/* The coordinators need the readings even if this runner has counted no drops. */
static bool is_reported(enum condition_type type, const struct condition *condition)
{
    return condition->is_active || condition->drops.first > 0 || type == CONDITION_BROKER_DROPS;
}

static void send_change(struct runner *runner, enum condition_type type, const struct condition *condition)
{
    struct runner_report *report = mem_zalloc(sizeof *report);
    report->drops = condition->drops;
    report->kind = is_reported(type, condition) ? REPORT_CONDITION : REPORT_CONDITION_CLEARED;
    report->condition = type;
    report->number = condition->count;
    if (report->kind == REPORT_CONDITION)
        text_append_format(&report->text, "%s\n%s", condition->cause == NULL ? "" : condition->cause,
                           condition->fix == NULL ? "" : condition->fix);
    runner_report(runner, report);
}

void conditions_report(struct runner *runner, uint64_t inputs, uint64_t outputs)
{
    for (enum condition_type type = 0; type < CONDITION_TYPES; type++) {
        if ((runner->data->health.seen_types[type / 64] >> type % 64 & 1) == 0) continue;
        struct condition *condition = &runner->data->health.conditions[type];
        bool was_active = condition->is_active, is_changed = condition->is_changed || condition->new_count > 0;
        condition->is_active = evaluate(condition, type, type == CONDITION_OUTPUTS_REJECTED ? outputs : inputs);
        condition->count += condition->new_count;
        condition->new_count = 0;
        condition->is_observed = condition->is_changed = false;
        log_change(runner, type, condition);
        if (condition->is_active != was_active || (is_reported(type, condition) && is_changed))
            send_change(runner, type, condition);
    }
}
