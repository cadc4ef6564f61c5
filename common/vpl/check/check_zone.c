/* Resolves time zone names, and checks the zones and patterns of windows, timers and date functions. */
#include <ctype.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/time_pattern.h"
#include "common/vpl/check/check.h"

#define ZONE_HINT "use an IANA name such as \"Europe/Berlin\" or a UTC offset such as \"+02:00\""

static struct text city_of(struct text name)
{
    for (struct text region, rest; text_cut(name, '/', &region, &rest);) name = rest;
    return name;
}

/* Suggests the zone of the same city, or else a zone with a similar name. */
static const char *unknown_zone_hint(struct checker *c, struct text wanted)
{
    OWNED(text_builder) names = {0};
    if (c->front->options->zones == NULL || c->front->errors >= LIMIT_VPL_DIAGNOSTICS_MAX) return ZONE_HINT;
    c->front->options->zones->list(&names);
    if (names.length == 0) return "no time zone database was found, so install the package `tzdata` or set TZDIR";
    struct suggest suggest = suggest_start(c->front, wanted);
    for (struct text rest = text_builder_view(&names), name; text_cut(rest, '\n', &name, &rest);) {
        if (text_equal(name, wanted)) continue; /* The zone is listed, but its file is not installed. */
        if (text_equal_ignore_case(city_of(name), city_of(wanted)))
            return front_format(c->front, SUGGESTION_PREFIX "%.*s`?", TEXT_ARGS(name));
        suggest_offer(&suggest, name);
    }
    return suggest_hint(c->front, &suggest, ZONE_HINT);
}

static const struct zone *load_zone(struct checker *c, struct text name)
{
    OWNED(text_builder) rules = {0};
    const struct vpl_options *options = c->front->options;
    struct zone fixed;
    if (zone_init_fixed(&fixed, name)) return zone_parse(&c->front->arena, name, TEXT(""));
    const char *file = front_format(c->front, PROGRAM_ZONE_FILE_PREFIX "%.*s",
                                    TEXT_ARGS(text_prefix(name, LIMIT_VPL_IDENTIFIER_BYTES_MAX)));
    const char *bundled = options->bundle.is_omitted ? "UTC0" : file_bundle_find(&options->bundle, text_of(file));
    if (bundled != NULL) return zone_parse(&c->front->arena, name, text_of(bundled));
    if (options->zones == NULL || !options->zones->read(name, &rules)) return NULL;
    return zone_parse(&c->front->arena, name, text_builder_view(&rules));
}

/* Adds the zone to the program. Returns NULL after reporting an error. */
static const struct zone *resolve_zone(struct checker *c, const struct expr *expr)
{
    struct constant name;
    if (!check_constant(c, expr, &name) || name.kind != CONSTANT_STRING) {
        report(c->front, E064, expr->at, ZONE_HINT, "time zone must be a constant string");
        return NULL;
    }
    for (uint32_t i = 0; i < c->ast->zones.count; i++)
        if (text_equal(c->ast->zones.items[i]->name, name.string)) return c->ast->zones.items[i];
    if (c->ast->zones.count == LIMIT_VPL_ZONES_MAX) {
        report(c->front, E094, expr->at, front_format(c->front, "the limit is %u", LIMIT_VPL_ZONES_MAX),
               "too many time zones");
        return NULL;
    }
    const struct zone *zone = load_zone(c, name.string);
    struct text shown = text_prefix(name.string, LIMIT_VPL_IDENTIFIER_BYTES_MAX);
    if (zone == NULL)
        report(c->front, E064, expr->at, unknown_zone_hint(c, shown), "unknown time zone `%.*s`", TEXT_ARGS(shown));
    else
        PUSH(c->front, &c->ast->zones, zone);
    return zone;
}

void check_period_zone(struct checker *c, const struct expr *zone, struct period *period)
{
    int64_t length_ms = period->length_ms;
    period->zone = resolve_zone(c, zone);
    if (length_ms % CLOCK_DAY_MS != 0 && CLOCK_DAY_MS % length_ms != 0)
        report(c->front, E062, zone->at, "for example, `15m`, `8h` or `7d`",
               "with `zone`, the interval must divide a day or be a whole number of days");
}

static void check_pattern(struct checker *c, const struct expr *call, const char *letters)
{
    struct constant pattern;
    if (!check_call_constant(c, call, 1, &pattern)) return;
    struct position at = call->operands.items[1]->at;
    if (pattern.kind != CONSTANT_STRING || pattern.string.length == 0 ||
        memchr(pattern.string.data, '%', pattern.string.length) == NULL) {
        report(c->front, E065, at, NULL, "`%.*s` requires a strftime pattern", TEXT_ARGS(call->name));
        return;
    }
    struct text directive = text_prefix(time_pattern_find_unsupported(pattern.string, letters), 2);
    if (directive.length > 0)
        report(c->front, E065, at, front_format(c->front, "`%%` must be followed by one of %s", letters),
               "`%.*s` does not support `%.*s`", TEXT_ARGS(call->name), TEXT_ARGS(directive));
}

static void check_time_string(struct checker *c, const struct expr *call)
{
    struct constant time;
    double unix_time;
    int64_t ms;
    if (!check_call_constant(c, call, 0, &time) || time.kind != CONSTANT_STRING) return;
    if (clock_parse_time(time.string, 0, &ms) == 0 || text_parse_f64(time.string, &unix_time) == 0) return;
    bool has_digit = false; /* A word such as "never" can stand for no time on purpose. */
    for (size_t i = 0; i < time.string.length; i++) has_digit |= isdigit((uint8_t)time.string.data[i]) != 0;
    report(c->front, has_digit ? E136 : W035, call->operands.items[0]->at,
           "write a time such as \"2026-03-01\" or \"2026-03-01 10:00\", or use `parse_time(s, pattern)`",
           "this string is not a time, so `%.*s` is always null", TEXT_ARGS(call->name));
}

void check_time_call(struct checker *c, const struct expr *call)
{
    struct constant zone;
    uint32_t zone_index = builtin_find_param(call->builtin, ARG_ZONE);
    if (call->builtin == BUILTIN_FORMAT_TIME) check_pattern(c, call, TIME_PATTERN_FORMATTED);
    if (call->builtin == BUILTIN_PARSE_TIME) check_pattern(c, call, TIME_PATTERN_PARSED);
    if (zone_index != UINT32_MAX && call->builtin != BUILTIN_PARSE_TIME) check_time_string(c, call);
    if (zone_index >= call->operands.count) return;
    if (check_call_constant(c, call, zone_index, &zone)) (void)resolve_zone(c, call->operands.items[zone_index]);
}
