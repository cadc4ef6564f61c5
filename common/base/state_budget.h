/* Parses the state budget of a pipeline, as written in a group spec or a command-line flag. */
#pragma once

#include "common/base/limits.h"
#include "common/base/text.h"

#define STATE_BUDGET_SYNTAX "must be a size from 1KiB to 2GiB, such as 512MiB"

/* Returns the budget in bytes, or 0 if `size` is not a whole number of KiB, MiB or GiB within the limits. NULL selects
 * the default. */
static inline uint64_t state_budget_parse(const char *size)
{
    static const char *const units[] = {"KiB", "MiB", "GiB"};
    if (size == NULL) return LIMIT_STATE_BYTES_DEFAULT;
    size_t digits = strspn(size, "0123456789");
    for (uint32_t i = 0; i < ARRAY_COUNT(units); i++) {
        uint32_t shift = 10 * (i + 1);
        uint64_t count;
        if (strcmp(size + digits + (size[digits] == ' '), units[i]) == 0 &&
            text_parse_u64(text_slice(size, digits), LIMIT_STATE_BYTES_MAX >> shift, &count) == 0)
            return count << shift;
    }
    return 0;
}
