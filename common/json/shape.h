/* Shape cache: a fast path for parsing messages that have the same layout as an earlier message.
 *
 * Messages from one source usually have the same fields, order and whitespace, and differ only in their scalar values.
 * A shape records this layout from a message that the strict parser (scan.c) accepted. It consists of the fixed bytes
 * between the scalars and the type of each scalar. Any message with the same fixed bytes and valid scalars of the same
 * types is also valid, and its fields are at known positions. Every byte is still checked, so a match gives the same
 * result as the strict parser.
 *
 * Matching takes two passes:
 * 1. Split the message into segments at the commas outside strings. A segment contains at most one scalar. This pass
 *    handles 64 bytes at a time and is only a heuristic. It ignores escapes, and tracks quotes only after a mismatch or
 *    a message with a comma in a string.
 * 2. Check each segment against the shape. Every byte belongs to exactly one segment, so a wrong split can only cause a
 *    mismatch. The segment boundaries are known in advance, which lets the CPU overlap the checks.
 *
 * Each segment also caches a few patterns, which give the allowed range of every byte (see shape_pattern.c). A cache is
 * not thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/json/scan.h"

#define SHAPE_PATTERN_BYTES_MAX 64u /* Maximum length in bytes of a segment that can have a pattern. */
#define SHAPE_BYTES_MIN 32u /* Minimum message length. A full vector must fit in the message. */
#define SHAPE_SEGMENTS_MAX 128u
#define SHAPE_BOUNDARIES_MAX (SHAPE_SEGMENTS_MAX + 1) /* Includes the start and the end of the message. */
/* Extra array entries, because the limit on boundaries is only checked after each 64-byte block. */
#define SHAPE_BOUNDARIES_SLACK 64u
#define SHAPE_PATTERNS 8u /* Patterns cached per segment. Must be a power of two. */

/* ---- Segments and byte patterns ---- */
enum shape_scalar {
    SHAPE_STRING, /* The quotes belong to the segment's prefix and suffix. */
    SHAPE_NUMBER,
    SHAPE_LITERAL, /* true, false or null. */
    SHAPE_NO_SCALAR, /* The segment has only fixed bytes. */
};

/* A pattern gives the allowed range of each byte in a segment, from low[i] to low[i] + range[i]. A segment whose bytes
 * are all in range is valid. Bytes past the end of the segment may have any value. */
#define SHAPE_SPAN 32u /* The ranges for this many bytes fill one cache line. Most segments are shorter. */
struct shape_span {
    unsigned char low[SHAPE_SPAN];
    unsigned char range[SHAPE_SPAN];
};
struct shape_pattern {
    struct shape_span spans[SHAPE_PATTERN_BYTES_MAX / SHAPE_SPAN];
};

struct shape_segment { /* The part of a message between two boundaries: a fixed prefix, a scalar and a fixed suffix. */
    /* Segment length for each cached pattern. The low bits of the length select the slot. */
    uint8_t lengths[SHAPE_PATTERNS];
    const char *prefix; /* Fixed bytes before the scalar. Owned by the shape. */
    const char *suffix; /* Fixed bytes after the scalar. Owned by the shape. */
    uint32_t prefix_length;
    uint32_t suffix_length;
    uint32_t missed_at; /* Sequence number of the last message that matched no pattern. */
    uint8_t scalar; /* An enum shape_scalar value. */
    uint8_t credit; /* Decreases with frequent misses. Pattern caching is suspended at 0. */
    uint8_t padding[26]; /* Aligns the patterns to a cache line. */
    struct shape_pattern patterns[SHAPE_PATTERNS];
};

/* 32 zero bytes followed by 32 0xff bytes. A load at an offset gives a mask that hides the first bytes of a vector. */
extern const uint64_t shape_skip_mask[2 * SHAPE_SPAN / 8];
/* Clears the segment's cached patterns. */
void shape_patterns_clear(struct shape_segment *segment);
/* Caches a pattern for the valid segment at `at`, which matched no existing pattern. `message` is the message's
 * sequence number. */
void shape_pattern_learn(struct shape_segment *segment, uint32_t message, const char *at, size_t length);

/* ---- Matching state for one message ---- */
struct shape_walk {
    struct text source;
    uint32_t *boundaries; /* Offsets of the segment boundaries: 0, each comma, and the message length. */
    uint32_t number; /* Sequence number of the message. */
    bool has_escapes; /* Set during matching if any string may contain escapes. */
    /* The last message checked had a comma inside a string, so the next message is split with quote tracking from the
     * start. */
    bool has_commas;
};

/* ---- Shapes ---- */
struct shape_position { /* A byte position in a message: boundaries[boundary] + offset, modulo 2^32. */
    uint32_t boundary;
    uint32_t offset;
};

