/* Creates and destroys pipelines. */
#include "common/engine/pipeline.h"

#include "common/base/mem.h"
#include "common/model/partition.h"
#include "common/engine/diagnose/blame.h"
#include "common/engine/formats.h"
#include "common/engine/operators/alarm.h"
#include "common/engine/time/ordering.h"
#include "common/engine/value/value_limits.h"

/* Returns the rows of a file as an array. Each row has a budget of its own, because the size of the file is limited. */
static struct value load_rows(struct vm *vm, const struct program_table *file)
{
    struct value *rows = arena_alloc(&vm->persistent, (file->rows_count + 1) * sizeof *rows);
    for (uint32_t i = 0; i < file->rows_count; i++) {
        work_begin(&vm->work);
        rows[i] = vm_persist(vm, value_of_scan(&vm->work, &(struct scan_value){file->rows[i], SCAN_OBJECT}));
        work_batch_end(&vm->work);
    }
    vm->work.refill_steps += (uint64_t)file->rows_count * VALUE_STEPS_PER_ELEMENT;
    return value_array(rows, file->rows_count);
}

static bool load_globals(struct pipeline *p, struct diag_list *why)
{
    bool is_ok = true;
    for (uint32_t i = 0; i < p->program->globals_count; i++)
        if (p->program->globals[i].table != NULL) p->vm.globals[i] = load_rows(&p->vm, p->program->globals[i].table);
    work_begin(&p->vm.work); /* All globals share one budget, so loading has the same limits as one input. */
    for (uint32_t i = 0; i < p->program->initializers_count; i++) {
        const struct program_initializer *load = &p->program->initializers[i];
        struct value v = vm_persist(&p->vm, vm_evaluate(&p->vm, &load->code));
        p->vm.globals[load->global] = v;
        if (!value_is_null(v) || load->is_null_literal) continue;
        struct text name = p->program->globals[load->global].name;
        OWNED(text_builder) hint = {0};
        if (why->errors < LIMIT_VPL_DIAGNOSTICS_MAX) blame_append(&p->vm, load, &hint);
        diag_add(why, DIAG_ERROR, "E042", load->line, load->column, text_builder_cstr(&hint), "`%.*s` has no value",
                 TEXT_ARGS(name))
            ->file = load->file;
        is_ok = false;
    }
    work_batch_end(&p->vm.work);
    return is_ok;
}

static const struct operator_class *class_of(const struct program_operator *op)
{
    switch (op->kind) {
    case OPERATOR_WINDOW: return op->window->kind == PROGRAM_WINDOW_LATEST ? &latest_class : &window_class;
    case OPERATOR_DELAY: return &delay_class;
    case OPERATOR_DISTINCT: return &distinct_class;
    case OPERATOR_LIMIT: return &limit_class;
    case OPERATOR_PREV: return &prev_class;
    case OPERATOR_CHANGED: return &changed_class;
    case OPERATOR_DEBOUNCE: return &debounce_class;
    case OPERATOR_THROTTLE: return &throttle_class;
    case OPERATOR_ALARM: return &alarm_class;
    case OPERATOR_MATCH: return &match_class;
    case OPERATOR_JOIN: return &join_class;
    case OPERATOR_LOOKUP: return op->lookup->input == PROGRAM_NONE ? NULL : &lookup_class;
    case OPERATOR_REORDER: return &reorder_class;
    case OPERATOR_TIMER: return &timer_class;
    default: return NULL;
    }
}

static void add_stateful_stage(struct pipeline *p, struct stage *stage)
{
    if (stage->owner == NULL)
        stage->key_topic = key_topic_create(p->program, &p->program->streams[stage->stream], stage->index);
    struct store_layout layout = {.budget = &p->budget};
    stage->paused_ms = STORE_NEVER;
    if (stage->class->open != NULL) stage->class->open(stage, &layout);
    store_init(&stage->store, &layout, p->options.seed);
    if (stage->class->start != NULL) p->scheduler.due_ms = 0;
    p->stages.stateful = mem_realloc_array(p->stages.stateful, p->stages.stateful_count + 1, sizeof(struct stage *));
    p->stages.stateful[p->stages.stateful_count++] = stage;
}

