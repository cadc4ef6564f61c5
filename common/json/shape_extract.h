/* Extracts the event type and field values from a message that matches a shape. */
#pragma once

#include "common/json/shape.h"

static inline enum scan_kind shape_literal_kind(char first)
{
    return first == 't' ? SCAN_TRUE : first == 'f' ? SCAN_FALSE : SCAN_NULL;
}

static inline void shape_extract_value(const char *source, const uint32_t *boundaries, const struct shape_capture *c,
                                       struct scan_value *out)
{
    uint32_t from = boundaries[c->from.boundary] + c->from.offset, to = boundaries[c->to.boundary] + c->to.offset;
    out->text = text_slice(source + from, to - from);
    out->kind = UNLIKELY(c->kind == SCAN_TRUE) ? shape_literal_kind(source[from]) : (enum scan_kind)c->kind;
}

/* Changes each extracted string that contains a backslash from SCAN_STRING to SCAN_ESCAPED. */
void shape_flag_escapes(const struct shape *shape, struct scan_event *event, struct scan_value *values);

/* Fills *event and `values`. Returns false if the event type is an empty string, because the strict parser must then
 * determine the type from other fields. */
static inline bool shape_extract(const struct shape *shape, const struct shape_walk *w, uint32_t values_count,
                                 struct scan_event *event, struct scan_value *values)
{
    const char *source = w->source.data;
    const uint32_t *boundaries = w->boundaries;
    struct scan_value body = {.text = w->source};
    if (UNLIKELY(!shape->is_whole)) shape_extract_value(source, boundaries, &shape->body, &body);
    event->body = body.text;
    event->is_envelope = shape->is_envelope;
    event->has_event_type = shape->has_event_type;
    event->type.kind = event->timestamp.kind = SCAN_MISSING;
    if (shape->timestamp.kind != SCAN_MISSING)
        shape_extract_value(source, boundaries, &shape->timestamp, &event->timestamp);
    if (shape->values_count < values_count)
#pragma GCC unroll 4
        for (uint32_t i = 0; i < values_count; i++) values[i].kind = SCAN_MISSING;
    const struct shape_capture *end = shape->values + shape->values_count;
    for (const struct shape_capture *c = shape->values; c != end; c++)
        shape_extract_value(source, boundaries, c, &values[c->value]);
    if (shape->type.kind != SCAN_MISSING) shape_extract_value(source, boundaries, &shape->type, &event->type);
    if (UNLIKELY(w->has_escapes)) shape_flag_escapes(shape, event, values);
    return shape->type.kind == SCAN_MISSING || event->type.text.length > 0;
}
