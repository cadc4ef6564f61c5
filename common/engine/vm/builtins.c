/* Dispatch table of the built-in functions, and the functions for types, time, messages and printing. */
#include "common/engine/vm/builtins.h"

#include "common/engine/store/key_topic.h"

BUILTIN(BUILTIN_TYPE_OF)
{
    return value_string(text_of(value_kind_name((enum value_kind)args[0].kind)));
}

#define IS_KIND(name, value_kind) \
    BUILTIN(name) \
    { \
        return value_bool(args[0].kind == value_kind); \
    }
IS_KIND(BUILTIN_IS_NULL, VALUE_NULL)
IS_KIND(BUILTIN_IS_BOOL, VALUE_BOOL)
IS_KIND(BUILTIN_IS_FLOAT, VALUE_FLOAT)
IS_KIND(BUILTIN_IS_STRING, VALUE_STRING)
IS_KIND(BUILTIN_IS_ARRAY, VALUE_ARRAY)
IS_KIND(BUILTIN_IS_MAP, VALUE_MAP)

BUILTIN(BUILTIN_IS_INT)
{
    return value_bool(value_is_int(args[0]));
}

BUILTIN(BUILTIN_COALESCE)
{
    for (uint32_t i = 0; i < count; i++)
        if (!value_is_null(args[i])) return args[i];
    return value_null();
}

BUILTIN(BUILTIN_NOW)
{
    return value_timestamp(vm->now_ms);
}

BUILTIN(BUILTIN_EVENT_TIME)
{
    return vm->event == NULL ? value_null() : value_timestamp(vm->event->time_ms);
}

BUILTIN(BUILTIN_TOPIC)
{
    struct text topic = vm->topic == NULL ? text_slice(NULL, 0) : text_builder_view(vm->topic);
    if (topic.length == 0 || !work_charge(&vm->work, topic.length / 8)) return value_null();
    if (count == 0) return key_topic_whole(topic);
    struct value level = operand_number(args[0]);
    return level.kind == VALUE_INT ? key_topic_level(vm->program, topic, level.integer) : value_null();
}

/* The text is validated here, because it may come from a snapshot. */
static struct scan_value scan_headers(struct vm *vm)
{
    struct scan_value headers;
    bool is_valid = vm->metadata != NULL && vm->metadata->headers.length > 0 &&
                    work_charge(&vm->work, vm->metadata->headers.length / WORK_BYTES_PER_STEP) &&
                    scan_document(vm->metadata->headers, &headers) == SCAN_OK && headers.kind == SCAN_OBJECT;
    return is_valid ? headers : (struct scan_value){.kind = SCAN_OBJECT, .text = TEXT("{}")};
}

BUILTIN(BUILTIN_HEADER)
{
    if (args[0].kind != VALUE_STRING) return value_null();
    struct scan_value found = scan_member(scan_headers(vm).text, value_text(args[0]));
    return value_of_scan(&vm->work, &found);
}

BUILTIN(BUILTIN_HEADERS)
{
    struct value all = value_parse(&vm->work, scan_headers(vm).text);
    uint32_t total = 0;
    const struct value_member *members = all.kind == VALUE_MAP ? value_members(&vm->work, all, &total) : NULL;
    return total > 0 && text_is(members[total - 1].key, METADATA_KEY) ? value_map(members, total - 1) : all;
}

BUILTIN(BUILTIN_MESSAGE_KEY)
{
    struct scan_value found = scan_member(scan_headers(vm).text, TEXT(METADATA_KEY));
    return value_of_scan(&vm->work, &found);
}

BUILTIN(BUILTIN_IS_RETAINED)
{
    return value_bool(vm->metadata != NULL && vm->metadata->is_retained);
}

BUILTIN(BUILTIN_PRINT)
{
    if (vm->on_print != NULL) vm->on_print(vm->self, args, count);
    return value_null();
}

/* if_null(a, b) is an alias for coalesce(a, b). prev() is compiled to a separate operator, so it is never called. */
BUILTIN(BUILTIN_IF_NULL)
{
    return run_BUILTIN_COALESCE(vm, args, count);
}
/* The compiler adds two arguments: prev(e), and whether the result is used in arithmetic or ordering. */
BUILTIN(BUILTIN_LATEST)
{
    if (value_is_null(args[0])) return args[1];
    if (!args[2].boolean || !operand_displaces_number(args[0], args[1])) return args[0];
    mistyped_count(&vm->work, MISTYPED_NOT_A_NUMBER);
    return args[1];
}
BUILTIN(BUILTIN_PREV)
{
    UNREACHABLE();
}

