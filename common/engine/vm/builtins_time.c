/* Built-in functions for dates, times and time zones. */
#include "common/base/time_pattern.h"
#include "common/engine/vm/builtins.h"
#include "common/engine/value/unix_time.h"

#define STEPS_PER_PATTERN_BYTE 4u

/* Reads the optional zone argument at `index`. Returns false unless it is a UTC offset or a zone of the program. */
static bool read_zone(struct vm *vm, const struct value *args, uint32_t count, uint32_t index, struct zone *zone)
{
    if (index >= count) return zone_init_fixed(zone, TEXT("UTC"));
    struct text name = args[index].kind == VALUE_STRING ? value_text(args[index]) : TEXT("");
    if (zone_init_fixed(zone, name)) return true;
    const struct zone *named = program_zone_find(vm->program, name);
    if (named != NULL)
        *zone = *named;
    else if (!value_is_null(args[index]))
        mistyped_count(&vm->work, "a time zone must be a constant name or a UTC offset");
    return named != NULL;
}

/* True for the forms that 0.6.0 did not read: those without seconds, and those that end in " UTC". */
static bool is_new_form(struct text source)
{
    return source.length < strlen("2026-03-01 10:00:03") || text_ends_with(source, " UTC");
}

/* A string without an offset is a local time in `zone`. */
static struct value to_timestamp(struct vm *vm, struct value v, const struct zone *zone)
{
    int64_t ms;
    if (v.kind == VALUE_TIMESTAMP) return v;
    v = operand_number(v);
    if (v.kind != VALUE_STRING) return unix_time_convert(v, PROGRAM_TIME_DETECTED);
    struct text source = value_text(v);
    if (!work_charge(&vm->work, v.count / 8) || (vm->is_legacy && is_new_form(source))) return value_null();
    bool is_named = zone->eras_count > 0;
    if (is_named && clock_parse_local_time(source, &ms) == 0) return value_timestamp(zone_instant(zone, ms));
    if (clock_parse_time(source, zone->offset_ms, &ms) == 0) return value_timestamp(ms);
    mistyped_count(&vm->work, "a string is not a time such as 2026-03-01 10:00, so read it with parse_time()");
    return value_null();
}

BUILTIN(BUILTIN_TIMESTAMP)
{
    struct zone zone;
    return read_zone(vm, args, count, 1, &zone) ? to_timestamp(vm, args[0], &zone) : value_null();
}

/* Reads a time that is to be shown in `zone`. A date alone means that day in the zone, so that it keeps its weekday. */
static struct value read_shown_time(struct vm *vm, struct value v, const struct zone *zone)
{
    bool is_date = v.kind == VALUE_STRING && v.count == strlen("2026-03-01");
    return is_date ? to_timestamp(vm, v, zone) : run_BUILTIN_TIMESTAMP(vm, &v, 1);
}

/* Converts a time and an optional time zone argument to local time, in milliseconds since 1970. Returns false if either
 * argument is invalid. */
static bool read_local_time(struct vm *vm, const struct value *args, uint32_t count, int64_t *ms)
{
    struct zone zone;
    if (!read_zone(vm, args, count, 1, &zone)) return false;
    struct value time = read_shown_time(vm, args[0], &zone);
    if (time.kind != VALUE_TIMESTAMP) return false;
    *ms = time.integer + zone_span_at(&zone, time.integer).offset_ms;
    return *ms >= CLOCK_MS_MIN && *ms <= CLOCK_MS_MAX;
}

BUILTIN(BUILTIN_HOUR)
{
    int64_t ms;
    return read_local_time(vm, args, count, &ms) ? value_int((ms - CLOCK_MS_MIN) / CLOCK_HOUR_MS % 24) : value_null();
}

BUILTIN(BUILTIN_WEEKDAY)
{
    int64_t ms;
    if (!read_local_time(vm, args, count, &ms)) return value_null();
    return value_int(clock_weekday(clock_floor_div(ms, CLOCK_DAY_MS)));
}

BUILTIN(BUILTIN_DATE)
{
    int64_t ms;
    char text[CLOCK_RFC3339_BYTES];
    if (!read_local_time(vm, args, count, &ms)) return value_null();
    clock_format_rfc3339(ms, text);
    return value_string_copy(&vm->work, text_slice(text, sizeof "2026-03-01" - 1));
}

static bool charge_pattern(struct vm *vm, struct value pattern)
{
    return pattern.kind == VALUE_STRING && work_charge(&vm->work, (uint64_t)pattern.count * STEPS_PER_PATTERN_BYTE);
}

BUILTIN(BUILTIN_FORMAT_TIME)
{
    struct zone zone;
    if (!read_zone(vm, args, count, 2, &zone)) return value_null();
    struct value time = read_shown_time(vm, args[0], &zone);
    if (time.kind != VALUE_TIMESTAMP || !charge_pattern(vm, args[1])) return value_null();
    text_builder_clear(&vm->work.text);
    if (!time_pattern_format(&vm->work.text, time.integer, value_text(args[1]), &zone)) return value_null();
    return value_string_copy(&vm->work, text_builder_view(&vm->work.text));
}

BUILTIN(BUILTIN_PARSE_TIME)
{
    struct zone zone;
    int64_t ms;
    if (args[0].kind != VALUE_STRING || !charge_pattern(vm, args[1]) || !read_zone(vm, args, count, 2, &zone))
        return value_null();
    return time_pattern_parse(value_text(args[0]), value_text(args[1]), &zone, &ms) ? value_timestamp(ms)
                                                                                    : value_null();
}
