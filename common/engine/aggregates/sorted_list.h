/* A sorted sequence of byte strings in operator state. Entries are ordered by length and then by their bytes, and may
 * repeat.
 *
 * The sequence is a B+ tree with two levels, stored as a retained list of leaves. A leaf packs entries of one length,
 * so an entry needs no memory beyond its bytes. A search takes O(log n) comparisons, and an update moves at most 4 KiB
 * unless it adds or removes a leaf. A null value is an empty sequence. */
#pragma once

#include "common/engine/store/retained.h"

struct sorted_position { /* Valid until the sequence changes. */
    uint32_t leaf;
    uint32_t offset; /* In bytes, from the first entry of the leaf. */
};

/* Returns the position of the first entry that is longer than `length`, or that has this length and does not sort
 * before `prefix`. The prefix must not be longer than `length`. */
struct sorted_position sorted_list_seek(const struct retained *list, size_t length, struct text prefix);
/* Returns the position `bytes` bytes of entries after `from`. A zeroed position is the start. Takes time proportional
 * to the number of leaves skipped. */
struct sorted_position sorted_list_skip(const struct retained *list, struct sorted_position from, uint64_t bytes);
/* Returns the entry, which is valid until the sequence changes. At the end of the sequence, the result is empty. */
struct text sorted_list_get(const struct retained *list, struct sorted_position at);
/* Returns true if the entry at `at` has this length and prefix. */
bool sorted_list_matches(const struct retained *list, struct sorted_position at, size_t length, struct text prefix);
/* Copies a non-empty entry to the position that sorted_list_seek() returned for it. */
void sorted_list_insert(struct pool *pool, struct retained *list, struct sorted_position at, struct text entry);
/* Overwrites an entry with one of the same length. The caller must preserve the order. */
void sorted_list_replace(struct pool *pool, struct retained *list, struct sorted_position at, struct text entry);
/* Removes the first entry with this length and prefix, which may point into the entry. Returns false if there is
 * none. */
bool sorted_list_remove(struct pool *pool, struct retained *list, size_t length, struct text prefix);
/* Returns true if data from a snapshot is a sequence of `count` entries with lengths in the given range. */
bool sorted_list_is_valid(const struct retained *list, uint64_t count, size_t length_min, size_t length_max);
