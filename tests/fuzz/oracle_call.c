/* Built-in functions, indexing and slicing for the reference interpreter. */
#include <math.h>
#include <stdlib.h>

#include "tests/fuzz/oracle.h"
#include "tests/unit/plain_sum.h"

const char *oracle_type_name(enum oracle_kind kind)
{
    static const char *const names[] = {"null",      "bool",     "int",   "float", "string",
                                        "timestamp", "duration", "array", "map"};
    return names[kind];
}

/* ---- Indexing and slicing ---- */
static size_t next_code_point(struct text s, size_t at)
{
    for (at++; at < s.length && ((unsigned char)s.data[at] & 0xc0) == 0x80;) at++;
    return at;
}

/* Returns the byte offset of code point `n`, or the string's length if there are fewer code points. */
static size_t code_point_offset(struct text s, size_t n)
{
    size_t at = 0;
    for (; n > 0 && at < s.length; n--) at = next_code_point(s, at);
    return at;
}

static size_t length_of(struct oracle_value v)
{
    if (v.kind != O_STRING) return v.count;
    size_t points = 0;
    for (size_t at = 0; at < v.string.length; at = next_code_point(v.string, at)) points++;
    return points;
}

static struct text points(struct text s, size_t from, size_t to)
{
    size_t start = code_point_offset(s, from), end = code_point_offset(s, to);
    return text_slice(s.data + start, end - start);
}

struct oracle_value oracle_index(struct oracle_value container, struct oracle_value index)
{
    if (container.kind == O_MAP && index.kind == O_STRING)
        for (size_t i = 0; i < container.count; i++)
            if (text_equal(container.keys[i], index.string)) return container.items[i];
    if ((container.kind != O_ARRAY && container.kind != O_STRING) || !oracle_is_index(index)) return oracle_null();
    oracle_wide_int length = length_of(container), at = index.integer < 0 ? index.integer + length : index.integer;
    if (at < 0 || at >= length) return oracle_null();
    return container.kind == O_ARRAY ? container.items[at]
                                     : oracle_string(points(container.string, (size_t)at, (size_t)at + 1));
}

static int64_t bound(const struct oracle_value *v, int64_t open, int64_t length)
{
    int64_t at = v == NULL ? open : (int64_t)(v->integer < 0 ? v->integer + length : v->integer);
    return at < 0 ? 0 : at > length ? length : at;
}

struct oracle_value oracle_slice(struct oracle *o, struct oracle_value container, const struct oracle_value *from,
                                 const struct oracle_value *to)
{
    if (container.kind != O_ARRAY && container.kind != O_STRING) return oracle_null();
    if ((from != NULL && !oracle_is_index(*from)) || (to != NULL && !oracle_is_index(*to))) return oracle_null();
    int64_t length = (int64_t)length_of(container), start = bound(from, 0, length), end = bound(to, length, length);
    if (start > end) end = start;
    if (container.kind == O_STRING) return oracle_string(points(container.string, (size_t)start, (size_t)end));
    struct oracle_value slice = oracle_array(o, (size_t)(end - start));
    for (size_t i = 0; i < slice.count; i++) slice.items[i] = container.items[(size_t)start + i];
    return slice;
}

/* ---- Numbers ---- */
static struct oracle_value round_to_int(struct oracle_value v, double (*round_to)(double))
{
    if (v.kind != O_FLOAT) return v.kind == O_INT ? v : oracle_null();
    double f = round_to(v.number);
    return f >= -0x1p63 && f < 0x1p64 ? oracle_int((oracle_wide_int)f) : oracle_float(f);
}

static struct oracle_value integer_divide(struct oracle *o, struct oracle_value a, struct oracle_value b)
{
    bool is_exact = a.kind == b.kind && (a.kind == O_INT || a.kind == O_DURATION);
    if (!is_exact)
        return oracle_is_number(a) && oracle_is_number(b) ? round_to_int(oracle_arithmetic(o, "/", a, b), trunc)
                                                          : oracle_null();
    return b.integer == 0
               ? oracle_null()
               : oracle_wide(((oracle_wide_int)a.integer - (oracle_wide_int)a.integer % b.integer) / b.integer);
}

