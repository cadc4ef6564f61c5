/* Parses durations. See duration.h. */
#include "common/base/duration.h"

#include "common/base/limits.h"

/* Removes the leading characters that are in `set` from *rest, and returns them. */
static struct text take_span(struct text *rest, const char *set)
{
    size_t length = 0;
    while (length < rest->length && rest->data[length] != '\0' && strchr(set, rest->data[length]) != NULL) length++;
    struct text span = text_slice(rest->data, length);
    *rest = text_slice(rest->data + length, rest->length - length);
    return span;
}

/* Returns 0 for an unknown unit. */
static double unit_ms(struct text name)
{
    static const struct {
        const char *name;
        double ms;
    } units[] = {{"ms", 1}, {"s", 1000}, {"m", 60000}, {"h", 3600000}, {"d", 86400000}};
    for (size_t i = 0; i < ARRAY_COUNT(units); i++)
        if (text_is(name, units[i].name)) return units[i].ms;
    return 0;
}

static int sum_parts(struct text rest, double *out_ms)
{
    double total_ms = 0, count;
    do {
        if (text_parse_f64(take_span(&rest, "0123456789."), &count) != 0) return ERR_PARSE;
        double unit = unit_ms(take_span(&rest, "mshd"));
        if (unit == 0) return ERR_PARSE;
        total_ms += count * unit;
    } while (rest.length > 0);
    *out_ms = total_ms;
    return 0;
}

int duration_parse(struct text source, double bare_unit_ms, double *out_ms)
{
    double ms;
    if (text_parse_f64(source, &ms) == 0)
        ms *= bare_unit_ms;
    else if (source.length == 0 || sum_parts(source, &ms) != 0)
        return ERR_PARSE;
    if (ms < 0 || ms > (double)LIMIT_VPL_DURATION_MS_MAX) return ERR_PARSE;
    *out_ms = ms;
    return 0;
}
