/* The set of fields that a scan extracts. Include this header only within common/json. */
#pragma once

#include "common/json/scan.h"

/* The keys form a tree. A key's id is its index in `values` plus 1. Id 0 is the root, which is the event's body. */
struct scan_key {
    struct text name; /* Owned. */
    uint32_t parent; /* An id, which is less than the key's own. */
    uint64_t child_bits; /* The name_bit() of every child. It rules out most other names without hashing them. */
};

struct scan_keys {
    struct scan_reader reader; /* Must be the first member, because scan_event casts to it. Owns the shape cache. */
    struct shapes *flat_shapes; /* Owned. The shape cache of scan_fields. */
    uint32_t count; /* Excludes the root. */
    uint32_t name_bytes_max;
    uint32_t mask;
    uint32_t *slots; /* Hash table by parent and name, with open addressing. A slot holds an id, or 0 if empty. */
    struct scan_key *by_id;
    struct { /* See shared_scan.c. */
        const struct shared_scan *scan;
        uint64_t generation;
        uint32_t *indexes; /* Owned. The index of each key among the shared keys. */
    } shared;
};
