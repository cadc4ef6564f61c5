/* Derives a shape from a valid message. Each segment is split into a fixed prefix, a scalar and a fixed suffix. The
 * position of each extracted value is stored relative to a segment boundary, so it stays correct when scalars change
 * length. */

#include "common/base/mem.h"
#include "common/json/number.h"
#include "common/json/shape.h"

#define LINE_BYTES 64u

struct part { /* Layout of one segment of the sample message. */
    enum shape_scalar scalar;
    uint32_t glue_length; /* Bytes before the scalar. */
    uint32_t tail_length; /* Bytes after the scalar. */
};

struct learner {
    struct text sample;
    const uint32_t *marks;
    uint32_t count; /* Number of entries in `parts`. */
    struct part parts[SHAPE_STEPS_MAX];
};

/* ---- Segments ---- */
static const char *closing_quote(const char *at) /* The input must be valid JSON. */
{
    for (; *at != '"'; at++) at += *at == '\\';
    return at;
}

static bool is_name(const char *behind, const char *end)
{
    while (behind < end && (*behind == ' ' || *behind == '\t' || *behind == '\n' || *behind == '\r')) behind++;
    return behind < end && *behind == ':';
}

struct token {
    enum shape_scalar scalar;
    const char *from; /* Start of the scalar, excluding a string's quote. */
    const char *to;
    const char *behind;
};

static void read_token(const char *at, const char *end, struct token *out) /* The input must be valid JSON. */
{
    char c = *at;
    *out = (struct token){ .scalar = SHAPE_NOTHING, .from = at, .behind = at + 1 };
    if (c == '"') {
        out->to = closing_quote(at + 1);
        out->behind = out->to + 1;
        if (is_name(out->behind, end)) return;
        out->scalar = SHAPE_STRING;
        out->from = at + 1;
        return;
    }
    if (c == '-' || (c >= '0' && c <= '9')) {
        out->scalar = SHAPE_NUMBER;
        out->behind = at + number_length(at, end);
    } else if (c == 't' || c == 'n' || c == 'f') {
        out->scalar = SHAPE_WORD;
        out->behind = at + (c == 'f' ? 5 : 4);
    }
    out->to = out->behind;
}

/* Determines the layout of one segment. Returns false if it contains several scalars or an incomplete token, which
 * happens when escaped quotes caused a wrong split. */
static bool learn_part(struct learner *l, uint32_t index)
{
    const char *begin = l->sample.data + l->marks[index], *end = l->sample.data + l->marks[index + 1];
    struct part *part = &l->parts[index];
    *part = (struct part){ .scalar = SHAPE_NOTHING, .glue_length = (uint32_t)(end - begin) };
    for (const char *at = begin; at < end;) {
        struct token token;
        read_token(at, l->sample.data + l->sample.length, &token);
        if (token.behind > end) return false;
        at = token.behind;
        if (token.scalar == SHAPE_NOTHING) continue;
        if (part->scalar != SHAPE_NOTHING) return false;
        *part = (struct part){ .scalar = token.scalar, .glue_length = (uint32_t)(token.from - begin), .tail_length = (uint32_t)(end - token.to) };
    }
    return true;
}

/* ---- Value positions ---- */
/* A position up to the start of the segment's scalar is stored relative to the previous boundary. A later position is
 * stored relative to the next boundary. */
static struct shape_place place_of_start(const struct learner *l, const char *at)
{
    uint32_t place = (uint32_t)(at - l->sample.data), mark = 0;
    while (l->marks[mark + 1] <= place) mark++;
    if (place > l->marks[mark] + l->parts[mark].glue_length) mark++;
    return (struct shape_place){ .mark = mark, .offset = place - l->marks[mark] };
}

static struct shape_place place_of_end(const struct learner *l, const char *at)
{
    uint32_t place = (uint32_t)(at - l->sample.data), mark = 0;
    while (l->marks[mark] < place) mark++;
    return (struct shape_place){ .mark = mark, .offset = place - l->marks[mark] };
}

static struct shape_capture capture_of(const struct learner *l, uint32_t value, const struct scan_value *found)
{
    if (found->kind == SCAN_MISSING) return (struct shape_capture){ .kind = SCAN_MISSING };
    enum scan_kind kind = found->kind == SCAN_NULL || found->kind == SCAN_FALSE ? SCAN_TRUE : found->kind == SCAN_ESCAPED ? SCAN_STRING : found->kind;
    return (struct shape_capture){ .value = value, .kind = (uint8_t)kind,
                                   .from = place_of_start(l, found->text.data), .to = place_of_end(l, found->text.data + found->text.length) };
}

/* ---- Building the shape ---- */
static void make_room(struct shape *shape, size_t glue_bytes, uint32_t steps_count, uint32_t values_count)
{
    if (shape->values == NULL) shape->values = mem_zalloc_array(values_count + 1, sizeof *shape->values);
    if (shape->glue_capacity < glue_bytes) {
        shape->glue_capacity = glue_bytes;
        shape->glue = mem_realloc_array(shape->glue, shape->glue_capacity, 1);
    }
    if (shape->steps_capacity >= steps_count) return;
    shape->steps_capacity = steps_count;
    shape->memory = mem_realloc_array(shape->memory, steps_count + 1, sizeof *shape->steps);
    shape->steps = (struct shape_step *)(((uintptr_t)shape->memory + LINE_BYTES) / LINE_BYTES * LINE_BYTES);
}

static const char *put(char **at, const char *bytes, size_t length)
{
    char *place = *at;
    memcpy(place, bytes, length);
    *at += length;
    return place;
}

static void keep_steps(const struct learner *l, struct shape *shape)
{
    char *at = shape->glue;
    shape->steps_count = l->count;
    for (uint32_t i = 0; i < l->count; i++) {
        const struct part *part = &l->parts[i];
        const char *begin = l->sample.data + l->marks[i], *end = l->sample.data + l->marks[i + 1];
        struct shape_step *step = &shape->steps[i];
        step->glue = put(&at, begin, part->glue_length);
        step->tail = put(&at, end - part->tail_length, part->tail_length);
        step->glue_length = part->glue_length;
        step->tail_length = part->tail_length;
        step->scalar = (uint8_t)part->scalar;
        step->missed_at = 0;
        shape_guess_none(step);
    }
}

static void keep_captures(const struct learner *l, struct shape *shape, const struct scan_event *event, const struct scan_value *values,
                          uint32_t values_count)
{
    struct scan_value body = { .kind = SCAN_OBJECT, .text = event->body };
    shape->is_envelope = event->is_envelope;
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
    free(shape->glue);
    free(shape->memory);
    free(shape->values);
}

bool shape_learn(struct shape *shape, struct text source, const uint32_t *marks, uint32_t marks_count, const struct scan_event *event,
                 const struct scan_value *values, uint32_t values_count)
{
    struct learner l;
    size_t glue_bytes = 0;
    l.sample = source;
    l.marks = marks;
    l.count = marks_count - 1;
    for (uint32_t i = 0; i < l.count; i++) {
        if (!learn_part(&l, i)) return false;
        glue_bytes += l.parts[i].glue_length + l.parts[i].tail_length;
    }
    make_room(shape, glue_bytes, l.count, values_count);
    keep_steps(&l, shape);
    keep_captures(&l, shape, event, values, values_count);
    return true;
}
