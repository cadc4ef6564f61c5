/* Value constructors, comparisons and arithmetic for the reference interpreter. */
#include <math.h>
#include <regex.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "tests/fuzz/oracle.h"

typedef oracle_wide_int wide;
__extension__ typedef unsigned __int128 carry_int;
#define LARGE_ARRAY_COUNT 200u

struct oracle_value oracle_null(void)
{
    return (struct oracle_value){.kind = O_NULL};
}
struct oracle_value oracle_bool(bool b)
{
    return (struct oracle_value){.kind = O_BOOL, .boolean = b};
}
struct oracle_value oracle_int(wide i)
{
    return (struct oracle_value){.kind = O_INT, .integer = i};
}
struct oracle_value oracle_float(double f)
{
    return isfinite(f) ? (struct oracle_value){.kind = O_FLOAT, .number = f} : oracle_null();
}
struct oracle_value oracle_string(struct text text)
{
    return (struct oracle_value){.kind = O_STRING, .string = text};
}

struct oracle_value oracle_time(enum oracle_kind kind, wide ms)
{
    wide low = kind == O_TIMESTAMP ? CLOCK_MS_MIN : INT64_MIN, high = kind == O_TIMESTAMP ? CLOCK_MS_MAX : INT64_MAX;
    if (ms < low || ms > high) return oracle_null();
    return (struct oracle_value){.kind = kind, .integer = (int64_t)ms};
}

struct oracle_value oracle_wide(wide exact)
{
    return exact < INT64_MIN || exact > UINT64_MAX ? oracle_float((double)exact) : oracle_int(exact);
}

struct oracle_value oracle_bits(wide bits, bool is_unsigned)
{
    return oracle_int(is_unsigned ? (wide)(uint64_t)bits : (wide)(int64_t)bits);
}

struct oracle_value oracle_array(struct oracle *o, size_t count)
{
    o->is_undecided |= count > LARGE_ARRAY_COUNT;
    struct oracle_value *items = arena_zalloc(&o->arena, (count + 1) * sizeof *items);
    return (struct oracle_value){.kind = O_ARRAY, .items = items, .count = count};
}

struct oracle_value oracle_map(struct oracle *o, size_t capacity)
{
    struct oracle_value map = oracle_array(o, capacity);
    map.kind = O_MAP;
    map.count = 0;
    map.keys = arena_zalloc(&o->arena, (capacity + 1) * sizeof *map.keys);
    return map;
}

void oracle_put(struct oracle_value *map, struct text key, struct oracle_value value)
{
    size_t at = 0;
    while (at < map->count && !text_equal(map->keys[at], key)) at++;
    map->count += at == map->count;
    map->keys[at] = key;
    map->items[at] = value;
}

bool oracle_is_index(struct oracle_value v)
{
    return v.kind == O_INT && v.integer <= INT64_MAX;
}
bool oracle_is_number(struct oracle_value v)
{
    return v.kind == O_INT || v.kind == O_FLOAT;
}

struct oracle_value oracle_unquote(struct oracle_value v)
{
    static regex_t syntax;
    static bool is_compiled;
    char copy[65];
    if (!is_compiled)
        INVARIANT(regcomp(&syntax, "^-?(0|[1-9][0-9]*)(\\.[0-9]+)?([eE][+-]?[0-9]+)?$", REG_EXTENDED) == 0);
    is_compiled = true;
    if (v.kind != O_STRING || v.string.length == 0 || v.string.length >= sizeof copy) return v;
    snprintf(copy, sizeof copy, "%.*s", TEXT_ARGS(v.string));
    if (strlen(copy) != v.string.length || regexec(&syntax, copy, 0, NULL, 0) != 0) return v;
    struct oracle_value number = oracle_read_number(v.string);
    return number.kind == O_NULL ? v : number;
}

struct oracle_value oracle_flag(struct oracle_value v)
{
    static const char *const words[2][2] = {{"0", "false"}, {"1", "true"}};
    for (int truth = 0; truth < 2; truth++)
        if (oracle_equal(v, oracle_bool(truth)) || oracle_equal(v, oracle_int(truth)) ||
            oracle_equal(v, oracle_string(text_of(words[truth][0]))) ||
            oracle_equal(v, oracle_string(text_of(words[truth][1]))))
            return oracle_bool(truth);
    return oracle_null();
}

bool oracle_is_true(struct oracle_value v)
{
    return oracle_flag(v).boolean;
}

/* ---- Comparison ---- */
/* Converts a number to long double, which represents every int and every double exactly. */
static long double as_real(struct oracle_value v)
{
    _Static_assert(__LDBL_MANT_DIG__ >= 64, "long double must have a mantissa of at least 64 bits");
    return v.kind == O_INT ? (long double)v.integer : (long double)v.number;
}

bool oracle_is_same(struct oracle_value a, struct oracle_value b)
{
    return a.kind == b.kind ? oracle_equal(a, b) : oracle_equal(oracle_unquote(a), oracle_unquote(b));
}