static void open_stage(struct pipeline *p, struct stage *stage, uint32_t stream, uint32_t index)
{
    const struct program_operator *op = &p->program->streams[stream].operators[index];
    *stage = (struct stage){.op = op, .class = class_of(op), .stream = stream, .index = index};
    if (op->kind == OPERATOR_SELECT || op->kind == OPERATOR_EMIT || op->kind == OPERATOR_WINDOW)
        stage->build = build_create(p->program, op);
    stage->timing = timing_of(op, p->event_time != NULL); /* A lookup without state also needs it, in stage_emit(). */
    if (stage->class == NULL) return;
    add_stateful_stage(p, stage);
    /* An update can remove a window's last ordered call while events are waiting, so every window has a buffer. */
    bool may_wait = stage->timing.order == TIMING_ORDERED || stage->timing.waits_for_watermark;
    if (p->event_time == NULL || (!may_wait && op->kind != OPERATOR_WINDOW)) return;
    ordering_create(stage);
    add_stateful_stage(p, &stage->ordering->buffer);
    add_stateful_stage(p, &stage->ordering->clocks);
}

static void list_alarms(struct pipeline *p)
{
    p->alarms.stages = mem_zalloc_array(p->scheduler.stages_count + 1, sizeof(struct stage *));
    for (uint32_t i = 0; i < p->scheduler.stages_count; i++)
        if (p->scheduler.stages[i]->class == &alarm_class) p->alarms.stages[p->alarms.count++] = p->scheduler.stages[i];
    alarm_request_match(p);
}

static void open_stages(struct pipeline *p)
{
    const struct program *program = p->program;
    p->scheduler.due_ms = STORE_NEVER;
    p->stages.by_stream = mem_zalloc_array(program->streams_count + 1, sizeof *p->stages.by_stream);
    for (uint32_t s = 0; s < program->streams_count; s++) {
        uint32_t count = program->streams[s].operators_count;
        p->stages.by_stream[s] = mem_zalloc_array(count + 1, sizeof **p->stages.by_stream);
        for (uint32_t i = 0; i < count; i++) open_stage(p, &p->stages.by_stream[s][i], s, i);
    }
    p->stages.emits = mem_zalloc_array(program->emits_count + 1, sizeof *p->stages.emits);
    for (uint32_t i = 0; i < program->emits_count; i++) p->stages.emits[i] = build_create(program, &program->emits[i]);
    scheduler_open(p);
    list_alarms(p);
}

static void close_stage(struct stage *stage)
{
    build_free(stage->build);
    key_topic_free(stage->key_topic);
    bytes_buffer_free(&stage->key);
    if (stage->class == NULL) return;
    store_free(&stage->store);
    schema_free(&stage->schema);
    if (stage->class->close != NULL) stage->class->close(stage);
    if (stage->ordering == NULL) return;
    store_free(&stage->ordering->buffer.store);
    store_free(&stage->ordering->clocks.store);
    schema_free(&stage->ordering->buffer.schema);
    schema_free(&stage->ordering->clocks.schema);
    free(stage->ordering);
}

static void close_stages(struct pipeline *p)
{
    for (uint32_t s = 0; p->stages.by_stream != NULL && s < p->program->streams_count; s++) {
        for (uint32_t i = 0; p->stages.by_stream[s] != NULL && i < p->program->streams[s].operators_count; i++)
            close_stage(&p->stages.by_stream[s][i]);
        free(p->stages.by_stream[s]);
    }
    free(p->stages.by_stream);
    free(p->stages.stateful);
    free(p->alarms.stages);
    for (uint32_t i = 0; p->stages.emits != NULL && i < p->program->emits_count; i++) build_free(p->stages.emits[i]);
    free(p->stages.emits);
    scheduler_close(p);
    free(p->event_time);
}

static void add_paths(struct pipeline *p)
{
    p->scanner.value_indexes = mem_zalloc_array(p->program->paths_count + 1, sizeof *p->scanner.value_indexes);
    for (uint32_t i = 0; i < p->program->paths_count; i++) {
        const struct program_path *path = &p->program->paths[i];
        uint32_t index = path->field;
        for (uint32_t s = 1; s < path->segments_count; s++)
            index = scan_keys_add(p->scanner.keys, index, path->segments[s]);
        p->scanner.value_indexes[i] = index;
    }
}

/* Registers the fields whose presence decides how an envelope is read. */
static void add_envelope_fields(struct pipeline *p)
{
    for (uint32_t s = 0; s < p->program->streams_count; s++)
        for (uint32_t i = 0; i < p->program->streams[s].inputs_count; i++) {
            const struct program_message_reads *reads = &p->program->streams[s].inputs[i].reads;
            for (uint32_t f = 0; f < reads->fields_count; f++)
                scan_keys_add(p->scanner.keys, SCAN_TOP_LEVEL, reads->fields[f]);
            p->scanner.reads_data |= reads->has_data;
        }
    if (p->scanner.reads_data) scan_keys_add(p->scanner.keys, SCAN_TOP_LEVEL, TEXT("data"));
}

