/* Time-weighted aggregates. Totals have twice the precision of a float, so that the average of a constant is that
 * constant (Ogita, Rump and Oishi, "Accurate sum and dot product", 2005, algorithm Dot2). */
#include "common/engine/aggregates/time_weighted.h"

#define EXACT_INT_MAX 9007199254740992.0 /* 2^53 */

static void add_term(struct weighted_span *span, double term, double error)
{
    double sum = span->total + term, added = sum - span->total;
    span->error += (span->total - (sum - added)) + (term - added) + error;
    span->total = sum;
}

/* An interval is negative after the clock was set back. It then adds nothing. */
static void add_interval(struct weighted_span *span, double value, int64_t from_ms, int64_t to_ms)
{
    if (to_ms <= from_ms) return;
    double ms = (double)(to_ms - from_ms), product = value * ms;
    add_term(span, product, fma(value, ms, -product));
}

static struct value divide(const struct weighted_span *span, double divisor)
{
    double quotient = span->total / divisor;
    return value_float(quotient + (fma(-quotient, divisor, span->total) + span->error) / divisor);
}

static struct value value_of(const struct weighted_sample *sample)
{
    return (struct value){.kind = (uint8_t)sample->kind, .integer = sample->bits};
}

/* A counter that drops has restarted from zero. */
static double rise(struct value before, struct value now)
{
    struct value difference = value_compare(now, before) == VALUE_LESS ? now : value_subtract(now, before);
    return value_is_number(difference) ? value_as_double(difference) : HUGE_VAL;
}

void weighted_add(enum aggregate kind, struct weighted_sample *latest, struct weighted_span *span, struct value v,
                  int64_t at_ms)
{
    struct value before = value_of(latest);
    if (kind == AGGREGATE_DURATION_WHERE) v = v.kind == VALUE_BOOL ? value_int(v.boolean) : value_null();
    if (!value_is_number(v)) v = before;
    if (value_is_null(v)) return;
    struct weighted_span added = {.has_samples = true,
                                  .has_floats = v.kind == VALUE_FLOAT || before.kind == VALUE_FLOAT,
                                  .before_ms = at_ms,
                                  .first_ms = at_ms};
    if (value_is_number(before) && kind == AGGREGATE_INCREASE) {
        added.total = rise(before, v);
    } else if (value_is_number(before) && latest->at_ms < at_ms) {
        added.before = value_as_double(before);
        added.before_ms = latest->at_ms;
    }
    weighted_merge(span, &added);
    *latest = (struct weighted_sample){.kind = v.kind, .bits = v.integer, .at_ms = at_ms};
}

void weighted_merge(struct weighted_span *span, const struct weighted_span *later)
{
    if (!span->has_samples) {
        *span = *later;
        return;
    }
    add_interval(span, later->before, later->before_ms, later->first_ms);
    add_term(span, later->total, later->error);
    span->has_floats |= later->has_floats;
}

static struct value total_of(const struct weighted_span *span)
{
    double total = span->total + span->error;
    return !span->has_floats && fabs(total) <= EXACT_INT_MAX ? value_int((int64_t)total) : value_float(total);
}

struct value weighted_result(enum aggregate kind, const struct weighted_sample *latest,
                             const struct weighted_span *span, struct weighted_interval window)
{
    if (latest->kind == VALUE_NULL) return value_null();
    if (kind == AGGREGATE_INCREASE) return total_of(span);
    double last = value_as_double(value_of(latest));
    struct weighted_span whole = *span;
    weighted_merge(&whole,
                   &(struct weighted_span){.before = last, .before_ms = latest->at_ms, .first_ms = window.end_ms});
    int64_t start_ms = window.start_ms == WEIGHTED_FROM_FIRST ? whole.first_ms : window.start_ms;
    if (start_ms < whole.before_ms) start_ms = whole.before_ms;
    add_interval(&whole, whole.before, start_ms, whole.first_ms);
    if (kind == AGGREGATE_INTEGRAL) return divide(&whole, 1000);
    if (kind == AGGREGATE_TIME_AVG)
        return window.end_ms > start_ms ? divide(&whole, (double)(window.end_ms - start_ms)) : value_float(last);
    struct value ms = total_of(&whole);
    return ms.kind == VALUE_INT ? value_duration(ms.integer) : value_null();
}

/* A window can end after the year 9999, and its result can be a sample of another window. */
static bool is_time(int64_t ms)
{
    return ms >= CLOCK_MS_MIN && ms <= INT64_MAX / 2;
}

bool weighted_is_valid(const struct weighted_sample *latest, const struct weighted_span *span)
{
    bool is_value = latest->kind == VALUE_NULL || latest->kind == VALUE_INT ||
                    (latest->kind == VALUE_FLOAT && isfinite(value_of(latest).number));
    return is_value && is_time(latest->at_ms) && is_time(span->before_ms) && is_time(span->first_ms);
}
