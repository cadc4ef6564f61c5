/* Regular expressions on UTF-8 strings, implemented by PCRE2. The cost of a search is measured in steps, which depend
 * only on the pattern, the subject and the PCRE2 version. */
#pragma once

#include <stdint.h>

#include "common/base/text.h"

struct regex; /* A compiled pattern. Immutable. */
struct regex_matcher; /* Memory that is reused from one search to the next. Not thread-safe. */

struct regex_error {
    char message[128];
    size_t offset; /* The position in the pattern, in bytes. */
};

/* Returns an upper bound for the non-ASCII code points in case-insensitive ranges. regex_compile() visits each of them,
 * so even a short pattern can take seconds to compile. */
uint64_t regex_compile_cost(struct text pattern);
/* Returns NULL and sets *error if the pattern is invalid. The caller owns the result. */
struct regex *regex_compile(struct text pattern, struct regex_error *error);
void regex_free(struct regex *regex);
uint32_t regex_groups_count(const struct regex *regex); /* At most LIMIT_REGEX_GROUPS_MAX. */

struct regex_matcher *regex_matcher_create(void);
void regex_matcher_free(struct regex_matcher *matcher); /* Accepts NULL. */

enum regex_result { REGEX_MATCH, REGEX_NO_MATCH, REGEX_TOO_MANY_STEPS, REGEX_TOO_DEEP };

/* Finds the first match and deducts the cost from *steps_left. A subject that is not valid UTF-8 does not match.
 * Allocates only if the search needs more backtracking memory than any earlier search of this matcher. */
enum regex_result regex_search(struct regex_matcher *matcher, const struct regex *regex, struct text subject,
                               uint64_t *steps_left);
/* Sets *out to the part of the subject that a group captured in the last search. Group 0 is the whole match. Returns
 * false if there was no match, or if the group does not exist or did not participate. */
bool regex_group(const struct regex_matcher *matcher, uint64_t group, struct text *out);
