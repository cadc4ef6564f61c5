/* The set of fields that a scan extracts. Include this header only within common/json. */
#pragma once

#include "common/json/scan.h"

struct scan_keys {
    struct scan_reader reader; /* Must be the first member, because scan_event casts to it. Owns the shape cache. */
    uint32_t count;
    uint32_t name_bytes_max;
    uint32_t mask;
    uint32_t *slots; /* Hash table with open addressing. A slot holds the name's index + 1, or 0 if empty. */
    struct text *names;
    const struct scan_path *paths; /* Borrowed from the caller. */
    uint32_t paths_count;
    struct { /* See shared_scan.c. */
        const struct shared_scan *scan;
        uint64_t generation;
        uint32_t *indexes; /* Owned. The index of each name among the shared names, and then likewise for the paths. */
    } shared;
};
