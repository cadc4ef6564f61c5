/* Formats and parses times. One table describes the directives for both directions. */
#include "common/base/time_pattern.h"

#include <ctype.h>
#include <inttypes.h>

#include "common/base/clock.h"

#define LETTERS 128
#define SHORT_YEAR_MIN 69 /* POSIX reads two-digit years as 1969 to 2068. */

static const char *const months[] = {"January", "February", "March",     "April",   "May",      "June",
                                     "July",    "August",   "September", "October", "November", "December"};
static const char *const weekdays[] = {"Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"};
static const char *const halves[] = {"AM", "PM"};

enum field {
    YEAR,
    SHORT_YEAR,
    ISO_YEAR,
    ISO_WEEK,
    MONTH,
    DAY,
    DAY_OF_YEAR,
    WEEKDAY,
    WEEKDAY_FROM_SUNDAY,
    HOUR,
    HOUR_OF_HALF,
    HALF,
    MINUTE,
    SECOND,
    MILLISECOND,
    OFFSET_MS,
    UNIX_SECONDS,
    FIELDS
};

struct fields {
    int64_t values[FIELDS];
    bool is_parsed[FIELDS];
    struct text abbreviation;
};

static const struct directive {
    enum field field;
    int width; /* The number of digits, or the maximum length of a name. */
    int64_t min, max;
    const char *const *names; /* The names of the values from `min` to `max`, or NULL for a number. */
    const char *pattern; /* Set if the directive abbreviates a pattern. */
} directives[LETTERS] = {
    ['Y'] = {YEAR, 4, .min = 1, .max = 9999},
    ['y'] = {SHORT_YEAR, 2, .max = 99},
    ['G'] = {ISO_YEAR, 4, .min = 1, .max = 9999},
    ['V'] = {ISO_WEEK, 2, .min = 1, .max = 53},
    ['m'] = {MONTH, 2, .min = 1, .max = 12},
    ['b'] = {MONTH, 3, .min = 1, .max = 12, .names = months},
    ['B'] = {MONTH, 9, .min = 1, .max = 12, .names = months},
    ['d'] = {DAY, 2, .min = 1, .max = 31},
    ['e'] = {DAY, 2, .min = 1, .max = 31},
    ['j'] = {DAY_OF_YEAR, 3, .min = 1, .max = 366},
    ['u'] = {WEEKDAY, 1, .min = 1, .max = 7},
    ['a'] = {WEEKDAY, 3, .min = 1, .max = 7, .names = weekdays},
    ['A'] = {WEEKDAY, 9, .min = 1, .max = 7, .names = weekdays},
    ['w'] = {WEEKDAY_FROM_SUNDAY, 1, .max = 6},
    ['H'] = {HOUR, 2, .max = 23},
    ['I'] = {HOUR_OF_HALF, 2, .min = 1, .max = 12},
    ['p'] = {HALF, 2, .max = 1, .names = halves},
    ['M'] = {MINUTE, 2, .max = 59},
    ['S'] = {SECOND, 2, .max = 60},
    ['s'] = {UNIX_SECONDS, 12, .max = CLOCK_MS_MAX / 1000},
    ['L'] = {MILLISECOND, 3, .max = 999},
    ['f'] = {.field = MILLISECOND},
    ['z'] = {.field = OFFSET_MS},
    ['F'] = {.pattern = "%Y-%m-%d"},
    ['T'] = {.pattern = "%H:%M:%S"},
    ['R'] = {.pattern = "%H:%M"},
    ['D'] = {.pattern = "%m/%d/%y"},
};

struct text time_pattern_find_unsupported(struct text pattern, const char *letters)
{
    for (size_t i = 0; i < pattern.length; i++) {
        if (pattern.data[i] != '%') continue;
        if (i + 1 == pattern.length || memchr(letters, pattern.data[i + 1], strlen(letters)) == NULL)
            return text_slice(pattern.data + i, pattern.length - i);
        i++;
    }
    return TEXT("");
}

static struct text name_of(const struct directive *directive, int64_t value)
{
    return text_prefix(text_of(directive->names[value - directive->min]), (size_t)directive->width);
}