/* Describes where to find one extracted value in a message that matches the shape. */
struct shape_capture {
    struct shape_position from;
    struct shape_position to;
    uint32_t value; /* Index into the caller's array of values. */
    /* An enum scan_kind value. SCAN_TRUE also covers false and null, and SCAN_STRING also covers SCAN_ESCAPED. */
    uint8_t kind;
};

struct shape {
    /* The prefixes and suffixes of all segments. The shape owns its buffers and reuses them when it is replaced. */
    char *fixed_bytes;
    size_t fixed_bytes_capacity;
    void *memory; /* Owned allocation that holds the segments, with padding for cache line alignment. */
    uint32_t segments_capacity;
    struct shape_segment *segments;
    uint32_t segments_count; /* One less than the number of boundaries. */
    struct shape_capture body;
    struct shape_capture type;
    struct shape_capture timestamp;
    struct shape_capture *values; /* Owned. One entry per requested field that the message contains. */
    uint32_t values_count;
    bool is_envelope, has_event_type;
    bool is_whole; /* The event body spans the entire message. */
};

/* Builds *shape from a message and the strict parser's results for it (*event and `values`). Returns false and leaves
 * *shape unchanged if the boundaries are wrong, which escaped quotes can cause. */
bool shape_learn(struct shape *shape, struct text source, const uint32_t *boundaries, uint32_t boundaries_count,
                 const struct scan_event *event, const struct scan_value *values, uint32_t values_count);
void shape_free(struct shape *shape);

/* ---- Implementations for each instruction set ---- */
struct shapes;
struct shape_vectors {
    /* Implements shapes_read, with both passes in one function. */
    bool (*find)(struct shapes *shapes, struct text source, struct scan_event *event, struct scan_value *values);
    /* Checks the message against a shape's segments, whose count must match the message. May update their cached
     * patterns. */
    bool (*walk)(struct shape_walk *walk, struct shape_segment *segments);
};
#define SHAPE_VECTORS 2u
extern const struct shape_vectors shape_vectors_portable, shape_vectors_avx2;
/* Stores the implementations that this CPU supports in `out`, fastest first, and returns their count. */
uint32_t shape_vectors_supported(const struct shape_vectors *out[SHAPE_VECTORS]);

/* ---- Shape cache (one per reader) ---- */
#define SHAPES_MAX 12u /* Number of message layouts cached per input. */
/* Upper limit of the cache's credit. Hits earn credit, and learning a new shape spends it. */
#define SHAPES_CREDIT_MAX 256

struct shapes {
    const struct shape_vectors *vectors;
    struct shape *hot; /* The most recently matched shape, or NULL. */
    uint32_t values_count;
    uint32_t pause; /* Number of upcoming messages that bypass the cache. */
    uint32_t boundaries_count; /* Number of boundaries in the current message, or 0 if it bypassed the cache. */
    int32_t credit;
    uint32_t count;
    uint32_t oldest; /* Selects the next shape to evict, modulo SHAPES_MAX. */
    struct shape *shapes[SHAPES_MAX]; /* Owned. Allocated on demand, so an idle reader uses little memory. */
    /* Matching state for the current message. The cache owns the boundaries array and allocates it on first use. */
    struct shape_walk walk;
};
void shapes_alloc_boundaries(struct shapes *shapes);

/* Creates a cache that extracts `values_count` values per message. Pass NULL for `vectors` to use the fastest
 * implementation. Free the cache with shapes_free. */
struct shapes *shapes_create(uint32_t values_count, const struct shape_vectors *vectors);
void shapes_free(struct shapes *shapes);
/* Returns true if the message matches a cached shape. *event and `values` then hold the same results as the strict
 * parser would produce. */
static inline bool shapes_read(struct shapes *shapes, struct text source, struct scan_event *event,
                               struct scan_value *values)
{
    return shapes->vectors->find(shapes, source, event, values);
}
/* Like shapes_read, for a message that is already split into segments. shapes_read_hot tries the most recently matched
 * shape, and shapes_read_others tries the rest. */
bool shapes_read_hot(struct shapes *shapes, struct scan_event *event, struct scan_value *values);
bool shapes_read_others(struct shapes *shapes, struct scan_event *event, struct scan_value *values);
/* Records a cache miss and returns true if the message's shape should be learned. Call it at most once per miss. */
bool shapes_may_learn(struct shapes *shapes);
/* Adds the shape of a message that missed the cache. *event and `values` are the strict parser's results. */
void shapes_learn(struct shapes *shapes, struct text source, const struct scan_event *event,
                  const struct scan_value *values);
