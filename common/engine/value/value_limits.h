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
/* Returns `v` if it is nested at most `depth_max` deep, and otherwise null, which is counted as a mistyped value. A
 * part (see value_is_part) loses only the fields that are too deep. The result can borrow from the work arena. */
struct value value_within_depth(struct work *work, struct value v, uint32_t depth_max);
/* Like value_map(), for the fields of an event. Applies value_within_depth() to each field, so that the others survive.
 * Never returns null. If `has_time` is set, the event's time follows the `count` fields. */
struct value value_map_of_fields(struct work *work, const struct value_member *fields, uint32_t count, bool has_time);
/* True for an event within a match or a joined event, for the events of a repeated step, and for a table row. */
static inline bool value_is_part(struct value v)
{
    return v.has_time || (v.kind == VALUE_ARRAY && !v.is_source && v.count > 0 && v.items[0].has_time);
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