/* ---- Formatting ---- */
static struct fields fields_at(int64_t ms, struct zone_span span)
{
    int64_t day = clock_floor_div(ms + span.offset_ms, CLOCK_DAY_MS),
            time_ms = ms + span.offset_ms - day * CLOCK_DAY_MS;
    int64_t hour = time_ms / CLOCK_HOUR_MS, weekday = clock_weekday(day);
    /* An ISO 8601 week belongs to the year of its Thursday. */
    int64_t thursday = day + 4 - weekday, iso_year = clock_civil_from_days(thursday).year;
    struct clock_date date = clock_civil_from_days(day);
    return (struct fields){.abbreviation = span.abbreviation,
                           .values = {[YEAR] = date.year,
                                      [SHORT_YEAR] = date.year % 100,
                                      [ISO_YEAR] = iso_year,
                                      [ISO_WEEK] = (thursday - clock_days_from_civil(iso_year, 1, 1)) / 7 + 1,
                                      [MONTH] = date.month,
                                      [DAY] = date.day,
                                      [DAY_OF_YEAR] = day - clock_days_from_civil(date.year, 1, 1) + 1,
                                      [WEEKDAY] = weekday,
                                      [WEEKDAY_FROM_SUNDAY] = weekday % 7,
                                      [HOUR] = hour,
                                      [HOUR_OF_HALF] = (hour + 11) % 12 + 1,
                                      [HALF] = hour / 12,
                                      [MINUTE] = time_ms / 60000 % 60,
                                      [SECOND] = time_ms / 1000 % 60,
                                      [MILLISECOND] = time_ms % 1000,
                                      [OFFSET_MS] = span.offset_ms,
                                      [UNIX_SECONDS] = clock_floor_div(ms, 1000)}};
}

static void format_field(struct text_builder *out, unsigned char letter, const struct fields *fields)
{
    const struct directive *directive = &directives[letter];
    int64_t value = fields->values[directive->field];
    switch (letter) {
    case 'Z': text_append(out, fields->abbreviation); return;
    case 'e': text_append_format(out, "%2" PRId64, value); return;
    case 'f': text_append_format(out, "%06" PRId64, value * 1000); return;
    case 's': text_append_format(out, "%" PRId64, value); return;
    case 'z': text_append_format(out, "%+05" PRId64, value / CLOCK_HOUR_MS * 100 + value / 60000 % 60); return;
    default:
        if (directive->names != NULL)
            text_append(out, name_of(directive, value));
        else if (directive->width == 2 && value >= 0 && value < 100) /* The common case avoids the cost of printf. */
            text_append(out, text_slice((char[]){(char)('0' + value / 10), (char)('0' + value % 10)}, 2));
        else
            text_append_format(out, "%0*" PRId64, directive->width, value);
    }
}

static void format_fields(struct text_builder *out, struct text pattern, const struct fields *fields)
{
    for (size_t i = 0; i < pattern.length; i++) {
        bool is_literal = pattern.data[i] != '%' || pattern.data[++i] == '%';
        unsigned char letter = (unsigned char)pattern.data[i];
        if (is_literal)
            text_append_char(out, pattern.data[i]);
        else if (directives[letter].pattern != NULL)
            format_fields(out, text_of(directives[letter].pattern), fields);
        else
            format_field(out, letter, fields);
    }
}

bool time_pattern_format(struct text_builder *out, int64_t ms, struct text pattern, const struct zone *zone)
{
    struct fields fields = fields_at(ms, zone_span_at(zone, ms));
    if (fields.values[YEAR] < 1 || fields.values[YEAR] > 9999) return false;
    if (time_pattern_find_unsupported(pattern, TIME_PATTERN_FORMATTED).length > 0) return false;
    format_fields(out, pattern, &fields);
    return true;
}

/* ---- Parsing. Each function consumes the start of *rest. ---- */
static struct text take(struct text *rest, size_t length)
{
    struct text taken = text_slice(rest->data, length);
    if (length > 0) *rest = text_slice(rest->data + length, rest->length - length);
    return taken;
}

static struct text take_digits(struct text *rest, size_t count_max)
{
    size_t count = 0;
    while (count < count_max && count < rest->length && isdigit((unsigned char)rest->data[count])) count++;
    return take(rest, count);
}

/* Leading zeros are optional, except in a year. "26" would otherwise be read as the year 26. */
static bool parse_number(struct text *rest, const struct directive *directive, int64_t *value)
{
    uint64_t number;
    struct text digits = take_digits(rest, (size_t)directive->width);
    if (text_parse_u64(digits, (uint64_t)directive->max, &number) != 0) return false;
    *value = (int64_t)number;
    return *value >= directive->min && (directive->field != YEAR || digits.length == 4);
}

