/* Compiles a pipeline group, and warns about feedback loops and state resets. */
#include "coordinator/api/compile.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/catalog/connector_type.h"
#include "common/vpl/feedback.h"
#include "common/vpl/program_key.h"
#include "coordinator/api/default_shards.h"
#include "coordinator/api/inject.h"
#include "coordinator/api/outline.h"
#include "common/base/tzdata.h"
#include "coordinator/api/zone_rules.h"
#include "coordinator/control/health.h"
#include "coordinator/control/instance_index.h"

/* ---- Feedback loops and mismatches between pipelines ---- */

/* The programs to analyze. The group's own programs come first, followed by those of other groups. */
struct program_set {
    const struct program **programs;
    struct other_program {
        const char *group, *pipeline;
    } * others;
    uint32_t count, own_count;
    size_t others_bytes; /* Total size of the outlines read for other groups. */
    struct arena arena; /* Owns the programs of other groups. */
};

static bool uses_one_of(const struct program_set *set, const struct text_list *connectors)
{
    for (uint32_t i = 0; i < set->own_count; i++)
        for (uint32_t k = 0; k < set->programs[i]->connectors_count; k++)
            for (uint32_t c = 0; c < connectors->count; c++)
                if (text_is(set->programs[i]->connectors[k].name, connectors->items[c])) return true;
    return false;
}

struct text_list compile_active_outlines(const struct group *group)
{
    for (uint32_t i = 0; i < group->versions.count; i++)
        if (group->versions.items[i].version == group->version) return group->versions.items[i].outlines;
    return (struct text_list){0};
}

static void add_group(struct program_set *set, const struct group *group, const struct vpl_options *options)
{
    struct text_list outlines = compile_active_outlines(group);
    for (uint32_t i = 0; i < group->spec->pipelines.count && i < outlines.count; i++) {
        if (set->count == set->own_count + LIMIT_FEEDBACK_PROGRAMS_MAX) return;
        if (!uses_one_of(set, &group->connectors[i])) continue;
        struct text outline = text_of(outlines.items[i]);
        if (set->others_bytes + outline.length > LIMIT_FEEDBACK_OUTLINE_BYTES_MAX) continue;
        set->others_bytes += outline.length;
        const struct program *program = outline_read(&set->arena, outline, options);
        if (program == NULL) continue;
        set->others[set->count - set->own_count] =
            (struct other_program){group->name, group->spec->pipelines.items[i].name};
        set->programs[set->count++] = program;
    }
}

static void append_pipeline(struct text_builder *out, const struct spec *spec, const struct program_set *set,
                            uint32_t program)
{
    const struct other_program *other_program =
        program < set->own_count ? NULL : &set->others[program - set->own_count];
    if (other_program == NULL)
        text_append_format(out, "pipeline %s", spec->pipelines.items[program].name);
    else
        text_append_format(out, "pipeline %s/%s", other_program->group, other_program->pipeline);
}

static void put_loop_warning(struct json_writer *w, const struct spec *spec, const struct program_set *set,
                             const struct feedback *found)
{
    OWNED(text_builder) message = {0};
    text_append_format(&message, "feedback loop: the output of `%.*s` returns to its input through ",
                       TEXT_ARGS(found->stream->name));
    append_pipeline(&message, spec, set, found->receiver_program);
    /* Use the same code as the compiler does for a loop within one program. */
    struct diag warning = {.severity = DIAG_WARNING,
                           .code = "W040",
                           .line = found->sink->line,
                           .column = found->sink->column,
                           .message = message.data,
                           .hint = (char[]){"publish to a topic that none of these pipelines subscribes to"}};
    json_put_diag(w, &warning, "pipeline", spec->pipelines.items[found->program].name);
}

/* Writes W042 at the reader if it is in this group, otherwise at the producer's sink. */
static void put_mismatch(struct json_writer *w, const struct spec *spec, const struct program_set *set,
                         const struct feedback_mismatch *found)
{
    OWNED(text_builder) place = {0}, message = {0}, hint = {0};
    const struct feedback *link = &found->link;
    bool is_reader = link->receiver_program < set->own_count;
    uint32_t own = is_reader ? link->receiver_program : link->program;
    text_append_cstr(&place, " in ");
    append_pipeline(&place, spec, set, is_reader ? link->program : link->receiver_program);
    feedback_describe_mismatch(found, is_reader ? "" : place.data, is_reader ? place.data : "", &message, &hint);
    struct diag warning = {.severity = DIAG_WARNING,
                           .code = "W042",
                           .message = message.data,
                           .hint = hint.data,
                           .line = is_reader ? link->receiver->head.line : link->sink->line,
                           .column = is_reader ? link->receiver->head.column : link->sink->column};
    json_put_diag(w, &warning, "pipeline", spec->pipelines.items[own].name);
}

