/* The properties of an output that the engine passes to a sink, besides the topic and the payload. */
#pragma once

#include <stdint.h>

/* Snapshots contain this struct, so every bit pattern must be valid. */
struct output_traits {
    uint16_t key_hash; /* Outputs with the same nonzero hash must be delivered in order. */
    uint8_t format; /* The codec that encoded the payload, or 0 for JSON and plain values. */
    uint8_t has_computed_topic : 1; /* The topic contains event data. */
    /* The rules that key_hash follows. The engine sets OUTPUT_HASH_VERSION. Do not reuse lower numbers. */
    uint8_t hash_version : 2;
    /* For file sinks. In outputs of earlier versions, these bits are 0. */
    uint8_t has_path : 1; /* The topic is the path of a file, which replaces the connector's path. */
    uint8_t is_row : 1; /* The payload is a JSON object, which a file sink writes as a CSV row. */
    uint8_t has_semicolons : 1; /* For a row that starts a new file. */
};
#define OUTPUT_HASH_VERSION 2u
