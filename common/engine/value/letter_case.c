/* Unicode case mapping by binary search in range tables. */
#include "common/engine/value/letter_case.h"

#include "common/base/macros.h"

struct range {
    uint32_t first;
    uint32_t last;
    uint32_t step;
    int32_t distance;
};

#define X(range_first, range_last, range_step, range_distance) {range_first, range_last, range_step, range_distance},
static const struct range upper_ranges[] = {
#include "common/engine/value/case_upper.def"
};
static const struct range lower_ranges[] = {
#include "common/engine/value/case_lower.def"
};
#undef X

static uint32_t map_point(const struct range *ranges, size_t count, uint32_t point)
{
    size_t low = 0, high = count; /* Binary search for the first range that ends at or after `point`. */
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (ranges[middle].last < point)
            low = middle + 1;
        else
            high = middle;
    }
    if (low == count || point < ranges[low].first || (point - ranges[low].first) % ranges[low].step != 0) return point;
    return (uint32_t)((int64_t)point + ranges[low].distance);
}

uint32_t letter_upper(uint32_t point)
{
    if (point < 0x80) return point >= 'a' && point <= 'z' ? point - 32 : point;
    return map_point(upper_ranges, ARRAY_COUNT(upper_ranges), point);
}

uint32_t letter_lower(uint32_t point)
{
    if (point < 0x80) return point >= 'A' && point <= 'Z' ? point + 32 : point;
    return map_point(lower_ranges, ARRAY_COUNT(lower_ranges), point);
}
