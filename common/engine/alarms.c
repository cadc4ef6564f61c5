/* Lists, renders, removes and restores the alarms of a pipeline. */
#include "common/engine/alarms.h"

#include "common/base/mem.h"
#include "common/engine/operators/alarm.h"
#include "common/vpl/program/program_alarm.h"

/* Work is measured in evaluation steps. */
#define STEPS_PER_CALL 100000u
#define STEPS_PER_CELL 5u
#define STEPS_PER_ALARM 200u
#define RECORD_KEY_BYTES_MAX 32768u /* Limits the memory of the recent outputs. */

/* ---- Reading ---- */
struct reader {
    struct pipeline *p;
    const bool *is_selected; /* Indexed by stream. NULL selects all alarms. */
    void (*read)(struct reader *reader);
    struct stage *stage;
    struct cell *cell;
    alarms_view_fn visit; /* For alarms_list(). */
    void *self;
    struct text_builder key;
    const struct stage *sink; /* For alarms_render(). */
    bool is_single; /* For alarms_visit(). */
};

static bool is_active(const struct stage *stage, struct cell *cell)
{
    return cell != NULL && alarm_state_of(stage, cell)->is_active;
}

static uint32_t steps_of(const struct stage *stage, struct cell *cell)
{
    return is_active(stage, cell) ? STEPS_PER_ALARM + cell->head[RETAINED_EVENT_TEXT].length / 4 : STEPS_PER_CELL;
}

/* The high half of the position is an index into p->alarms.stages, and the low half is a cell index. */
static bool walk(struct reader *reader, uint64_t *position)
{
    struct work *work = &reader->p->vm.work;
    for (uint64_t s = *position >> 32; s < reader->p->alarms.count; *position = ++s << 32) {
        struct stage *stage = reader->stage = reader->p->alarms.stages[s];
        if (reader->is_selected != NULL && !reader->is_selected[stage->stream]) continue;
        for (; (uint32_t)*position < stage->store.cells_used; (*position)++) {
            if (work_steps_spent(work) > STEPS_PER_CALL) return false;
            reader->cell = stage->store.cells[(uint32_t)*position];
            work_record(work, steps_of(stage, reader->cell));
            if (!is_active(stage, reader->cell)) continue;
            work_begin(work);
            reader->read(reader);
            work_batch_end(work);
            if (reader->is_single) return true;
        }
    }
    return true;
}

/* Evaluates with a temporary arena and budget, because the real ones are part of the state. */
static bool read_alarms(struct reader *reader, uint64_t *position)
{
    struct pipeline *p = reader->p;
    struct vm live = p->vm;
    p->vm.work = (struct work){.stream = WORK_NO_STREAM,
                               .budgets = mem_zalloc_array(p->program->streams_count + 1, sizeof(struct work_budget))};
    p->vm.on_print = NULL;
    bool is_done = walk(reader, position);
    work_free(&p->vm.work);
    text_builder_free(&reader->key);
    live.stack = p->vm.stack;
    live.stack_size = p->vm.stack_size;
    p->vm = live;
    return is_done;
}

static struct text write_key(struct work *work, struct key key, struct text_builder *out)
{
    text_builder_clear(out);
    (void)value_append_json(out, key_value(work, key),
                            (struct value_text_limits){.depth = VALUE_DEPTH_MAX, .length = SIZE_MAX});
    return text_builder_view(out);
}

static void view_alarm(struct reader *reader)
{
    struct cell *cell = reader->cell;
    (void)write_key(&reader->p->vm.work, cell_key(&reader->stage->store, cell), &reader->key);
    reader->visit(reader->self,
                  &(struct alarm_view){.stream = reader->stage->op->type,
                                       .line = reader->stage->op->line,
                                       .key = text_builder_view(&reader->key),
                                       .since_ms = alarm_state_of(reader->stage, cell)->since_ms,
                                       .event_ms = alarm_has_event(cell) ? cell->head[RETAINED_EVENT_TIME].integer
                                                                         : ALARMS_NO_EVENT,
                                       .is_clearing = alarm_is_clearing(reader->stage, cell),
                                       .handle = reader});
}

