/* Parses the state budget and the buffer size of a pipeline, as written in a group spec or a command-line flag. */
#pragma once

#include "common/base/limits.h"
#include "common/base/text.h"

#define STATE_BUDGET_SYNTAX "must be a size from 1KiB to 2GiB, such as 512MiB"
#define BUFFER_SIZE_SYNTAX "must be a size from 1MiB to 64GiB, such as 4GiB"
#define DISCARD_INPUTS "@inputs" /* In place of a connector, selects the inputs that wait for a pipeline. */
#define DISCARD_SIZE_SYNTAX "must be a size from 1KiB to 64GiB, such as 100MiB"

/* Returns the size in bytes, or 0 if it is not a whole number of KiB, MiB or GiB up to `max_bytes`. */
static inline uint64_t size_parse(const char *size, uint64_t max_bytes)
{
    static const char *const units[] = {"KiB", "MiB", "GiB"};
    size_t digits = strspn(size, "0123456789");
    for (uint32_t i = 0; i < ARRAY_COUNT(units); i++) {
        uint32_t shift = 10 * (i + 1);
        uint64_t count;
        if (strcmp(size + digits + (size[digits] == ' '), units[i]) == 0 &&
            text_parse_u64(text_slice(size, digits), max_bytes >> shift, &count) == 0)
            return count << shift;
    }
    return 0;
}

/* These return 0 if `size` is invalid or out of range. NULL selects the default. */
static inline uint64_t state_budget_parse(const char *size)
{
    return size == NULL ? LIMIT_STATE_BYTES_DEFAULT : size_parse(size, LIMIT_STATE_BYTES_MAX);
}

static inline uint64_t discard_size_parse(const char *size) /* The default is the whole queue. */
{
    return size == NULL ? UINT64_MAX : size_parse(size, LIMIT_BUFFER_MAX_BYTES);
}

static inline uint64_t buffer_size_parse(const char *size)
{
    uint64_t bytes = size == NULL ? LIMIT_BUFFER_DEFAULT_BYTES : size_parse(size, LIMIT_BUFFER_MAX_BYTES);
    return bytes < LIMIT_BUFFER_MIN_BYTES ? 0 : bytes;
}