static void put_mismatches(struct json_writer *w, const struct spec *spec, const struct program_set *set)
{
    struct feedback_mismatch found[LIMIT_VPL_DIAGNOSTICS_MAX];
    uint32_t count = feedback_find_mismatches(set->programs, set->own_count, set->count, found, ARRAY_COUNT(found));
    for (uint32_t i = 0; i < count; i++) put_mismatch(w, spec, set, &found[i]);
}

/* Returns true if the stream also loops within its own program. The compiler has already reported such loops. */
static bool is_already_reported(const struct program *program, const struct feedback *found)
{
    struct feedback alone[LIMIT_VPL_DIAGNOSTICS_MAX];
    uint32_t count = feedback_find(&program, 1, 1, alone, ARRAY_COUNT(alone));
    for (uint32_t i = 0; i < count; i++)
        if (alone[i].stream == found->stream) return true;
    return false;
}

/* Writes a warning for each stream whose output returns to it through another pipeline. `programs` are the compiled
 * pipelines of `spec`, in order. The analysis includes up to LIMIT_FEEDBACK_PROGRAMS_MAX pipelines of other groups that
 * use the same cluster connectors. */
static void put_feedback(struct json_writer *w, const struct control *control, const struct spec *spec,
                         const struct program *const *programs, const struct vpl_options *options)
{
    struct feedback found[LIMIT_VPL_DIAGNOSTICS_MAX];
    struct other_program others[LIMIT_FEEDBACK_PROGRAMS_MAX];
    struct program_set set = {.others = others, .own_count = spec->pipelines.count, .count = spec->pipelines.count};
    set.programs = mem_zalloc_array(set.count + LIMIT_FEEDBACK_PROGRAMS_MAX, sizeof *set.programs);
    for (uint32_t i = 0; i < set.own_count; i++) set.programs[i] = programs[i];
    MAP_EACH (entry, &control->groups) {
        const struct group *group = entry->value;
        if (strcmp(group->name, spec->name) != 0) add_group(&set, group, options);
    }
    if (set.count > 1) put_mismatches(w, spec, &set);
    uint32_t count =
        set.count == 1 ? 0 : feedback_find(set.programs, set.own_count, set.count, found, ARRAY_COUNT(found));
    for (uint32_t i = 0; i < count; i++)
        if (!is_already_reported(set.programs[found[i].program], &found[i])) put_loop_warning(w, spec, &set, &found[i]);
    arena_free(&set.arena);
    free((void *)set.programs);
}

/* ---- State lost by an update ---- */

bool compile_has_state(const struct group *group, uint32_t pipeline)
{
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (group->instances.items[i]->pipeline == pipeline && group->instances.items[i]->has_state) return true;
    return false;
}

static bool has_same_partitioning(const struct spec_pipeline *a, const struct spec_pipeline *b)
{
    if (a->replicas <= 1 && b->replicas <= 1) return true;
    if (a->partition_key == NULL || b->partition_key == NULL) return a->partition_key == b->partition_key;
    return a->replicas == b->replicas && strcmp(a->partition_key, b->partition_key) == 0;
}

/* Returns true if all subscriptions share one broker connection. Overlapping topic filters need separate
 * connections. */
static bool is_one_connection(const struct program *program, const struct program_subscription *all, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        const struct program_connector *own = &program->connectors[all[i].connector],
                                       *first = &program->connectors[all[0].connector];
        if (!program_shares_connection(own, first)) return false;
        for (uint32_t k = 0; k < i; k++)
            if (all[i].topics->overlaps(all[k].filter, all[i].filter)) return false;
    }
    return count > 0;
}

struct session { /* The broker session that delivers all inputs of a program. */
    const struct program_connector *connector; /* NULL unless the program has exactly one session. */
    bool is_ordered; /* The inputs form one ordered sequence, so a rescale barrier has a defined position in it. */
};

