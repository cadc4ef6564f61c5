/* Tests that numbers are parsed exactly and formatted as the shortest string that round-trips. */
#include "common/json/number.h"

#include <math.h>
#include <stdlib.h>

#include "tests/unit/test.h"

static struct number parse(const char *source)
{
    return number_parse(text_of(source));
}

TEST(integers_within_int64_range_parse_as_ints)
{
    CHECK(parse("0").kind == NUMBER_INT && parse("0").i == 0);
    CHECK(parse("-0").kind == NUMBER_INT && parse("-0").i == 0);
    CHECK(parse("9223372036854775807").kind == NUMBER_INT && parse("9223372036854775807").i == INT64_MAX);
    CHECK(parse("-9223372036854775808").kind == NUMBER_INT && parse("-9223372036854775808").i == INT64_MIN);
    CHECK(parse("9223372036854775808").kind == NUMBER_UINT && parse("9223372036854775808").u == UINT64_C(1) << 63);
    CHECK(parse("18446744073709551615").kind == NUMBER_UINT && parse("18446744073709551615").u == UINT64_MAX);
    CHECK(parse("18446744073709551616").kind == NUMBER_FLOAT && parse("18446744073709551616").f == 0x1p64);
    CHECK(parse("-9223372036854775809").kind == NUMBER_FLOAT &&
          parse("-9223372036854775809").f == -9223372036854775808.0);
    CHECK(parse("99999999999999999999999").kind == NUMBER_FLOAT && parse("99999999999999999999999").f == 1e23);
    CHECK(parse("1.0").kind == NUMBER_FLOAT && parse("1e2").kind == NUMBER_FLOAT);
    CHECK(parse("-0.0").kind == NUMBER_FLOAT && signbit(parse("-0.0").f));
    CHECK(parse("1e999").kind == NUMBER_OVERFLOW && parse("-1e309").kind == NUMBER_OVERFLOW);
    CHECK(parse("0e999").kind == NUMBER_FLOAT && parse("0e999").f == 0);
    CHECK(parse("1e-999").kind == NUMBER_FLOAT && parse("1e-999").f == 0);
}

TEST(number_parsing_matches_strtod)
{
    static const char *const sources[] = {
        "0.1",
        "3.14159",
        "1.7976931348623157e308",
        "2.2250738585072014e-308",
        "4.9e-324",
        "123456789012345678901234567890.5",
        "0.30000000000000004",
        "9007199254740993.0",
        "9007199254740992.9999",
        "1e22",
        "1e23",
        "8.5e-22",
        "0.000001",
        "123e-30",
        "100000000000000000000000",
        "2.22507385850720113605740979670913197593481954635164564e-308",
        "0.5000000000000000000000000000000000000000000000000001",
    };
    for (size_t i = 0; i < ARRAY_COUNT(sources); i++)
        if (parse(sources[i]).f != strtod(sources[i], NULL)) test_fail(__FILE__, __LINE__, "%s", sources[i]);
}

TEST(a_tie_is_broken_by_the_thousandth_digit)
{
    char source[1200];
    /* Exactly halfway between two doubles. */
    size_t length = (size_t)snprintf(source, sizeof source, "9007199254740993.");
    memset(source + length, '0', 1000);
    source[length + 1000] = '1';
    source[length + 1001] = '\0';
    CHECK(parse(source).f == 9007199254740994.0);
    source[length + 1000] = '0';
    CHECK(parse(source).f == 9007199254740992.0);
}

static const char *format(double value)
{
    static char out[NUMBER_TEXT_BYTES];
    number_format_f64(value, out);
    return out;
}

