/* Tests arithmetic, comparison and formatting of VPL values. Operands are written as JSON, as ts(ms) for a timestamp,
 * or as dur(ms) for a duration. */
#include "common/engine/value/value.h"

#include <stdlib.h>

#include "tests/unit/test.h"

static struct work work = {.stream = WORK_NO_STREAM};

static struct value read(const char *source)
{
    if (strncmp(source, "ts(", 3) == 0) return value_timestamp(strtoll(source + 3, NULL, 10));
    if (strncmp(source, "dur(", 4) == 0) return value_duration(strtoll(source + 4, NULL, 10));
    return value_parse(&work, text_of(source));
}

static const char *show(struct value v)
{
    static struct text_builder out;
    text_builder_clear(&out);
    if (v.kind == VALUE_DURATION) text_append_cstr(&out, "dur ");
    value_append_json(&out, v, (struct value_text_limits){.depth = 64, .length = 1u << 20});
    return text_builder_cstr(&out);
}

static struct value calculate(struct value a, char operator, struct value b)
{
    switch (operator) {
    case '+': return value_add(&work, a, b);
    case '-': return value_subtract(a, b);
    case '*': return value_multiply(a, b);
    case '/': return value_divide(a, b);
    case '%': return value_remainder(a, b);
    case '^': return value_power(a, b);
    case 'n': return value_negate(a);
    case '<': return value_shift_left(a, b);
    case '>': return value_shift_right(a, b);
    case '&': return value_bit_and(a, b);
    case '|': return value_bit_or(a, b);
    case 'x': return value_bit_xor(a, b);
    case '~': return value_bit_not(a);
    default: UNREACHABLE();
    }
}

struct operation {
    const char *a;
    char operator;
    const char *b;
    const char *expected;
};

static void check_operations(const struct operation *cases, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        work_begin(&work);
        const char *got = show(calculate(read(cases[i].a), cases[i].operator, read(cases[i].b)));
        if (strcmp(got, cases[i].expected) != 0)
            test_fail(__FILE__, __LINE__, "%s %c %s is %s, expected %s", cases[i].a, cases[i].operator, cases[i].b, got,
                      cases[i].expected);
    }
    work_free(&work);
    work = (struct work){.stream = WORK_NO_STREAM};
}

TEST(integer_arithmetic_is_exact_and_overflows_to_float)
{
    static const struct operation cases[] = {
        {"1", '+', "2", "3"},
        {"9223372036854775807", '+', "1", "9223372036854775808"},
        {"18446744073709551615", '+', "1", "1.8446744073709552e19"},
        {"18446744073709551615", '*', "18446744073709551615", "3.402823669209385e38"},
        {"-9223372036854775808", '-', "1", "-9.223372036854776e18"},
        {"9223372036854775807", '-', "-3", "9223372036854775810"},
        {"4294967296", '*', "4294967296", "1.8446744073709552e19"},
        {"7", '/', "2", "3.5"},
        {"-7", '/', "2", "-3.5"},
        {"7", '/', "-2", "-3.5"},
        {"7", '/', "0", "null"},
        {"-9223372036854775808", '/', "-1", "9223372036854775808"},
        {"7", '%', "2", "1"},
        {"-7", '%', "2", "-1"},
        {"7", '%', "-2", "1"},
        {"7", '%', "0", "null"},
        {"-9223372036854775808", '%', "-1", "0"},
        {"2", '^', "10", "1024"},
        {"2", '^', "0", "1"},
        {"0", '^', "0", "1"},
        {"-2", '^', "3", "-8"},
        {"-2", '^', "63", "-9223372036854775808"},
        {"2", '^', "63", "9223372036854775808"},
        {"3", '^', "40", "12157665459056928801"},
        {"3", '^', "41", "3.647299637717079e19"},
        {"2", '^', "-1", "0.5"},
        {"0", '^', "-1", "null"},
        {"-1", '^', "9223372036854775807", "-1"},
        {"1", '^', "9223372036854775807", "1"},
        {"2", '^', "1023", "8.98846567431158e307"},
        {"2", '^', "1024", "null"},
        {"10", '^', "308", "1e308"},
        {"10", '^', "309", "null"},
        {"9007199254740993", '^', "2", "8.11296384146067e31"},
        {"-9223372036854775808", 'n', "0", "9223372036854775808"},
        {"5", 'n', "0", "-5"},
    };
    check_operations(cases, ARRAY_COUNT(cases));
}

TEST(float_arithmetic_follows_ieee_and_non_finite_results_are_null)
{
    static const struct operation cases[] = {
        {"1", '+', "2.5", "3.5"},     {"0.1", '+', "0.2", "0.30000000000000004"},
        {"1.0", '/', "0", "null"},    {"1", '/', "0.0", "null"},
        {"1e308", '*', "10", "null"}, {"7.5", '%', "2", "1.5"},
        {"-7.5", '%', "2", "-1.5"},   {"7.5", '%', "0", "null"},
        {"2.0", '^', "3", "8.0"},     {"-1.0", '^', "0.5", "null"},
        {"7", '*', "0.0", "0.0"},     {"1.5", 'n', "0", "-1.5"},
        {"1", '/', "4.0", "0.25"},
    };
    check_operations(cases, ARRAY_COUNT(cases));
}