static struct session session_of(const struct program *program)
{
    uint32_t count;
    struct program_subscription *all = program_subscriptions(program, &count);
    struct session session = {0};
    count = program_count_subscribed(all, count);
    if (is_one_connection(program, all, count)) {
        session.connector = &program->connectors[all[0].connector];
        session.is_ordered = program_connector_has(session.connector, CONNECTOR_RESCALE);
        for (uint32_t i = 0; i < count; i++) session.is_ordered &= all[i].delivery > 0 && all[i].share.length == 0;
    }
    free(all);
    return session;
}

/* Predicts from the programs whether the pipeline can stop at a rescale barrier. The workers make the actual decision.
 * The broker session must stay the same, because a retired session is usually still draining when the barrier
 * arrives. */
static bool can_stop_at_barrier(const struct program *old, const struct program *program)
{
    struct session before = session_of(old), next = session_of(program);
    if (before.connector == NULL || !next.is_ordered) return false;
    return text_equal(program_connector_param(before.connector, TEXT("client_id")),
                      program_connector_param(next.connector, TEXT("client_id")));
}

/* Returns true if state that is keyed by the partition key can be redistributed over the new number of replicas. */
static bool can_repartition(const struct group *group, const struct spec_pipeline *before,
                            const struct spec_pipeline *next)
{
    const struct instance *first = inject_instance(group, (uint32_t)(before - group->spec->pipelines.items), 0);
    /* Filters that overlapped in an earlier version stay in separate sessions, which have no common barrier. */
    if (first == NULL || (first->sessions != NULL && strchr(first->sessions, ' ') != NULL)) return false;
    return rescale_preserves_state(first, next);
}

struct loss_report {
    struct json_writer *diagnostics;
    struct json_writer *losses; /* Receives the warnings that need a confirmation. May be NULL. */
    const char *pipeline;
    const struct program *program; /* The new program. */
};

/* Writes a diagnostic at `successor`, or else at the stream, or else at the start of the program. A warning is also
 * listed as a loss. */
static void put_state_message(const struct loss_report *report, enum diag_severity severity, struct text stream_name,
                              const struct state_identity *successor, const char *message)
{
    const struct program_stream *stream = program_stream_find(report->program, stream_name);
    struct diag diag = {.severity = severity, .line = 1, .column = 1, .message = mem_strdup(message)};
    if (successor != NULL || stream != NULL) {
        diag.line = successor != NULL ? successor->line : stream->line;
        diag.column = successor != NULL ? successor->column : stream->column;
    }
    json_put_diag(report->diagnostics, &diag, "pipeline", report->pipeline);
    if (severity == DIAG_WARNING && report->losses != NULL) json_put_cstr(report->losses, message);
    free(diag.message);
}

static const struct program_match *sequence_of(const struct program *program, const struct state_identity *identity)
{
    const struct program_stream *stream = &program->streams[identity->stream_index];
    for (uint32_t i = 0; i < stream->operators_count; i++)
        if (stream->operators[i].identity == identity && stream->operators[i].kind == OPERATOR_MATCH)
            return stream->operators[i].match;
    return NULL;
}

/* True if the runs of `old` may lack the events of a repeated step that `capture` reads. */
static bool lacks_events(const struct program_match *old, const struct program_capture *capture)
{
    bool reads_earlier = capture->kind == PROGRAM_CAPTURE_EVENT || capture->kind == PROGRAM_CAPTURE_AGGREGATE ||
                         (capture->kind == PROGRAM_CAPTURE_ELEMENT && capture->index != -1);
    if (!reads_earlier || capture->step >= old->steps_count || !program_loop_repeats(old->steps[capture->step].loop))
        return false;
    for (uint32_t i = 0; i < old->captures_count; i++) {
        const struct program_capture *stored = &old->captures[i];
        bool is_same = stored->kind == capture->kind && stored->aggregate == capture->aggregate &&
                       stored->argument.id == capture->argument.id && stored->index == capture->index;
        if (stored->step == capture->step && (is_same || stored->kind == PROGRAM_CAPTURE_EVENT)) return false;
    }
    return true;
}

static void put_loop_note(const struct loss_report *report, const struct program_match *old,
                          const struct state_identity *successor)
{
    OWNED(text_builder) note = {0};
    const struct program_match *new = old == NULL || successor == NULL ? NULL : sequence_of(report->program, successor);
    for (uint32_t i = 0; new != NULL &&i < new->captures_count; i++) {
        if (!lacks_events(old, &new->captures[i])) continue;
        text_append_format(
            &note,
            "`sequence` in `%.*s`: a new expression over the events of a repeated step may be null in pending runs",
            TEXT_ARGS(successor->stream));
        put_state_message(report, DIAG_INFO, successor->stream, successor, note.data);
        return;
    }
}

