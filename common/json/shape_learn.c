/* Derives a shape from a valid message. Each segment is split into a fixed prefix, a scalar and a fixed suffix. The
 * position of each extracted value is stored relative to a segment boundary, so it stays correct when scalars change
 * length. */

#include "common/base/mem.h"
#include "common/json/number.h"
#include "common/json/shape.h"

#define CACHE_LINE_BYTES 64u

struct part { /* Layout of one segment of the sample message. */
    enum shape_scalar scalar;
    uint32_t prefix_length; /* Bytes before the scalar. */
    uint32_t suffix_length; /* Bytes after the scalar. */
};

struct learner {
    struct text sample;
    const uint32_t *boundaries;
    uint32_t count; /* Number of entries in `parts`. */
    struct part parts[SHAPE_SEGMENTS_MAX];
};

/* ---- Segments ---- */
static const char *closing_quote(const char *at) /* The input must be valid JSON. */
{
    for (; *at != '"'; at++) at += *at == '\\';
    return at;
}

static bool is_followed_by_colon(const char *after, const char *end)
{
    while (after < end && (*after == ' ' || *after == '\t' || *after == '\n' || *after == '\r')) after++;
    return after < end && *after == ':';
}

struct token {
    enum shape_scalar scalar;
    const char *from; /* Start of the scalar, excluding a string's quote. */
    const char *to;
    const char *after;
};

static void read_token(const char *at, const char *end, struct token *out) /* The input must be valid JSON. */
{
    char c = *at;
    *out = (struct token){.scalar = SHAPE_NO_SCALAR, .from = at, .after = at + 1};
    if (c == '"') {
        out->to = closing_quote(at + 1);
        out->after = out->to + 1;
        if (is_followed_by_colon(out->after, end)) return;
        out->scalar = SHAPE_STRING;
        out->from = at + 1;
        return;
    }
    if (c == '-' || (c >= '0' && c <= '9')) {
        out->scalar = SHAPE_NUMBER;
        out->after = at + number_length(at, end);
    } else if (c == 't' || c == 'n' || c == 'f') {
        out->scalar = SHAPE_LITERAL;
        out->after = at + (c == 'f' ? 5 : 4);
    }
    out->to = out->after;
}

/* Determines the layout of one segment. Returns false if it contains several scalars or an incomplete token, which
 * happens when escaped quotes caused a wrong split. */
static bool learn_part(struct learner *l, uint32_t index)
{
    const char *begin = l->sample.data + l->boundaries[index], *end = l->sample.data + l->boundaries[index + 1];
    struct part *part = &l->parts[index];
    *part = (struct part){.scalar = SHAPE_NO_SCALAR, .prefix_length = (uint32_t)(end - begin)};
    for (const char *at = begin; at < end;) {
        struct token token;
        read_token(at, l->sample.data + l->sample.length, &token);
        if (token.after > end) return false;
        at = token.after;
        if (token.scalar == SHAPE_NO_SCALAR) continue;
        if (part->scalar != SHAPE_NO_SCALAR) return false;
        *part = (struct part){.scalar = token.scalar,
                              .prefix_length = (uint32_t)(token.from - begin),
                              .suffix_length = (uint32_t)(end - token.to)};
    }
    return true;
}

/* ---- Value positions ---- */
/* A position up to the start of the segment's scalar is stored relative to the previous boundary. A later position is
 * stored relative to the next boundary. */
static struct shape_position start_position(const struct learner *l, const char *at)
{
    uint32_t position = (uint32_t)(at - l->sample.data), boundary = 0;
    while (l->boundaries[boundary + 1] <= position) boundary++;
    if (position > l->boundaries[boundary] + l->parts[boundary].prefix_length) boundary++;
    return (struct shape_position){.boundary = boundary, .offset = position - l->boundaries[boundary]};
}

static struct shape_position end_position(const struct learner *l, const char *at)
{
    uint32_t position = (uint32_t)(at - l->sample.data), boundary = 0;
    while (l->boundaries[boundary] < position) boundary++;
    return (struct shape_position){.boundary = boundary, .offset = position - l->boundaries[boundary]};
}