/* Registers the fields that the scanner extracts. These are the fields that the program reads, plus the partition
 * key. */
static void create_keys(struct pipeline *p)
{
    const struct program *program = p->program;
    struct text key = text_of(p->options.partition_key == NULL ? "" : p->options.partition_key);
    bool is_topic = partition_parse_topic(key, &p->partition.level);
    (void)text_cut(key, '.', &key, &p->partition.path);
    struct text *names = mem_zalloc_array(program->fields_count + 1, sizeof *names);
    uint32_t at = 0;
    for (uint32_t i = 0; i < program->fields_count; i++) names[i] = program->fields[i];
    while (at < program->fields_count && !text_equal(names[at], key)) at++;
    names[at] = key;
    p->partition.field = is_topic ? PROGRAM_NONE : at;
    bool has_key = p->options.partition_key != NULL && !is_topic;
    p->scanner.keys = scan_keys_create(names, program->fields_count + (has_key && at == program->fields_count));
    add_paths(p);
    add_envelope_fields(p);
    p->scanner.values = mem_zalloc_array(scan_keys_count(p->scanner.keys) + 1, sizeof *p->scanner.values);
    free(names);
}

int pipeline_create(struct pipeline **out, const struct program *program, const struct pipeline_options *options,
                    struct diag_list *why)
{
    struct pipeline *p = mem_zalloc(sizeof *p);
    p->program = program;
    p->options = *options;
    p->budget.limit_bytes = options->state_budget_bytes == 0 ? LIMIT_STATE_BYTES_DEFAULT : options->state_budget_bytes;
    if (p->options.log_lines_per_s_max == 0) p->options.log_lines_per_s_max = LIMIT_LOG_LINES_PER_S;
    p->partition.is_active = options->replicas > 1;
    vm_init(&p->vm, program);
    p->vm.topic = &p->matched.topic;
    if (!load_globals(p, why)) {
        pipeline_free(p);
        return ERR_INVALID;
    }
    p->vm.work.faults = 0;
    /* Set after the globals are evaluated, because no callback may run before *out is set. */
    p->vm.on_print = stream_print_values;
    p->vm.on_emit = stream_emit;
    p->vm.self = p;
    p->predicates = predicate_set_create(&p->vm);
    create_keys(p);
    p->scanner.cache = mem_zalloc(stream_cache_bytes(program));
    routes_open(p);
    event_time_open(p);
    open_stages(p);
    tables_open(p);
    state_open(p);
    stats_open(p);
    rule_metrics_open(p);
    p->input.original = (struct event){.kind = EVENT_ORIGINAL,
                                       .values = p->scanner.values,
                                       .value_indexes = p->scanner.value_indexes,
                                       .cache = p->scanner.cache};
    *out = p;
    return 0;
}

struct pipeline *pipeline_create_like(const struct pipeline *like)
{
    OWNED(diag_list) why = {0};
    struct pipeline *p;
    INVARIANT(pipeline_create(&p, like->program, &like->options, &why) == 0);
    routes_copy(p, like);
    return p;
}

void pipeline_free(struct pipeline *p)
{
    if (p == NULL) return;
    formats_close(p);
    routes_close(p);
    tables_close(p);
    rule_metrics_close(p);
    close_stages(p);
    vm_free(&p->vm);
    predicate_set_free(p->predicates);
    scan_keys_free(p->scanner.keys);
    prefetch_free(&p->prefetch);
    text_builder_free(&p->snapshots.collided_streams);
    stats_close(p);
    free(p->scanner.value_indexes);
    free(p->scanner.values);
    free(p->scanner.cache);
    bytes_buffer_free(&p->input.elements);
    text_builder_free(&p->input.merged);
    output_writer_free(&p->output);
    text_builder_free(&p->retained_topic);
    bytes_buffer_free(&p->retained_key);
    text_builder_free(&p->failure);
    free(p);
}

void pipeline_set_legacy(struct pipeline *p, bool is_legacy)
{
    if (p->is_legacy == is_legacy) return;
    p->is_legacy = p->vm.is_legacy = is_legacy;
    p->input.last_type_route = NULL;
    p->watermark.settles = !is_legacy && p->program->settles && p->watermark.lateness_ms > 0;
    p->watermark.follows_wall = true;
    tables_index_files(p);
}
