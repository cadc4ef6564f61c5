/* Separates the growth of a counter from its glitches. Differences of ints are exact. */
#include "common/engine/aggregates/counter.h"

#include <float.h>
#include <math.h>

#define DIP_SHARE 0.9 /* A reading of at least this share of the mark is not a reset. */
#define SMALL_STEPS 10 /* A counter of at most this many steps is so small that any drop is a reset. */
#define PLAUSIBLE_STEPS 100 /* A jump of more than this many times the recent growth is not real use. */

static struct value load(struct counter_number number)
{
    return (struct value){.kind = (uint8_t)number.kind, .integer = number.bits};
}

static struct counter_number store(struct value v)
{
    return (struct counter_number){.kind = v.kind, .bits = v.integer};
}

static struct value sum_of(struct value a, struct value b)
{
    struct value sum = value_subtract(a, value_negate(b));
    return value_is_null(sum) ? value_float(DBL_MAX) : sum;
}

static bool is_above(struct value a, struct value b)
{
    return value_compare(a, b) == VALUE_GREATER;
}

static bool is_near_or_above(struct value reading, struct value mark)
{
    return value_as_double(reading) >= DIP_SHARE * value_as_double(mark);
}

/* If the counter jumps back to its old level, the restart was a glitch. The growth since then is not added twice. */
static void check_return(struct counter *counter, struct value *mark, struct value reading)
{
    struct value old_mark = load(counter->old_mark), regrowth = load(counter->regrowth);
    if (value_is_null(old_mark) || !is_near_or_above(reading, old_mark)) return;
    if (value_as_double(value_subtract(reading, *mark)) > PLAUSIBLE_STEPS * value_as_double(regrowth))
        *mark = sum_of(old_mark, regrowth);
    counter->old_mark = counter->regrowth = (struct counter_number){0};
}

/* The counter has risen from its low. If the low is too large to have grown from zero, the meter was replaced. */
static struct value restart(struct counter *counter, struct value *mark, struct value reading)
{
    struct value low = load(counter->low), rise = value_subtract(reading, low);
    counter->old_mark = store(*mark);
    counter->regrowth = store(value_int(0));
    counter->low = (struct counter_number){0};
    *mark = reading;
    return value_as_double(low) <= PLAUSIBLE_STEPS * value_as_double(rise) ? reading : rise;
}

static struct value growth_of(struct counter *counter, struct value *mark, struct value reading)
{
    struct value before = *mark;
    if (is_near_or_above(reading, before)) {
        counter->low = (struct counter_number){0};
        if (!is_above(reading, before)) return value_int(0);
        *mark = reading;
        return value_subtract(reading, before);
    }
    if (value_as_double(before) <= SMALL_STEPS * counter->step) return *mark = reading;
    if (counter->low.kind != VALUE_NULL && is_above(reading, load(counter->low)))
        return restart(counter, mark, reading);
    counter->low = store(reading);
    return value_int(0);
}

struct value counter_add_reading(struct counter *counter, struct value *mark, struct value reading)
{
    if (value_is_null(*mark) || value_as_double(*mark) < 0) *mark = reading;
    check_return(counter, mark, reading);
    struct value growth = growth_of(counter, mark, reading);
    if (value_as_double(growth) <= 0) return growth;
    counter->step = value_as_double(growth);
    if (counter->old_mark.kind != VALUE_NULL) counter->regrowth = store(sum_of(load(counter->regrowth), growth));
    return growth;
}

bool counter_number_is_valid(struct counter_number number)
{
    if (number.kind == VALUE_FLOAT) return isfinite(load(number).number);
    return number.kind == VALUE_NULL || (number.kind > 0 && number.kind < 32 && value_is_number(load(number)));
}

static bool is_number_valid(struct counter_number number)
{
    return counter_number_is_valid(number) && (number.kind == VALUE_NULL || value_as_double(load(number)) >= 0);
}

bool counter_is_valid(const struct counter *counter)
{
    return is_number_valid(counter->low) && is_number_valid(counter->old_mark) && is_number_valid(counter->regrowth) &&
           (counter->old_mark.kind == VALUE_NULL) == (counter->regrowth.kind == VALUE_NULL);
}
