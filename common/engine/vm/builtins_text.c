/* Built-in functions for strings. */
#include "common/base/regex.h"
#include "common/base/utf8.h"
#include "common/engine/vm/builtins.h"
#include "common/engine/value/letter_case.h"
#include "common/engine/value/value_limits.h"

#define BYTES_MAX LIMIT_EXPRESSION_BYTES_MAX

/* ---- Scratch buffer with step accounting and a size limit ---- */
static struct text_builder *scratch(struct vm *vm)
{
    text_builder_clear(&vm->work.text);
    return &vm->work.text;
}

static bool fits(struct vm *vm, size_t charged_bytes)
{
    return work_charge(&vm->work, charged_bytes / WORK_BYTES_PER_STEP) &&
           !value_is_null(value_string_checked(&vm->work, text_builder_view(&vm->work.text)));
}

static struct value finish(struct vm *vm)
{
    return value_string_copy(&vm->work, text_builder_view(&vm->work.text));
}

static bool append(struct vm *vm, struct value v)
{
    size_t before = vm->work.text.length;
    bool is_ok = value_append_text(&vm->work.text, v, BYTES_MAX);
    if (!fits(vm, vm->work.text.length - before)) return false;
    if (!is_ok) (void)value_string_too_long(&vm->work);
    return is_ok;
}

/* ---- Case and whitespace ---- */
static struct value map_case(struct vm *vm, struct value v, uint32_t (*map)(uint32_t point))
{
    if (v.kind != VALUE_STRING) return value_null();
    if (v.count > BYTES_MAX) return value_string_too_long(&vm->work);
    if (!work_charge(&vm->work, v.count / 8)) return value_null();
    /* Case mapping at most doubles the UTF-8 length of a character. */
    char *mapped = work_alloc(&vm->work, (size_t)v.count * 2 + 4);
    if (mapped == NULL) return value_null();
    size_t length = 0;
    for (uint32_t i = 0; i < v.count;) {
        uint32_t point;
        i += utf8_decode(v.string + i, &point);
        length += utf8_encode(map(point), mapped + length);
    }
    return value_string_checked(&vm->work, text_slice(mapped, length));
}

BUILTIN(BUILTIN_LOWER)
{
    return map_case(vm, args[0], letter_lower);
}

BUILTIN(BUILTIN_UPPER)
{
    return map_case(vm, args[0], letter_upper);
}

BUILTIN(BUILTIN_TRIM)
{
    if (args[0].kind != VALUE_STRING || !work_charge(&vm->work, args[0].count / 8)) return value_null();
    return value_string_checked(&vm->work, text_trim(value_text(args[0])));
}

/* ---- Searching ---- */
static bool are_strings(const struct value *args, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++)
        if (args[i].kind != VALUE_STRING) return false;
    return true;
}

static const char *find(struct text whole, struct text part)
{
    if (whole.length < part.length) return NULL;
    return part.length == 1 ? memchr(whole.data, *part.data, whole.length)
                            : memmem(whole.data, whole.length, part.data, part.length);
}

static struct text suffix_from(struct text whole, const char *at)
{
    return text_slice(at, (size_t)(whole.data + whole.length - at));
}

BUILTIN(BUILTIN_REPLACE)
{
    if (!are_strings(args, 3) || !work_charge(&vm->work, args[0].count / WORK_BYTES_PER_STEP)) return value_null();
    struct text rest = value_text(args[0]), from = value_text(args[1]), to = value_text(args[2]);
    if (from.length == 0) return value_string_checked(&vm->work, rest);
    struct text_builder *out = scratch(vm);
    for (const char *at; (at = find(rest, from)) != NULL; rest = suffix_from(rest, at + from.length)) {
        text_append(out, text_slice(rest.data, (size_t)(at - rest.data)));
        text_append(out, to);
        if (!fits(vm, (size_t)(at - rest.data) + to.length + WORK_BYTES_PER_STEP)) return value_null();
    }
    text_append(out, rest);
    return fits(vm, rest.length) ? finish(vm) : value_null();
}

BUILTIN(BUILTIN_STARTS_WITH)
{
    if (!are_strings(args, 2) || !work_charge(&vm->work, args[1].count / WORK_BYTES_PER_STEP)) return value_null();
    if (args[0].count < args[1].count) return value_bool(false);
    return value_bool(args[1].count == 0 || memcmp(args[0].string, args[1].string, args[1].count) == 0);
}

BUILTIN(BUILTIN_ENDS_WITH)
{
    if (!are_strings(args, 2) || !work_charge(&vm->work, args[1].count / WORK_BYTES_PER_STEP)) return value_null();
    if (args[0].count < args[1].count) return value_bool(false);
    const char *end = args[0].string + (args[0].count - args[1].count);
    return value_bool(args[1].count == 0 || memcmp(end, args[1].string, args[1].count) == 0);
}

