/* The median() and percentile() aggregates.
 *
 * A sample is a double, encoded so that byte order equals numeric order. A batch is a string of unsorted samples, and a
 * total is a sorted list. Numbers and durations are stored separately, and holistic.words counts them. */
#include <endian.h>
#include <math.h>

#include "common/engine/aggregates/holistic.h"
#include "common/engine/value/operand.h"
#include "common/engine/value/sort.h"
#include "common/engine/aggregates/sorted_list.h"

enum { NUMBERS, DURATIONS };
#define SAMPLE_BYTES sizeof(uint64_t)
#define SIGN_BIT (UINT64_C(1) << 63)
#define SORTED_SAMPLES_MAX 256u /* Up to this size, sorting a batch is faster than radix selection. */
#define DURATION_MS_END 9223372036854775808.0 /* 2^63 */

static struct text sample_at(const struct retained *batch, uint64_t index)
{
    return text_slice(retained_text(batch).data + index * SAMPLE_BYTES, SAMPLE_BYTES);
}
/* Returns a sample as an integer with the same order. */
static uint64_t ordinal_of(const char *sample)
{
    uint64_t bits;
    memcpy(&bits, sample, sizeof bits);
    return be64toh(bits);
}
static double number_of(uint64_t ordinal)
{
    double number;
    memcpy(&number, &(uint64_t){(ordinal & SIGN_BIT) != 0 ? ordinal ^ SIGN_BIT : ~ordinal}, sizeof number);
    return number;
}

/* ---- Updating ---- */
bool percentile_is_total(struct holistic state)
{
    return state.values[NUMBERS].form == RETAINED_LIST || state.values[DURATIONS].form == RETAINED_LIST;
}
static void insert_samples(struct pool *pool, struct holistic total, uint32_t type, struct text samples)
{
    struct retained *list = &total.values[type];
    for (size_t at = 0; at < samples.length; at += SAMPLE_BYTES, total.words[type]++) {
        struct text sample = text_slice(samples.data + at, SAMPLE_BYTES);
        sorted_list_insert(pool, list, sorted_list_seek(list, SAMPLE_BYTES, sample), sample);
    }
}
static void add_samples(struct pool *pool, struct holistic state, uint32_t type, struct text samples)
{
    if (percentile_is_total(state)) {
        insert_samples(pool, state, type, samples);
    } else if (samples.length > 0) {
        retained_splice(pool, &state.values[type], state.values[type].length, 0, samples);
        state.words[type] += samples.length / SAMPLE_BYTES;
    }
}
static void percentile_add(struct pool *pool, struct holistic batch, struct work *work, struct value v)
{
    uint64_t bits;
    bool is_duration = v.kind == VALUE_DURATION;
    (void)work;
    v = operand_number(v);
    if (!is_duration && !value_is_number(v)) return;
    memcpy(&bits, &(double){is_duration ? (double)v.integer : value_as_double(v)}, sizeof bits);
    bits = htobe64((bits & SIGN_BIT) != 0 ? ~bits : bits | SIGN_BIT);
    add_samples(pool, batch, is_duration ? DURATIONS : NUMBERS, text_slice((const char *)&bits, sizeof bits));
}
static void percentile_merge(struct pool *pool, struct holistic batch, struct holistic other)
{
    for (uint32_t type = NUMBERS; type <= DURATIONS; type++)
        add_samples(pool, batch, type, retained_text(&other.values[type]));
}
static void percentile_enter(struct pool *pool, struct holistic total, struct work *work, struct holistic pane,
                             uint64_t serial)
{
    (void)serial;
    (void)work;
    for (uint32_t type = NUMBERS; type <= DURATIONS; type++)
        insert_samples(pool, total, type, retained_text(&pane.values[type]));
}
void percentile_make_total(struct pool *pool, struct holistic state)
{
    if (percentile_is_total(state)) return;
    for (uint32_t type = NUMBERS; type <= DURATIONS; type++) {
        struct retained batch = state.values[type];
        state.values[type] = (struct retained){0};
        state.words[type] = 0;
        insert_samples(pool, state, type, retained_text(&batch));
        retained_clear(pool, &batch);
    }
}
static void percentile_leave(struct pool *pool, struct holistic total, struct holistic pane)
{
    for (uint32_t type = NUMBERS; type <= DURATIONS; type++)
        for (uint64_t i = 0; i < pane.words[type]; i++)
            total.words[type] -=
                sorted_list_remove(pool, &total.values[type], SAMPLE_BYTES, sample_at(&pane.values[type], i));
}
static bool are_samples_valid(const struct retained *samples, uint64_t count, bool is_total)
{
    if (is_total) return sorted_list_is_valid(samples, count, SAMPLE_BYTES, SAMPLE_BYTES);
    return (samples->kind == VALUE_NULL || samples->kind == VALUE_STRING) && samples->length % SAMPLE_BYTES == 0 &&
           samples->length / SAMPLE_BYTES == count;
}
static bool percentile_is_valid(struct holistic state, bool is_total)
{
    return are_samples_valid(&state.values[NUMBERS], state.words[NUMBERS], is_total) &&
           are_samples_valid(&state.values[DURATIONS], state.words[DURATIONS], is_total);
}
const struct holistic_class percentile_class = {percentile_add, percentile_merge, percentile_enter, percentile_leave,
                                                percentile_is_valid};