struct oracle_value oracle_as_index(struct oracle *o, struct oracle_value container, struct oracle_value index)
{
    if (container.kind != O_MAP) return oracle_unquote(index);
    return oracle_is_number(index) ? oracle_string(oracle_to_string(o, index)) : index;
}

static bool maps_equal(struct oracle_value a, struct oracle_value b)
{
    for (size_t i = 0; i < a.count; i++) {
        bool is_found = false;
        for (size_t j = 0; j < b.count; j++)
            is_found |= text_equal(a.keys[i], b.keys[j]) && oracle_is_same(a.items[i], b.items[j]);
        if (!is_found) return false;
    }
    return a.count == b.count;
}

bool oracle_equal(struct oracle_value a, struct oracle_value b)
{
    if (oracle_is_number(a) && oracle_is_number(b)) return as_real(a) == as_real(b);
    if (a.kind != b.kind) return false;
    if (a.kind == O_NULL) return true;
    if (a.kind == O_BOOL) return a.boolean == b.boolean;
    if (a.kind == O_STRING) return text_equal(a.string, b.string);
    if (a.kind == O_MAP) return maps_equal(a, b);
    if (a.kind != O_ARRAY) return a.integer == b.integer;
    for (size_t i = 0; a.count == b.count && i < a.count; i++)
        if (!oracle_is_same(a.items[i], b.items[i])) return false;
    return a.count == b.count;
}

bool oracle_can_order(struct oracle_value a, struct oracle_value b)
{
    if (oracle_is_number(a) && oracle_is_number(b)) return true;
    return a.kind == b.kind && (a.kind == O_STRING || a.kind == O_TIMESTAMP || a.kind == O_DURATION);
}

bool oracle_less(struct oracle_value a, struct oracle_value b)
{
    if (!oracle_can_order(a, b)) return false;
    if (oracle_is_number(a)) return as_real(a) < as_real(b);
    if (a.kind != O_STRING) return a.integer < b.integer;
    for (size_t i = 0; i < a.string.length && i < b.string.length; i++)
        if (a.string.data[i] != b.string.data[i])
            return (unsigned char)a.string.data[i] < (unsigned char)b.string.data[i];
    return a.string.length < b.string.length;
}

bool oracle_in(struct oracle_value element, struct oracle_value container)
{
    if (container.kind == O_ARRAY)
        for (size_t i = 0; i < container.count; i++)
            if (oracle_equal(element, container.items[i])) return true;
    if (container.kind == O_MAP && element.kind == O_STRING)
        for (size_t i = 0; i < container.count; i++)
            if (text_equal(element.string, container.keys[i])) return true;
    if (container.kind != O_STRING || element.kind != O_STRING) return false;
    for (size_t i = 0; i + element.string.length <= container.string.length; i++)
        if (element.string.length == 0 ||
            memcmp(container.string.data + i, element.string.data, element.string.length) == 0)
            return true;
    return false;
}

/* ---- Arithmetic ---- */
static double as_double(struct oracle_value v)
{
    return v.kind == O_INT ? (double)v.integer : v.number;
}

/* Computes an integer power by long multiplication in base 2^16. Large results are printed in hexadecimal and rounded
 * by strtod(). */
static struct oracle_value exact_power(wide base, wide exponent)
{
    uint32_t digits[80] = {1};
    uint64_t magnitude = base < 0 ? 0 - (uint64_t)base : (uint64_t)base;
    if (exponent == 0) return oracle_int(1);
    if (magnitude <= 1) return oracle_int(base < 0 && exponent % 2 == 0 ? 1 : base);
    for (int64_t step = 0; step < exponent; step++) {
        carry_int carry = 0;
        for (unsigned i = 0; i < ARRAY_COUNT(digits); i++) {
            carry += (carry_int)digits[i] * magnitude;
            digits[i] = (uint32_t)(carry & 0xffff);
            carry >>= 16;
        }
        if (digits[72] != 0 || carry != 0) return oracle_null(); /* A result of 2^1152 or more overflows a double. */
    }
    char text[400] = "0x";
    for (unsigned i = 0; i < ARRAY_COUNT(digits); i++)
        snprintf(text + 2 + 4 * i, 5, "%04x", digits[ARRAY_COUNT(digits) - 1 - i]);
    uint64_t low = digits[0] | (uint64_t)digits[1] << 16 | (uint64_t)digits[2] << 32 | (uint64_t)digits[3] << 48;
    bool is_negative = base < 0 && exponent % 2 != 0, is_small = true;
    for (unsigned i = 4; i < ARRAY_COUNT(digits); i++) is_small &= digits[i] == 0;
    if (is_small) return oracle_wide(is_negative ? -(wide)low : (wide)low);
    double nearest = strtod(text, NULL);
    return oracle_float(is_negative ? -nearest : nearest);
}