/* Reports the effect of an update on each stateful operator of `old`, the program of `before`. */
static void put_state_changes(const struct loss_report *report, const struct group *group, const struct program *old,
                              const struct spec_pipeline *before, const struct spec_pipeline *next)
{
    OWNED(arena) arena = {0};
    const struct state_change *changes = state_manifest_compare(&old->manifest, &report->program->manifest, &arena);
    bool uses_barrier = can_repartition(group, before, next) && can_stop_at_barrier(old, report->program);
    const struct program_stream *reported = NULL;
    for (uint32_t i = 0; i < old->manifest.count; i++) {
        const struct state_change *change = &changes[i];
        struct text name = old->manifest.operators[i]->stream;
        const struct program_stream *stream =
            change->successor == NULL ? NULL : &report->program->streams[change->successor->stream_index];
        bool is_loaded_table = old->manifest.operators[i]->is_loaded_table;
        if (old->manifest.operators[i]->is_rebuilt && !is_loaded_table && stream != NULL) continue;
        if (stream == NULL || is_loaded_table || has_same_partitioning(before, next) ||
            (uses_barrier && program_is_keyed(stream))) {
            if (change->loss != NULL) put_state_message(report, DIAG_WARNING, name, change->successor, change->loss);
            if (change->note != NULL) put_state_message(report, DIAG_INFO, name, change->successor, change->note);
            put_loop_note(report, sequence_of(old, old->manifest.operators[i]), change->successor);
        } else if (stream != reported) {
            OWNED(text_builder) message = {0};
            text_append_format(&message,
                               "the state of `%.*s` is reset because its partitioning across replicas changes",
                               TEXT_ARGS(name));
            put_state_message(report, DIAG_WARNING, name, NULL, message.data);
            reported = stream;
        }
    }
}

/* True if `next` still reads some input of a removed instance. */
static bool takes_over_input(const struct spec_pipeline *next, const struct topic_syntax *syntax, const char *removed)
{
    bool overlaps = removed == NULL || next->shards.count == 0 || next->partition_shards > 0;
    for (uint32_t i = 0; i < next->shards.count && !overlaps; i++)
        overlaps = syntax->overlaps(text_of(removed), text_of(next->shards.items[i]));
    return overlaps;
}

static void put_removed_shard(const struct loss_report *report, const struct instance *instance, bool is_replaced)
{
    OWNED(text_builder) message = {0};
    if (instance->shard != NULL)
        text_append_format(&message, "the shard \"%s\" is %s", instance->shard,
                           is_replaced ? "replaced" : "removed and no longer read");
    else
        text_append_format(&message, "`%s` is replaced by shards", instance->name);
    if (instance->is_stateful) text_append_cstr(&message, ", and its state is discarded");
    put_state_message(report, is_replaced && !instance->is_stateful ? DIAG_INFO : DIAG_WARNING, TEXT(""), NULL,
                      message.data);
}

static bool has_condition(const struct instance *instance, enum condition_type type)
{
    const struct condition_record *record = health_record(instance, type);
    return record != NULL && health_is_present(record, instance->current.epoch, clock_wall_ms());
}

