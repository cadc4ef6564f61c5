/* Release 0.2 stored earlier programs instead of session records. This file replays that part of its log, and converts
 * the programs. */
#include "common/base/mem.h"
#include "common/catalog/session_list.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/format.h"

/* Pins all connector settings, so that the connectors can be changed or deleted. */
static void retire_program(const struct control *c, struct instance *instance, const struct program_copy *previous)
{
    struct program_copy *program = program_copy_of(program_view_of(previous));
    program->sessions = mem_strdup(instance->sessions);
    for (uint32_t i = 0; i < program->connectors.count; i++) {
        const struct connector *connector = control_connector(c, program->connectors.items[i]);
        if (connector != NULL) connector_list_add(&program->contents, &connector->spec);
    }
    program_list_add(&instance->retired, program, c->retention.previous_programs);
}

void release_0_2_sessions_reported(struct change *change, struct instance *instance,
                                   const struct command_report *report)
{
    bool is_running = report->state == RUN_RUNNING;
    if (is_running && report->has_retired_sessions) {
        for (uint32_t i = 0; instance->sessions != NULL && i < instance->previous.count; i++)
            retire_program(change->c, instance, &instance->previous.items[i]);
    } else if (is_running && instance->retired.count > 0) {
        program_list_free(&instance->retired);
        if (instance_runs_undisturbed(instance)) standby_end(change, instance, NULL, false);
    }
    if (report->sessions != NULL && (is_running || instance->sessions == NULL))
        mem_replace(&instance->sessions, report->sessions);
}

static void append_program(struct text_builder *list, const struct control *c, const struct instance *instance,
                           const struct program_copy *program)
{
    OWNED(arena) arena = {0};
    struct session_program record = {.source = program->pipeline.source,
                                     .replicas = program->pipeline.replicas,
                                     .partition_key = program->pipeline.partition_key,
                                     .layout = program->sessions != NULL ? program->sessions : instance->sessions,
                                     .is_retired = program->sessions != NULL};
    record.connectors = program_connector_defs(c, program_view_of(program), &arena, &record.connectors_count);
    session_list_append_program(list, &record);
}

void release_0_2_record_previous(const struct control *c, struct instance *instance)
{
    struct text rest = text_of(instance->sessions);
    struct session_record first = {0};
    bool is_listed = session_list_next(&rest, &first);
    if (first.description.length > 0 || (!is_listed && !instance->has_run)) return;
    OWNED(text_builder) list = {0};
    append_program(&list, c, instance, &instance->previous.items[0]);
    text_append(&list, rest);
    mem_replace(&instance->sessions, text_builder_cstr(&list));
}

void release_0_2_record_programs(const struct control *c, struct instance *instance)
{
    OWNED(text_builder) list = {0};
    if (instance->previous.count + instance->retired.count == 0) return;
    if (instance->previous.count == 0) session_list_append(&list, session_list_first(instance->sessions));
    for (uint32_t i = 0; i < instance->previous.count; i++)
        append_program(&list, c, instance, &instance->previous.items[i]);
    for (uint32_t i = 0; i < instance->retired.count; i++)
        append_program(&list, c, instance, &instance->retired.items[i]);
    mem_replace(&instance->sessions, text_builder_cstr(&list));
    program_list_free(&instance->retired);
    while (instance->previous.count > 1)
        fields_free(program_copy_fields(), &instance->previous.items[--instance->previous.count]);
}

/* ---- The standby during an update ---- */

struct standby release_0_2_save_standby(const struct control *c, const struct instance *instance)
{
    const struct standby *standby = &instance->standby;
    bool is_settled = instance->target.worker == NULL && instance->current.program == NULL;
    bool has_running_program = instance_standby_is_outdated(instance) || instance->status == INSTANCE_RUNNING;
    if (c->format >= CONTROL_FORMAT_EDITS_IN_PLACE || !standby->is_in_sync || !is_settled || !has_running_program)
        return (struct standby){0};
    return (struct standby){
        .worker = standby->worker, .epoch = standby->epoch, .seq = standby->seq, .since_ms = standby->since_ms};
}

void release_0_2_restore_standby(struct change *change, struct instance *instance, const struct standby *before,
                                 const struct worker *source)
{
    struct standby *standby = &instance->standby;
    bool is_settled =
        instance->current.worker == source && instance->target.worker == NULL && instance->current.program == NULL;
    if (before->worker == NULL || !is_settled || instance_previous_program(instance) == NULL) return;
    INVARIANT(standby->worker == NULL && before->epoch < instance->current.epoch);
    standby->epoch = before->epoch;
    standby->seq = before->seq;
    standby->since_ms = before->since_ms;
    standby->is_in_sync = true;
    standby_place(change, instance, before->worker);
    holders_confirm_standby(change, instance, standby->worker, standby->epoch);
}
