/* The growth of a counter whose readings contain dips, glitches and resets. The VPL reference lists the rules under
 * "Counters". A single reading cannot distinguish a reset from a glitch, so a drop counts only once the counter rises
 * again. The functions are pure. */
#pragma once

#include "common/engine/value/value.h"

struct counter_number {
    int64_t kind; /* The enum value_kind of a number, or VALUE_NULL. */
    int64_t bits;
};

struct counter { /* Plain bytes. A zeroed struct has seen no drop and no growth. */
    struct counter_number low; /* A drop that no rise has confirmed yet. */
    struct counter_number old_mark; /* The mark before the last restart, until the counter comes close to it again. */
    struct counter_number regrowth; /* The growth from that restart on. */
    double step; /* The latest growth above zero. */
};

/* Returns the growth that the number `reading` adds, which is never negative. *mark is the highest accepted reading
 * since the last restart, or null before the first one. `reading` must not be negative. */
struct value counter_add_reading(struct counter *counter, struct value *mark, struct value reading);
/* These two validate data from a snapshot. */
bool counter_number_is_valid(struct counter_number number);
bool counter_is_valid(const struct counter *counter);