TEST(floats_use_decimal_notation_between_1e_minus_5_and_1e16)
{
    CHECK_STR(format(0.0), "0.0");
    CHECK_STR(format(-0.0), "-0.0");
    CHECK_STR(format(1.0), "1.0");
    CHECK_STR(format(-7.5), "-7.5");
    CHECK_STR(format(28.50), "28.5");
    CHECK_STR(format(100.0), "100.0");
    CHECK_STR(format(0.1), "0.1");
    CHECK_STR(format(0.1 + 0.2), "0.30000000000000004");
    CHECK_STR(format(0.001), "0.001");
    CHECK_STR(format(0.0009), "0.0009");
    CHECK_STR(format(-12.05), "-12.05");
    CHECK_STR(format(999999999999.999), "999999999999.999");
    CHECK_STR(format(1000000000000.001), "1000000000000.001");
    CHECK_STR(format(1e-5), "0.00001");
    CHECK_STR(format(0.00001234), "0.00001234");
    CHECK_STR(format(9.9e-6), "9.9e-6");
    CHECK_STR(format(1e-7), "1e-7");
    CHECK_STR(format(1.5e300), "1.5e300");
    CHECK_STR(format(1e15), "1000000000000000.0");
    CHECK_STR(format(9999999999999998.0), "9999999999999998.0");
    CHECK_STR(format(1e16), "1e16");
    CHECK_STR(format(9.223372036854776e18), "9.223372036854776e18");
    CHECK_STR(format(1.3835058055282164e19), "1.3835058055282164e19");
    CHECK_STR(format(2.3333333333333335), "2.3333333333333335");
    CHECK_STR(format(7.0710678118654755), "7.0710678118654755");
    CHECK_STR(format(5e-324), "5e-324");
    CHECK_STR(format(1.7976931348623157e308), "1.7976931348623157e308");
    CHECK_STR(format(2.2250738585072014e-308), "2.2250738585072014e-308");
    /* For 2^-44, the nearest 16-digit decimal does not round-trip. */
    CHECK_STR(format(5.684341886080802e-14), "5.684341886080802e-14");
    CHECK_STR(format(9007199254740993.0), "9007199254740992.0");
}

static size_t significant_digits(const char *text)
{
    size_t digits = 0, zeros = 0;
    for (; *text != '\0' && *text != 'e'; text++) {
        if (*text < '0' || *text > '9' || (digits == 0 && *text == '0')) continue;
        zeros = *text == '0' ? zeros + 1 : 0;
        digits++;
    }
    return digits - zeros;
}

static bool is_shortest(double value)
{
    char longer[40];
    size_t digits = significant_digits(format(value));
    if (digits <= 1) return true;
    snprintf(longer, sizeof longer, "%.*e", (int)digits - 2, value);
    return strtod(longer, NULL) != value;
}

TEST(floats_round_trip_with_the_fewest_digits)
{
    uint64_t state = 42;
    for (int i = 0; i < 40000; i++) {
        state = state * 6364136223846793005u + 1442695040888963407u;
        uint64_t bits = state ^ state >> 29;
        double value = i % 3 == 0   ? (double)(bits % 10000000) / 1000.0
                       : i % 3 == 1 ? ldexp(1.0, (int)(bits % 2000) - 1000)
                                    : 0;
        if (i % 3 == 2) memcpy(&value, &bits, sizeof value);
        if (!isfinite(value)) continue;
        const char *text = format(value);
        if (strtod(text, NULL) != value || !is_shortest(value))
            test_fail(__FILE__, __LINE__, "%.17g was formatted as %s", value, text);
    }
}

/* Reference formatter. Increases the precision until the correctly rounded decimal parses back to `value`. */
static void format_by_search(double value, char *out)
{
    for (int precision = 0; precision <= 16; precision++) {
        snprintf(out, 40, "%.*e", precision, value);
        if (strtod(out, NULL) == value) return;
    }
}

/* Returns the significant digits as a number, so that comparisons ignore notation and leading or trailing zeros. */
static double digits_of(const char *text)
{
    char digits[40];
    size_t count = 0;
    for (; *text != '\0' && *text != 'e'; text++)
        if (*text >= '0' && *text <= '9' && (count > 0 || *text != '0')) digits[count++] = *text;
    while (count > 0 && digits[count - 1] == '0') count--;
    digits[count] = '\0';
    return strtod(digits, NULL);
}

TEST(nearest_of_the_shortest_representations_is_chosen)
{
    uint64_t state = 7;
    for (int i = 0; i < 60000; i++) {
        state = state * 6364136223846793005u + 1442695040888963407u;
        uint64_t bits = state ^ state >> 29;
        /* The exponents cover the whole range that the formatter handles with exact integer arithmetic, including its
         * boundaries. */
        double value = ldexp((double)(bits >> 11), (int)(state % 96) - 90);
        char expected[40];
        format_by_search(value, expected);
        if (digits_of(format(value)) != digits_of(expected))
            test_fail(__FILE__, __LINE__, "%s was formatted as %s", expected, format(value));
    }
}