static struct shape_capture capture_of(const struct learner *l, uint32_t value, const struct scan_value *found)
{
    if (found->kind == SCAN_MISSING) return (struct shape_capture){.kind = SCAN_MISSING};
    enum scan_kind kind = found->kind == SCAN_NULL || found->kind == SCAN_FALSE ? SCAN_TRUE
                          : found->kind == SCAN_ESCAPED                         ? SCAN_STRING
                                                                                : found->kind;
    return (struct shape_capture){.value = value,
                                  .kind = (uint8_t)kind,
                                  .from = start_position(l, found->text.data),
                                  .to = end_position(l, found->text.data + found->text.length)};
}

/* ---- Building the shape ---- */
static void reserve_buffers(struct shape *shape, size_t fixed_length, uint32_t segments_count, uint32_t values_count)
{
    if (shape->values == NULL) shape->values = mem_zalloc_array(values_count + 1, sizeof *shape->values);
    if (shape->fixed_bytes_capacity < fixed_length) {
        shape->fixed_bytes_capacity = fixed_length;
        shape->fixed_bytes = mem_realloc_array(shape->fixed_bytes, shape->fixed_bytes_capacity, 1);
    }
    if (shape->segments_capacity >= segments_count) return;
    shape->segments_capacity = segments_count;
    shape->memory = mem_realloc_array(shape->memory, segments_count + 1, sizeof *shape->segments);
    shape->segments =
        (struct shape_segment *)(((uintptr_t)shape->memory + CACHE_LINE_BYTES) / CACHE_LINE_BYTES * CACHE_LINE_BYTES);
}

static const char *put(char **at, const char *bytes, size_t length)
{
    char *position = *at;
    memcpy(position, bytes, length);
    *at += length;
    return position;
}

static void store_segments(const struct learner *l, struct shape *shape)
{
    char *at = shape->fixed_bytes;
    shape->segments_count = l->count;
    for (uint32_t i = 0; i < l->count; i++) {
        const struct part *part = &l->parts[i];
        const char *begin = l->sample.data + l->boundaries[i], *end = l->sample.data + l->boundaries[i + 1];
        struct shape_segment *segment = &shape->segments[i];
        segment->prefix = put(&at, begin, part->prefix_length);
        segment->suffix = put(&at, end - part->suffix_length, part->suffix_length);
        segment->prefix_length = part->prefix_length;
        segment->suffix_length = part->suffix_length;
        segment->scalar = (uint8_t)part->scalar;
        segment->missed_at = 0;
        shape_patterns_clear(segment);
    }
}

static void store_captures(const struct learner *l, struct shape *shape, const struct scan_event *event,
                           const struct scan_value *values, uint32_t values_count)
{
    struct scan_value body = {.kind = SCAN_OBJECT, .text = event->body};
    shape->is_envelope = event->is_envelope;
    shape->has_event_type = event->has_event_type;
    shape->body = capture_of(l, 0, &body);
    shape->is_whole = event->body.length == l->sample.length;
    shape->type = capture_of(l, 0, &event->type);
    shape->timestamp = capture_of(l, 0, &event->timestamp);
    shape->values_count = 0;
    for (uint32_t i = 0; i < values_count; i++)
        if (values[i].kind != SCAN_MISSING) shape->values[shape->values_count++] = capture_of(l, i, &values[i]);
}

void shape_free(struct shape *shape)
{
    free(shape->fixed_bytes);
    free(shape->memory);
    free(shape->values);
}

bool shape_learn(struct shape *shape, struct text source, const uint32_t *boundaries, uint32_t boundaries_count,
                 const struct scan_event *event, const struct scan_value *values, uint32_t values_count)
{
    struct learner l;
    size_t fixed_length = 0;
    l.sample = source;
    l.boundaries = boundaries;
    l.count = boundaries_count - 1;
    for (uint32_t i = 0; i < l.count; i++) {
        if (!learn_part(&l, i)) return false;
        fixed_length += l.parts[i].prefix_length + l.parts[i].suffix_length;
    }
    reserve_buffers(shape, fixed_length, l.count, values_count);
    store_segments(&l, shape);
    store_captures(&l, shape, event, values, values_count);
    return true;
}