bool alarms_list(struct pipeline *p, uint64_t *position, alarms_view_fn visit, void *self)
{
    return read_alarms(&(struct reader){.p = p, .read = view_alarm, .visit = visit, .self = self}, position);
}

bool alarms_get_notes(struct pipeline *p, uint32_t alarm, struct alarm_notes *out)
{
    if (alarm >= p->alarms.count) return false;
    const struct stage *stage = p->alarms.stages[alarm];
    struct alarm_context *context = stage->context;
    if (context->notes_count < stage->store.cells_used) {
        free(context->notes);
        context->notes_count = stage->store.cells_capacity;
        context->notes = mem_zalloc_array(context->notes_count, sizeof *context->notes);
    }
    *out = (struct alarm_notes){stage->op->type, context->notes, stage->store.cells_used};
    return true;
}

uint32_t alarms_visit(struct pipeline *p, uint32_t alarm, uint32_t note, alarms_view_fn visit, void *self)
{
    const struct stage *stage = p->alarms.stages[alarm];
    if (is_active(stage, stage->store.cells[note]))
        (void)read_alarms(&(struct reader){.p = p, .read = view_alarm, .visit = visit, .self = self, .is_single = true},
                          &(uint64_t){(uint64_t)alarm << 32 | note});
    return steps_of(stage, stage->store.cells[note]);
}

void alarms_list_blind(const struct pipeline *p, alarms_view_fn visit, void *self)
{
    OWNED(text_builder) json = {0};
    struct work work = {.stream = WORK_NO_STREAM};
    for (struct stage **stage = p->alarms.stages; stage < p->alarms.stages + p->alarms.count; stage++) {
        const struct blind_keys *blind = &((const struct alarm_context *)(*stage)->context)->blind;
        for (uint32_t i = 0; i < blind->count; i++) {
            struct key key;
            struct alarm_view view = {
                .stream = (*stage)->op->type, .line = (*stage)->op->line, .key = TEXT("\"(too large to show)\"")};
            work_begin(&work);
            if (blind_key_get(&blind->items[i], &key)) view.key = write_key(&work, key, &json);
            visit(self, &view);
            work_batch_end(&work);
        }
    }
    work_free(&work);
}

static void append_labels(struct work *work, const struct cell *cell, struct text_builder *out)
{
    struct value labels = retained_get(&cell->head[ALARM_LABELS], work);
    (void)value_append_json(out, labels.kind == VALUE_MAP ? labels : value_map(NULL, 0),
                            (struct value_text_limits){.depth = VALUE_DEPTH_MAX, .length = SIZE_MAX});
}

void alarm_view_labels(const struct alarm_view *view, struct text_builder *out)
{
    const struct reader *reader = view->handle;
    append_labels(&reader->p->vm.work, reader->cell, out);
}

void alarm_view_conditions(const struct alarm_view *view, bool has_values, struct json_writer *w)
{
    const struct reader *reader = view->handle;
    const struct program_alarm *alarm = reader->stage->op->alarm;
    const struct vm_held *values = has_values ? alarm_terms_read(reader->p, reader->stage, reader->cell) : NULL;
    json_field_array(w, "conditions");
    for (uint32_t i = 0; i < alarm->conditions_count; i++) {
        json_begin_object(w);
        json_field_text(w, "name", alarm->conditions[i].name);
        json_field_text(w, "expression", alarm->conditions[i].text);
        if (has_values) {
            json_put_key(w, "values");
            alarm_terms_write(alarm, alarm_has_event(reader->cell) ? alarm->conditions[i].terms : 0, values, w);
        }
        json_end_object(w);
    }
    json_end_array(w);
}