static bool parse_name(struct text *rest, const struct directive *directive, int64_t *value)
{
    for (*value = directive->min; *value <= directive->max; ++*value) {
        struct text name = name_of(directive, *value);
        if (text_equal_ignore_case(text_prefix(*rest, name.length), name)) return take(rest, name.length).length > 0;
    }
    return false;
}

static bool parse_fraction(struct text *rest, int64_t *ms)
{
    struct text digits = take_digits(rest, 9);
    *ms = 0;
    for (size_t i = 0; i < 3; i++) *ms = *ms * 10 + (i < digits.length ? digits.data[i] - '0' : 0);
    return digits.length > 0;
}

static bool parse_offset(struct text *rest, int64_t *ms)
{
    for (size_t length = strlen("+02:00"); length > 0; length--)
        if (length <= rest->length && clock_parse_zone(text_slice(rest->data, length), ms) == 0)
            return take(rest, length).length > 0;
    return false;
}

static bool parse_field(struct text *rest, unsigned char letter, struct fields *fields)
{
    const struct directive *directive = &directives[letter];
    int64_t *value = &fields->values[directive->field];
    fields->is_parsed[directive->field] = true;
    if (directive->field == DAY) (void)text_consume(rest, ' ');
    if (directive->field == MILLISECOND) return parse_fraction(rest, value);
    if (directive->field == OFFSET_MS) return parse_offset(rest, value);
    return directive->names != NULL ? parse_name(rest, directive, value) : parse_number(rest, directive, value);
}

static bool parse_fields(struct text *rest, struct text pattern, struct fields *fields)
{
    bool is_match = true;
    for (size_t i = 0; is_match && i < pattern.length; i++) {
        bool is_literal = pattern.data[i] != '%' || pattern.data[++i] == '%';
        unsigned char letter = (unsigned char)pattern.data[i];
        if (is_literal)
            is_match = text_consume(rest, pattern.data[i]);
        else if (directives[letter].pattern != NULL)
            is_match = parse_fields(rest, text_of(directives[letter].pattern), fields);
        else
            is_match = parse_field(rest, letter, fields);
    }
    return is_match;
}

/* Computes the date in days since 1970. Returns false if the date does not exist. */
static bool day_of(const struct fields *fields, int64_t *day)
{
    const int64_t *v = fields->values;
    int64_t year =
        fields->is_parsed[SHORT_YEAR] ? v[SHORT_YEAR] + (v[SHORT_YEAR] < SHORT_YEAR_MIN ? 2000 : 1900) : v[YEAR];
    if (fields->is_parsed[DAY_OF_YEAR]) {
        *day = clock_days_from_civil(year, 1, 1) + v[DAY_OF_YEAR] - 1;
        return clock_civil_from_days(*day).year == year;
    }
    *day = clock_days_from_civil(year, (unsigned)v[MONTH], (unsigned)v[DAY]);
    return clock_civil_from_days(*day).day == v[DAY];
}

bool time_pattern_parse(struct text source, struct text pattern, const struct zone *zone, int64_t *ms)
{
    struct fields fields = {.values = {[YEAR] = 1970, [MONTH] = 1, [DAY] = 1}};
    const int64_t *v = fields.values;
    int64_t day;
    if (time_pattern_find_unsupported(pattern, TIME_PATTERN_PARSED).length > 0) return false;
    if (!parse_fields(&source, pattern, &fields) || source.length > 0 || !day_of(&fields, &day)) return false;
    int64_t hour = fields.is_parsed[HOUR_OF_HALF] ? v[HOUR_OF_HALF] % 12 + 12 * v[HALF] : v[HOUR];
    int64_t second = v[SECOND] == 60 ? 59 : v[SECOND]; /* Unix time has no leap seconds. */
    int64_t local_ms = day * CLOCK_DAY_MS + ((hour * 60 + v[MINUTE]) * 60 + second) * 1000 + v[MILLISECOND];
    if (fields.is_parsed[UNIX_SECONDS])
        *ms = v[UNIX_SECONDS] * 1000 + v[MILLISECOND];
    else
        *ms = fields.is_parsed[OFFSET_MS] ? local_ms - v[OFFSET_MS] : zone_instant(zone, local_ms);
    return true;
}