/* Reports the instances that a change of `shards` removes. Returns false if no instance remains. */
static bool put_shard_changes(const struct loss_report *report, const struct group *group,
                              const struct spec_pipeline *before, const struct spec_pipeline *next)
{
    bool any_remains = false, any_is_replaced = false;
    const char *unread = NULL;
    if (before->shards.count == 0 && next->shards.count == 0) return true;
    struct loss_report state_report = *report;
    if (!compile_has_state(group, (uint32_t)(before - group->spec->pipelines.items))) state_report.losses = NULL;
    const struct program_from *from = program_first_event_source(report->program);
    const struct program_connector *source = from == NULL ? NULL : &report->program->connectors[from->connector];
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->pipeline != (uint32_t)(before - group->spec->pipelines.items)) continue;
        if (has_condition(instance, CONDITION_POSITION_LOST)) unread = condition_defs[CONDITION_POSITION_LOST].name;
        if (has_condition(instance, CONDITION_SHARD_MISSING) && strcmp(before->source, next->source) != 0)
            unread = condition_defs[CONDITION_SHARD_MISSING].name;
        if (instance_position(instance, next) != POSITION_NONE) {
            any_remains = true;
            continue;
        }
        bool is_replaced = source != NULL && takes_over_input(next, source->topics, instance->shard);
        put_removed_shard(&state_report, instance, is_replaced);
        any_is_replaced |= is_replaced;
    }
    if (any_is_replaced && unread != NULL) {
        OWNED(text_builder) message = {0};
        text_append_format(&message,
                           "unread records may be skipped; resolve the condition %s before you replace shards", unread);
        put_state_message(report, DIAG_WARNING, TEXT(""), NULL, message.data);
    }
    if (any_is_replaced && !program_connector_has(source, CONNECTOR_LOG))
        put_state_message(&state_report, DIAG_WARNING, TEXT(""), NULL,
                          "the new instances start before the replaced ones stop, so messages that arrive during the "
                          "update may be processed twice");
    return any_remains;
}

/* Reports the state that is lost if pipeline `at` of `spec` replaces the deployed pipeline of the same name. */
static void put_state_losses(const struct loss_report *report, const struct control *control, const struct spec *spec,
                             uint32_t at, const struct vpl_options *options)
{
    const struct spec_pipeline *pipeline = &spec->pipelines.items[at];
    const struct group *group = control_group(control, spec->name);
    const struct spec_pipeline *before =
        group == NULL ? NULL : spec_pipeline_find(group->spec, text_of(pipeline->name));
    OWNED(diag_list) ignored = {0};
    struct program *old = NULL;
    if (before == NULL || !put_shard_changes(report, group, before, pipeline)) return;
    if (!compile_has_state(group, (uint32_t)(before - group->spec->pipelines.items))) return;
    OWNED(arena) arena = {0};
    struct vpl_options old_options = *options;
    old_options.bundle = spec_bundle(&before->files, &arena);
    if (vpl_compile(&old, text_of(before->source), &old_options, &ignored) == 0)
        put_state_changes(report, group, old, before, pipeline);
    else
        put_state_message(report, DIAG_WARNING, TEXT(""), NULL,
                          "any state may be reset because the deployed program no longer compiles");
    program_free(old);
}

/* ---- Compiler options ---- */
struct vpl_options compile_options(const struct control *control, struct arena *arena)
{
    struct vpl_connector *connectors = arena_alloc(arena, (control->connectors.count + 1) * sizeof *connectors);
    uint32_t count = 0;
    MAP_EACH (entry, &control->connectors) {
        const struct connector_spec *spec = &((const struct connector *)entry->value)->spec;
        struct program_param *params = arena_alloc(arena, (spec->params.count + 1) * sizeof *params);
        for (uint32_t i = 0; i < spec->params.count; i++)
            params[i] = (struct program_param){.name = text_of(spec->params.items[i].key),
                                               .value = text_of(spec->params.items[i].value)};
        connectors[count++] = (struct vpl_connector){.name = text_of(spec->name),
                                                     .kind = text_of(spec->type),
                                                     .params = params,
                                                     .params_count = spec->params.count};
    }
    return (struct vpl_options){
        .mode = VPL_DEPLOY, .zones = &tzdata, .connectors = connectors, .connectors_count = count};
}

/* ---- Diagnostics ---- */
static void put_diags(struct json_writer *w, const struct diag_list *list, const char *pipeline)
{
    for (uint32_t i = 0; i < list->count; i++) json_put_diag(w, &list->items[i], "pipeline", pipeline);
}

/* Returns true if the program subscribes to the dead letter topic, which would make dead letters loop forever. */
static bool consumes_dead_letters(const struct program *program, const struct spec *spec)
{
    if (spec->dead_letter_connector == NULL || spec->dead_letter_topic == NULL) return false;
    for (uint32_t s = 0; s < program->streams_count; s++) {
        const struct program_stream *stream = &program->streams[s];
        for (uint32_t i = 0; i < stream->inputs_count; i++) {
            const struct program_input *input = &stream->inputs[i];
            if (input->kind != PROGRAM_INPUT_FROM) continue;
            const struct program_connector *connector = &program->connectors[input->from.connector];
            bool is_same = text_is(connector->name, spec->dead_letter_connector);
            if (is_same && connector->topics->matches(input->from.topic, text_of(spec->dead_letter_topic))) return true;
        }
    }
    return false;
}

