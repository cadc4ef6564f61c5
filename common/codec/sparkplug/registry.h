/* The state of the Sparkplug codec: the edge nodes, their devices, and the metrics that their births defined. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/map.h"

struct spb_key { /* Identifies a metric within a birth, either by alias or by name. */
    uint64_t scope; /* Identifies the enclosing template instance. The lowest bit is set for an alias. */
    uint64_t id; /* The alias, or a hash of the name. */
};
struct spb_definition {
    struct spb_key key;
    uint32_t name_offset, name_length; /* A range of spb_birth.names. */
    uint64_t datatype;
};

struct spb_birth { /* The metrics of one node or device. A zeroed struct has none. */
    struct bytes_buffer definitions; /* An array of struct spb_definition. The registry stores it sorted by key. */
    struct bytes_buffer names;
};
void spb_birth_free(struct spb_birth *birth);
/* Returns NULL if `birth` is NULL, if the key is unknown, or if metrics with different names share it. */
const struct spb_definition *spb_birth_find(const struct spb_birth *birth, struct spb_key key);
static inline struct bytes spb_name_of(const struct spb_birth *birth, const struct spb_definition *definition)
{
    return bytes_of(birth->names.data + definition->name_offset, definition->name_length);
}

/* Observations since the last NBIRTH. With an alias and one of the others, values may have been given wrong names. */
enum spb_since_birth {
    SPB_HAD_GAP = 1, /* A message was missed, which may have been a birth. */
    SPB_USED_ALIAS = 2,
    SPB_WAS_REVIVED = 4, /* A death was revoked, although a birth may have been missed. */
};
struct spb_session { /* Saved as raw bytes, so it has no padding and every bit pattern is valid. */
    uint64_t birth_hash; /* Recognizes a repeated NBIRTH. */
    uint64_t bd_seq; /* Pairs the NBIRTH with its NDEATH. */
    uint64_t requested_ms; /* The time of the last rebirth request. */
    uint8_t seq; /* The sequence number of the last message. */
    uint8_t has_seq, has_bd_seq, has_requested, is_online;
    uint8_t needs_rebirth;
    uint8_t is_over_limit; /* A birth did not fit, so a rebirth would not help. */
    uint8_t since_birth; /* A set of enum spb_since_birth. */
};
struct spb_wills { /* Matches wills to the sessions of a node. Saved as raw bytes, like spb_session. */
    uint64_t due_ms; /* The time by which the wills of earlier sessions should have arrived, or 0 if it is unknown. */
    uint64_t outstanding[4]; /* A bit for each bdSeq, modulo 256, whose session was replaced before its will came. */
    uint16_t last_bd_seq; /* Of the last NDEATH, or of the reported one while `is_dead` is set. */
    uint8_t is_recent; /* No live session has sent data since that NDEATH. */
    uint8_t is_dead; /* A death was reported, and no birth since. */
    uint8_t is_in_doubt; /* That death may belong to another session, so the aliases were kept. */
    uint8_t was_ignored, was_revived; /* The outcome of the last message, for codec_input.is_repeat. */
    uint8_t unused;
};
struct spb_node {
    struct spb_session session;
    struct spb_wills wills;
    struct map births; /* Maps device names to struct spb_birth. The node's own metrics have the empty name. */
};

struct spb_registry { /* A zeroed struct is empty. */
    struct map nodes;
    uint64_t size_bytes;
    uint64_t newest_ms; /* The newest timestamp of any message, or 0. */
    uint64_t swept_ms; /* The time of the last check for nodes to evict. */
};
void spb_registry_free(struct spb_registry *registry);
void spb_registry_save(const struct spb_registry *registry, struct bytes_buffer *out);
/* Fills an empty registry. Returns false if the data is malformed. */
MUST_CHECK bool spb_registry_load(struct spb_registry *registry, struct bytes saved);

/* Finds or creates a node. Returns NULL if the registry would exceed `bytes_max`. */
struct spb_node *spb_registry_node(struct spb_registry *registry, struct text name, uint64_t bytes_max);
void spb_registry_evict_offline(struct spb_registry *registry);
/* Stores a copy of the birth of a device that has none. Returns false if the registry would exceed `bytes_max`. */
MUST_CHECK bool spb_registry_add_birth(struct spb_registry *registry, struct spb_node *node, struct text device,
                                       const struct spb_birth *birth, uint64_t bytes_max);
void spb_registry_remove_birth(struct spb_registry *registry, struct spb_node *node, struct text device);
void spb_registry_remove_births(struct spb_registry *registry, struct spb_node *node);
/* Marks the node as offline and removes its metrics. The names of its devices remain. */
void spb_registry_end_session(struct spb_registry *registry, struct spb_node *node);