TEST(timestamps_and_durations_support_arithmetic)
{
    static const struct operation cases[] = {
        {"ts(1000)", '+', "dur(500)", "\"1970-01-01T00:00:01.500Z\""},
        {"ts(1000)", '-', "dur(500)", "\"1970-01-01T00:00:00.500Z\""},
        {"ts(1000)", '-', "ts(400)", "dur 600"},
        {"dur(1)", '+', "dur(2)", "dur 3"},
        {"dur(1)", '-', "dur(2)", "dur -1"},
        {"dur(7)", '*', "3", "dur 21"},
        {"dur(7)", '/', "2", "dur 3"},
        {"dur(7)", '/', "dur(2)", "3.5"},
        {"dur(7)", '/', "0", "null"},
        {"dur(7)", '/', "dur(0)", "null"},
        {"dur(7)", 'n', "0", "dur -7"},
        {"dur(9223372036854775807)", '+', "dur(1)", "null"},
        {"ts(253402300799999)", '+', "dur(1)", "null"},
        {"ts(1)", '+', "ts(1)", "null"},
        {"ts(1)", '*', "2", "null"},
        {"dur(1)", '+', "ts(1)", "\"1970-01-01T00:00:00.002Z\""},
        {"3", '*', "dur(7)", "dur 21"},
        {"dur(1)", '+', "1", "null"},
        {"dur(7)", '*', "1.5", "dur 11"},
        {"dur(7)", '%', "2", "null"},
        {"dur(-9223372036854775808)", '/', "-1", "null"},
    };
    check_operations(cases, ARRAY_COUNT(cases));
}

TEST(operators_return_null_for_unsupported_operands)
{
    static const struct operation cases[] = {
        {"\"a\"", '+', "\"b\"", "\"ab\""},
        {"\"a\"", '+', "1", "null"},
        {"\"a\"", '-', "\"b\"", "null"},
        {"null", '+', "1", "null"},
        {"0", '*', "null", "null"},
        {"true", '+', "1", "null"},
        {"[1]", '+', "[2]", "null"},
        {"\"a\"", 'n', "0", "null"},
        {"6", '&', "3", "2"},
        {"6", '|', "3", "7"},
        {"6", 'x', "3", "5"},
        {"0", '~', "0", "-1"},
        {"1.0", '&', "1", "null"},
        {"1", '<', "63", "-9223372036854775808"},
        {"1", '<', "64", "null"},
        {"1", '<', "-1", "null"},
        {"-8", '>', "1", "-4"},
        {"-1", '>', "63", "-1"},
    };
    check_operations(cases, ARRAY_COUNT(cases));
}

static const char *order_name(const char *a, const char *b)
{
    static const char *const names[] = {"<", "=", ">", "?"};
    work_begin(&work);
    return names[value_compare(read(a), read(b))];
}

