/* Walks the stores of a pipeline and decodes their keys. See inspect.h. */
#include "common/base/mem.h"
#include "common/engine/diagnose/cell_view.h"
#include "common/engine/time/ordering.h"

/* Work is measured in evaluation steps. One call of inspect_entries() takes about a millisecond. */
#define STEPS_PER_CALL 100000u
#define STEPS_PER_KEY 25u
#define STEPS_PER_ENTRY 1000u
#define COMPONENTS_MAX LIMIT_VPL_ITEMS_MAX

/* ---- Keys ---- */

static bool has_text(struct work *work, struct value value, const char *wanted)
{
    if (value.kind == VALUE_STRING) return text_is(value_text(value), wanted);
    text_builder_clear(&work->text);
    return value_append_text(&work->text, value, strlen(wanted) + 2) && text_is(text_builder_view(&work->text), wanted);
}

static bool key_matches(struct work *work, struct value key, const char *wanted)
{
    uint32_t count = 0;
    const struct value *items = key.kind == VALUE_ARRAY ? value_items(work, key, &count) : NULL;
    for (uint32_t i = 0; i < count; i++)
        if (has_text(work, items[i], wanted)) return true;
    return has_text(work, key, wanted);
}

void inspect_put_key(struct json_writer *w, struct key key)
{
    OWNED(work) scratch = {.stream = WORK_NO_STREAM, .steps_left = UINT64_MAX};
    cell_view_put_value(w, key_value(&scratch, key));
}

bool inspect_key_matches(struct key key, const char *wanted)
{
    OWNED(work) scratch = {.stream = WORK_NO_STREAM, .steps_left = UINT64_MAX};
    return key_matches(&scratch, key_value(&scratch, key), wanted);
}

/* Decodes up to `count_max` components. Several components become an array. */
static struct value read_components(struct work *work, struct key key, uint32_t count_max)
{
    struct bytes in = bytes_of(key.data, key.length);
    struct value *items = work_alloc_uncharged(work, (count_max + 1) * sizeof *items);
    uint32_t count = 0;
    while (items != NULL && count < count_max && key_read_component(&in, &items[count])) count++;
    return count == 0 ? value_null() : count == 1 ? items[0] : value_array(items, count);
}

static struct value decode_key(struct pipeline *p, const struct stage *stage, const struct cell *cell)
{
    const struct program_operator *op = stage->op;
    struct work *work = &p->vm.work;
    bool is_waiting = stage->owner != NULL;
    struct key key = is_waiting ? ordering_key(p, cell) : cell_key(&stage->store, cell);
    if (op->kind == OPERATOR_LOOKUP) return read_components(work, key, op->lookup->fields_count);
    if (op->kind == OPERATOR_JOIN) return read_components(work, key, op->join->keys_count);
    if (op->kind == OPERATOR_MATCH && op->match->has_step_keys)
        return read_components(work, key_without_prefix(key),
                               key.length < COMPONENTS_MAX ? key.length : COMPONENTS_MAX);
    if (op->kind == OPERATOR_MATCH && op->code.count == 0 && op->match->key_count > 1)
        return read_components(work, key, op->match->key_count);
    if (program_has_key_prefix(op) && !is_waiting) key = key_without_prefix(key);
    if (stage->class == &window_class) key = window_result_key(stage, cell);
    return key_value(work, key);
}

/* ---- Operators ---- */

/* Returns the selected stages, followed by NULL. The caller frees the array. */
static struct stage **select_stages(struct pipeline *p, const struct inspect_query *query)
{
    struct stage **stages = mem_zalloc_array(p->stages.stateful_count + p->tables.count + 1, sizeof(void *)),
                 **end = stages;
    for (uint32_t s = 0; s < p->program->streams_count; s++) {
        if (query->stream != NULL && !text_is(p->program->streams[s].name, query->stream)) continue;
        for (uint32_t i = 0; i < p->program->streams[s].operators_count; i++) {
            struct stage *stage = &p->stages.by_stream[s][i];
            bool is_file = stage->class == NULL && stage->store.count > 0;
            if (query->skips_replicated && (is_file || stage_is_replicated(stage))) continue;
            if (stage->ordering != NULL) *end++ = &stage->ordering->buffer;
            if (stage->class != NULL || is_file) *end++ = stage;
        }
    }
    return stages;
}

static void put_operator(const struct pipeline *p, const struct stage *stage, struct json_writer *w)
{
    json_field_text(w, "stream", p->program->streams[stage->stream].name);
    json_field_cstr(w, "operator", stage->owner != NULL ? "reorder_buffer" : stage->op->display_name);
    json_field_u64(w, "position", stage->index + 1);
    json_field_u64(w, "line", stage->op->span.line);
}

static bool is_table(const struct stage *stage)
{
    return stage->owner == NULL && stage->op->kind == OPERATOR_LOOKUP;
}

void inspect_operators(struct pipeline *p, const struct inspect_query *query, struct json_writer *w)
{
    struct stage **stages = select_stages(p, query);
    json_begin_array(w);
    for (struct stage **stage = stages; *stage != NULL; stage++) {
        json_begin_object(w);
        put_operator(p, *stage, w);
        json_field_u64(w, "keys", is_table(*stage) ? table_rows_count(*stage) : (*stage)->store.count);
        json_end_object(w);
    }
    json_end_array(w);
    free((void *)stages);
}

/* ---- Entries ---- */

