/* Builds the events of .unnest from the fields of the parent event and of each element. */
#include "common/engine/operators/unnest.h"

#include "common/engine/time/time_field.h"

#define COMPARISONS_PER_STEP 8u
#define FIELD_BYTES 8u /* The cost of inheriting a field, in bytes read. */
/* The elements may reread these multiples of the remaining output budget and of their own size. */
#define REREADS_PER_OUTPUT_BYTE 4u
#define REREADS_PER_ARRAY_BYTE 64u

struct fields {
    const struct value_member *items;
    uint32_t count;
};

/* Returns a copy of `fields` without the field at the path. */
static struct fields without(struct work *work, struct fields fields, const struct text *path, uint32_t depth)
{
    struct value_member *kept = work_alloc_uncharged(work, (fields.count + 1) * sizeof *kept);
    uint32_t count = 0;
    for (uint32_t i = 0; kept != NULL && i < fields.count; i++) {
        struct value_member field = fields.items[i];
        bool is_on_path = text_equal(field.key, *path);
        if (is_on_path && depth == 1) continue;
        if (is_on_path && field.value.kind == VALUE_MAP) {
            struct fields inner;
            inner.items = value_members(work, field.value, &inner.count);
            inner = without(work, inner, path + 1, depth - 1);
            field.value = value_map(inner.items, inner.count);
        }
        kept[count++] = field;
    }
    return (struct fields){kept, count};
}

static struct fields without_path(struct pipeline *p, struct fields fields, uint32_t index)
{
    if (index == PROGRAM_NONE) return fields;
    return without(&p->vm.work, fields, p->program->paths[index].segments, p->program->paths[index].segments_count);
}

/* Elements do not inherit the array, which would make the output quadratic. Elements with their own time do not inherit
 * the time fields of the parent. */
static struct fields inherited_fields(struct pipeline *p, const struct program_operator *op, const struct event *parent)
{
    struct fields fields;
    fields.items = event_share_fields(&p->vm.work, parent, &fields.count);
    fields = without_path(p, fields, op->path);
    if (op->element_time == NULL) return fields;
    return without(&p->vm.work, without_path(p, fields, op->element_time->value.path), &TEXT("timestamp"), 1);
}

/* Turns the field of an object into an element that has the field's name as `key`. Returns null if a budget is
 * exhausted. */
static struct value element_of_field(struct work *work, const struct value_member *field)
{
    struct value_member plain = {.key = TEXT("value"), .value = field->value};
    struct fields own = {&plain, 1};
    if (field->value.kind == VALUE_MAP) own.items = value_members(work, field->value, &own.count);
    struct value_member *members = work_alloc(work, ((size_t)own.count + 1) * sizeof *members);
    uint32_t count = 0;
    if (members == NULL) return value_null();
    members[count++] = (struct value_member){.key = TEXT("key"), .value = value_string(field->key)};
    for (uint32_t i = 0; i < own.count; i++)
        if (!text_is(own.items[i].key, "key")) members[count++] = own.items[i];
    return value_map(members, count);
}

/* Sets the fields of the event. Returns false if a budget is exhausted. */
static bool combine(struct work *work, struct fields inherited, struct value element, struct event *event)
{
    struct value_member plain = {.key = TEXT("value"), .value = element};
    struct fields own = {&plain, 1};
    if (element.kind == VALUE_MAP) own.items = value_members(work, element, &own.count);
    struct value_member *fields = work_alloc(work, ((size_t)inherited.count + own.count + 1) * sizeof *fields);
    if (fields == NULL || !work_charge(work, (uint64_t)inherited.count * own.count / COMPARISONS_PER_STEP))
        return false;
    for (uint32_t i = 0; i < inherited.count; i++) fields[i] = inherited.items[i];
    event->fields = fields;
    event->fields_count = inherited.count;
    for (uint32_t i = 0; i < own.count; i++) {
        if (value_is_null(own.items[i].value) || text_is(own.items[i].key, "event_type")) continue;
        uint32_t at = 0;
        while (at < inherited.count && !text_equal(fields[at].key, own.items[i].key)) at++;
        fields[at < inherited.count ? at : event->fields_count++] = own.items[i];
    }
    return true;
}

/* The message becomes a dead letter once its other elements have been processed. Returns false. */
static bool reject_element(struct pipeline *p, uint32_t reason)
{
    if (p->event_time == NULL || p->input.rows_only != TABLES_NONE) return false; /* The element is a table row. */
    p->event_time->has_rejected_element = p->event_time->is_unsettled = true;
    p->event_time->reject_reason = reason;
    return false;
}

/* Gives the event its own time. Returns false after recording a time that is invalid or too far ahead. */
static bool assign_time(struct pipeline *p, const struct stage *stage, struct event *event)
{
    const struct program_element_time *time = stage->op->element_time;
    struct value field = stage_read(p, event, &time->value.code, time->value.path);
    struct text topic = text_builder_view(p->vm.topic);
    if (!time_field_read(field, time->unit, topic, p->options.time_problems, &event->time_ms))
        return reject_element(p, PIPELINE_REJECTED_NO_TIME);
    const struct program_stream *stream = &p->program->streams[stage->stream];
    if (!event_time_check_ahead(p, event->time_ms, time->ahead_ms_max, stream->feeds_table, stream->is_table_only))
        return reject_element(p, PIPELINE_REJECTED_AHEAD);
    p->vm.now_ms = event->time_ms;
    p->current.window_end_ms = STORE_NEVER;
    return true;
}

