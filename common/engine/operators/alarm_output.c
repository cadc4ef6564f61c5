/* Builds the outputs of .alarm from a key's stored event, or from the key alone. */
#include "common/engine/operators/alarm.h"

const char *const alarm_transition_names[] = {
    [ALARM_RAISED] = "raised", [ALARM_REPEATED] = "repeated", [ALARM_CLEARED] = "cleared", [ALARM_REMOVED] = "removed"};

/* ---- The event of a key without a stored event ---- */
/* Returns `map` with the value at the dotted path. A value that is not a map counts as an empty one. */
static struct value with_path(struct work *work, struct value map, struct text path, struct value value)
{
    struct text name, rest;
    uint32_t count = map.kind == VALUE_MAP ? map.count : 0, at = 0;
    struct value_member *members = work_alloc_uncharged(work, (count + 1) * sizeof *members);
    if (members == NULL) return map;
    bool is_nested = text_cut(path, '.', &name, &rest);
    if (count > 0) memcpy(members, value_members(work, map, &count), count * sizeof *members);
    while (at < count && !text_equal(members[at].key, name)) at++;
    if (is_nested) value = with_path(work, at < count ? members[at].value : value_null(), rest, value);
    members[at] = (struct value_member){name, value};
    return value_map(members, count + (at == count));
}

static struct value key_fields(struct work *work, const struct program_alarm *alarm, struct key key)
{
    struct value whole = key_value(work, key), fields = value_null();
    for (uint32_t i = 0; i < alarm->key_fields_count; i++) {
        const struct program_key_field *field = &alarm->key_fields[i];
        struct value v =
            field->component == PROGRAM_NONE ? whole : value_index(work, whole, value_int(field->component));
        fields = with_path(work, fields, field->path, v);
    }
    return fields;
}

static void deliver_key(struct pipeline *p, struct stage *stage, struct key key, retained_event_fn deliver)
{
    static const struct text_builder no_topic;
    const struct text_builder *topic = p->vm.topic;
    const struct metadata *metadata = p->vm.metadata;
    struct value fields = key_fields(&p->vm.work, stage->op->alarm, key);
    struct event event;
    event_init(&event, stage->op->type, p->vm.now_ms);
    if (fields.kind == VALUE_MAP) event.fields = value_members(&p->vm.work, fields, &event.fields_count);
    p->vm.topic = stage->key_topic == NULL ? &no_topic : key_topic_build(stage->key_topic, key);
    p->vm.metadata = stage->key_topic == NULL ? NULL : key_topic_metadata(stage->key_topic, key);
    deliver(p, stage, key, &event);
    p->vm.topic = topic;
    p->vm.metadata = metadata;
}

/* ---- Labels ---- */
static struct value bounded_label(struct work *work, struct value v)
{
    if (v.kind == VALUE_ARRAY || v.kind == VALUE_MAP) {
        text_builder_clear(&work->text);
        (void)value_append_text(&work->text, v, LIMIT_ALARM_LABEL_BYTES_MAX);
        return value_string_copy(work, text_prefix(text_builder_view(&work->text), LIMIT_ALARM_LABEL_BYTES_MAX));
    }
    return v.kind == VALUE_STRING ? value_string(text_prefix(value_text(v), LIMIT_ALARM_LABEL_BYTES_MAX)) : v;
}

static void store_labels(struct pipeline *p, struct stage *stage, struct cell *cell, const struct event *event)
{
    struct value_member labels[LIMIT_TAP_LABELS_MAX];
    uint32_t count = 0;
    if (stage->op->items_count == 0) return;
    for (const struct program_item *item = stage->op->items; item < stage->op->items + stage->op->items_count; item++) {
        struct value v = stage_read(p, event, &item->code, item->path);
        if (!value_is_null(v)) labels[count++] = (struct value_member){item->name, bounded_label(&p->vm.work, v)};
    }
    uint64_t steps_left = work_suspend(&p->vm.work);
    retained_set(&stage->store.pool, &cell->head[ALARM_LABELS], &p->vm.work, value_map(labels, count));
    work_resume(&p->vm.work, steps_left);
}

/* ---- Outputs ---- */
/* Returns false if neither the table nor the cell has the key's expected row. */
static bool find_expected_row(struct pipeline *p, struct stage *stage, const struct cell *cell,
                              struct event_lookup_result *out)
{
    struct work *work = &p->vm.work;
    struct value last = retained_get(&cell->head[ALARM_LAST_ROW], work);
    const struct cell *row = lookup_find_expected(p, &stage[-1], cell_key(&stage->store, cell));
    if (row != NULL) lookup_read_row(p, &stage[-1], row, out);
    if (row != NULL || last.kind != VALUE_ARRAY) return row != NULL;
    out->row = value_index(work, last, value_int(0));
    out->has_parts = value_is_true(value_index(work, last, value_int(1)));
    return true;
}