static struct oracle_value min_or_max(struct oracle_value a, struct oracle_value b, bool is_min)
{
    a = oracle_unquote(a);
    b = oracle_unquote(b);
    if (!oracle_can_order(a, b)) return oracle_null();
    return (is_min ? oracle_less(b, a) : oracle_less(a, b)) ? b : a;
}

static struct oracle_value sum_or_average(struct oracle_value array, bool is_average)
{
    struct plain_sum sum = {0};
    oracle_wide_int exact = 0;
    size_t numbers = 0;
    bool has_float = false;
    if (array.kind != O_ARRAY) return oracle_null();
    for (size_t i = 0; i < array.count; i++) {
        struct oracle_value v =
            array.items[i].kind == O_BOOL ? oracle_int(array.items[i].boolean) : oracle_unquote(array.items[i]);
        if (!oracle_is_number(v)) continue;
        if (v.kind == O_INT && v.integer > INT64_MAX) v = oracle_float((double)v.integer);
        numbers++;
        has_float |= v.kind == O_FLOAT;
        exact += v.kind == O_INT ? v.integer : 0;
        if (v.kind == O_INT)
            plain_add_int(&sum, (int64_t)v.integer);
        else
            plain_add(&sum, v.number);
    }
    if (!is_average) return has_float || exact > INT64_MAX ? oracle_float(plain_divide(&sum, 1)) : oracle_wide(exact);
    return numbers == 0 ? oracle_null() : oracle_float(plain_divide(&sum, numbers));
}

static struct oracle_value read_decimal(struct text s)
{
    char copy[256];
    if (s.length == 0 || s.length >= sizeof copy) return oracle_null();
    memcpy(copy, s.data, s.length);
    copy[s.length] = '\0';
    const char *at = copy + (copy[0] == '-' || copy[0] == '+'), *first = at;
    at += strspn(at, "0123456789");
    if (at == first) return oracle_null();
    if (*at == '.' && strspn(at + 1, "0123456789") == 0) return oracle_null();
    if (*at == '.') at += 1 + strspn(at + 1, "0123456789");
    if (*at == 'e' || *at == 'E') {
        at += 1 + (at[1] == '-' || at[1] == '+');
        if (strspn(at, "0123456789") == 0) return oracle_null();
        at += strspn(at, "0123456789");
    }
    return at == copy + s.length ? oracle_read_number(s) : oracle_null();
}

static struct oracle_value to_number(struct oracle_value v)
{
    if (v.kind == O_BOOL) return oracle_int(v.boolean);
    if (v.kind == O_TIMESTAMP || v.kind == O_DURATION) return oracle_int(v.integer);
    if (v.kind == O_STRING) return read_decimal(v.string);
    return oracle_is_number(v) ? v : oracle_null();
}

static struct oracle_value to_int(struct oracle_value v)
{
    v = round_to_int(to_number(v), trunc);
    return v.kind == O_INT ? v : oracle_null();
}

static struct oracle_value to_float(struct oracle_value v)
{
    v = to_number(v);
    return v.kind == O_INT ? oracle_float((double)v.integer) : v;
}

/* ---- Strings ---- */
static bool matches_at(struct text s, size_t at, struct text part)
{
    return at + part.length <= s.length && (part.length == 0 || memcmp(s.data + at, part.data, part.length) == 0);
}

static struct oracle_value replace(struct oracle *o, struct text s, struct text from, struct text to)
{
    struct text_builder out = {0};
    for (size_t i = 0; i < s.length;) {
        bool is_match = from.length > 0 && matches_at(s, i, from);
        text_append(&out, is_match ? to : text_slice(s.data + i, 1));
        i += is_match ? from.length : 1;
    }
    return oracle_string(oracle_copy_text(o, &out));
}