bool alarm_view_event(const struct alarm_view *view, size_t bytes_max, struct text_builder *out)
{
    const struct reader *reader = view->handle;
    const struct retained *values = reader->cell->head;
    OWNED(text_builder) json = {0};
    struct event event;
    if (!alarm_has_event(reader->cell) || !retained_event_get(reader->p, values, &event) ||
        !event_append_fields(&reader->p->vm.work, &event, &json) || json.length > bytes_max)
        return false;
    text_append(out, text_builder_view(&json));
    return true;
}

struct text alarm_view_topic(const struct alarm_view *view)
{
    const struct reader *reader = view->handle;
    struct text topic = TEXT("");
    if (alarm_has_event(reader->cell))
        (void)text_cut(retained_text(&reader->cell->head[RETAINED_EVENT_TOPIC]), '\0', &topic, &(struct text){0});
    return topic;
}

static void publish(struct pipeline *p, struct stage *stage, struct key key, const struct event *event)
{
    const struct stage *sink = ((const struct alarm_context *)stage->context)->output->self;
    p->vm.work.stream = sink->stream;
    p->current.key = sink->stream == stage->stream ? key : (struct key){0};
    stream_publish(p, &p->stages.by_stream[sink->stream][sink->index], event);
}

static void render_alarm(struct reader *reader)
{
    struct pipeline *p = reader->p;
    int64_t time_ms = clock_later(p->vm.now_ms, alarm_state_of(reader->stage, reader->cell)->announced_ms);
    alarm_output_run(p, reader->stage,
                     &(struct alarm_output){reader->cell, ALARM_REPEATED, time_ms, publish, reader->sink});
}

bool alarms_render(struct pipeline *p, uint32_t stream, uint32_t at, uint64_t now_ms, uint64_t *position,
                   pipeline_output_fn on_output, void *self)
{
    bool is_source[LIMIT_VPL_STREAMS_MAX] = {0};
    struct reader reader = {
        .p = p, .is_selected = is_source, .read = render_alarm, .sink = &p->stages.by_stream[stream][at]};
    struct pipeline_options options = p->options;
    struct pipeline_counters counters = p->counters;
    struct encoding encoding = p->output.encoding;
    int64_t live_ms = p->vm.now_ms;
    (void)program_alarms_before(p->program, stream, at, is_source);
    p->options.on_output = on_output;
    p->options.on_invalid_output = NULL;
    p->options.self = self;
    p->output.encoding = (struct encoding){0};
    p->vm.now_ms = clock_later(p->scheduler.clock_ms, p->event_time == NULL ? (int64_t)now_ms : 0);
    bool is_done = read_alarms(&reader, position);
    encoding_free(&p->output.encoding);
    p->vm.now_ms = live_ms;
    p->output.encoding = encoding;
    p->counters = counters;
    p->options = options;
    return is_done;
}

/* ---- Observing ---- */
void alarms_observe(struct pipeline *p, alarms_change_fn on_change, void *self)
{
    for (uint32_t i = 0; i < p->alarms.count; i++) {
        struct alarm_context *context = p->alarms.stages[i]->context;
        context->on_change = on_change;
        context->observer = self;
    }
}

bool alarms_take_transition(const struct pipeline_output *output, struct text_builder *memory, struct alarm_record *out)
{
    const struct output_context *context = output->event;
    if (LIKELY(context == NULL || context->p->alarms.announcing == NULL)) return false;
    struct work *work = &context->p->vm.work;
    const struct stage *stage = context->p->alarms.announcing;
    const struct alarm_output *announced = ((const struct alarm_context *)stage->context)->output;
    struct key key = cell_key(&stage->store, announced->cell);
    context->p->alarms.announcing = NULL;
    uint64_t steps_left = work_suspend(work);
    text_builder_clear(memory);
    if (key.length > RECORD_KEY_BYTES_MAX)
        text_append_cstr(memory, "\"(too large to show)\"");
    else
        (void)write_key(work, key, memory);
    size_t labels_at = memory->length;
    append_labels(work, announced->cell, memory);
    size_t stream_at = memory->length;
    text_append(memory, stage->op->type);
    work_resume(work, steps_left);
    *out = (struct alarm_record){.stream = text_slice(memory->data + stream_at, stage->op->type.length),
                                 .key = text_slice(memory->data, labels_at),
                                 .labels = text_slice(memory->data + labels_at, stream_at - labels_at),
                                 .transition = alarm_transition_names[announced->transition],
                                 .line = stage->op->line,
                                 .time_ms = announced->time_ms};
    return true;
}