/* ---- Compiling a group ---- */
/* Like vpl_compile, but rejects a program without streams. Such a program would run without doing anything. */
static int compile_program(struct program **out, struct text source, const struct vpl_options *options,
                           struct diag_list *list)
{
    struct program *program = NULL;
    int rc = vpl_compile(&program, source, options, list);
    if (rc == 0 && program->streams_count == 0) {
        diag_add(list, DIAG_ERROR, "E100", 1, 1, "add a stream, such as `stream A = B.from(mq, topic: \"t\")`", "%s",
                 "the program has no stream");
        program_free(program);
        rc = ERR_INVALID;
    }
    if (rc == 0) *out = program;
    return rc;
}

static void collect_connectors(struct compiled *out, struct plan_use *use, const struct program *program)
{
    const char **names = arena_alloc(&out->arena, (program->connectors_count + 1) * sizeof *names);
    for (uint32_t i = 0; i < program->connectors_count; i++) {
        const struct program_connector *connector = &program->connectors[i];
        if (connector->is_external)
            names[use->count++] = arena_strndup(&out->arena, connector->name.data, connector->name.length);
    }
    use->connectors = names;
}

static int fail_spec(struct compile_failure *why, const char *format, const char *name)
{
    why->is_spec = true;
    text_append_format(&why->message, format, name);
    return ERR_INVALID;
}

static const char *first_error(const struct diag_list *list)
{
    for (uint32_t i = 0; i < list->count; i++)
        if (list->items[i].severity == DIAG_ERROR) return list->items[i].message;
    return "the program is too long";
}

static int compile_pipeline(struct compiled *out, const struct control *control, uint32_t at, const struct spec *spec,
                            const struct vpl_options *options, struct json_writer *warnings,
                            struct compile_failure *why, struct program **out_program)
{
    const struct spec_pipeline *pipeline = &spec->pipelines.items[at];
    struct program *program = NULL;
    OWNED(diag_list) list = {0};
    struct vpl_options own = *options;
    own.replicas = pipeline->replicas;
    own.partition_key = pipeline->partition_key;
    own.shards = pipeline->shards.items;
    own.shards_count = pipeline->shards.count;
    own.bundle = spec_bundle(&pipeline->files, &out->arena);
    int rc = compile_program(&program, text_of(pipeline->source), &own, &list);
    if (rc != 0) {
        struct json_writer w = json_writer_of(&why->diagnostics);
        json_begin_array(&w);
        put_diags(&w, &list, NULL);
        json_end_array(&w);
        why->pipeline = mem_strdup(pipeline->name);
        text_append_format(&why->message, "Pipeline '%s' does not compile: %s", pipeline->name, first_error(&list));
    } else if (consumes_dead_letters(program, spec)) {
        rc = fail_spec(why, "The dead letter topic is a source of pipeline '%s'", pipeline->name);
    } else {
        collect_connectors(out, &out->uses[at], program);
        out->zones[at] = zone_rules_list(&out->arena, program);
        put_diags(warnings, &list, pipeline->name);
        OWNED(text_builder) losses = {0};
        struct json_writer w = json_writer_of(&losses);
        json_begin_array(&w);
        put_state_losses(&(struct loss_report){warnings, &w, pipeline->name, program}, control, spec, at, options);
        json_end_array(&w);
        out->state_losses[at] = arena_strndup(&out->arena, losses.data, losses.length);
        const struct group *group = control_group(control, spec->name);
        bool is_new = group == NULL || spec_pipeline_find(group->spec, text_of(pipeline->name)) == NULL;
        out->probes[at] = is_new ? default_shards_probe(&out->arena, pipeline, program, own) : "";
        if (out->probes[at][0] != '\0')
            put_state_message(&(struct loss_report){warnings, NULL, pipeline->name, program}, DIAG_INFO, TEXT(""), NULL,
                              "`shards` defaults to one shard per partition, up to 64");
        *out_program = program;
    }
    if (rc != 0) program_free(program);
    return rc;
}

