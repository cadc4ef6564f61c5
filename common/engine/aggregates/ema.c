/* The ema() aggregate.
 *
 * An EMA is rounded after each event, so it cannot be merged from panes. A sliding window stores one sample per event,
 * which is NaN if the value is not a number, and computes each result from its oldest sample on.
 *
 * The weight of that sample decays, so after about 18 * n samples the average has the same bits as it had there for the
 * previous result. The rest of the computation would then repeat too. Checkpoints of the average detect this. */
#include <math.h>

#include "common/engine/aggregates/holistic.h"
#include "common/engine/value/operand.h"

enum { SAMPLES, CHECKPOINTS }; /* Indexes into holistic.values. holistic.words[SAMPLES] counts the expired samples. */
/* A checkpoint follows each run of this many samples. It is zero until it is computed, so `has_value` is -1 in a
 * checkpoint that has no value. */
#define CHECKPOINT_SAMPLES 32u

double ema_sample(struct value v)
{
    v = operand_number(v);
    return value_is_number(v) ? value_as_double(v) : (double)NAN;
}
void ema_add(struct ema *ema, double n, double sample)
{
    if (isnan(sample)) return;
    *ema = (struct ema){1, ema->has_value > 0 ? ema->average + 2 / (n + 1) * (sample - ema->average) : sample};
}
struct value ema_result(struct ema ema)
{
    return ema.has_value > 0 ? value_float(ema.average) : value_null();
}

/* ---- Sliding windows ---- */
static uint64_t samples_count(struct holistic state)
{
    return state.values[SAMPLES].length / sizeof(double);
}
static size_t checkpoints_bytes(uint64_t samples)
{
    return samples / CHECKPOINT_SAMPLES * sizeof(struct ema);
}
static void append_samples(struct pool *pool, struct holistic state, const void *samples, size_t bytes)
{
    retained_buffer_append(pool, &state.values[SAMPLES], samples, bytes);
    while (state.values[CHECKPOINTS].length < checkpoints_bytes(samples_count(state)))
        retained_buffer_append(pool, &state.values[CHECKPOINTS], &(struct ema){0}, sizeof(struct ema));
}
static void add_value(struct pool *pool, struct holistic batch, struct work *work UNUSED, struct value v)
{
    append_samples(pool, batch, &(double){ema_sample(v)}, sizeof(double));
}
static void merge_samples(struct pool *pool, struct holistic batch, struct holistic other)
{
    append_samples(pool, batch, retained_buffer(&other.values[SAMPLES]), other.values[SAMPLES].length);
}
static void move_samples(struct pool *pool, struct holistic total, struct work *work UNUSED, struct holistic pane,
                         uint64_t serial UNUSED)
{
    merge_samples(pool, total, pane);
    for (uint32_t i = 0; i < HOLISTIC_VALUES; i++) retained_clear(pool, &pane.values[i]);
}
static bool are_samples_valid(struct holistic state, bool is_total)
{
    return retained_is_buffer(&state.values[SAMPLES], sizeof(double)) &&
           retained_is_buffer(&state.values[CHECKPOINTS], sizeof(struct ema)) &&
           state.values[CHECKPOINTS].length == checkpoints_bytes(samples_count(state)) &&
           state.words[SAMPLES] <= (is_total ? samples_count(state) : 0);
}
const struct holistic_class ema_class = {add_value, merge_samples, move_samples, NULL, are_samples_valid};

/* Compacts the samples only when half of them have expired, which keeps the amortized cost constant. */
void ema_keep_newest(struct pool *pool, struct holistic total, uint64_t count)
{
    if (samples_count(total) - total.words[SAMPLES] <= count) return;
    uint64_t expired = samples_count(total) - count, removed = expired - expired % CHECKPOINT_SAMPLES;
    total.words[SAMPLES] = expired;
    if (removed == 0 || removed < count) return;
    retained_buffer_shift(pool, &total.values[SAMPLES], removed * sizeof(double));
    retained_buffer_shift(pool, &total.values[CHECKPOINTS], checkpoints_bytes(removed));
    total.words[SAMPLES] -= removed;
}
struct value ema_sliding_result(struct holistic total, double n)
{
    const double *samples = retained_buffer(&total.values[SAMPLES]);
    struct ema *checkpoints = retained_buffer(&total.values[CHECKPOINTS]), ema = {.has_value = -1};
    uint64_t count = samples_count(total), computed = count / CHECKPOINT_SAMPLES;
    while (computed > 0 && fpclassify(checkpoints[computed - 1].has_value) == FP_ZERO) computed--;
    for (uint64_t at = total.words[SAMPLES]; at < count;) {
        uint64_t index = at / CHECKPOINT_SAMPLES;
        ema_add(&ema, n, samples[at++]);
        if (at % CHECKPOINT_SAMPLES != 0) continue;
        if (index < computed && memcmp(&checkpoints[index], &ema, sizeof ema) == 0) {
            ema = checkpoints[computed - 1];
            at = computed * CHECKPOINT_SAMPLES;
        } else {
            checkpoints[index] = ema;
        }
    }
    return ema_result(ema);
}
