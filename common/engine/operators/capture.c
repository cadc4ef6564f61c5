/* Describes captures as columns and computes new ones from stored events. */
#include "common/engine/operators/capture.h"

uint64_t capture_id(const struct program *program, const struct program_capture *capture)
{
    uint64_t id =
        SCHEMA_ID(capture->kind, capture->step, capture->aggregate, capture->argument.id, (uint64_t)capture->index);
    const struct program_path *path = capture->path == PROGRAM_NONE ? NULL : &program->paths[capture->path];
    if (capture->kind == PROGRAM_CAPTURE_COUNT || capture->kind == PROGRAM_CAPTURE_ELEMENT ||
        capture->kind == PROGRAM_CAPTURE_AGGREGATE)
        return id;
    for (uint32_t i = 0; path != NULL && i < path->segments_count; i++) id = text_hash(id + i, path->segments[i]);
    return id;
}

void capture_describe(const struct program *program, const struct program_capture *captures, uint32_t count,
                      uint32_t area, struct schema *schema)
{
    for (uint32_t i = 0; i < count; i++)
        schema_add(schema, (struct column){capture_id(program, &captures[i]), area, .at.values = i, .size.values = 1});
}

bool capture_restore_event(struct work *work, const struct retained *source, const struct retained *time,
                           struct event *event)
{
    if (source == NULL || source->kind != VALUE_MAP || !retained_is_value(source)) return false;
    struct value map = retained_get(source, work);
    uint32_t count = 0;
    const struct value_member *members = map.kind == VALUE_MAP ? value_members(work, map, &count) : NULL;
    struct value_member *fields = work_alloc_uncharged(work, (count + 1) * sizeof *fields);
    if (fields == NULL || (!map.has_time && time == NULL)) return false;
    event_init(event, TEXT(""), map.has_time ? members[count].value.integer : time->integer);
    event->fields = fields;
    for (uint32_t i = 0; i < count; i++) {
        if (!text_is(members[i].key, "event_type")) fields[event->fields_count++] = members[i];
        event->has_parts |= members[i].value.has_time; /* The event is the result of another sequence or join. */
    }
    return clock_is_valid(event->time_ms);
}

/* Returns the value of a capture without a path, or NULL. */
static const struct retained *old_value(const struct conversion *c, uint32_t area, struct record_view old,
                                        enum program_capture_kind kind, uint32_t step)
{
    struct program_capture capture = {.kind = kind, .step = step, .path = PROGRAM_NONE};
    struct record_view column = conversion_get(c, area, capture_id(c->p->program, &capture), old);
    return column.size.values == 1 ? column.values : NULL;
}

bool capture_old_event(const struct conversion *c, uint32_t area, struct record_view old, uint32_t step,
                       struct event *event)
{
    const struct retained *source = old_value(c, area, old, PROGRAM_CAPTURE_SOURCE, step);
    if (source == NULL) source = old_value(c, area, old, PROGRAM_CAPTURE_EVENT, step);
    return capture_restore_event(&c->p->vm.work, source, old_value(c, area, old, PROGRAM_CAPTURE_SOURCE_TIME, step),
                                 event);
}

void capture_convert(const struct conversion *c, uint32_t area, struct record_view old,
                     const struct program_capture *capture, struct retained *value)
{
    struct work *work = &c->p->vm.work;
    struct event event;
    if (conversion_find(c, area, capture_id(c->p->program, capture)) != NULL) return;
    bool has_event = capture_old_event(c, area, old, capture->step, &event);
    retained_set(&c->stage->store.pool, value, work,
                 has_event ? event_capture(work, &event, c->p->program, capture) : retained_missing());
}
