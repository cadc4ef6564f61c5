/* Parses the rules of a time zone and looks up UTC offsets. */
#include "common/base/zone.h"

#include <ctype.h>

#include "common/base/clock.h"

#define OFFSET_HOURS_MAX 24
#define OFFSET_MS_MAX ((OFFSET_HOURS_MAX + 2) * CLOCK_HOUR_MS) /* Allows for minutes and daylight saving time. */
#define CHANGE_HOURS_MAX 167

/* The date and local time of a yearly change to or from daylight saving time. */
struct change {
    enum { CHANGE_WEEKDAY, CHANGE_DAY_OF_YEAR, CHANGE_DAY_OF_COMMON_YEAR } kind;
    int64_t month, week; /* Week 5 is the last week of the month. */
    int64_t day; /* A weekday, where Sunday is 0, or a day of the year. */
    int64_t time_ms;
};

struct season {
    struct text abbreviation;
    int64_t offset_ms;
    struct change end;
};

struct zone_era { /* One POSIX TZ string. It applies until the next era starts. */
    int64_t from_ms;
    bool has_daylight;
    struct season standard, daylight;
};

/* ---- Parsing. Each function consumes the start of *rest. ---- */
static struct text take_while(struct text *rest, int (*is_wanted)(int))
{
    struct text taken = text_slice(rest->data, 0);
    while (rest->length > 0 && is_wanted((unsigned char)*rest->data)) rest->data++, rest->length--, taken.length++;
    return taken;
}

static bool take_number(struct text *rest, int64_t min, int64_t max, int64_t *out)
{
    uint64_t number;
    if (text_parse_u64(take_while(rest, isdigit), (uint64_t)max, &number) != 0) return false;
    *out = (int64_t)number;
    return *out >= min;
}

static int take_sign(struct text *rest)
{
    return !text_consume(rest, '+') && text_consume(rest, '-') ? -1 : 1;
}

static bool take_time(struct text *rest, int64_t hours_max, int64_t *ms)
{
    int64_t sign = take_sign(rest), hours, minutes = 0, seconds = 0;
    if (!take_number(rest, 0, hours_max, &hours)) return false;
    if (text_consume(rest, ':') && !take_number(rest, 0, 59, &minutes)) return false;
    if (text_consume(rest, ':') && !take_number(rest, 0, 59, &seconds)) return false;
    *ms = sign * ((hours * 60 + minutes) * 60 + seconds) * 1000;
    return true;
}

/* POSIX offsets are positive west of Greenwich. */
static bool take_offset(struct text *rest, struct season *season)
{
    int64_t west_ms;
    if (!take_time(rest, OFFSET_HOURS_MAX, &west_ms)) return false;
    season->offset_ms = -west_ms;
    return true;
}

static int is_quotable(int c)
{
    return isalnum(c) || c == '+' || c == '-';
}

static bool take_abbreviation(struct text *rest, struct season *season)
{
    bool is_quoted = text_consume(rest, '<');
    season->abbreviation = take_while(rest, is_quoted ? is_quotable : isalpha);
    return season->abbreviation.length > 0 && (!is_quoted || text_consume(rest, '>'));
}

static bool take_date(struct text *rest, struct change *change)
{
    if (text_consume(rest, 'M')) {
        change->kind = CHANGE_WEEKDAY;
        return take_number(rest, 1, 12, &change->month) && text_consume(rest, '.') &&
               take_number(rest, 1, 5, &change->week) && text_consume(rest, '.') &&
               take_number(rest, 0, 6, &change->day);
    }
    change->kind = text_consume(rest, 'J') ? CHANGE_DAY_OF_COMMON_YEAR : CHANGE_DAY_OF_YEAR;
    return take_number(rest, 0, 365, &change->day);
}

static bool take_change(struct text *rest, struct change *change)
{
    change->time_ms = 2 * CLOCK_HOUR_MS;
    return text_consume(rest, ',') && take_date(rest, change) &&
           (!text_consume(rest, '/') || take_time(rest, CHANGE_HOURS_MAX, &change->time_ms));
}

static bool take_era(struct text *rest, struct zone_era *era)
{
    if (!take_abbreviation(rest, &era->standard) || !take_offset(rest, &era->standard)) return false;
    era->has_daylight = rest->length > 0 && *rest->data != ' ';
    if (!era->has_daylight) return true;
    era->daylight.offset_ms = era->standard.offset_ms + CLOCK_HOUR_MS;
    return take_abbreviation(rest, &era->daylight) &&
           (text_starts_with(*rest, ",") || take_offset(rest, &era->daylight)) &&
           take_change(rest, &era->standard.end) && take_change(rest, &era->daylight.end);
}

static bool take_start(struct text *rest, int64_t *ms)
{
    if (!text_consume(rest, ' ')) return false;
    int64_t sign = take_sign(rest), seconds;
    if (!take_number(rest, 0, CLOCK_MS_MAX / 1000, &seconds)) return false;
    *ms = sign * seconds * 1000;
    return text_consume(rest, ' ');
}

bool zone_init_fixed(struct zone *zone, struct text name)
{
    *zone = (struct zone){.name = name};
    return text_is(name, "UTC") || clock_parse_zone(name, &zone->offset_ms) == 0;
}