/* ---- Results ---- */
/* Returns the ordinal with a 0-based rank. Each pass finds one of its bytes, so the time is linear for any input. */
static uint64_t radix_select(struct text samples, uint64_t rank)
{
    uint64_t found = 0, mask = 0;
    for (int shift = 56; shift >= 0; shift -= 8) {
        uint32_t counts[UINT8_MAX + 1] = {0};
        uint64_t digit = 0;
        for (size_t at = 0; at < samples.length; at += SAMPLE_BYTES) {
            uint64_t ordinal = ordinal_of(samples.data + at);
            counts[(uint8_t)(ordinal >> shift)] += (ordinal & mask) == found;
        }
        while (rank >= counts[digit]) rank -= counts[digit++];
        found |= digit << shift;
        mask |= (uint64_t)UINT8_MAX << shift;
    }
    return found;
}
static bool is_less(const void *a, const void *b)
{
    return *(const uint64_t *)a < *(const uint64_t *)b;
}
/* Finds the ordinals with the ranks `low` and `high`. */
static void select_pair(const struct retained *samples, uint64_t low, uint64_t high, uint64_t out[2])
{
    if (samples->form == RETAINED_LIST) {
        struct sorted_position at = sorted_list_skip(samples, (struct sorted_position){0}, low * SAMPLE_BYTES);
        out[0] = ordinal_of(sorted_list_get(samples, at).data);
        out[1] = ordinal_of(sorted_list_get(samples, sorted_list_skip(samples, at, (high - low) * SAMPLE_BYTES)).data);
    } else if (samples->length > SORTED_SAMPLES_MAX * SAMPLE_BYTES) {
        out[0] = radix_select(retained_text(samples), low);
        out[1] = radix_select(retained_text(samples), high);
    } else {
        uint64_t sorted[2 * SORTED_SAMPLES_MAX], count = samples->length / SAMPLE_BYTES;
        INVARIANT(low <= high && high < count);
        for (uint64_t i = 0; i < count; i++) sorted[i] = ordinal_of(sample_at(samples, i).data);
        sort_stable(sorted, sorted + count, count, sizeof *sorted, is_less);
        out[0] = sorted[low];
        out[1] = sorted[high];
    }
}
/* Interpolates linearly between a and b. The midpoint is rounded only once, so the median of 0.2 and 3 is exactly
 * 1.6. */
static double interpolate(double a, double b, double fraction)
{
    if (fraction < 0.5 || fraction > 0.5) return a + fraction * (b - a);
    return isfinite(a + b) ? (a + b) / 2 : a / 2 + b / 2;
}
struct value percentile_result(struct holistic state, double p)
{
    uint32_t type = state.words[NUMBERS] > 0 ? NUMBERS : DURATIONS;
    uint64_t count = state.words[type], pair[2];
    if (count == 0) return value_null();
    double rank = p * (double)(count - 1) / 100;
    uint64_t low = (uint64_t)rank, high = low + 1 < count ? low + 1 : low;
    select_pair(&state.values[type], low, high, pair);
    double result = number_of(pair[0]);
    if (high > low) result = interpolate(result, number_of(pair[1]), rank - (double)low);
    if (type == NUMBERS) return value_float(result);
    return fabs(result) < DURATION_MS_END ? value_duration((int64_t)result) : value_null();
}
