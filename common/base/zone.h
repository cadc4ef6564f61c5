/* Time zones: conversion between instants and local times. The functions are pure and thread-safe, unlike those of the
 * C library, which depend on the TZ variable and on the files of the host.
 *
 * An instant is a number of milliseconds since the Unix epoch. A local time is an instant plus the UTC offset. Both
 * must be within a million years of 1970. A NULL zone means UTC.
 *
 * The rules of a zone are a line of text, so that they can be stored in a deployment. The line alternates between POSIX
 * TZ strings (RFC 8536, section 3.3) and the Unix times in seconds at which the next string takes effect:
 *
 *     <LMT>-0:53:28 -2422054408 <CET>-1 828234000 CET-1CEST,M3.5.0,M10.5.0/3 */
#pragma once

#include "common/base/arena.h"

struct zone_era;
struct zone {
    struct text name;
    struct text rules; /* Empty for a fixed offset. */
    int64_t offset_ms; /* The fixed offset. Used if there are no eras. */
    const struct zone_era *eras;
    uint32_t eras_count;
};

/* A source of zone rules. */
struct zone_database {
    /* Appends the rules of a zone. Returns false if the zone is unknown. */
    bool (*read)(struct text name, struct text_builder *rules);
    /* Appends the names of all zones, each followed by a newline. */
    void (*list)(struct text_builder *names);
};

/* Reads "UTC" or an offset such as "+02:00". The zone borrows `name`. Returns false for any other name. */
bool zone_init_fixed(struct zone *zone, struct text name);
/* Builds a zone in `arena` and copies both strings. Empty rules require a name that zone_init_fixed() accepts. Returns
 * NULL if the rules are malformed. */
const struct zone *zone_parse(struct arena *arena, struct text name, struct text rules);

struct zone_span { /* An interval of instants with a constant UTC offset. `until_ms` is exclusive. */
    int64_t from_ms, until_ms;
    int64_t offset_ms;
    struct text abbreviation; /* For example, "CEST". Borrowed from the zone. */
};
struct zone_span zone_span_at(const struct zone *zone, int64_t ms);
/* Appends rules for zone_parse() that agree with `zone` between two instants within the years 1 to 9999. */
void zone_append_rules(struct text_builder *out, const struct zone *zone, int64_t from_ms, int64_t to_ms);
/* Returns the first instant at which the local clock shows `local_ms` or has passed it. */
int64_t zone_instant(const struct zone *zone, int64_t local_ms);
/* Returns the latest local time that the clock has shown up to the instant `ms`. The result is constant during the hour
 * that repeats at the end of daylight saving time. */
int64_t zone_latest_local(const struct zone *zone, int64_t ms);
