/* Stores reported conditions, losses and acknowledgements. */
#include "common/base/mem.h"
#include "coordinator/control/state/health.h"
#include "coordinator/control/apply/machine.h"

#define RETAIN_MS 15000u /* A worker detects a condition within this time. */

static struct condition_record *record_of(struct instance *instance, enum condition_type type)
{
    struct condition_record *record = health_record(instance, type);
    if (record != NULL) return record;
    instance->conditions.items =
        mem_realloc_array(instance->conditions.items, instance->conditions.count + 1, sizeof *record);
    record = &instance->conditions.items[instance->conditions.count++];
    *record = (struct condition_record){.type = type};
    return record;
}

void health_on_assigned(struct instance *instance, bool is_same_program, uint64_t at_ms)
{
    for (uint32_t i = 0; i < instance->conditions.count; i++) {
        struct condition_record *record = &instance->conditions.items[i];
        /* These describe one worker or one copy of the state. */
        bool is_local = record->type == CONDITION_JOURNAL_FAILED || record->type == CONDITION_STATE_AT_LIMIT ||
                        record->type == CONDITION_STANDBY_MISSING || record->type == CONDITION_DIRECTORY_MOVED ||
                        record->type == CONDITION_MEMORY_LOW;
        if (!is_same_program || is_local || condition_def(record->type).severity == SEVERITY_INFO)
            record->retained_until_ms = 1;
        else if (record->retained_until_ms == 0 || at_ms < record->retained_until_ms)
            record->retained_until_ms = at_ms + RETAIN_MS;
    }
}

void health_count(struct instance *instance, enum condition_type type, uint64_t count, const char *cause,
                  uint64_t at_ms)
{
    struct condition_record *record = record_of(instance, type);
    if (record->count == 0) record->since_ms = at_ms;
    record->count = record->count + count < JSON_INTEGER_MAX ? record->count + count : JSON_INTEGER_MAX;
    mem_replace(&record->cause, cause);
}

/* Returns the first instance that remains in the pipeline of `leaving`, or NULL. */
static struct instance *first_remaining(const struct instance *leaving)
{
    for (uint32_t i = 0; i < leaving->group->instances.count; i++) {
        struct instance *other = leaving->group->instances.items[i];
        if (other != leaving && strcmp(instance_spec(other)->name, instance_spec(leaving)->name) == 0) return other;
    }
    return NULL;
}

void health_keep_losses(const struct instance *leaving)
{
    struct instance *first = first_remaining(leaving);
    for (uint32_t i = 0; first != NULL && i < leaving->conditions.count; i++) {
        struct condition_record *record = &leaving->conditions.items[i];
        if (condition_def(record->type).kind != CONDITION_KIND_LOSS || record->count == 0) continue;
        health_count(first, record->type, record->count, record->cause, record->since_ms);
        record->count = 0;
    }
}

/* ---- Reports and acknowledgements ---- */

/* Returns the drops that the previous epochs did not report. A counter that went down has restarted at 0. */
static uint64_t unobserved_drops(const struct condition_record *record, const struct command_condition *report)
{
    uint64_t known = report->drops_latest < record->drops_latest ? 0 : record->drops_latest;
    return record->epoch != report->epoch && report->drops_first > known ? report->drops_first - known : 0;
}

static void apply_condition(struct change *change, const struct command_condition *report)
{
    struct instance *instance = control_instance(change->c, report->pipeline_id);
    if (instance == NULL || !health_is_newer(health_record(instance, report->type), report->epoch, report->seq)) return;
    struct condition_record *record = record_of(instance, report->type);
    uint64_t known = record->epoch == report->epoch ? record->reported_count : 0, since_ms = record->since_ms;
    if (!health_is_present(record, report->epoch, change->cmd->at_ms)) {
        record->count = 0;
        since_ms = change->cmd->at_ms;
    }
    uint64_t count = (report->count > known ? report->count - known : 0) + unobserved_drops(record, report);
    /* The worker that discarded the records had the better description. */
    bool is_discard = report->type == CONDITION_OUTPUTS_LOST || report->type == CONDITION_INPUTS_LOST;
    bool keeps_text = is_discard && report->count == 0 && record->count > 0;
    health_count(instance, report->type, count, keeps_text ? record->cause : report->cause, since_ms);
    if (report->epoch >= instance_next(instance)->epoch) record->retained_until_ms = 0;
    record->drops_latest = report->drops_latest;
    if (!keeps_text) mem_replace(&record->fix, report->fix);
    record->is_active = report->is_active;
    record->epoch = report->epoch;
    record->seq = report->seq;
    record->reported_count = report->count;
    record->reported_ms = change->cmd->at_ms;
}

int apply_conditions_reported(struct change *change, const struct command_conditions_reported *cmd)
{
    for (uint32_t i = 0; i < cmd->conditions.count; i++) apply_condition(change, &cmd->conditions.items[i]);
    return 0;
}

/* All pipelines of a connector report the same drops. */
static void acknowledge_drops(const struct control *c, const char *cause)
{
    MAP_EACH (entry, &c->instances) {
        struct condition_record *record = health_record(entry->value, CONDITION_BROKER_DROPS);
        if (record != NULL && text_equal(text_of(record->cause), text_of(cause))) record->count = 0;
    }
}

static void acknowledge(struct change *change, struct instance *instance, const char *type)
{
    OWNED(text_builder) names = {0};
    for (uint32_t i = 0; i < instance->conditions.count; i++) {
        struct condition_record *record = &instance->conditions.items[i];
        if (record->count == 0 || !health_is_present(record, instance->current.epoch, change->cmd->at_ms)) continue;
        if (!condition_is_named(record->type, type)) continue;
        text_append_format(&names, "%s%s (%llu)", names.length == 0 ? "" : ", ", condition_def(record->type).name,
                           (unsigned long long)record->count);
        record->count = 0;
        if (record->type == CONDITION_BROKER_DROPS) acknowledge_drops(change->c, record->cause);
    }
    if (names.length > 0)
        history_add_instance(change, HISTORY_CONDITIONS_ACKNOWLEDGED, instance, text_builder_cstr(&names));
}

int apply_conditions_acknowledged(struct change *change, const struct command_conditions_acknowledged *cmd)
{
    const struct group *group = control_group(change->c, cmd->group_id);
    if (group == NULL) return ERR_NOT_FOUND;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (!health_selects(instance, cmd->pipeline)) continue;
        acknowledge(change, instance, cmd->type);
        if (instance_is_member(instance)) acknowledge(change, instance->sharing.carrier, cmd->type);
    }
    return 0;
}