static struct oracle_value split(struct oracle *o, struct text s, struct text separator)
{
    struct oracle_value parts = oracle_array(o, s.length + 1);
    parts.count = 0;
    size_t start = 0;
    for (size_t i = 0; separator.length > 0 && i < s.length;) {
        if (matches_at(s, i, separator)) {
            parts.items[parts.count++] = oracle_string(text_slice(s.data + start, i - start));
            start = i += separator.length;
        } else {
            i++;
        }
    }
    if (separator.length > 0)
        parts.items[parts.count++] = oracle_string(text_slice(s.data + start, s.length - start));
    else
        for (; code_point_offset(s, parts.count) < s.length; parts.count++)
            parts.items[parts.count] = oracle_string(points(s, parts.count, parts.count + 1));
    return parts;
}

static struct oracle_value change_case(struct oracle *o, struct text s, bool is_upper)
{
    struct text_builder out = {0};
    for (size_t i = 0; i < s.length; i++) { /* The only non-ASCII letter that the generator produces is e acute. */
        char c = s.data[i];
        if (is_upper && c >= 'a' && c <= 'z')
            c = (char)(c - 32);
        else if (!is_upper && c >= 'A' && c <= 'Z')
            c = (char)(c + 32);
        else if (matches_at(s, i, TEXT("\xc3\xa9")) || matches_at(s, i, TEXT("\xc3\x89"))) {
            text_append_cstr(&out, is_upper ? "\xc3\x89" : "\xc3\xa9");
            i++;
            continue;
        }
        text_append_char(&out, c);
    }
    return oracle_string(oracle_copy_text(o, &out));
}

static struct oracle_value trim(struct text s)
{
    while (s.length > 0 && strchr(" \t\n\r\f\v", s.data[0]) != NULL && s.data[0] != '\0')
        s = text_slice(s.data + 1, s.length - 1);
    while (s.length > 0 && strchr(" \t\n\r\f\v", s.data[s.length - 1]) != NULL && s.data[s.length - 1] != '\0')
        s.length--;
    return oracle_string(s);
}

static struct oracle_value join(struct oracle *o, const struct oracle_value *items, size_t count, struct text separator,
                                bool skips_null)
{
    struct text_builder out = {0};
    for (size_t i = 0; i < count; i++) {
        if (i > 0) text_append(&out, separator);
        if (items[i].kind != O_NULL || !skips_null) text_append(&out, oracle_to_string(o, items[i]));
    }
    return oracle_string(oracle_copy_text(o, &out));
}

static struct oracle_value format(struct oracle *o, struct text t, const struct oracle_value *args, unsigned count)
{
    struct text_builder out = {0};
    unsigned next = 0;
    for (size_t i = 0; i < t.length; i++) {
        bool is_match = next < count && matches_at(t, i, TEXT("{}"));
        /* Positional placeholders are not modeled. */
        o->is_undecided |= t.data[i] == '{' && i + 1 < t.length && t.data[i + 1] >= '0' && t.data[i + 1] <= '9';
        text_append(&out, is_match ? oracle_to_string(o, args[next++]) : text_slice(t.data + i, 1));
        i += is_match;
    }
    return oracle_string(oracle_copy_text(o, &out));
}

/* ---- Arrays and maps ---- */
static bool has_same(struct oracle_value array, struct oracle_value v)
{
    for (size_t i = 0; i < array.count; i++)
        if (oracle_is_same(array.items[i], v)) return true;
    return false;
}