/* Writes at most PROGRAM_ALARM_FIELDS + 1 fields and returns the end. In a match or joined event, a missing field would
 * be searched in the parts, so such an event also gets `timestamp` and the fields that are null. */
static struct value_member *add_alarm_fields(struct pipeline *p, const struct stage *stage,
                                             const struct alarm_output *output, bool has_parts,
                                             struct value_member *next)
{
    const struct alarm_state *state = alarm_state_of(stage, output->cell);
    const struct value values[PROGRAM_ALARM_FIELDS] = {
        [PROGRAM_ALARM_NAME] = value_string(stage->op->type),
        [PROGRAM_ALARM_KEY] = key_value(&p->vm.work, cell_key(&stage->store, output->cell)),
        [PROGRAM_ALARM_TRANSITION] = value_string(text_of(alarm_transition_names[output->transition])),
        [PROGRAM_ALARM_ACTIVE] = value_bool(state->is_active),
        [PROGRAM_ALARM_SINCE] = value_timestamp(state->since_ms),
        [PROGRAM_ALARM_LABELS] = retained_get(&output->cell->head[ALARM_LABELS], &p->vm.work)};
    for (uint32_t i = 0; i < PROGRAM_ALARM_FIELDS; i++)
        if (has_parts || !value_is_null(values[i])) *next++ = (struct value_member){program_alarm_fields[i], values[i]};
    if (has_parts) *next++ = (struct value_member){TEXT("timestamp"), value_timestamp(output->time_ms)};
    return next;
}

/* Returns false if the memory budget is exhausted. */
static bool build_output(struct pipeline *p, const struct stage *stage, const struct alarm_output *output,
                         const struct event *stored, struct event *out)
{
    uint32_t count;
    const struct value_member *fields = event_fields(&p->vm.work, stored, &count);
    struct value_member *copies =
                            work_alloc_uncharged(&p->vm.work, (count + PROGRAM_ALARM_FIELDS + 1) * sizeof *copies),
                        *next = copies;
    if (copies == NULL) return false;
    for (uint32_t i = 0; i < count; i++)
        if (!program_is_alarm_field(fields[i].key) && !text_is(fields[i].key, "timestamp")) *next++ = fields[i];
    event_init(out, stage->op->type, output->time_ms);
    out->has_parts = stored->kind == EVENT_BUILT && stored->has_parts;
    out->lookups = stored->lookups;
    out->fields = copies;
    out->fields_count = (uint32_t)(add_alarm_fields(p, stage, output, out->has_parts, next) - copies);
    return true;
}

static void complete_output(struct pipeline *p, struct stage *stage, struct key key, const struct event *event)
{
    const struct alarm_output *output = ((const struct alarm_context *)stage->context)->output;
    struct event stored = *event, built;
    struct event_lookup_result expected = {.previous = event->lookups};
    /* Building an output is free, so that an exhausted step budget cannot lose a transition. */
    uint64_t steps_left = work_suspend(&p->vm.work);
    if (stage->op->alarm->has_expect) {
        expected.table = stage[-1].op->lookup->table;
        if (find_expected_row(p, stage, output->cell, &expected)) stored.lookups = &expected;
    }
    if (stage->op->alarm->followed_count > 0)
        alarm_condition_add_rows(p, stage, output->cell, alarm_tests_of(stage, output->cell)->tested_ms, &stored,
                                 &(int64_t){0});
    work_resume(&p->vm.work, steps_left);
    if (output->transition == ALARM_RAISED && output->cell->head[ALARM_LABELS].kind == VALUE_NULL)
        store_labels(p, stage, output->cell, &stored);
    steps_left = work_suspend(&p->vm.work);
    bool is_built = build_output(p, stage, output, &stored, &built);
    work_resume(&p->vm.work, steps_left);
    bool had_advisory = p->current.has_advisory;
    p->current.has_advisory = false; /* A transition is not a total. */
    if (is_built) output->deliver(p, stage, key, &built);
    p->current.has_advisory = had_advisory;
}

void alarm_output_run(struct pipeline *p, struct stage *stage, const struct alarm_output *output)
{
    struct key key = cell_key(&stage->store, output->cell);
    struct stage *upstream = p->alarms.announcing;
    /* An alarm is raised only once, so its output must not expire because the window before it has closed late. */
    uint64_t overdue_ms = p->scheduler.overdue_ms;
    p->scheduler.overdue_ms = 0;
    struct alarm_context *context = stage->context;
    context->output = output;
    if (output->transition != ALARM_REPEATED && output->cell->index < context->notes_count)
        context->notes[output->cell->index] = (struct alarm_note){0};
    p->alarms.announcing = output->transition == ALARM_REPEATED ? NULL : stage;
    if (alarm_has_event(output->cell))
        retained_event_deliver(p, stage, key, output->cell->head, complete_output);
    else
        deliver_key(p, stage, key, complete_output);
    p->alarms.announcing = upstream;
    p->scheduler.overdue_ms = overdue_ms;
}