const struct zone *zone_parse(struct arena *arena, struct text name, struct text rules)
{
    struct zone *zone = arena_alloc(arena, sizeof *zone);
    name = arena_text(arena, name);
    if (rules.length == 0) return zone_init_fixed(zone, name) ? zone : NULL;
    uint32_t spaces = 0;
    for (size_t i = 0; i < rules.length; i++) spaces += rules.data[i] == ' ';
    struct zone_era *eras = arena_zalloc(arena, (spaces / 2 + 1) * sizeof *eras);
    *zone = (struct zone){.name = name, .rules = arena_text(arena, rules), .eras = eras, .eras_count = spaces / 2 + 1};
    struct text rest = zone->rules;
    eras[0].from_ms = INT64_MIN;
    for (uint32_t i = 0; i < zone->eras_count; i++) {
        if (i > 0 && (!take_start(&rest, &eras[i].from_ms) || eras[i].from_ms <= eras[i - 1].from_ms)) return NULL;
        if (!take_era(&rest, &eras[i])) return NULL;
    }
    return rest.length == 0 ? zone : NULL;
}

/* ---- Offsets ---- */
/* Returns the date of the change in days since 1970. */
static int64_t change_day(const struct change *change, int64_t year)
{
    const int64_t march_first = 60;
    if (change->kind == CHANGE_DAY_OF_YEAR) return clock_days_from_civil(year, 1, 1) + change->day;
    if (change->kind == CHANGE_DAY_OF_COMMON_YEAR)
        return change->day < march_first ? clock_days_from_civil(year, 1, 1) + change->day - 1
                                         : clock_days_from_civil(year, 3, 1) + change->day - march_first;
    int64_t first = clock_days_from_civil(year, (unsigned)change->month, 1);
    int64_t day = first + (change->day + 7 - clock_weekday(first)) % 7 + (change->week - 1) * 7;
    return clock_civil_from_days(day).month == change->month ? day : day - 7;
}

/* Narrows `span` to the season that contains `ms` and returns that season. A change can fall a week outside its year,
 * so the neighboring years are searched too. */
static const struct season *find_season(const struct zone_era *era, int64_t ms, struct zone_span *span)
{
    const struct season *seasons[] = {&era->standard, &era->daylight}, *found = &era->standard;
    int64_t this_year = clock_civil_from_days(clock_floor_div(ms, CLOCK_DAY_MS)).year, latest_ms = INT64_MIN;
    for (int64_t year = this_year - 2; year <= this_year + 2; year++) {
        for (size_t i = 0; i < ARRAY_COUNT(seasons); i++) {
            const struct change *end = &seasons[i]->end;
            int64_t end_ms = change_day(end, year) * CLOCK_DAY_MS + end->time_ms - seasons[i]->offset_ms;
            if (end_ms > ms && end_ms < span->until_ms) span->until_ms = end_ms;
            if (end_ms > ms || end_ms < latest_ms) continue;
            latest_ms = end_ms;
            found = seasons[1 - i];
        }
    }
    if (latest_ms > span->from_ms) span->from_ms = latest_ms;
    return found;
}

static uint32_t find_era(const struct zone *zone, int64_t ms)
{
    uint32_t low = 0, high = zone->eras_count;
    while (high - low > 1) {
        uint32_t middle = low + (high - low) / 2;
        if (zone->eras[middle].from_ms <= ms)
            low = middle;
        else
            high = middle;
    }
    return low;
}

struct zone_span zone_span_at(const struct zone *zone, int64_t ms)
{
    if (zone == NULL) return (struct zone_span){INT64_MIN, INT64_MAX, 0, TEXT("UTC")};
    if (zone->eras_count == 0) return (struct zone_span){INT64_MIN, INT64_MAX, zone->offset_ms, zone->name};
    uint32_t index = find_era(zone, ms);
    const struct zone_era *era = &zone->eras[index];
    struct zone_span span = {.from_ms = era->from_ms,
                             .until_ms = index + 1 < zone->eras_count ? era[1].from_ms : INT64_MAX};
    const struct season *season = era->has_daylight ? find_season(era, ms, &span) : &era->standard;
    span.offset_ms = season->offset_ms;
    span.abbreviation = season->abbreviation;
    return span;
}

int64_t zone_instant(const struct zone *zone, int64_t local_ms)
{
    struct zone_span span = zone_span_at(zone, local_ms - OFFSET_MS_MAX);
    while (local_ms - span.offset_ms >= span.until_ms) span = zone_span_at(zone, span.until_ms);
    return local_ms - span.offset_ms < span.from_ms ? span.from_ms : local_ms - span.offset_ms;
}

int64_t zone_latest_local(const struct zone *zone, int64_t ms)
{
    struct zone_span span = zone_span_at(zone, ms);
    int64_t latest_ms = ms + span.offset_ms;
    while (span.from_ms > latest_ms - OFFSET_MS_MAX) {
        int64_t before_ms = span.from_ms - 1;
        span = zone_span_at(zone, before_ms);
        if (before_ms + span.offset_ms > latest_ms) latest_ms = before_ms + span.offset_ms;
    }
    return latest_ms;
}

void zone_append_rules(struct text_builder *out, const struct zone *zone, int64_t from_ms, int64_t to_ms)
{
    for (struct zone_span span = zone_span_at(zone, from_ms);; span = zone_span_at(zone, span.until_ms)) {
        long long seconds = (span.offset_ms < 0 ? -span.offset_ms : span.offset_ms) / 1000;
        text_append_format(out, "LOC%s%lld", span.offset_ms > 0 ? "-" : "", seconds / 3600);
        if (seconds % 3600 != 0) text_append_format(out, ":%02lld:%02lld", seconds / 60 % 60, seconds % 60);
        if (span.until_ms > to_ms) return;
        text_append_format(out, " %lld ", (long long)(span.until_ms / 1000));
    }
}