TEST(parsing_random_decimals_matches_strtod)
{
    uint64_t state = 99;
    for (int i = 0; i < 100000; i++) {
        char text[64];
        state = state * 6364136223846793005u + 1442695040888963407u;
        uint64_t digits = (state ^ state >> 29) >> (i % 62);
        unsigned where = (unsigned)(state >> 58), whole = (unsigned)(state >> 20) % 1000;
        if (i % 3 == 0)
            snprintf(text, sizeof text, "%s%llue%d", i % 2 ? "-" : "", (unsigned long long)digits, (int)where - 32);
        else if (i % 3 == 1)
            snprintf(text, sizeof text, "%s%u.%0*llu", i % 2 ? "-" : "", whole, (int)where % 20,
                     (unsigned long long)digits);
        else
            snprintf(text, sizeof text, "%.*g", (int)where % 18 + 1, ldexp((double)digits, -(int)whole % 200));
        double expected = strtod(text, NULL);
        struct number found = parse(text);
        double got = found.kind == NUMBER_INT ? (double)found.i : found.kind == NUMBER_UINT ? (double)found.u : found.f;
        if (got != expected) test_fail(__FILE__, __LINE__, "%s was parsed as %.17g", text, got);
    }
}

TEST(number_is_shortest_agrees_with_the_formatter)
{
    static const struct {
        const char *text;
        bool is_shortest;
    } cases[] = {
        {"0", true},
        {"-0", false},
        {"-7", true},
        {"123456789012345", true},
        {"1234567890123456", false},
        {"0.0", true},
        {"-0.0", true},
        {"0.00", false},
        {"1.50", false},
        {"1.5", true},
        {"-1.0", true},
        {"0.00001", true},
        {"0.000001", false},
        {"0.0000123", true},
        {"1e5", false},
        {"1.5e3", false},
        {"100.0", true},
        {"1234567.12345678", true},
        {"0.12345678901234", true},
        {"10", true},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        char text[NUMBER_TEXT_BYTES];
        struct number number = parse(cases[i].text);
        CHECK_INT(number_is_shortest(text_of(cases[i].text)), cases[i].is_shortest);
        if (number.kind == NUMBER_INT)
            number_format_i64(number.i, text);
        else
            number_format_f64(number.f, text);
        if (cases[i].is_shortest) CHECK_STR(text, cases[i].text);
    }
    uint64_t state = 3;
    for (int i = 0; i < 100000; i++) {
        char text[40], written[NUMBER_TEXT_BYTES];
        state = state * 6364136223846793005u + 1442695040888963407u;
        snprintf(text, sizeof text, "%s%llu.%0*llu", i % 2 ? "-" : "", (unsigned long long)(state >> 40) >> i % 24,
                 i % 9 + 1, (unsigned long long)(state >> 33) % 100000 >> i % 17);
        if (!number_is_shortest(text_of(text))) continue;
        number_format_f64(parse(text).f, written);
        if (strcmp(text, written) != 0) test_fail(__FILE__, __LINE__, "%s was formatted as %s", text, written);
    }
}

TEST(ints_of_all_lengths_round_trip)
{
    uint64_t state = 5;
    for (int i = 0; i < 100000; i++) {
        char text[NUMBER_TEXT_BYTES], written[NUMBER_TEXT_BYTES];
        state = state * 6364136223846793005u + 1442695040888963407u;
        int64_t value = (int64_t)(state ^ state >> 32) >> i % 64;
        size_t length = (size_t)snprintf(text, sizeof text, "%lld", (long long)value);
        CHECK(number_format_i64(value, written) == length && strcmp(text, written) == 0);
        CHECK(parse(text).kind == NUMBER_INT && parse(text).i == value);
    }
}

TEST(the_length_of_a_number_follows_the_grammar)
{
    static const struct {
        const char *text;
        size_t length;
    } cases[] = {
        {"0", 1},  {"01", 1}, {"-1.5e+3,", 7}, {"1.", 0}, {"-", 0},
        {"1e", 0}, {".5", 0}, {"12x", 2},      {"", 0},   {"1E5", 3},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++)
        CHECK_INT(number_length(cases[i].text, cases[i].text + strlen(cases[i].text)), cases[i].length);
}
