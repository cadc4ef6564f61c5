/* Reads event times in every unit and notation that sources accept. */
#include "common/engine/time/time_field.h"

#include <ctype.h>
#include <inttypes.h>
#include <math.h>
#include <stdio.h>

#include "common/engine/value/operand.h"

#define SHOWN_BYTES_MAX 48u

/* ---- Conversion ---- */
bool time_field_convert(struct value field, enum program_time_unit unit, int64_t *ms)
{
    if (field.kind == VALUE_STRING && clock_parse_time(value_text(field), 0, ms) == 0) return true;
    if (field.kind != VALUE_TIMESTAMP) field = unix_time_convert(field, unit);
    *ms = field.integer;
    return field.kind == VALUE_TIMESTAMP && *ms >= CLOCK_MS_MIN && *ms <= CLOCK_MS_MAX;
}

/* Returns the fourth to ninth decimal places of the seconds in a timestamp. */
static int64_t nanoseconds_below_ms(struct text timestamp)
{
    struct text whole, fraction;
    int64_t ns = 0;
    (void)text_cut(timestamp, '.', &whole, &fraction);
    for (size_t i = 0, unit = 100000000; i < fraction.length && isdigit((uint8_t)fraction.data[i]); i++, unit /= 10)
        ns += (fraction.data[i] - '0') * (int64_t)unit;
    return ns % 1000000;
}

bool time_field_convert_ns(struct value field, int64_t *ns)
{
    field = operand_number(field);
    enum program_time_unit unit = unix_time_detect_unit(field, PROGRAM_TIME_MS);
    int64_t ms, ns_per_unit = 1000000000 / unix_time_units_per_second[unit];
    if (field.kind == VALUE_INT) return !__builtin_mul_overflow(field.integer, ns_per_unit, ns);
    if (!time_field_convert(field, unit, &ms)) return false;
    if (field.kind == VALUE_FLOAT) /* A double resolves a current time only to about a microsecond. */
        return !__builtin_mul_overflow((int64_t)round(field.number * ((double)ns_per_unit / 1000)), 1000, ns);
    int64_t rest_ns = field.kind == VALUE_STRING ? nanoseconds_below_ms(value_text(field)) : 0;
    return !__builtin_mul_overflow(ms, 1000000, ns) && !__builtin_add_overflow(*ns, rest_ns, ns);
}

/* ---- Problems ---- */
PRINTF_LIKE(4, 5)
static void set_sample(struct time_problem *problem, struct text topic, const char *fix, const char *cause, ...)
{
    va_list args;
    va_start(args, cause);
    vsnprintf(problem->cause, sizeof problem->cause, cause, args);
    va_end(args);
    snprintf(problem->topic, sizeof problem->topic, "%.*s", TEXT_ARGS(text_prefix(topic, sizeof problem->topic - 1)));
    snprintf(problem->fix, sizeof problem->fix, "%s", fix);
    problem->has_sample = true;
}

static void describe(struct time_problem *problem, enum time_problem_kind kind, struct value field,
                     enum program_time_unit unit, struct text topic)
{
    char shown[SHOWN_BYTES_MAX + 3] = "value", date[CLOCK_RFC3339_BYTES] = "out of range", fix[sizeof problem->fix];
    int64_t ms;
    if (time_field_convert(field, unit, &ms)) clock_format_rfc3339(ms, date);
    if (field.kind == VALUE_INT) number_format_i64(field.integer, shown);
    if (field.kind == VALUE_UINT) number_format_u64(field.large, shown);
    if (field.kind == VALUE_FLOAT) snprintf(shown, sizeof shown, "%.16g", field.number);
    if (field.kind == VALUE_STRING)
        snprintf(shown, sizeof shown, "\"%.*s\"", TEXT_ARGS(text_prefix(value_text(field), SHOWN_BYTES_MAX)));
    if (kind == TIME_MISSING) {
        set_sample(problem, topic, "check the field name in `time:`, or include the time in every message",
                   "the time is missing or null");
    } else if (kind == TIME_UNREADABLE) {
        set_sample(problem, topic, "send Unix time or RFC 3339, or convert the field with parse_time() in `time:`",
                   "the time %s is not a valid timestamp", shown);
    } else if (kind == TIME_WRONG_UNIT) {
        snprintf(fix, sizeof fix, "set `time_unit: \"%s\"` in .from",
                 program_time_units[unix_time_detect_unit(field, unit)]);
        set_sample(problem, topic, fix, "the time %s is %s when read as %s, so the unit is probably wrong", shown, date,
                   program_time_units[unit]);
    } else {
        set_sample(problem, topic, "set the device's clock, or remove `time:` to use arrival times",
                   "the time %s is %s, so the device's clock is probably %s", shown, date,
                   kind == TIME_TOO_OLD ? "not set" : "wrong");
    }
}

bool time_field_read(struct value field, enum program_time_unit unit, struct text topic, struct time_problems *problems,
                     int64_t *ms)
{
    bool is_valid = time_field_convert(field, unit, ms);
    if ((is_valid && time_is_plausible(*ms)) || problems == NULL) return is_valid;
    enum time_problem_kind kind = field.kind == VALUE_NULL ? TIME_MISSING : TIME_UNREADABLE;
    if (is_valid) kind = *ms < TIME_PLAUSIBLE_MIN_MS ? TIME_TOO_OLD : TIME_AHEAD;
    if (unit != PROGRAM_TIME_DETECTED && unix_time_detect_unit(field, unit) != unit) kind = TIME_WRONG_UNIT;
    problems->of[kind].count++;
    if (!problems->of[kind].has_sample) describe(&problems->of[kind], kind, field, unit, topic);
    return is_valid;
}

void time_field_record_ahead(struct time_problems *problems, struct text topic, int64_t time_ms, int64_t arrival_ms,
                             enum time_ahead outcome)
{
    static const char *const outcomes[] = {[TIME_AHEAD_WAITS] = "so the event waits",
                                           [TIME_AHEAD_TOO_FAR] = "which exceeds max_ahead",
                                           [TIME_AHEAD_NO_CAPACITY] = "and half of the state budget is used"};
    /* time_field_read has already recorded an implausible time. */
    if (problems == NULL || !time_is_plausible(time_ms)) return;
    struct time_problem *problem = &problems->of[outcome == TIME_AHEAD_WAITS ? TIME_WAITING : TIME_AHEAD];
    char date[CLOCK_RFC3339_BYTES];
    problem->count++;
    if (problem->has_sample) return;
    clock_format_rfc3339(time_ms, date);
    set_sample(problem, topic,
               outcome == TIME_AHEAD_TOO_FAR
                   ? "check the device's clock and time zone and the worker's clock, or increase max_ahead"
                   : "check the device's clock and time zone and the worker's clock",
               "the time %s is %" PRId64 " s after the event's arrival, %s", date, (time_ms - arrival_ms) / 1000,
               outcomes[outcome]);
}
