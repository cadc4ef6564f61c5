/* Stable merge sort for the hot path. qsort() is unsuitable because it may allocate memory, and its stability depends
 * on the C library. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <string.h>

/* Sorts `count` items of `size` bytes. `scratch` must be as large as `items`. Forced inlining lets the compiler
 * specialize the code for the size and the comparison function. */
__attribute__((always_inline)) static inline void sort_stable(void *items, void *scratch, size_t count, size_t size,
                                                              bool (*is_before)(const void *a, const void *b))
{
    char *from = items, *to = scratch;
    for (size_t width = 1; width < count; width *= 2) {
        for (size_t start = 0; start < count; start += 2 * width) {
            size_t middle = start + width < count ? start + width : count,
                   end = middle + width < count ? middle + width : count;
            for (size_t at = start, left = start, right = middle; at < end; at++) {
                bool takes_right =
                    left == middle || (right < end && is_before(from + right * size, from + left * size));
                memcpy(to + at * size, from + (takes_right ? right++ : left++) * size, size);
            }
        }
        char *merged = to;
        to = from;
        from = merged;
    }
    if (from != items) memcpy(items, from, count * size);
}
