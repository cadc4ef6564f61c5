/* The properties of an output that the engine passes to a sink, besides the topic and the payload. */
#pragma once

#include <stdint.h>

/* Snapshots contain this struct, so every bit pattern must be valid. */
struct output_traits {
    uint16_t key_hash; /* Outputs with the same nonzero hash must be delivered in order. */
    uint8_t format; /* The codec that encoded the payload, or 0 for JSON and plain values. */
    uint8_t has_computed_topic : 1; /* The topic contains event data. */
    uint8_t has_current_hash : 1; /* Unset in outputs that 0.3.0 has converted, whose key_hash follows other rules. */
};
