/* Formats and parses times with strftime patterns. Unlike the C library, these functions take the zone as an argument,
 * support fractions of a second and ignore the locale. They are pure. Times are milliseconds since the Unix epoch, and
 * a NULL zone means UTC. */
#pragma once

#include "common/base/zone.h"

/* The letters that may follow "%". */
#define TIME_PATTERN_PARSED "YymdejHIMSfLpaAbBuwzsFTRD%"
#define TIME_PATTERN_FORMATTED TIME_PATTERN_PARSED "GVZ"

/* Returns the rest of `pattern` from the first directive that is not in `letters`, or an empty slice. */
struct text time_pattern_find_unsupported(struct text pattern, const char *letters);
/* Appends the local time. Returns false if the pattern is invalid or the local year is outside 1 to 9999. */
bool time_pattern_format(struct text_builder *out, int64_t ms, struct text pattern, const struct zone *zone);
/* Parses all of `source`. Omitted fields default to 1970-01-01 00:00:00. %z and %s take precedence over `zone`. Returns
 * false if the pattern is invalid, the string does not match or the date does not exist. */
bool time_pattern_parse(struct text source, struct text pattern, const struct zone *zone, int64_t *ms);