static struct oracle_value collect(struct oracle *o, const char *name, struct oracle_value a)
{
    size_t total = 0;
    for (size_t i = 0; i < a.count; i++) total += a.items[i].kind == O_ARRAY ? a.items[i].count : 1;
    struct oracle_value out = oracle_array(o, a.count + total);
    out.count = 0;
    for (size_t i = 0; i < a.count; i++) {
        struct oracle_value v = a.items[i];
        if (strcmp(name, "reverse") == 0)
            out.items[out.count++] = a.items[a.count - 1 - i];
        else if (strcmp(name, "unique") == 0 && !has_same(out, v))
            out.items[out.count++] = v;
        else if (strcmp(name, "flatten") == 0 && v.kind != O_ARRAY)
            out.items[out.count++] = v;
        else if (strcmp(name, "flatten") == 0)
            for (size_t j = 0; j < v.count; j++) out.items[out.count++] = v.items[j];
        else if (strcmp(name, "pop") == 0 && i + 1 < a.count)
            out.items[out.count++] = v;
    }
    return out;
}

static struct oracle_value sort(struct oracle *o, struct oracle_value a)
{
    struct oracle_value out = oracle_array(o, a.count);
    bool are_numbers = true;
    for (size_t i = 0; i < a.count; i++) are_numbers &= oracle_is_number(oracle_unquote(a.items[i]));
    for (size_t i = 0; i < a.count; i++) {
        size_t at = i;
        if (!are_numbers && a.items[i].kind != O_STRING) return oracle_null();
        for (; at > 0; at--) {
            struct oracle_value x = a.items[i], y = out.items[at - 1];
            if (!(are_numbers ? oracle_less(oracle_unquote(x), oracle_unquote(y)) : oracle_less(x, y))) break;
            out.items[at] = y;
        }
        out.items[at] = a.items[i];
    }
    return out;
}

static struct oracle_value zip(struct oracle *o, struct oracle_value a, struct oracle_value b)
{
    struct oracle_value out = oracle_array(o, a.count < b.count ? a.count : b.count);
    for (size_t i = 0; i < out.count; i++) {
        out.items[i] = oracle_array(o, 2);
        out.items[i].items[0] = a.items[i];
        out.items[i].items[1] = b.items[i];
    }
    return out;
}

static struct oracle_value range(struct oracle *o, struct oracle_value from, struct oracle_value to)
{
    from = oracle_unquote(from);
    to = oracle_unquote(to);
    if (!oracle_is_index(from) || !oracle_is_index(to)) return oracle_null();
    oracle_wide_int count = (oracle_wide_int)to.integer - from.integer;
    o->is_undecided |= count > 200;
    if (count > 10000) return oracle_null();
    struct oracle_value out = oracle_array(o, count < 0 ? 0 : (size_t)count);
    for (size_t i = 0; i < out.count; i++) out.items[i] = oracle_int(from.integer + (int64_t)i);
    return out;
}

static struct oracle_value set(struct oracle *o, struct oracle_value x, struct oracle_value k, struct oracle_value v)
{
    if (x.kind == O_MAP && k.kind == O_STRING) {
        struct oracle_value copy = oracle_map(o, x.count + 1);
        for (size_t i = 0; i < x.count; i++) oracle_put(&copy, x.keys[i], x.items[i]);
        oracle_put(&copy, k.string, v);
        return copy;
    }
    oracle_wide_int at = k.integer < 0 ? k.integer + (int64_t)x.count : k.integer;
    if (x.kind != O_ARRAY || k.kind != O_INT || at < 0 || at >= (int64_t)x.count) return oracle_null();
    struct oracle_value copy = oracle_array(o, x.count);
    for (size_t i = 0; i < x.count; i++) copy.items[i] = (int64_t)i == at ? v : x.items[i];
    return copy;
}

static struct oracle_value keys_or_values(struct oracle *o, struct oracle_value m, bool wants_keys)
{
    struct oracle_value out = oracle_array(o, m.count);
    for (size_t i = 0; i < m.count; i++) out.items[i] = wants_keys ? oracle_string(m.keys[i]) : m.items[i];
    return out;
}

