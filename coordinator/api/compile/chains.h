/* Finds the pipelines whose MQTT outputs can reach a rule that counts, directly or through other pipelines. Only a feed
 * gives those outputs the identities by which the reader skips repeats.
 *
 * Only topics are compared. A broker can have several names, listeners and bridges, and a missed reader would get wrong
 * totals, whereas a needless feed changes no result. */
#pragma once

#include "common/vpl/program/program.h"

struct chains { /* A zeroed struct is empty. */
    struct arena arena;
    struct chain_link *links;
    uint32_t count;
};

/* Adds a copy of the program's topics. `is_counting` means that a repeated input would change its results. `program`
 * is NULL for a pipeline that neither skips repeats nor has identities. */
void chains_add(struct chains *chains, const struct program *program, bool is_counting);
void chains_resolve(struct chains *chains); /* Call after the last chains_add. */
/* True if the program with this index counts, or if its outputs can reach one that does. */
bool chains_is_counted(const struct chains *chains, uint32_t index);
void chains_free(struct chains *chains);
