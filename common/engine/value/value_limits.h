/* Enforces the limits on values that expressions create. Every violation is counted as a fault of the current stream.
 * The length of an array or map is limited only by the steps and memory that creating it takes. */
#pragma once

#include "common/engine/value/value.h"

#define VALUE_STEPS_PER_ELEMENT 32u /* Enough for several array functions, or for a short loop body. */

/* Counts a string that would exceed LIMIT_EXPRESSION_BYTES_MAX, and returns null in its place. */
static inline struct value value_string_too_long(struct work *work)
{
    work_fault(work, "a string exceeded the size limit");
    return value_null();
}
/* Like value_string(), but enforces LIMIT_EXPRESSION_BYTES_MAX. */
static inline struct value value_string_checked(struct work *work, struct text text)
{
    return text.length > LIMIT_EXPRESSION_BYTES_MAX ? value_string_too_long(work) : value_string(text);
}
/* Returns `container`, which is the result of value_array() or value_map(). Counts a fault if it is null. */
static inline struct value value_depth_checked(struct work *work, struct value container)
{
    if (UNLIKELY(value_is_null(container))) work_fault(work, "an array or map is nested too deeply");
    return container;
}
/* Returns an array of values from operator state, and tops up the step budget so that expressions can process it. */
static inline struct value value_array_of_state(struct work *work, const struct value *items, size_t count)
{
    uint64_t steps = WORK_STEPS_PER_REFILL + (uint64_t)count * VALUE_STEPS_PER_ELEMENT;
    if (!work_is_exhausted(work) && work->steps_left < steps) work_grant(work, steps);
    return value_depth_checked(work, value_array(items, count));
}
/* Returns `v`, or null if the encoding that it is to be appended to has reached the memory limit. Containers can share
 * elements, so a value that is small in memory can have an exponentially large encoding. */
static inline struct value value_if_storable(struct work *work, struct value v, const struct bytes_buffer *encoding)
{
    if (LIKELY(encoding->length <= WORK_BYTES_MAX)) return v;
    work_fault(work, "a value is too large to store");
    return value_null();
}
