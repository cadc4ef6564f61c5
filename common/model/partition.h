/* Maps the value of a partition key to a replica. The mapping must be identical on every machine, in every version, and
 * for injected and broker-delivered events. Numerically equal values such as 1, 1.0 and 1e0 map to the same replica.
 *
 * The algorithm is rendezvous hashing (Thaler and Ravishankar), in which the replica with the highest score owns the
 * value. Values therefore move only to a new replica or away from a removed one.
 *
 * Each hash shard receives all messages in its own broker session, and processes those whose key it owns. */
#pragma once

#include <string.h>

#include "common/base/bytes.h"
#include "common/base/text.h"

static inline uint64_t partition_score(uint64_t hash, uint32_t replica)
{
    uint64_t mixed = hash ^ (replica + UINT64_C(1)) * UINT64_C(0x9E3779B97F4A7C15);
    mixed = (mixed ^ mixed >> 32) * UINT64_C(0x9E3779B97F4A7C15);
    mixed = (mixed ^ mixed >> 29) * UINT64_C(0xD1342543DE82EF95);
    return mixed ^ mixed >> 32;
}
static inline uint32_t partition_of_hash(uint64_t hash, uint32_t replicas)
{
    uint32_t best = 0;
    uint64_t best_score = partition_score(hash, 0);
    for (uint32_t i = 1; i < replicas; i++) {
        uint64_t score = partition_score(hash, i);
        if (score <= best_score) continue;
        best = i;
        best_score = score;
    }
    return best;
}
static inline uint32_t partition_of_bytes(char kind, const void *data, size_t length, uint32_t replicas)
{
    return partition_of_hash(bytes_hash(bytes_hash(BYTES_HASH_SEED, &kind, 1), data, length), replicas);
}
/* `text` must be UTF-8 with JSON escapes already decoded. */
static inline uint32_t partition_of_text(struct text text, uint32_t replicas)
{
    return partition_of_bytes('s', text.data, text.length, replicas);
}
static inline uint32_t partition_of_number(double number, uint32_t replicas)
{
    double value = number == 0 ? 0 : number; /* Normalize -0 to 0. */
    uint8_t bytes[8];
    uint64_t bits;
    memcpy(&bits, &value, sizeof bits);
    for (unsigned i = 0; i < sizeof bytes; i++) bytes[i] = (uint8_t)(bits >> (8 * i));
    return partition_of_bytes('n', bytes, sizeof bytes, replicas);
}
/* For an integer of at least 2^63. Rounding it to a double would send 2,048 consecutive ids to the same replica. */
static inline uint32_t partition_of_large(uint64_t number, uint32_t replicas)
{
    double nearest = (double)number;
    uint8_t bytes[8];
    if (nearest < 0x1p64 && (uint64_t)nearest == number) return partition_of_number(nearest, replicas);
    for (unsigned i = 0; i < sizeof bytes; i++) bytes[i] = (uint8_t)(number >> (8 * i));
    return partition_of_bytes('u', bytes, sizeof bytes, replicas);
}
static inline uint32_t partition_of_bool(bool is_true, uint32_t replicas)
{
    return partition_of_bytes('b', is_true ? "1" : "0", 1, replicas);
}

/* ---- Keys in the topic ---- */
#define PARTITION_TOPIC_LEVEL_MAX 255
#define PARTITION_WHOLE_TOPIC INT32_MAX
/* Parses a key of the form "topic(1)", "topic(-1)" or "topic()". Any other key is a field name, with dots between the
 * levels of a nested field. */
static inline bool partition_parse_topic(struct text key, int32_t *level)
{
    uint64_t number;
    *level = PARTITION_WHOLE_TOPIC;
    if (text_is(key, "topic()")) return true;
    if (!text_starts_with(key, "topic(") || !text_ends_with(key, ")")) return false;
    bool is_negative = text_starts_with(key, "topic(-");
    size_t start = strlen("topic(") + is_negative;
    if (text_parse_u64(text_slice(key.data + start, key.length - start - 1), PARTITION_TOPIC_LEVEL_MAX, &number) != 0)
        return false;
    *level = is_negative ? -(int32_t)number : (int32_t)number;
    return true;
}