/* Copies the arguments to `out` with quoted numbers converted. Returns false if there is nothing to convert. */
static bool unquote_arguments(enum builtin builtin, const struct value *args, uint32_t count,
                              struct value out[BUILTIN_TYPED_PARAMS_MAX])
{
    bool is_changed = false;
    if (!builtin_has(builtin, FN_STRICT) || count > BUILTIN_TYPED_PARAMS_MAX) return false;
    for (uint32_t i = 0; i < count; i++) {
        out[i] = (builtin_infos[builtin].params[i] & ARG_NUMBER) != 0 ? operand_number(args[i]) : args[i];
        is_changed |= out[i].kind != args[i].kind;
    }
    return is_changed;
}

/* Handles a call that returned null. */
__attribute__((noinline)) static struct value retry(struct vm *vm, enum builtin builtin, const struct value *args,
                                                    uint32_t count)
{
    struct value converted[BUILTIN_TYPED_PARAMS_MAX];
    if (unquote_arguments(builtin, args, count, converted)) return builtin_call(vm, builtin, converted, count);
    mistyped_count_call(&vm->work, builtin, args, count);
    return value_null();
}

static struct value (*const builtins[BUILTIN_COUNT])(struct vm *vm, const struct value *args, uint32_t count) = {
#define X(name, ...) run_##name,
#include "common/vpl/program/builtins.def"
#undef X
};

static bool is_same_call(const struct work *work, const struct vm_decoded *call, enum builtin builtin,
                         const struct value *args, uint32_t count)
{
    bool is_same =
        call->builtin == builtin && call->generation == work->generation && call->input_number == work->input_number;
    for (uint32_t i = 0; is_same && i < count; i++)
        is_same = args[i].kind == VALUE_STRING && text_equal(value_text(args[i]), value_text(call->args[i]));
    return is_same;
}

/* A rule often decodes a string once for each value in it, as in `unpack(from_hex(s), 2, "u16")`. A repeated call
 * returns the earlier result. It costs the same steps, so that the budget of a stream does not depend on others. */
__attribute__((noinline)) static struct value decode(struct vm *vm, enum builtin builtin, const struct value *args,
                                                     uint32_t count)
{
    struct work *work = &vm->work;
    uint32_t at = 0;
    while (at < VM_DECODED_MAX && !is_same_call(work, &vm->decoded[at], builtin, args, count)) at++;
    struct vm_decoded call = {builtin, work->generation, work->input_number, .steps = work->steps_left};
    if (at < VM_DECODED_MAX) {
        call = vm->decoded[at];
        if (!work_charge(work, call.steps)) return value_null();
    } else {
        for (uint32_t i = 0; i < count; i++) { /* An argument can borrow from state that the input then changes. */
            char *copy = args[i].kind == VALUE_STRING ? work_alloc_uncharged(work, args[i].count + 1) : NULL;
            if (copy == NULL) return builtins[builtin](vm, args, count);
            call.args[i] = args[i];
            call.args[i].string = args[i].count == 0 ? copy : memcpy(copy, args[i].string, args[i].count);
        }
        call.result = builtins[builtin](vm, call.args, count);
        call.steps -= work->steps_left;
        if (work->is_interrupted || work_is_exhausted(work)) return call.result;
        at--;
    }
    memmove(vm->decoded + 1, vm->decoded, at * sizeof call);
    vm->decoded[0] = call;
    return call.result;
}

struct value builtin_call(struct vm *vm, enum builtin builtin, const struct value *args, uint32_t args_count)
{
    bool is_decoder = builtin == BUILTIN_FROM_HEX || builtin == BUILTIN_FROM_BASE64 || builtin == BUILTIN_SPLIT ||
                      builtin == BUILTIN_PARSE;
    struct value result = is_decoder ? decode(vm, builtin, args, args_count) : builtins[builtin](vm, args, args_count);
    return LIKELY(!value_is_null(result)) ? result : retry(vm, builtin, args, args_count);
}