BUILTIN(BUILTIN_SUBSTRING)
{
    if (args[0].kind != VALUE_STRING) return value_null();
    return value_slice(&vm->work, args[0], &args[1], count == 3 ? &args[2] : NULL);
}

/* ---- Splitting and joining ---- */
static struct text next_part(struct text *rest, struct text separator, bool *is_last)
{
    uint32_t point;
    struct text part = *rest;
    if (separator.length == 0) {
        part.length = utf8_decode(rest->data, &point);
        *rest = suffix_from(*rest, rest->data + part.length);
        *is_last = rest->length == 0;
        return part;
    }
    const char *at = find(*rest, separator);
    *is_last = at == NULL;
    if (at == NULL) return part;
    part.length = (size_t)(at - rest->data);
    *rest = suffix_from(*rest, at + separator.length);
    return part;
}

static size_t count_parts(struct text whole, struct text separator)
{
    if (separator.length == 0) return text_count_points(whole);
    size_t parts = 1;
    if (separator.length == 1) {
        for (size_t i = 0; i < whole.length; i++) parts += whole.data[i] == *separator.data;
        return parts;
    }
    for (const char *at; (at = find(whole, separator)) != NULL; whole = suffix_from(whole, at + separator.length))
        parts++;
    return parts;
}

BUILTIN(BUILTIN_SPLIT)
{
    if (!are_strings(args, 2) || !work_charge(&vm->work, args[0].count / WORK_BYTES_PER_STEP)) return value_null();
    struct text rest = value_text(args[0]), separator = value_text(args[1]);
    size_t parts = count_parts(rest, separator);
    struct value *items = work_alloc(&vm->work, parts * sizeof *items);
    if (items == NULL) return value_null();
    bool is_last;
    for (size_t i = 0; i < parts; i++) items[i] = value_string(next_part(&rest, separator, &is_last));
    return value_array(items, parts);
}

BUILTIN(BUILTIN_JOIN)
{
    if (args[0].kind != VALUE_ARRAY || args[1].kind != VALUE_STRING) return value_null();
    uint32_t items_count;
    const struct value *items = value_items(&vm->work, args[0], &items_count);
    struct text_builder *out = scratch(vm);
    for (uint32_t i = 0; i < items_count; i++) {
        if (i > 0) text_append(out, value_text(args[1]));
        if (!append(vm, items[i]) || !fits(vm, args[1].count + WORK_BYTES_PER_STEP)) return value_null();
    }
    return finish(vm);
}

BUILTIN(BUILTIN_CONCAT)
{
    (void)scratch(vm);
    for (uint32_t i = 0; i < count; i++)
        if (!value_is_null(args[i]) && !append(vm, args[i])) return value_null();
    return finish(vm);
}

/* ---- Conversions ---- */
BUILTIN(BUILTIN_TO_STRING)
{
    if (args[0].kind == VALUE_STRING || value_is_null(args[0])) return args[0];
    (void)scratch(vm);
    return append(vm, args[0]) ? finish(vm) : value_null();
}

BUILTIN(BUILTIN_PARSE)
{
    return args[0].kind == VALUE_STRING ? value_parse(&vm->work, value_text(args[0])) : value_null();
}

/* ---- Regular expressions ---- */
/* A search that reaches a limit ends the stream's evaluation, so that `not matches(...)` does not become true. */
BUILTIN(BUILTIN_MATCHES)
{
    struct work *work = &vm->work;
    if (args[0].kind != VALUE_STRING) {
        if (!value_is_null(args[0]))
            mistyped_count(work, "a regular expression requires a string, so convert the value with to_string()");
        return value_null();
    }
    if (!work_may_continue(work)) return value_null();
    enum regex_result result =
        regex_search(vm->matcher, vm->regexes[args[1].integer], value_text(args[0]), &work->steps_left);
    if (result == REGEX_MATCH || result == REGEX_NO_MATCH) return value_bool(result == REGEX_MATCH);
    work_fault(work, result == REGEX_TOO_DEEP ? "a regular expression exceeded the backtracking limit"
                                              : "a regular expression exceeded the step limit");
    work->steps_left = 0;
    return value_null();
}

BUILTIN(BUILTIN_EXTRACT)
{
    struct text group;
    struct value number = operand_number(args[2]);
    if (number.kind != VALUE_INT || !value_is_true(run_BUILTIN_MATCHES(vm, args, 2))) return value_null();
    return regex_group(vm->matcher, (uint64_t)number.integer, &group) ? value_string(group) : value_null();
}
