/* The idempotency keys of recent injections, each with the result of the events that were processed under it. They are
 * part of the pipeline's state. The table changes only through logged events, so a standby has the same keys.
 *
 * It retains LIMIT_IDEMPOTENCY_KEYS_MAX keys for LIMIT_IDEMPOTENCY_RETENTION_MS. Their outputs are limited to
 * LIMIT_IDEMPOTENCY_BODY_BYTES_MAX each and LIMIT_INJECTION_OUTPUTS_BYTES_MAX in total. The oldest are evicted first.
 * This module does no I/O. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/list.h"
#include "common/base/map.h"
#include "worker/runtime/results.h"

struct injection_tag { /* Identifies a request. Serialized, it is followed by the text of the key. */
    uint64_t hash, part, caller; /* See struct host_request. */
};

struct injection_counts {
    uint64_t accepted, failed, unrouted;
};

static inline uint64_t injection_processed(struct injection_counts counts)
{
    return counts.accepted + counts.failed + counts.unrouted;
}

static inline void injection_counts_add(struct injection_counts *total, struct injection_counts more)
{
    total->accepted += more.accepted;
    total->failed += more.failed;
    total->unrouted += more.unrouted;
}

struct injection_key {
    struct injection_tag tag;
    uint64_t at_ms; /* Wall-clock time of the first event. */
    struct injection_counts counts;
    struct text_builder outputs; /* See injection.outputs. Empty if they were evicted. */
    /* The remaining fields are private. */
    bool has_lost_outputs;
    struct text_builder id;
    struct list by_age, with_outputs;
};

struct injection_keys {
    struct map by_id;
    struct list by_age, with_outputs; /* Oldest first. */
    size_t outputs_bytes;
};

void injection_keys_init(struct injection_keys *keys);
void injection_keys_clear(struct injection_keys *keys); /* Frees all memory. The table stays usable. */

void injection_tag_write(struct text_builder *out, const struct host_request *request); /* Writes no empty key. */
/* Returns NULL if the serialized tag is empty, or if its key is unknown or expired. */
const struct injection_key *injection_keys_find(const struct injection_keys *keys, struct text tag, uint64_t now_ms);
/* Adds the result of the event at `index` of its request. Index 0 starts a new entry. Ignores an empty tag. */
void injection_keys_add(struct injection_keys *keys, struct text tag, uint64_t index, uint64_t now_ms,
                        struct injection_counts counts, struct text outputs);

void injection_keys_write(const struct injection_keys *keys, struct bytes_buffer *out);
/* Merges the result of injection_keys_write into the table. Returns false if it is malformed. */
bool injection_keys_read(struct injection_keys *keys, struct bytes in);