/* Unlike stage_select(), this does not mark the cell or the downstream operators. */
static bool is_incomplete(const struct cell_view *view)
{
    const struct losses *losses = view->stage->store.losses;
    return losses != NULL && (view->cell->renewals_left > 0 ||
                              view->p->vm.now_ms <= clock_later(view->cell->incomplete_until_ms, losses->all_until_ms));
}

static void put_entry(struct cell_view view, struct value key)
{
    static const struct text_builder no_topic;
    const struct operator_class *class = is_table(view.stage) ? &lookup_class : view.stage->class;
    size_t length = view.w->out->length;
    struct key_topic *topic = view.stage->key_topic;
    view.p->vm.topic = topic == NULL ? &no_topic : key_topic_build(topic, cell_key(&view.stage->store, view.cell));
    json_begin_object(view.w);
    json_field_u64(view.w, "replica", view.p->options.replica);
    put_operator(view.p, view.stage, view.w);
    cell_view_value(&view, "key", key);
    cell_view_time(&view, "due", view.cell->due_ms);
    json_field_bool(view.w, "incomplete", is_incomplete(&view));
    json_field_array(view.w, "rows");
    if (view.stage->owner != NULL)
        cell_view_event_row(&view, view.cell->head);
    else if (class->inspect != NULL)
        class->inspect(&view);
    json_end_array(view.w);
    json_field_u64(view.w, "rows_total", view.rows_shown + view.rows_omitted);
    json_end_object(view.w);
    work_record(&view.p->vm.work, STEPS_PER_ENTRY + view.w->out->length - length);
}

/* The high half of the position is an index into `stages`, and the low half is a cell index. */
static enum inspect_progress walk(struct pipeline *p, struct stage *const *stages, struct inspect_query *query,
                                  struct json_writer *w)
{
    struct work *work = &p->vm.work;
    for (uint64_t s = 0; stages[s] != NULL; s++) {
        if (s != query->position >> 32) continue;
        for (; (uint32_t)query->position < stages[s]->store.cells_used; query->position++) {
            struct cell *cell = stages[s]->store.cells[(uint32_t)query->position];
            if (work_steps_spent(work) > STEPS_PER_CALL) return INSPECT_YIELDED;
            work_record(work, cell == NULL ? 1 : STEPS_PER_KEY);
            /* The empty key of a table only marks it as loaded. */
            if (cell == NULL || (is_table(stages[s]) && cell->key_length == 0)) continue;
            work_begin(work);
            struct value key = decode_key(p, stages[s], cell);
            if (query->key != NULL && !key_matches(work, key, query->key)) continue;
            if (query->limit == 0 || w->out->length > INSPECT_PAGE_BYTES) return INSPECT_PAGE_FULL;
            query->limit--;
            put_entry((struct cell_view){.p = p, .stage = stages[s], .cell = cell, .w = w}, key);
        }
        query->position = (s + 1) << 32;
    }
    return INSPECT_DONE;
}

enum inspect_progress inspect_entries(struct pipeline *p, struct inspect_query *query, uint64_t now_ms,
                                      struct json_writer *w)
{
    struct vm live = p->vm;
    struct stage **stages = select_stages(p, query);
    p->vm.work = (struct work){.stream = WORK_NO_STREAM};
    p->vm.now_ms = clock_later(p->scheduler.clock_ms, p->event_time == NULL ? (int64_t)now_ms : p->scheduler.clock_ms);
    p->vm.on_print = NULL;
    enum inspect_progress progress = walk(p, stages, query, w);
    work_free(&p->vm.work);
    p->vm.work = live.work;
    p->vm.now_ms = live.now_ms;
    p->vm.on_print = live.on_print;
    p->vm.topic = live.topic;
    p->vm.event = live.event;
    p->vm.given = live.given;
    free((void *)stages);
    return progress;
}

/* ---- Outputs ---- */

/* Unlike event_fields(), this does not decode the other fields of a message. */
static struct value find_field(struct work *work, const struct event *event, struct text name)
{
    if (event->kind != EVENT_BUILT) {
        struct scan_value found = scan_member(event->scan.body, name);
        return found.kind == SCAN_MISSING ? value_null() : value_of_scan(work, &found);
    }
    for (uint32_t i = 0; i < event->fields_count; i++)
        if (text_equal(event->fields[i].key, name)) return event->fields[i].value;
    return value_null();
}

struct key inspect_output_key(const struct pipeline_output *output)
{
    const struct output_context *context = output->event;
    if (context == NULL) return (struct key){0};
    struct pipeline *p = context->p;
    if (key_is_set(p->current.key) || p->options.partition_key == NULL) return p->current.key;
    uint64_t steps_left = work_suspend(&p->vm.work);
    struct value field = find_field(&p->vm.work, context->event, text_of(p->options.partition_key));
    bool is_key = field.kind != VALUE_NULL && field.kind != VALUE_ARRAY;
    struct key key = is_key ? key_of(&p->vm.work, &p->output.key, field) : (struct key){0};
    work_resume(&p->vm.work, steps_left);
    return key;
}

struct text inspect_output_json(const struct pipeline_output *output, struct text_builder *scratch)
{
    const struct output_context *context = output->event;
    if (context != NULL && context->event->kind != EVENT_BUILT) return context->event->scan.body;
    if (output->has_event_payload) return text_slice((const char *)output->payload.data, output->payload.length);
    text_builder_clear(scratch);
    pipeline_output_fields(output, scratch);
    return text_builder_view(scratch);
}

bool inspect_output_is_timed(const struct pipeline_output *output)
{
    return output->event != NULL && ((const struct output_context *)output->event)->p->scheduler.timers_firing > 0;
}