/* Replicas divide whole messages, so the state of an element with another replica's key can be split between them. */
static void check_partition_key(struct pipeline *p, struct value element, struct text path)
{
    struct text name;
    if (p->stages.stateful_count == 0) return;
    uint64_t steps_left = work_suspend(&p->vm.work);
    struct value key = element;
    while (path.length > 0) {
        (void)text_cut(path, '.', &name, &path);
        key = key.kind == VALUE_MAP ? value_member(&p->vm.work, key, name) : value_null();
    }
    work_resume(&p->vm.work, steps_left);
    if (value_is_null(key) || replica_of_value(key, p->options.replicas) == p->options.replica) return;
    p->partition.has_foreign_element = true;
    mistyped_count(&p->vm.work, "an element has the partition_key of another replica, which can split its state, "
                                "so partition by a field of the whole message or use one replica");
}

bool pipeline_has_foreign_element(const struct pipeline *p)
{
    return p->partition.has_foreign_element;
}

static void run_element(struct pipeline *p, struct stage *stage, struct event *event, uint32_t inherited_count)
{
    for (uint32_t i = inherited_count; UNLIKELY(p->options.on_unnested_field != NULL) && i < event->fields_count; i++)
        p->options.on_unnested_field(p->options.self, event->fields[i].key);
    int64_t now_ms = p->vm.now_ms, window_end_ms = p->current.window_end_ms;
    bool has_time = stage->op->element_time == NULL || assign_time(p, stage, event);
    bool is_passed = stage_passes_event(p, stage);
    if (!has_time) {
        mistyped_count(&p->vm.work, "an element was dropped because its time is missing, invalid or too far ahead");
        return;
    }
    counter_add(&stage->events_out, is_passed);
    bool had_element_time = p->current.has_element_time;
    p->current.has_element_time |= stage->op->element_time != NULL;
    if (is_passed) stream_run(p, stage->stream, stage->index + 1, event);
    p->current.has_element_time = had_element_time;
    p->vm.now_ms = now_ms;
    p->current.window_end_ms = window_end_ms;
}

/* Returns the value of work->reread_bytes at which the elements of `container` have used up their allowance. All events
 * of a message share the output budget, so their allowances do not multiply with their outputs. */
static uint64_t reread_limit(const struct work *work, struct value container)
{
    uint64_t left = work->output_bytes_left;
    left = left > LIMIT_OUTPUT_RESERVE_BYTES ? left - LIMIT_OUTPUT_RESERVE_BYTES : 0;
    return work->reread_bytes + REREADS_PER_OUTPUT_BYTE * left + REREADS_PER_ARRAY_BYTE * value_size_bytes(container);
}

void unnest_run(struct pipeline *p, struct stage *stage, const struct event *parent)
{
    struct work *work = &p->vm.work;
    struct value container = stage_read(p, parent, &stage->op->code, stage->op->path);
    counter_add(&stage->events_in, 1);
    if (!stage_passes_event(p, stage)) return;
    if (container.kind != VALUE_ARRAY && container.kind != VALUE_MAP) {
        if (!value_is_null(container)) mistyped_count(work, "unnest requires an array or an object");
        return;
    }
    uint32_t count = 0, input = p->current.input;
    const struct value *elements = container.kind == VALUE_ARRAY ? value_items(work, container, &count) : NULL;
    const struct value_member *members = container.kind == VALUE_MAP ? value_members(work, container, &count) : NULL;
    struct fields inherited = inherited_fields(p, stage->op, parent);
    if (!stage_passes_event(p, stage)) return;
    struct key key = p->current.key;
    uint64_t event_number = p->current.number, limit = reread_limit(work, container);
    uint64_t context_bytes = key.length + stream_context_bytes(p) + (uint64_t)inherited.count * FIELD_BYTES;
    bool is_outermost = p->current.last_element == 0; /* A nested .unnest continues the numbering. */
    if (is_outermost) p->current.last_element = event_number;
    struct work_mark floor = work->floor;
    work->floor = work_mark(work); /* Protects the elements while temporary data is freed between them. */
    for (uint32_t i = 0; i < count; i++) {
        struct event event;
        stream_begin(p, stage->stream);
        work_refill(work);
        p->current.key = key;
        p->current.input = input;
        p->current.number = ++p->current.last_element; /* Sequences must treat the elements as different events. */
        event_init(&event, parent->type, parent->time_ms);
        event.has_parts = parent->kind == EVENT_BUILT && parent->has_parts;
        event.is_unnested = true;
        event.lookups = parent->lookups;
        work->mistyped = &stage->mistyped;
        work->is_interrupted = false;
        if (work->reread_bytes > limit) {
            work_fault(work,
                       "the elements of unnest read too much inherited data; drop large fields with .select first");
            (void)stage_mark_event(p, stage, key);
            break;
        }
        work_record_reread(work, context_bytes);
        struct value element = elements != NULL ? elements[i] : element_of_field(work, &members[i]);
        for (uint32_t k = 0; p->partition.is_active && k < stage->op->key_names.count; k++)
            check_partition_key(p, element, stage->op->key_names.items[k]);
        bool is_null = value_is_null(elements != NULL ? elements[i] : members[i].value);
        struct fields base = is_null ? without(work, inherited, &TEXT("value"), 1) : inherited;
        if (!work->is_interrupted && combine(work, base, element, &event))
            run_element(p, stage, &event, base.count);
        else if (work->is_interrupted)
            (void)stage_mark_event(p, stage, key);
    }
    work->floor = floor;
    p->current.number = event_number;
    if (is_outermost) p->current.last_element = 0;
}