static struct oracle_value int_arithmetic(char operator, bool is_power, wide a, wide b)
{
    bool is_unsigned = a > INT64_MAX || b > INT64_MAX;
    switch (operator) {
    case '+': return oracle_wide((wide)a + b);
    case '-': return oracle_wide((wide)a - b);
    case '*':
        if (!is_power && a > INT64_MAX && b > INT64_MAX) return oracle_float((double)((carry_int)a * (carry_int)b));
        if (!is_power) return oracle_wide(a * b);
        return b < 0 ? oracle_float(pow((double)a, (double)b)) : exact_power(a, b);
    case '/':
        if (b == 0) return oracle_null();
        return (wide)a % b == 0 ? oracle_wide((wide)a / b) : oracle_float((double)a / (double)b);
    case '%': return b == 0 ? oracle_null() : oracle_int(a % b);
    case '&': return oracle_bits(a & b, is_unsigned);
    case '|': return oracle_bits(a | b, is_unsigned);
    case '^': return oracle_bits(a ^ b, is_unsigned);
    case '<': return b < 0 || b > 63 ? oracle_null() : oracle_bits((uint64_t)a << b, is_unsigned);
    default: return b < 0 || b > 63 ? oracle_null() : oracle_int(a >> b);
    }
}

static struct oracle_value float_arithmetic(char operator, bool is_power, double a, double b)
{
    switch (operator) {
    case '+': return oracle_float(a + b);
    case '-': return oracle_float(a - b);
    case '*': return oracle_float(is_power ? pow(a, b) : a * b);
    case '/': return b == 0 ? oracle_null() : oracle_float(a / b);
    case '%': return b == 0 ? oracle_null() : oracle_float(fmod(a, b));
    default: return oracle_null();
    }
}

static struct oracle_value time_arithmetic(char operator, struct oracle_value a, struct oracle_value b)
{
    bool is_duration = a.kind == O_DURATION && b.kind == O_DURATION,
         is_time = a.kind == O_TIMESTAMP && b.kind == O_DURATION;
    if (operator== '+' &&(is_duration || is_time)) return oracle_time(a.kind, (wide)a.integer + b.integer);
    if (operator== '-' &&(is_duration || is_time)) return oracle_time(a.kind, (wide)a.integer - b.integer);
    if (operator== '-' && a.kind == O_TIMESTAMP && b.kind == O_TIMESTAMP)
        return oracle_time(O_DURATION, (wide)a.integer - b.integer);
    if (operator== '*' && oracle_is_number(a) && b.kind == O_DURATION) return time_arithmetic('*', b, a);
    if (a.kind != O_DURATION) return oracle_null();
    if (operator== '+' && b.kind == O_TIMESTAMP) return time_arithmetic('+', b, a);
    if (operator== '%' && is_duration && b.integer != 0) return oracle_time(O_DURATION, (wide)a.integer % b.integer);
    if (b.kind == O_FLOAT && (operator== '*' ||(operator== '/' && b.number != 0))) {
        double ms = round(operator== '*' ? (double)a.integer * b.number : (double)a.integer / b.number);
        return fabs(ms) < 0x1p63 ? oracle_time(O_DURATION, (wide)ms) : oracle_null();
    }
    if (operator== '*' && b.kind == O_INT && b.integer> INT64_MAX)
        return time_arithmetic('*', a, oracle_float((double)b.integer));
    if (operator== '*' && b.kind == O_INT) return oracle_time(O_DURATION, (wide)a.integer * b.integer);
    if (operator!= '/' || b.integer == 0) return oracle_null();
    if (b.kind == O_INT) return oracle_time(O_DURATION, (wide)a.integer / b.integer);
    return b.kind == O_DURATION ? oracle_float((double)a.integer / (double)b.integer) : oracle_null();
}

struct oracle_value oracle_arithmetic(struct oracle *o, const char *operator, struct oracle_value a,
                                      struct oracle_value b)
{
    bool is_power = operator[1] == '*';
    a = oracle_unquote(a);
    b = oracle_unquote(b);
    if (a.kind == O_INT && b.kind == O_INT) return int_arithmetic(operator[0], is_power, a.integer, b.integer);
    if (oracle_is_number(a) && oracle_is_number(b))
        return float_arithmetic(operator[0], is_power, as_double(a), as_double(b));
    if (a.kind == O_STRING && b.kind == O_STRING && operator[0] == '+') {
        struct text_builder joined = {0};
        text_append(&joined, a.string);
        text_append(&joined, b.string);
        return oracle_string(oracle_copy_text(o, &joined));
    }
    return is_power ? oracle_null() : time_arithmetic(operator[0], a, b);
}

struct oracle_value oracle_negate(struct oracle_value v)
{
    if (v.kind == O_INT) return oracle_wide(-(wide)v.integer);
    if (v.kind == O_FLOAT) return oracle_float(-v.number);
    return v.kind == O_DURATION ? oracle_time(O_DURATION, -(wide)v.integer) : oracle_null();
}
