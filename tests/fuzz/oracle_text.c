/* Number parsing and value formatting for the reference interpreter. */
#include <errno.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "tests/fuzz/oracle.h"

struct text oracle_copy_text(struct oracle *o, struct text_builder *built)
{
    struct text copy = arena_text(&o->arena, text_builder_view(built));
    o->is_undecided |= copy.length > 4096;
    text_builder_free(built);
    return copy;
}

struct oracle_value oracle_read_number(struct text json)
{
    char copy[128];
    memcpy(copy, json.data, json.length);
    copy[json.length] = '\0';
    errno = 0;
    long long integer = strtoll(copy, NULL, 10);
    if (strpbrk(copy, ".eE") == NULL && errno == 0) return oracle_int(integer);
    errno = 0;
    unsigned long long large = strtoull(copy, NULL, 10);
    if (strpbrk(copy, "-.eE") == NULL && errno == 0) return oracle_int(large);
    return oracle_float(strtod(copy, NULL));
}

/* ---- Float formatting, by searching for the shortest decimal that parses back to the same value ---- */
static bool try_digits(double value, int digits, char *text)
{
    char nearest[40];
    snprintf(nearest, sizeof nearest, "%.*e", digits - 1, value);
    char *e = strchr(nearest, 'e');
    int exponent = (int)strtol(e + 1, NULL, 10) - (digits - 1);
    *e = '\0';
    if (digits > 1) memmove(nearest + 1, nearest + 2, strlen(nearest + 2) + 1); /* Remove the decimal point. */
    long long integer = strtoll(nearest, NULL, 10);
    /* Try the nearest decimal, then its neighbors. A neighbor can be needed where the spacing between doubles
     * changes. */
    for (int step = 0; step < 3; step++) {
        snprintf(text, 40, "%llde%d", integer + (step == 1 ? 1 : step == 2 ? -1 : 0), exponent);
        if (strtod(text, NULL) == value) return true;
    }
    return false;
}

static void write_float(struct text_builder *out, double value)
{
    char text[40];
    double magnitude = fabs(value);
    if (signbit(value)) text_append_char(out, '-');
    if (magnitude == 0) {
        text_append_cstr(out, "0.0");
        return;
    }
    int count = 1;
    while (!try_digits(magnitude, count, text)) count++;
    long long digits = strtoll(text, NULL, 10);
    int exponent = (int)strtol(strchr(text, 'e') + 1, NULL, 10);
    while (digits % 10 == 0) {
        digits /= 10;
        exponent++;
    }
    count = snprintf(text, sizeof text, "%lld", digits);
    int point = count + exponent; /* Number of digits before the decimal point. */
    if (magnitude < 1e-5 || magnitude >= 1e16) {
        text_append_format(out, count > 1 ? "%.1s.%s" : "%.1s%s", text, text + 1);
        text_append_format(out, "e%d", point - 1);
        return;
    }
    if (point <= 0) text_append_cstr(out, "0");
    for (int i = 0; i < point; i++) text_append_char(out, i < count ? text[i] : '0');
    text_append_char(out, '.');
    for (int i = point; i < 0; i++) text_append_char(out, '0');
    text_append_cstr(out, point >= count ? "0" : text + (point < 0 ? 0 : point));
}

/* ---- Formatting of other types ---- */
void oracle_write_string(struct text_builder *out, struct text text)
{
    static const char *const names[] = {
        ['\b'] = "\\b", ['\f'] = "\\f", ['\n'] = "\\n", ['\r'] = "\\r", ['\t'] = "\\t", [0x1f] = NULL};
    text_append_char(out, '"');
    for (size_t i = 0; i < text.length; i++) {
        unsigned char c = (unsigned char)text.data[i];
        if (c == '"' || c == '\\')
            text_append_format(out, "\\%c", c);
        else if (c >= 0x20)
            text_append_char(out, (char)c);
        else if (names[c] != NULL)
            text_append_cstr(out, names[c]);
        else
            text_append_format(out, "\\u%04x", c);
    }
    text_append_char(out, '"');
}

static void write_timestamp(struct text_builder *out, int64_t ms)
{
    int64_t seconds = ms / 1000, millis = ms % 1000;
    if (millis < 0) {
        millis += 1000;
        seconds--;
    }
    struct tm tm;
    time_t when = (time_t)seconds;
    gmtime_r(&when, &tm);
    text_append_format(out, "%04d-%02d-%02dT%02d:%02d:%02d.%03dZ", tm.tm_year + 1900, tm.tm_mon + 1, tm.tm_mday,
                       tm.tm_hour, tm.tm_min, tm.tm_sec, (int)millis);
}

static void write_container(struct text_builder *out, struct oracle_value v)
{
    text_append_char(out, v.kind == O_ARRAY ? '[' : '{');
    for (size_t i = 0; i < v.count; i++) {
        if (i > 0) text_append_char(out, ',');
        if (v.kind == O_MAP) {
            oracle_write_string(out, v.keys[i]);
            text_append_char(out, ':');
        }
        oracle_write(out, v.items[i]);
    }
    text_append_char(out, v.kind == O_ARRAY ? ']' : '}');
}

void oracle_write(struct text_builder *out, struct oracle_value v)
{
    switch (v.kind) {
    case O_NULL: text_append_cstr(out, "null"); return;
    case O_BOOL: text_append_cstr(out, v.boolean ? "true" : "false"); return;
    case O_INT:
    case O_DURATION:
        text_append_format(out, "%s%llu", v.integer < 0 ? "-" : "",
                           (unsigned long long)(v.integer < 0 ? -v.integer : v.integer));
        return;
    case O_FLOAT: write_float(out, v.number); return;
    case O_STRING: oracle_write_string(out, v.string); return;
    case O_TIMESTAMP:
        text_append_char(out, '"');
        write_timestamp(out, (int64_t)v.integer);
        text_append_char(out, '"');
        return;
    case O_ARRAY:
    case O_MAP:
        if (v.source.length > 0)
            text_append(out, v.source);
        else
            write_container(out, v);
        return;
    }
}

struct text oracle_to_string(struct oracle *o, struct oracle_value v)
{
    struct text_builder out = {0};
    if (v.kind == O_STRING) return v.string;
    if (v.kind == O_TIMESTAMP)
        write_timestamp(&out, (int64_t)v.integer);
    else
        oracle_write(&out, v);
    return oracle_copy_text(o, &out);
}
