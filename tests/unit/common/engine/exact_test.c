/* Tests exact sums, means and variances. */
#include "common/engine/value/exact.h"

#include <float.h>
#include <math.h>

#include "common/base/rng.h"
#include "tests/unit/plain_sum.h"
#include "tests/unit/test.h"
#include "common/engine/value/natural.h"

#define CHECK_DOUBLE(got, expected) \
    do { \
        double got_value = (got), expected_value = (expected); \
        if (memcmp(&got_value, &expected_value, sizeof got_value) != 0) { \
            test_fail(__FILE__, __LINE__, "%s is %a, expected %a", #got, got_value, expected_value); \
            return; \
        } \
    } while (0)

/* An accumulator that, like an operator's, uses the compact form until a value requires the wide form. */
struct sum {
    enum exact_form form;
    uint64_t limbs[EXACT_WIDE_LIMBS];
};

static void widen(struct sum *s)
{
    INVARIANT(s->form != EXACT_WIDE);
    exact_widen(s->form, s->limbs, s->limbs);
    s->form = EXACT_WIDE;
}

static void add(struct sum *s, double x)
{
    while (!exact_add(s->form, s->limbs, x)) widen(s);
}

static void add_int(struct sum *s, int64_t x)
{
    while (!exact_add_int(s->form, s->limbs, x)) widen(s);
}

static void add_square(struct sum *s, double x)
{
    while (!exact_add_square(s->form, s->limbs, x)) widen(s);
}

static void merge(struct sum *s, const struct sum *more)
{
    struct sum copy = *more;
    if (s->form != copy.form) widen(s->form == EXACT_WIDE ? &copy : s);
    while (!exact_merge(s->form, s->limbs, copy.limbs)) {
        widen(s);
        widen(&copy);
    }
}

static struct sum sum_of(const double *numbers, uint32_t count)
{
    struct sum s = {.form = EXACT_SUM};
    for (uint32_t i = 0; i < count; i++) add(&s, numbers[i]);
    return s;
}

static struct sum squares_of(const double *numbers, uint32_t count)
{
    struct sum s = {.form = EXACT_SQUARES};
    for (uint32_t i = 0; i < count; i++) add_square(&s, numbers[i]);
    return s;
}

static double round_sum(struct sum s)
{
    return exact_round(s.form, s.limbs);
}

#define SUM(...) round_sum(sum_of((double[]){__VA_ARGS__}, sizeof(double[]){__VA_ARGS__} / sizeof(double)))

TEST(sums_are_exact_and_rounded_once)
{
    CHECK_DOUBLE(SUM(1e16, 1, -1e16), 1);
    CHECK_DOUBLE(SUM(0.1, 0.1, 0.1, 0.1, 0.1, 0.1, 0.1, 0.1, 0.1, 0.1), 1);
    CHECK_DOUBLE(SUM(1e308, 1, 5e-324, -1e308, -1), 5e-324);
    CHECK_DOUBLE(SUM(DBL_MIN, -5e-324), DBL_MIN - 5e-324);
    CHECK_DOUBLE(SUM(0x1p53, 1), 0x1p53); /* Ties round to even. */
    CHECK_DOUBLE(SUM(0x1p53, 2, 1), 0x1p53 + 4);
    CHECK_DOUBLE(SUM(0x1p53, 1, 5e-324), 0x1p53 + 2); /* The tiny addend breaks the tie. */
    CHECK_DOUBLE(SUM(-0x1p53, -1, -5e-324), -0x1p53 - 2);
    CHECK_DOUBLE(SUM(DBL_MAX, DBL_MAX), (double)INFINITY);
    CHECK_DOUBLE(SUM(-DBL_MAX, -DBL_MAX), (double)-INFINITY);
    CHECK_DOUBLE(SUM(DBL_MAX, DBL_MAX, -DBL_MAX), DBL_MAX);
    CHECK_DOUBLE(SUM(DBL_MAX, 0x1p969), DBL_MAX);
    /* Adding half an ULP is a tie, and rounding to even overflows. */
    CHECK_DOUBLE(SUM(DBL_MAX, 0x1p970), (double)INFINITY);
}

TEST(an_exact_zero_is_positive)
{
    CHECK_DOUBLE(SUM(-0.0), 0.0);
    CHECK_DOUBLE(SUM(-0.1, 0.1), 0.0);
    CHECK_DOUBLE(SUM(-1e300, 1e300), 0.0);
    struct sum s = sum_of((double[]){-0.1, 0.1}, 2);
    CHECK_DOUBLE(exact_mean(s.form, s.limbs, 2), 0.0);
}

TEST(typical_sensor_values_fit_the_compact_form)
{
    static const double numbers[] = {20.1,    -273.15, 1e-6, 1.2345678901234567e-6, 0.25,
                                     0x1p-72, 1e16,    0,    36028797018963964.0};
    for (uint32_t i = 0; i < ARRAY_COUNT(numbers); i++) {
        uint64_t sum[EXACT_SUM_LIMBS] = {0}, squares[EXACT_SQUARES_LIMBS] = {0};
        CHECK(exact_add(EXACT_SUM, sum, numbers[i]));
        CHECK(exact_add_square(EXACT_SQUARES, squares, numbers[i]));
        CHECK_DOUBLE(exact_round(EXACT_SUM, sum), numbers[i]);
        CHECK_DOUBLE(exact_round(EXACT_SQUARES, squares), numbers[i] * numbers[i]);
    }
}

TEST(failed_addition_leaves_the_sum_unchanged)
{
    const double largest = 0x1p55 - 4;
    uint64_t high[EXACT_SUM_LIMBS] = {0}, low[EXACT_SUM_LIMBS] = {0}, squares[EXACT_SQUARES_LIMBS] = {0},
             more[EXACT_SQUARES_LIMBS] = {0};
    CHECK(exact_add(EXACT_SUM, high, largest) && exact_add(EXACT_SUM, low, -largest));
    CHECK(!exact_add(EXACT_SUM, high, 4) && !exact_add_int(EXACT_SUM, high, 4) &&
          !exact_add_square(EXACT_SUM, high, 2));
    CHECK(!exact_add(EXACT_SUM, low, -5) && !exact_add_int(EXACT_SUM, low, -5));
    CHECK(!exact_merge(EXACT_SUM, high, (uint64_t[]){high[0], high[1]}) &&
          !exact_merge(EXACT_SUM, low, (uint64_t[]){low[0], low[1]}));
    CHECK(!exact_add(EXACT_SUM, high, -0x1p55) && !exact_add(EXACT_SUM, high, 0x1p-73) &&
          !exact_add(EXACT_SUM, high, -5e-324));
    CHECK(!exact_add(EXACT_SUM, high, 1e300) && !exact_add_int(EXACT_SUM, high, INT64_MIN));
    CHECK_DOUBLE(exact_round(EXACT_SUM, high), largest);
    CHECK_DOUBLE(exact_round(EXACT_SUM, low), -largest);
    CHECK(exact_add_square(EXACT_SQUARES, squares, 0x1p55) && exact_add_square(EXACT_SQUARES, more, 0x1p55));
    CHECK(!exact_add_square(EXACT_SQUARES, squares, 0x1p55) && !exact_add_square(EXACT_SQUARES, squares, 0x1p-73));
    CHECK(!exact_add_square_int(EXACT_SQUARES, squares, INT64_MIN) && !exact_merge(EXACT_SQUARES, squares, more));
    CHECK_DOUBLE(exact_round(EXACT_SQUARES, squares), 0x1p110);
}

TEST(integers_and_floats_are_summed_exactly_together)
{
    struct sum s = {.form = EXACT_SUM};
    int64_t whole = 7;
    add_int(&s, INT64_C(9007199254740993)); /* 2^53 + 1 */
    CHECK(exact_as_int(s.form, s.limbs, &whole) && whole == INT64_C(9007199254740993));
    add(&s, 0.5);
    CHECK(!exact_as_int(s.form, s.limbs, &whole) && whole == INT64_C(9007199254740993));
    add(&s, -9007199254740992.0);
    CHECK_DOUBLE(round_sum(s), 1.5);
    add(&s, -1.5);
    CHECK(exact_as_int(s.form, s.limbs, &whole) && whole == 0);
    add_int(&s, INT64_MIN);
    CHECK(s.form == EXACT_WIDE && exact_as_int(s.form, s.limbs, &whole) && whole == INT64_MIN);
    add_int(&s, -1);
    CHECK(!exact_as_int(s.form, s.limbs, &whole));
    add_int(&s, INT64_MAX);
    add_int(&s, INT64_MAX);
    CHECK(exact_as_int(s.form, s.limbs, &whole) && whole == INT64_MAX - 2);
    add_int(&s, 3);
    CHECK(!exact_as_int(s.form, s.limbs, &whole));
    CHECK_DOUBLE(round_sum(s), 0x1p63);
}

TEST(means_and_variances_are_rounded_once)
{
    const double few[] = {1, 2, 4}, far[] = {1e9 + 4, 1e9 + 7, 1e9 + 13, 1e9 + 16}, equal[] = {0.1, 0.1, 0.1},
                 huge[] = {1.5e308, 1.5e308};
    struct sum s = sum_of(few, 3), squares = squares_of(few, 3);
    CHECK_DOUBLE(exact_mean(s.form, s.limbs, 3), 7.0 / 3);
    CHECK_DOUBLE(exact_variance(s.form, s.limbs, squares.form, squares.limbs, 3), 7.0 / 3);
    s = sum_of(far, 4), squares = squares_of(far, 4);
    CHECK_DOUBLE(exact_variance(s.form, s.limbs, squares.form, squares.limbs, 4), 30);
    s = sum_of(equal, 3), squares = squares_of(equal, 3);
    CHECK_DOUBLE(exact_mean(s.form, s.limbs, 3), 0.1);
    CHECK_DOUBLE(exact_variance(s.form, s.limbs, squares.form, squares.limbs, 3), 0);
    s = sum_of(huge, 2);
    /* The mean is finite although the sum exceeds the range of a double. */
    CHECK_DOUBLE(exact_mean(s.form, s.limbs, 2), 1.5e308);
    s = sum_of((double[]){5e-324, 0}, 2);
    CHECK_DOUBLE(exact_mean(s.form, s.limbs, 2), 0); /* Half of the smallest subnormal is a tie and rounds to zero. */
    add(&s, 1e-323);
    /* 1.5 times the smallest subnormal is a tie and rounds up to even. */
    CHECK_DOUBLE(exact_mean(s.form, s.limbs, 2), 1e-323);
    CHECK_DOUBLE(exact_mean(s.form, s.limbs, 7), 0);
    CHECK_DOUBLE(exact_mean(s.form, s.limbs, 5), 5e-324);
}

TEST(smallest_division_remainder_breaks_a_tie)
{
    const uint64_t odd = (UINT64_C(1) << 53) + 1;
    struct sum s = {.form = EXACT_SUM};
    add_int(&s, (int64_t)(3 * odd));
    CHECK_DOUBLE(exact_mean(s.form, s.limbs, 3), 0x1p53);
    add(&s, 0x1p-72);
    CHECK(s.form == EXACT_SUM);
    CHECK_DOUBLE(exact_mean(s.form, s.limbs, 3), 0x1p53 + 2);
    struct natural n = {.count = 4, .limb_offset = -3, .limbs = {0, 0, 0, 3 * odd}};
    CHECK_DOUBLE(natural_divide(&n, 3, 1), 0x1p53);
    n.limbs[0] = 1;
    CHECK_DOUBLE(natural_divide(&n, 3, 1), 0x1p53 + 2);
    CHECK_DOUBLE(natural_divide(&n, 1, 3), 0x1p53 + 2);
}

/* Uses sums of all magnitudes. Half of the means are at or next to a rounding tie, where the fast estimate is
 * inconclusive. */
TEST(compact_and_wide_sums_have_the_same_mean)
{
    struct rng rng;
    rng_init(&rng, 74);
    for (int round = 0; round < 200000; round++) {
        uint64_t count = (rng_next(&rng) >> (20 + rng_below(&rng, 44))) + 1, wide[EXACT_WIDE_LIMBS];
        uint128 sum = ((uint128)rng_next(&rng) << 64 | rng_next(&rng)) >> (1 + rng_below(&rng, 127));
        uint64_t tie = round % 8 == 0 ? (UINT64_C(1) << 54) - 1 : rng_next(&rng) >> 10 | UINT64_C(1) << 53 | 1;
        if (round % 2 == 0) sum = ((uint128)tie * count << rng_below(&rng, 28)) + rng_below(&rng, 3) - 1;
        if (round % 3 == 0) sum = 0 - sum;
        const uint64_t limbs[] = {(uint64_t)sum, (uint64_t)(sum >> 64)};
        exact_widen(EXACT_SUM, limbs, wide);
        CHECK_DOUBLE(exact_mean(EXACT_SUM, limbs, count), exact_mean(EXACT_WIDE, wide, count));
    }
}

/* ---- Comparison with the reference implementation ---- */
#define NUMBERS_MAX 12u

static double any_double(struct rng *rng)
{
    double x;
    do {
        uint64_t bits = rng_next(rng);
        memcpy(&x, &bits, sizeof x);
    } while (!isfinite(x));
    return x;
}

static double random_number(struct rng *rng, uint64_t kind)
{
    double reading = (double)rng_below(rng, 100000) / 100 - 300;
    switch (kind) {
    case 0: return reading;
    case 1: return reading * 1e-6;
    case 2: return any_double(rng);
    case 3: return ldexp(any_double(rng), -1000); /* Many of these values are subnormal. */
    case 4: return (double)(rng_next(rng) >> rng_below(rng, 64));
    default: return ldexp(reading, (int)rng_below(rng, 200) - 100);
    }
}

static uint32_t random_numbers(struct rng *rng, double numbers[NUMBERS_MAX])
{
    uint32_t count = 2 + (uint32_t)rng_below(rng, NUMBERS_MAX - 1);
    uint64_t kind = rng_below(rng, 7); /* Kind 6 mixes all other kinds. */
    for (uint32_t i = 0; i < count; i++) {
        numbers[i] = random_number(rng, kind < 6 ? kind : rng_below(rng, 6));
        if (i > 0 && rng_below(rng, 4) == 0) numbers[i] = -numbers[rng_below(rng, i)];
    }
    return count;
}

static double plain_variance(struct plain_sum *sum, const double *numbers, uint32_t count)
{
    struct plain_sum difference = {0};
    for (uint32_t i = 0; i < count; i++) {
        struct plain_sum number = {0};
        plain_add(&number, numbers[i]);
        plain_normalize(&number);
        plain_add_square(&difference, &number, (int)count);
    }
    plain_normalize(sum);
    plain_add_square(&difference, sum, -1);
    return plain_divide(&difference, (uint64_t)count * (count - 1));
}

TEST(random_sums_match_the_reference_in_any_order)
{
    struct rng rng;
    rng_init(&rng, 73);
    for (int round = 0; round < 500; round++) {
        double numbers[NUMBERS_MAX];
        uint32_t count = random_numbers(&rng, numbers), split = (uint32_t)rng_below(&rng, count + 1);
        struct sum sum = sum_of(numbers + split, count - split), squares = squares_of(numbers + split, count - split);
        struct sum first = sum_of(numbers, split), first_squares = squares_of(numbers, split);
        merge(&sum, &first);
        merge(&squares, &first_squares);
        struct plain_sum plain = {0};
        for (uint32_t i = 0; i < count; i++) plain_add(&plain, numbers[i]);
        CHECK_DOUBLE(round_sum(sum), plain_divide(&plain, 1));
        CHECK_DOUBLE(exact_mean(sum.form, sum.limbs, count), plain_divide(&plain, count));
        CHECK_DOUBLE(exact_variance(sum.form, sum.limbs, squares.form, squares.limbs, count),
                     plain_variance(&plain, numbers, count));
    }
}
