/* Lookup, insertion and eviction for the cache of message layouts described in shape.h. */
#include "common/json/shape.h"

#include "common/base/mem.h"
#include "common/json/shape_extract.h"

#define MISS_COST 16 /* Learning a shape costs about as much as reading this many messages. */
#define PAUSE_MESSAGES 256u /* Number of messages that bypass the cache after its credit runs out. */

uint32_t shape_vectors_supported(const struct shape_vectors *out[SHAPE_VECTORS])
{
    uint32_t count = 0;
#ifdef __x86_64__
    if (__builtin_cpu_supports("avx2") && __builtin_cpu_supports("bmi") && __builtin_cpu_supports("bmi2"))
        out[count++] = &shape_vectors_avx2;
#endif
    out[count++] = &shape_vectors_portable;
    return count;
}

struct shapes *shapes_create(uint32_t values_count, const struct shape_vectors *vectors)
{
    struct shapes *shapes = mem_zalloc(sizeof *shapes);
    const struct shape_vectors *supported[SHAPE_VECTORS];
    (void)shape_vectors_supported(supported);
    shapes->vectors = vectors == NULL ? supported[0] : vectors;
    shapes->values_count = values_count;
    shapes->credit = SHAPES_CREDIT_MAX;
    return shapes;
}

void shapes_alloc_boundaries(struct shapes *shapes)
{
    shapes->walk.boundaries =
        mem_zalloc_array(SHAPE_BOUNDARIES_MAX + SHAPE_BOUNDARIES_SLACK, sizeof *shapes->walk.boundaries);
}

void shapes_free(struct shapes *shapes)
{
    if (shapes == NULL) return;
    for (uint32_t i = 0; i < SHAPES_MAX; i++) {
        if (shapes->shapes[i] != NULL) shape_free(shapes->shapes[i]);
        free(shapes->shapes[i]);
    }
    free(shapes->walk.boundaries);
    free(shapes);
}

/* ---- Cache lookup ---- */
static void flag_escapes(struct scan_value *value)
{
    if (value->kind == SCAN_STRING && memchr(value->text.data, '\\', value->text.length) != NULL)
        value->kind = SCAN_ESCAPED;
}

void shape_flag_escapes(const struct shape *shape, struct scan_event *event, struct scan_value *values)
{
    flag_escapes(&event->type);
    flag_escapes(&event->timestamp);
    for (uint32_t i = 0; i < shape->values_count; i++) flag_escapes(&values[shape->values[i].value]);
}

static bool try_shape(struct shapes *shapes, const struct shape *shape, struct scan_event *event,
                      struct scan_value *values)
{
    shapes->walk.has_escapes = false;
    if (shape->segments_count + 1 != shapes->boundaries_count || !shapes->vectors->walk(&shapes->walk, shape->segments))
        return false;
    return shape_extract(shape, &shapes->walk, shapes->values_count, event, values);
}

bool shapes_read_hot(struct shapes *shapes, struct scan_event *event, struct scan_value *values)
{
    if (shapes->hot == NULL || !try_shape(shapes, shapes->hot, event, values)) return false;
    shapes->credit += shapes->credit < SHAPES_CREDIT_MAX;
    return true;
}

bool shapes_read_others(struct shapes *shapes, struct scan_event *event, struct scan_value *values)
{
    for (uint32_t i = 0; i < shapes->count; i++) {
        struct shape *shape = shapes->shapes[i];
        if (shape == shapes->hot || !try_shape(shapes, shape, event, values)) continue;
        shapes->hot = shape;
        shapes->credit += shapes->credit < SHAPES_CREDIT_MAX;
        return true;
    }
    return false;
}

/* ---- Learning new shapes ---- */
bool shapes_may_learn(struct shapes *shapes)
{
    if (shapes->boundaries_count == 0) return false;
    shapes->credit -= MISS_COST;
    if (shapes->credit >= 0) return true;
    /* The layouts vary too much for caching to help, so bypass the cache for a while. */
    shapes->credit = SHAPES_CREDIT_MAX / 4;
    shapes->pause = PAUSE_MESSAGES;
    return false;
}

void shapes_learn(struct shapes *shapes, struct text source, const struct scan_event *event,
                  const struct scan_value *values)
{
    uint32_t index = shapes->count < SHAPES_MAX ? shapes->count : shapes->oldest % SHAPES_MAX;
    if (shapes->shapes[index] == NULL) shapes->shapes[index] = mem_zalloc(sizeof *shapes->shapes[index]);
    if (!shape_learn(shapes->shapes[index], source, shapes->walk.boundaries, shapes->boundaries_count, event, values,
                     shapes->values_count))
        return;
    shapes->hot = shapes->shapes[index];
    if (index == shapes->count)
        shapes->count++;
    else
        shapes->oldest++;
}
