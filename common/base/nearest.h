/* Finds "did you mean" suggestions by edit distance (optimal string alignment, which also counts transpositions). The
 * maximum distance is 2, or 1 if `wanted` has fewer than 5 characters. */
#pragma once

#include "common/base/text.h"

struct nearest {
    struct text wanted;
    struct text best; /* The closest candidate so far, or empty. Ties are resolved alphabetically. */
    uint32_t distance;
    uint32_t work; /* Accumulated cost, for callers that limit the search effort. */
};

struct nearest nearest_start(struct text wanted);
/* Compares one candidate. `best` may keep a reference to the candidate's data. */
void nearest_offer(struct nearest *nearest, struct text candidate);
/* Appends " (did you mean `X`?)" if a suggestion was found. `prefix`, such as "--", is inserted before the name. */
void nearest_append(const struct nearest *nearest, const char *prefix, struct text_builder *out);
