/* A shard is a part of a pipeline's input. Its name is a topic filter, or has the form "partition % 8 == 3" for the
 * partitions of a log, or "hash #1 of 3 by dev" for a share of the key hashes (common/model/partition.h). No topic
 * filter has one of the last two forms. An instance without a shard has the name NULL. */
#pragma once

#include "common/catalog/topic_syntax.h"

enum shard_kind { SHARD_NONE, SHARD_FILTER, SHARD_PARTITIONS, SHARD_HASH };
enum shard_kind shard_kind_of(const char *shard);
void shard_append_hash(struct text_builder *out, const char *key, uint32_t index, uint32_t count);

enum shard_overlap { SHARD_DISJOINT, SHARD_OVERLAPS, SHARD_COVERS };
/* Returns how much of the input of `other` belongs to `shard`. Shards of different kinds overlap. */
enum shard_overlap shard_overlap_of(const struct topic_syntax *syntax, const char *shard, const char *other);
/* True if `filter` matches topics that have `value` at level `level`. */
bool shard_matches_level(const struct topic_syntax *syntax, struct text filter, uint32_t level, struct text value);

struct shard_partitions { /* The partitions whose number modulo `count` is `index`. */
    uint32_t index, count;
};

void shard_append_partitions(struct text_builder *out, struct shard_partitions partitions);
/* Returns a zeroed struct for a shard of another kind. */
struct shard_partitions shard_partitions_of(const char *shard);

/* Appends the filter for the topics that both filters match. The filters must overlap. */
void shard_append_intersection(struct text_builder *out, const struct topic_syntax *syntax, struct text a,
                               struct text b);

#define SHARD_LEVELS_MAX 64u
/* Returns the set of levels at which the two filters have different literal values. Bit i stands for level i. */
uint64_t shard_differing_levels(const struct topic_syntax *syntax, struct text a, struct text b);
/* Returns the number of levels of the topics that `filter` matches, or 0 if that number varies. */
uint32_t shard_levels_count(const struct topic_syntax *syntax, struct text filter);

/* Appends a filter that has the form of the shards, matches `topic` and overlaps no shard. No shard may match `topic`.
 * `count` is from 1 to LIMIT_SHARDS_MAX. */
void shard_append_proposal(struct text_builder *out, const struct topic_syntax *syntax, struct text topic,
                           const struct text *shards, uint32_t count);