/* ---- Removing ---- */
static void advance(struct pipeline *p, uint64_t now_ms)
{
    pipeline_advance(p, now_ms);
    while (!pipeline_catch_up(p, now_ms)) continue;
}

/* Returns 1 if the key was active. */
static uint64_t remove_cell(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    bool was_active = alarm_state_of(stage, cell)->is_active;
    alarm_remove(p, stage, cell);
    alarm_request_match(p);
    return was_active;
}

/* `wanted` is JSON, or else a string without its quotes. */
static struct cell *find_key(struct pipeline *p, struct stage *stage, struct text wanted)
{
    OWNED(text_builder) json = {0};
    for (uint32_t i = 0; i < stage->store.cells_used; i++) {
        if (stage->store.cells[i] == NULL) continue;
        (void)write_key(&p->vm.work, cell_key(&stage->store, stage->store.cells[i]), &json);
        if (p->vm.work.bytes_used > WORK_RECLAIM_BYTES) work_batch_end(&p->vm.work);
        if (text_equal(text_builder_view(&json), wanted)) return stage->store.cells[i];
    }
    struct scan_value parsed;
    struct cell *cell = NULL;
    if (scan_document(wanted, &parsed) == SCAN_OK) /* Finds the other spellings of the key. */
        cell = store_peek(&stage->store, key_of(&p->vm.work, &stage->key, value_of_scan(&p->vm.work, &parsed)));
    return cell != NULL ? cell : store_peek(&stage->store, key_of(&p->vm.work, &stage->key, value_string(wanted)));
}

uint64_t alarms_remove_key(struct pipeline *p, struct text stream, struct text key, uint64_t now_ms)
{
    advance(p, now_ms);
    for (struct stage **stage = p->alarms.stages; stage < p->alarms.stages + p->alarms.count; stage++) {
        if (!text_equal((*stage)->op->type, stream)) continue;
        uint64_t steps_left = work_suspend(&p->vm.work);
        struct cell *cell = find_key(p, *stage, key);
        work_resume(&p->vm.work, steps_left);
        return cell == NULL ? 0 : remove_cell(p, *stage, cell);
    }
    return 0;
}

static bool is_continued(struct pipeline *after, struct stage *successor, const struct stage *stage, struct cell *cell)
{
    if (successor == NULL) return false;
    uint64_t steps_left = work_suspend(&after->vm.work);
    bool is_kept =
        alarm_expects(after, successor, cell_key(&stage->store, cell), alarm_state_of(stage, cell)->is_unseen, false);
    work_resume(&after->vm.work, steps_left);
    work_batch_end(&after->vm.work);
    return is_kept;
}

/* The cells are visited in the order of their creation, which a snapshot preserves. `successor` may be NULL. */
static uint64_t remove_cells(struct pipeline *p, struct stage *stage, struct pipeline *after, struct stage *successor)
{
    if (successor != NULL && stage->op->alarm->form != PROGRAM_ALARM_ABSENCE) return 0;
    struct cell **cells = store_cells_by_age(&stage->store);
    uint64_t removed = 0;
    for (struct cell **cell = cells; *cell != NULL; cell++)
        if (!is_continued(after, successor, stage, *cell)) removed += remove_cell(p, stage, *cell);
    free(cells);
    return removed;
}

