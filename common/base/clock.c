/* Reads the system clocks, and formats and parses timestamps. */
#include "common/base/clock.h"

#include <time.h>

#include "common/base/err.h"

static uint64_t read_ns(clockid_t clock)
{
    struct timespec now;
    INVARIANT(clock_gettime(clock, &now) == 0);
    return (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec;
}

uint64_t clock_monotonic_ns(void)
{
    return read_ns(CLOCK_MONOTONIC);
}

uint64_t clock_monotonic_ms(void)
{
    return clock_monotonic_ns() / 1000000u;
}

uint64_t clock_thread_ns(void)
{
    return read_ns(CLOCK_THREAD_CPUTIME_ID);
}

uint64_t clock_wall_ms(void)
{
    return read_ns(CLOCK_REALTIME) / 1000000u;
}

int64_t clock_days_from_civil(int64_t year, unsigned month, unsigned day)
{
    year -= month <= 2;
    int64_t era = (year >= 0 ? year : year - 399) / 400;
    int64_t year_of_era = year - era * 400;
    int64_t day_of_year = (153 * ((int64_t)month + (month > 2 ? -3 : 9)) + 2) / 5 + (int64_t)day - 1;
    int64_t day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
    return era * 146097 + day_of_era - 719468;
}

struct clock_date clock_civil_from_days(int64_t days)
{
    int64_t z = days + 719468; /* Howard Hinnant's civil_from_days, the inverse of clock_days_from_civil. */
    int64_t era = (z >= 0 ? z : z - 146096) / 146097;
    int64_t doe = z - era * 146097;
    int64_t yoe = (doe - doe / 1460 + doe / 36524 - doe / 146096) / 365;
    int64_t doy = doe - (365 * yoe + yoe / 4 - yoe / 100);
    int64_t mp = (5 * doy + 2) / 153;
    int64_t day = doy - (153 * mp + 2) / 5 + 1;
    int64_t month = mp < 10 ? mp + 3 : mp - 9;
    int64_t year = yoe + era * 400 + (month <= 2);
    return (struct clock_date){year, month, day};
}

int64_t clock_weekday(int64_t days)
{
    return ((days + 3) % 7 + 7) % 7 + 1; /* January 1, 1970 was a Thursday. */
}

/* Avoids snprintf, because a timestamp is formatted for every output event. */
static void write_digits(char *at, int count, int64_t value)
{
    for (; count > 0; count--, value /= 10) at[count - 1] = (char)('0' + value % 10);
}

void clock_format_rfc3339(int64_t ms, char out[CLOCK_RFC3339_BYTES])
{
    if (ms < CLOCK_MS_MIN) ms = CLOCK_MS_MIN;
    if (ms > CLOCK_MS_MAX) ms = CLOCK_MS_MAX;
    int64_t days = ms / 86400000 - (ms % 86400000 < 0);
    int64_t rest = ms - days * 86400000;
    struct clock_date date = clock_civil_from_days(days);
    memcpy(out, "0000-00-00T00:00:00.000Z", CLOCK_RFC3339_BYTES);
    write_digits(out, 4, date.year);
    write_digits(out + 5, 2, date.month);
    write_digits(out + 8, 2, date.day);
    write_digits(out + 11, 2, rest / 3600000);
    write_digits(out + 14, 2, rest / 60000 % 60);
    write_digits(out + 17, 2, rest / 1000 % 60);
    write_digits(out + 20, 3, rest % 1000);
}

static inline int read_digits(struct text *source, size_t count, unsigned *out)
{
    if (source->length < count) return ERR_PARSE;
    unsigned value = 0;
    for (size_t i = 0; i < count; i++) {
        char c = source->data[i];
        if (c < '0' || c > '9') return ERR_PARSE;
        value = value * 10 + (unsigned)(c - '0');
    }
    *source = text_slice(source->data + count, source->length - count);
    *out = value;
    return 0;
}

static inline int read_char(struct text *source, const char *allowed, char *out)
{
    if (source->length == 0) return ERR_PARSE;
    /* Avoids strchr, because event times are parsed for every input. */
    while (*allowed != source->data[0])
        if (*++allowed == '\0') return ERR_PARSE;
    if (out != NULL) *out = source->data[0];
    *source = text_slice(source->data + 1, source->length - 1);
    return 0;
}

static int read_date(struct text *source, int64_t *days)
{
    unsigned year, month, day;
    if (read_digits(source, 4, &year) != 0 || read_char(source, "-", NULL) != 0 ||
        read_digits(source, 2, &month) != 0 || read_char(source, "-", NULL) != 0 || read_digits(source, 2, &day) != 0)
        return ERR_PARSE;
    static const unsigned char month_days[] = {31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    bool is_leap = (year % 4 == 0 && year % 100 != 0) || year % 400 == 0;
    if (year < 1 || month < 1 || month > 12 || day < 1) return ERR_PARSE;
    if (day > month_days[month - 1] + (unsigned)(month == 2 && is_leap)) return ERR_PARSE;
    *days = clock_days_from_civil((int64_t)year, month, day);
    return 0;
}

static int read_time(struct text *source, int64_t *ms)
{
    unsigned hour, minute, second = 0, fraction_ms = 0;
    if (read_digits(source, 2, &hour) != 0 || read_char(source, ":", NULL) != 0 || read_digits(source, 2, &minute) != 0)
        return ERR_PARSE;
    if (source->length > 0 && (read_char(source, ":", NULL) != 0 || read_digits(source, 2, &second) != 0))
        return ERR_PARSE;
    if (hour > 23 || minute > 59 || second > 60) return ERR_PARSE;
    struct text fraction = *source;
    unsigned scale = 100, digit;
    for (bool has_fraction = read_char(&fraction, ".", NULL) == 0;
         has_fraction && read_digits(&fraction, 1, &digit) == 0; scale /= 10) {
        fraction_ms += digit * scale;
        *source = fraction;
    }
    *ms = ((int64_t)hour * 3600 + minute * 60 + (second == 60 ? 59 : second)) * 1000 + fraction_ms;
    return 0;
}

int clock_parse_zone(struct text source, int64_t *zone_ms)
{
    char sign;
    unsigned hours = 0, minutes = 0;
    if (read_char(&source, "Zz+-", &sign) != 0) return ERR_PARSE;
    if (sign == '+' || sign == '-') {
        if (read_digits(&source, 2, &hours) != 0) return ERR_PARSE;
        bool has_colon = read_char(&source, ":", NULL) == 0;
        if ((has_colon || source.length > 0) && read_digits(&source, 2, &minutes) != 0) return ERR_PARSE;
    }
    if (hours > 23 || minutes > 59 || source.length != 0) return ERR_PARSE;
    int64_t offset_ms = ((int64_t)hours * 60 + minutes) * 60000;
    *zone_ms = sign == '-' ? -offset_ms : offset_ms;
    return 0;
}

static int read_date_time(struct text *source, int64_t *local_ms)
{
    int64_t days, time_ms = 0;
    if (read_date(source, &days) != 0) return ERR_PARSE;
    if (source->length > 0 && (read_char(source, "Tt ", NULL) != 0 || read_time(source, &time_ms) != 0))
        return ERR_PARSE;
    *local_ms = days * CLOCK_DAY_MS + time_ms;
    return 0;
}

int clock_parse_local_time(struct text source, int64_t *local_ms)
{
    int64_t ms;
    if (read_date_time(&source, &ms) != 0 || source.length > 0) return ERR_PARSE;
    *local_ms = ms;
    return 0;
}

int clock_parse_time(struct text source, int64_t zone_ms, int64_t *ms)
{
    int64_t local_ms;
    if (text_ends_with(source, " UTC")) {
        source.length -= strlen(" UTC");
        zone_ms = 0;
    }
    if (read_date_time(&source, &local_ms) != 0) return ERR_PARSE;
    bool has_blank = read_char(&source, " ", NULL) == 0;
    if ((has_blank || source.length > 0) && clock_parse_zone(source, &zone_ms) != 0) return ERR_PARSE;
    int64_t moment = local_ms - zone_ms;
    if (moment < CLOCK_MS_MIN || moment > CLOCK_MS_MAX) return ERR_PARSE;
    *ms = moment;
    return 0;
}

int clock_consume_time_literal(struct text *source, int64_t *ms)
{
    int64_t days, time_ms = 0, zone_ms = 0;
    if (read_date(source, &days) != 0) return ERR_PARSE;
    if (read_char(source, "T", NULL) == 0) {
        if (read_time(source, &time_ms) != 0) return ERR_PARSE;
        bool has_offset =
            source->length >= 6 && (source->data[0] == '+' || source->data[0] == '-') && source->data[3] == ':';
        size_t zone_length = has_offset ? 6 : text_starts_with(*source, "Z");
        if (zone_length > 0 && clock_parse_zone(text_slice(source->data, zone_length), &zone_ms) != 0) return ERR_PARSE;
        *source = text_slice(source->data + zone_length, source->length - zone_length);
    }
    int64_t moment = days * 86400000 + time_ms - zone_ms;
    if (moment < CLOCK_MS_MIN || moment > CLOCK_MS_MAX) return ERR_PARSE;
    *ms = moment;
    return 0;
}
