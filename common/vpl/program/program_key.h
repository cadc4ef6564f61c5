/* Locates the values that select a shard within the state keys of operators. State with such a key can be divided
 * when the shards change. The functions only read the program and are thread-safe. */
#pragma once

#include "common/catalog/shard.h"
#include "common/vpl/program/program.h"

struct program_key_position { /* The position of the partition key field within an operator's state key. */
    uint32_t values_before; /* Values that precede the components of the key. */
    bool is_array; /* The components are the elements of an array. */
    uint32_t index; /* Index among the components. */
    bool is_last; /* True if the field is encoded as the trailing partition key, and not as one of several values. */
};
/* Locates vpl_options.partition_key in the state key of the stateful operator at index `at`. Returns false if no
 * component of the state key equals it. The program must have been compiled with a partition key. */
bool program_key_position(const struct program_stream *stream, uint32_t at, struct program_key_position *out);
struct program_topic_position {
    int32_t level; /* See program_topic_part.level. */
    struct program_key_position position;
};
#define PROGRAM_TOPIC_POSITIONS_MAX (2 * SHARD_LEVELS_MAX)
/* Locates the topic levels that distinguish vpl_options.shards in the state key of the operator at index `at`, and
 * returns their number. Returns 0 if the key does not determine the shard. */
uint32_t program_topic_positions(const struct program_stream *stream, uint32_t at,
                                 struct program_topic_position out[PROGRAM_TOPIC_POSITIONS_MAX]);
/* True if each state key of the stream determines its shard. The program must have been compiled with the partition
 * key or the filters of the shards. A key never determines a partition, because producers choose it. */
bool program_is_divisible(const struct program_stream *stream, enum shard_kind kind);
/* Locates component `index` of program_key_names() in the state key of the operator at index `at`. */
struct program_key_position program_key_component(const struct program_stream *stream, uint32_t at, uint32_t index);
/* Returns the components of the join key or partition key of the operator at index `at`. */
const struct program_key_names *program_key_names(const struct program_stream *stream, uint32_t at);
/* Returns the first .from that does more than fill lookup tables, or NULL. Shards divide such sources. */
const struct program_from *program_first_event_source(const struct program *program);
/* True if the operator's state key is a value of its own, such as that of .distinct, followed by the partition key. */
bool program_has_key_prefix(const struct program_operator *op);