/* Returns the stage of `after` that continues the state of `stage`, or NULL. */
static struct stage *successor_of(struct pipeline *after, const struct state_change *changes, const struct stage *stage)
{
    for (uint32_t i = 0; changes != NULL && i < after->stages.stateful_count; i++) {
        struct stage *other = after->stages.stateful[i];
        if (other->owner == NULL && other->op->identity == changes[stage->op->identity->index].successor) return other;
    }
    return NULL;
}

static bool follows_one_of(const struct pipeline *p, const struct stage *stage, const bool *streams)
{
    bool is_source[LIMIT_VPL_STREAMS_MAX] = {0};
    (void)program_alarms_before(p->program, stage->stream, stage->index, is_source);
    for (uint32_t i = 0; i < p->program->streams_count; i++)
        if (is_source[i] && streams[i]) return true;
    return false;
}

/* A `.delay` that ends together with its alarm would lose the last transitions. */
static void release_delayed(struct pipeline *p, struct pipeline *after, const struct state_change *changes,
                            const bool *has_ended)
{
    for (uint32_t i = 0; i < p->scheduler.stages_count; i++) {
        struct stage *stage = p->scheduler.stages[i];
        if (stage->class == &delay_class && successor_of(after, changes, stage) == NULL &&
            follows_one_of(p, stage, has_ended))
            clock_fire_all(p, stage);
    }
}

uint64_t alarms_remove_edited(struct pipeline *p, struct pipeline *after, bool is_import)
{
    OWNED(arena) arena = {0};
    bool has_ended[LIMIT_VPL_STREAMS_MAX] = {0};
    uint64_t removed = 0;
    if (p->alarms.count == 0) return 0;
    bool has_same_keys =
        after != NULL && (is_import || p->snapshots.partitioning_id == after->snapshots.partitioning_id);
    const struct state_change *changes =
        has_same_keys ? state_manifest_compare(&p->program->manifest, &after->program->manifest, &arena) : NULL;
    for (struct stage **stage = p->alarms.stages; stage < p->alarms.stages + p->alarms.count; stage++) {
        struct stage *successor = successor_of(after, changes, *stage);
        has_ended[(*stage)->stream] = successor == NULL;
        if (successor == NULL || !is_import) removed += remove_cells(p, *stage, after, successor);
    }
    release_delayed(p, after, changes, has_ended);
    return removed;
}

/* ---- Restoring ---- */
/* True if `other` has the same key as an active alarm with the same labels. */
static bool is_active_in(struct work *work, struct stage *other, const struct stage *stage, struct cell *cell)
{
    struct cell *twin = store_peek(&other->store, cell_key(&stage->store, cell));
    if (twin == NULL || !alarm_state_of(other, twin)->is_active) return false;
    uint64_t steps_left = work_suspend(work);
    bool is_same =
        value_equal(work, retained_get(&cell->head[ALARM_LABELS], work), retained_get(&twin->head[ALARM_LABELS], work));
    work_resume(work, steps_left);
    work_batch_end(work);
    return is_same;
}

/* Calls `announce` for the active alarms of `p` that `other` lacks. */
static void announce_difference(struct pipeline *p, struct pipeline *other,
                                void (*announce)(struct pipeline *p, struct stage *stage, struct cell *cell))
{
    bool has_alarm[LIMIT_VPL_STREAMS_MAX] = {0};
    for (uint32_t i = 0; i < p->alarms.count; i++) {
        struct stage *stage = p->alarms.stages[i];
        struct cell **cells = store_cells_by_age(&stage->store);
        has_alarm[stage->stream] = true;
        for (struct cell **cell = cells; *cell != NULL; cell++)
            if (alarm_state_of(stage, *cell)->is_active &&
                !is_active_in(&p->vm.work, other->alarms.stages[i], stage, *cell))
                announce(p, stage, *cell);
        free(cells);
    }
    release_delayed(p, NULL, NULL, has_alarm);
}

void alarms_announce_restore(struct pipeline *p, struct pipeline *restored)
{
    announce_difference(p, restored, alarm_remove);
    announce_difference(restored, p, alarm_raise_again);
}