static int check_dead_letter(const struct control *control, const struct spec *spec, struct compile_failure *why)
{
    if (spec->dead_letter_connector == NULL) return 0;
    const struct connector *connector = control_connector(control, spec->dead_letter_connector);
    if (connector == NULL)
        return fail_spec(why, "The dead letter connector '%s' does not exist", spec->dead_letter_connector);
    const struct topic_syntax *syntax = connector_topic_syntax(text_of(connector->spec.type));
    if (syntax->is_optional || syntax->is_valid(text_of(spec->dead_letter_topic))) return 0;
    return fail_spec(why, "dead_letter.topic is missing or invalid: %s", syntax->invalid_hint);
}

static int check_shard_numbers(const struct control *control, const struct spec *spec, struct compile_failure *why)
{
    OWNED(map) index = {0};
    instance_index_build(&index, control_group(control, spec->name));
    for (uint32_t i = 0; i < spec->pipelines.count; i++) {
        const struct spec_pipeline *pipeline = &spec->pipelines.items[i];
        for (uint32_t k = 0; k < pipeline->shards.count; k++)
            if (instance_index_number(&index, pipeline, k) >= LIMIT_SHARD_NUMBERS_MAX)
                return fail_spec(why, "Pipeline '%s' has too many removed shards. Wait until they have drained",
                                 pipeline->name);
    }
    return 0;
}

static void collect_outlines(struct compiled *out, struct program *const *programs)
{
    size_t left_bytes = LIMIT_GROUP_OUTLINE_BYTES_MAX;
    out->outlines = arena_alloc(&out->arena, (out->pipelines_count + 1) * sizeof *out->outlines);
    for (uint32_t i = 0; i < out->pipelines_count; i++) {
        out->outlines[i] = out->uses[i].count == 0 ? "" : outline_write(&out->arena, programs[i], left_bytes);
        left_bytes -= strlen(out->outlines[i]);
    }
}

int compile_group(struct compiled *out, const struct control *control, const struct spec *spec,
                  struct compile_failure *why)
{
    *out = (struct compiled){.pipelines_count = spec->pipelines.count};
    *why = (struct compile_failure){0};
    OWNED(text_builder) diagnostics = {0};
    struct json_writer w = json_writer_of(&diagnostics);
    struct vpl_options options = compile_options(control, &out->arena);
    out->zones = arena_zalloc(&out->arena, (spec->pipelines.count + 1) * sizeof *out->zones);
    out->probes = arena_zalloc(&out->arena, (spec->pipelines.count + 1) * sizeof *out->probes);
    out->uses = arena_zalloc(&out->arena, (spec->pipelines.count + 1) * sizeof *out->uses);
    out->state_losses = arena_zalloc(&out->arena, (spec->pipelines.count + 1) * sizeof *out->state_losses);
    struct program **programs = mem_zalloc_array(spec->pipelines.count + 1, sizeof *programs);
    int rc = check_dead_letter(control, spec, why);
    if (rc == 0) rc = check_shard_numbers(control, spec, why);
    json_begin_array(&w);
    for (uint32_t i = 0; rc == 0 && i < spec->pipelines.count; i++)
        rc = compile_pipeline(out, control, i, spec, &options, &w, why, &programs[i]);
    if (rc == 0) collect_outlines(out, programs);
    if (rc == 0) put_feedback(&w, control, spec, (const struct program *const *)programs, &options);
    for (uint32_t i = 0; i < spec->pipelines.count; i++) program_free(programs[i]);
    free(programs);
    json_end_array(&w);
    if (rc == 0) out->diagnostics = text_builder_take(&diagnostics);
    if (rc != 0) compiled_free(out);
    return rc == 0 ? 0 : ERR_INVALID;
}

void compiled_free(struct compiled *compiled)
{
    arena_free(&compiled->arena);
    free(compiled->diagnostics);
    *compiled = (struct compiled){0};
}

void compile_failure_free(struct compile_failure *why)
{
    free(why->pipeline);
    text_builder_free(&why->message);
    text_builder_free(&why->diagnostics);
}

void compile_validate(struct text_builder *out, const struct control *control, struct text source,
                      struct file_bundle files)
{
    OWNED(arena) arena = {0};
    OWNED(diag_list) list = {0};
    struct program *program = NULL;
    struct vpl_options options = compile_options(control, &arena);
    options.bundle = files;
    int rc = compile_program(&program, source, &options, &list);
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_bool(&w, "valid", rc == 0);
    json_field_array(&w, "diagnostics");
    put_diags(&w, &list, NULL);
    json_end_array(&w);
    json_end_object(&w);
    program_free(program);
}