static struct oracle_value to_timestamp(struct oracle_value v)
{
    if (v.kind == O_TIMESTAMP) return v;
    v = oracle_unquote(v); /* The generator never produces timestamp strings. */
    if (!oracle_is_number(v)) return oracle_null();
    int64_t per_second = 1000;
    for (int64_t unit = 1; unit <= 1000000000; unit *= 1000)
        if (!oracle_less(v, oracle_int(946684800 * unit)) && oracle_less(v, oracle_int(4102444800 * unit)))
            per_second = unit;
    if (v.kind == O_INT) return oracle_time(O_TIMESTAMP, (oracle_wide_int)v.integer * 1000 / per_second);
    double us = round(v.number * (1e6 / (double)per_second));
    return fabs(us) < 1e18 ? oracle_time(O_TIMESTAMP, (int64_t)us / 1000) : oracle_null();
}

/* ---- Dispatch by function name ---- */
static bool is(const char *name, const char *other)
{
    return strcmp(name, other) == 0;
}

static struct oracle_value call_any(struct oracle *o, const char *name, const struct oracle_value *a, unsigned count)
{
    if (is(name, "coalesce") || is(name, "if_null")) {
        for (unsigned i = 0; i < count; i++)
            if (a[i].kind != O_NULL) return a[i];
        return oracle_null();
    }
    if (is(name, "type_of")) return oracle_string(text_of(oracle_type_name(a[0].kind)));
    if (is(name, "to_string")) return a[0].kind == O_NULL ? a[0] : oracle_string(oracle_to_string(o, a[0]));
    if (is(name, "to_int")) return to_int(a[0]);
    if (is(name, "to_float")) return to_float(a[0]);
    if (is(name, "timestamp")) return to_timestamp(a[0]);
    if (is(name, "div")) return integer_divide(o, oracle_unquote(a[0]), oracle_unquote(a[1]));
    if (is(name, "concat")) return join(o, a, count, TEXT(""), true);
    if (is(name, "event_time")) return oracle_time(O_TIMESTAMP, o->time_ms);
    if (is(name, "min") || is(name, "max")) return min_or_max(a[0], a[1], is(name, "min"));
    if (is(name, "clamp")) return min_or_max(min_or_max(a[0], a[1], false), a[2], true);
    if (is(name, "range")) return count == 1 ? range(o, oracle_int(0), a[0]) : range(o, a[0], a[1]);
    if (strncmp(name, "is_", 3) == 0) return oracle_bool(is(name + 3, oracle_type_name(a[0].kind)));
    UNREACHABLE();
}

static struct oracle_value call_number(struct oracle *o, const char *name, const struct oracle_value *a)
{
    if (is(name, "pow"))
        return oracle_is_number(a[0]) && oracle_is_number(a[1]) ? oracle_arithmetic(o, "**", a[0], a[1])
                                                                : oracle_null();
    if (!oracle_is_number(a[0]) && !(is(name, "abs") && a[0].kind == O_DURATION)) return oracle_null();
    double f = a[0].kind == O_INT ? (double)a[0].integer : a[0].number;
    if (is(name, "abs"))
        return a[0].kind == O_FLOAT ? oracle_float(fabs(f)) : a[0].integer < 0 ? oracle_negate(a[0]) : a[0];
    if (is(name, "floor")) return round_to_int(a[0], floor);
    if (is(name, "ceil")) return round_to_int(a[0], ceil);
    if (is(name, "round")) return round_to_int(a[0], round);
    if (is(name, "sqrt")) return oracle_float(sqrt(f));
    UNREACHABLE();
}

static struct oracle_value call_string(struct oracle *o, const char *name, const struct oracle_value *a, unsigned count)
{
    bool is_string = a[0].kind == O_STRING, are_both_strings = is_string && count > 1 && a[1].kind == O_STRING;
    struct text s = a[0].string;
    if (is(name, "substring")) {
        struct oracle_value from = oracle_unquote(a[1]), to = oracle_unquote(a[count - 1]);
        return is_string ? oracle_slice(o, a[0], &from, count == 3 ? &to : NULL) : oracle_null();
    }
    if (is(name, "format")) return is_string ? format(o, s, a + 1, count - 1) : oracle_null();
    if (is(name, "lower") || is(name, "upper")) return is_string ? change_case(o, s, is(name, "upper")) : oracle_null();
    if (is(name, "trim")) return is_string ? trim(s) : oracle_null();
    if (!are_both_strings) return oracle_null();
    if (is(name, "replace")) return a[2].kind == O_STRING ? replace(o, s, a[1].string, a[2].string) : oracle_null();
    if (is(name, "starts_with")) return oracle_bool(matches_at(s, 0, a[1].string));
    if (is(name, "ends_with"))
        return oracle_bool(a[1].string.length <= s.length && matches_at(s, s.length - a[1].string.length, a[1].string));
    if (is(name, "split")) return split(o, s, a[1].string);
    UNREACHABLE();
}