TEST(ints_and_floats_are_compared_exactly)
{
    static const char *const cases[][3] = {
        {"1", "1.0", "="},
        {"1", "1.5", "<"},
        {"-1", "-1.5", ">"},
        {"2", "1.5", ">"},
        {"0", "-0.0", "="},
        {"9007199254740993", "9007199254740992.0", ">"},
        {"9007199254740992", "9007199254740992.0", "="},
        {"9223372036854775807", "9223372036854775808.0", "<"},
        {"-9223372036854775808", "-9223372036854775808.0", "="},
        {"-9223372036854775808", "-9223372036854777856.0", ">"},
        {"1", "1e300", "<"},
        {"1", "-1e300", ">"},
        {"\"a\"", "\"b\"", "<"},
        {"\"a\"", "\"a\"", "="},
        {"\"a\"", "\"ab\"", "<"},
        {"\"\\uffff\"", "\"\\ud83d\\ude00\"", "<"},
        {"1", "\"1\"", "?"},
        {"null", "null", "?"},
        {"true", "false", "?"},
        {"[1]", "[1]", "?"},
        {"ts(1)", "ts(2)", "<"},
        {"dur(3)", "dur(2)", ">"},
        {"ts(1)", "dur(1)", "?"},
        {"1", "dur(1)", "?"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++)
        if (strcmp(order_name(cases[i][0], cases[i][1]), cases[i][2]) != 0)
            test_fail(__FILE__, __LINE__, "%s ? %s is %s", cases[i][0], cases[i][1],
                      order_name(cases[i][0], cases[i][1]));
    work_free(&work);
    work = (struct work){.stream = WORK_NO_STREAM};
}

/* "~" marks values that only `==` treats as equal, so they also need the same hash. */
TEST(equality_is_deep_and_equal_values_hash_alike)
{
    static const char *const cases[][3] = {
        {"1", "1.0", "="},
        {"1", "\"1\"", "~"},
        {"null", "null", "="},
        {"null", "false", "!"},
        {"true", "true", "="},
        {"1", "true", "!"},
        {"[1,[2.0,\"x\"]]", "[1.0,[2,\"x\"]]", "="},
        {"[1,2]", "[2,1]", "!"},
        {"[]", "{}", "!"},
        {"[1]", "[1,1]", "!"},
        {"{\"a\":1,\"b\":[null]}", "{\"b\":[null],\"a\":1.0}", "="},
        {"{\"a\":1}", "{\"a\":1,\"b\":2}", "!"},
        {"{\"a\":1}", "{\"b\":1}", "!"},
        {"ts(1)", "dur(1)", "!"},
        {"ts(1)", "ts(1)", "="},
        {"dur(1)", "1", "!"},
        {"9007199254740993", "9007199254740992.0", "!"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        work_begin(&work);
        struct value a = read(cases[i][0]), b = read(cases[i][1]);
        bool are_equal = value_equal(&work, a, b), hash_alike = value_hash(&work, a) == value_hash(&work, b);
        if (are_equal != (cases[i][2][0] == '=') || hash_alike != (cases[i][2][0] != '!'))
            test_fail(__FILE__, __LINE__, "%s and %s", cases[i][0], cases[i][1]);
    }
    work_free(&work);
    work = (struct work){.stream = WORK_NO_STREAM};
}

TEST(raw_json_values_keep_their_notation_except_whitespace)
{
    struct scan_value source;
    work_begin(&work);
    CHECK_INT(scan_document(TEXT(" [ 1.50 , {\"a\" : 1, \"b\":\"\\u0041\", \"a\":[ 2 ]} ] "), &source), SCAN_OK);
    struct value v = value_of_scan(&work, &source);
    CHECK_STR(show(v), "[1.50,{\"a\":1,\"b\":\"\\u0041\",\"a\":[2]}]");
    CHECK_STR(show(value_index(&work, v, value_int(0))), "1.5");
    struct value map = value_index(&work, v, value_int(-1));
    CHECK_STR(show(value_member(&work, map, TEXT("a"))), "[2]");
    CHECK_STR(show(value_member(&work, map, TEXT("b"))), "\"A\"");
    uint32_t count;
    const struct value_member *members = value_members(&work, map, &count);
    CHECK_INT(count, 2);
    CHECK_TEXT(members[0].key, "a");
    CHECK_STR(show(value_parse(&work, TEXT("[1.50,{\"a\":\"\\u0041\"}]"))), "[1.5,{\"a\":\"A\"}]");
    work_free(&work);
    work = (struct work){.stream = WORK_NO_STREAM};
}

TEST(expression_values_have_size_and_depth_limits)
{
    work_begin(&work);
    static struct value items[LIMIT_EXPRESSION_ELEMENTS_MAX + 1];
    CHECK_INT(value_array(items, LIMIT_EXPRESSION_ELEMENTS_MAX + 1).kind, VALUE_ARRAY);
    struct value nested[VALUE_DEPTH_MAX + 2] = {value_null()};
    for (uint32_t i = 1; i < ARRAY_COUNT(nested); i++) nested[i] = value_array(&nested[i - 1], 1);
    CHECK_INT(nested[VALUE_DEPTH_MAX].kind, VALUE_ARRAY);
    CHECK_INT(nested[VALUE_DEPTH_MAX + 1].kind, VALUE_NULL);
    static char letters[LIMIT_EXPRESSION_BYTES_MAX];
    memset(letters, 'x', sizeof letters);
    struct value text = value_string(text_slice(letters, sizeof letters)), one = value_string(TEXT("y"));
    CHECK_INT(value_add(&work, text, one).kind, VALUE_NULL);
    CHECK_INT(value_add(&work, text, value_string(TEXT(""))).kind, VALUE_STRING);
    CHECK_INT(value_range(&work, value_int(0), value_int(INT64_MAX), true).kind, VALUE_NULL);
    work_free(&work);
    work = (struct work){.stream = WORK_NO_STREAM};
}

TEST(exhausted_budget_stays_exhausted_and_is_counted_once)
{
    work_begin(&work);
    CHECK(work_charge(&work, LIMIT_EVALUATION_STEPS_MAX - 1));
    CHECK(!work_charge(&work, 1));
    CHECK(work_is_exhausted(&work) && work.faults == 1);
    CHECK(work_alloc(&work, 10) == NULL && work.faults == 1);
    work_begin(&work);
    CHECK(work_alloc(&work, 10) != NULL);
    work_free(&work);
    work = (struct work){.stream = WORK_NO_STREAM};
}
