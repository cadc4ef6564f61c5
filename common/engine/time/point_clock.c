/* Series are hashed into buckets, and each bucket has two bounds on the number of used nanoseconds at a time. One is
 * the highest count at that time or later. The other is the highest count at that time or earlier, and stores negated
 * times. A run of ascending or descending times therefore raises the lower of the two by at most 1.
 *
 * A bound is an array of steps with ascending times and descending counts. */
#include "common/engine/time/point_clock.h"

#include "common/base/limits.h"
#include "common/base/mem.h"

#define BUCKETS 256u
#define BOUNDS (2 * BUCKETS)
#define STEPS_MAX 2048u /* Per bound. Limits the clock to 16 MiB in a snapshot. */
#define RANGE_NS 7000u
/* Replica 0 owns the remainder, because most pipelines have no other replica. */
#define FIRST_RANGE_NS (1000000u - (LIMIT_SHARD_NUMBERS_MAX - 1) * RANGE_NS)

struct step { /* Also the format in snapshots. */
    int64_t time_ms;
    uint32_t count;
    uint32_t bound; /* Index in point_clock.bounds. */
};

static struct step *steps_of(const struct bytes_buffer *bound)
{
    return (void *)bound->data;
}

/* Returns the index of the first step at or after time_ms. */
static size_t find_step(const struct bytes_buffer *bound, int64_t time_ms)
{
    size_t low = 0, high = bound->length / sizeof(struct step);
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (steps_of(bound)[middle].time_ms < time_ms)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static uint32_t count_at(const struct point_clock *clock, uint32_t index, int64_t time_ms)
{
    if (clock->bounds == NULL) return 0;
    const struct bytes_buffer *bound = &clock->bounds[index];
    size_t at = find_step(bound, time_ms);
    return at < bound->length / sizeof(struct step) ? steps_of(bound)[at].count : 0;
}

/* Inserts a step, and removes the steps that it covers. A full bound extends a neighboring step instead. */
static void raise_bound(struct point_clock *clock, struct step step)
{
    if (count_at(clock, step.bound, step.time_ms) >= step.count) return;
    if (clock->bounds == NULL) clock->bounds = mem_zalloc_array(BOUNDS, sizeof *clock->bounds);
    struct bytes_buffer *bound = &clock->bounds[step.bound];
    (void)bytes_buffer_reserve(bound, sizeof step);
    struct step *steps = steps_of(bound);
    size_t length = bound->length / sizeof step, first = find_step(bound, step.time_ms), end = first;
    if (end < length && steps[end].time_ms == step.time_ms) end++;
    while (first > 0 && steps[first - 1].count <= step.count) first--;
    if (first == end && length == STEPS_MAX) {
        if (first > 0)
            step.count = steps[--first].count;
        else
            step.time_ms = steps[end++].time_ms;
    }
    memmove(steps + first + 1, steps + end, (length - end) * sizeof step);
    steps[first] = step;
    bound->length = (first + 1 + length - end) * sizeof step;
}

int32_t point_clock_next(struct point_clock *clock, uint32_t replica, uint64_t series, int64_t time_ms)
{
    uint32_t bucket = (uint32_t)(series % BUCKETS);
    uint32_t later = count_at(clock, bucket, time_ms), earlier = count_at(clock, BUCKETS + bucket, -time_ms);
    uint32_t used = later < earlier ? later : earlier;
    if (used >= (replica == 0 ? FIRST_RANGE_NS : RANGE_NS)) return -1;
    raise_bound(clock, (struct step){time_ms, used + 1, bucket});
    raise_bound(clock, (struct step){-time_ms, used + 1, BUCKETS + bucket});
    return (int32_t)(used + (replica == 0 ? 0 : FIRST_RANGE_NS + (replica - 1) * RANGE_NS));
}

void point_clock_write(const struct point_clock *clock, struct bytes_buffer *out)
{
    for (uint32_t i = 0; clock->bounds != NULL && i < BOUNDS; i++)
        if (clock->bounds[i].length > 0) bytes_buffer_append(out, clock->bounds[i].data, clock->bounds[i].length);
}

void point_clock_merge(struct point_clock *clock, struct bytes saved)
{
    for (struct step step; bytes_take(&saved, &step, sizeof step);)
        if (step.bound < BOUNDS) raise_bound(clock, step);
}

void point_clock_free(struct point_clock *clock)
{
    for (uint32_t i = 0; clock->bounds != NULL && i < BOUNDS; i++) bytes_buffer_free(&clock->bounds[i]);
    free(clock->bounds);
    clock->bounds = NULL;
}