static struct oracle_value call_container(struct oracle *o, const char *name, const struct oracle_value *a,
                                          unsigned count)
{
    bool is_array = a[0].kind == O_ARRAY, is_map = a[0].kind == O_MAP, is_string = a[0].kind == O_STRING;
    if (is(name, "len")) return is_array || is_map || is_string ? oracle_int((int64_t)length_of(a[0])) : oracle_null();
    if (is(name, "reverse") && is_string) {
        struct oracle_value points_ = split(o, a[0].string, TEXT(""));
        struct oracle_value reversed = collect(o, "reverse", points_);
        return join(o, reversed.items, reversed.count, TEXT(""), false);
    }
    if (is(name, "get")) {
        struct oracle_value found = is_string ? oracle_null() : oracle_index(a[0], oracle_as_index(o, a[0], a[1]));
        return found.kind == O_NULL && count == 3 ? a[2] : found;
    }
    if (is(name, "set")) return set(o, a[0], oracle_as_index(o, a[0], a[1]), a[2]);
    if (is(name, "keys") || is(name, "values"))
        return is_map ? keys_or_values(o, a[0], is(name, "keys")) : oracle_null();
    if (is(name, "sum") || is(name, "avg")) return sum_or_average(a[0], is(name, "avg"));
    if (!is_array) return oracle_null();
    if (is(name, "first") || is(name, "last")) return oracle_index(a[0], oracle_int(is(name, "first") ? 0 : -1));
    if (is(name, "join"))
        return a[1].kind == O_STRING ? join(o, a[0].items, a[0].count, a[1].string, false) : oracle_null();
    if (is(name, "zip")) return a[1].kind == O_ARRAY ? zip(o, a[0], a[1]) : oracle_null();
    if (is(name, "sort")) return sort(o, a[0]);
    if (!is(name, "push")) return collect(o, name, a[0]);
    struct oracle_value longer = oracle_array(o, a[0].count + 1);
    for (size_t i = 0; i < a[0].count; i++) longer.items[i] = a[0].items[i];
    longer.items[a[0].count] = a[1];
    return longer;
}

struct oracle_value oracle_call(struct oracle *o, const char *name, const struct oracle_value *args, unsigned count)
{
    static const char *const numbers[] = {"abs", "floor", "ceil", "round", "sqrt", "pow"};
    static const char *const strings[] = {"lower",     "upper",     "trim",  "replace", "starts_with",
                                          "ends_with", "substring", "split", "format"};
    static const char *const containers[] = {"len",  "reverse", "get",   "set",    "keys",   "values",
                                             "sum",  "avg",     "first", "last",   "join",   "zip",
                                             "sort", "push",    "pop",   "unique", "flatten"};
    for (size_t i = 0; i < ARRAY_COUNT(numbers); i++)
        if (is(name, numbers[i]))
            return call_number(o, name,
                               (struct oracle_value[]){oracle_unquote(args[0]), oracle_unquote(args[count - 1])});
    for (size_t i = 0; i < ARRAY_COUNT(strings); i++)
        if (is(name, strings[i])) return call_string(o, name, args, count);
    for (size_t i = 0; i < ARRAY_COUNT(containers); i++)
        if (is(name, containers[i])) return call_container(o, name, args, count);
    return call_any(o, name, args, count);
}
