/* Parses the names of shards, and compares their topic filters level by level. */
#include "common/catalog/shard.h"

#include "common/base/limits.h"

void shard_append_partitions(struct text_builder *out, struct shard_partitions partitions)
{
    text_append_format(out, "partition %% %u == %u", partitions.count, partitions.index);
}

struct shard_partitions shard_partitions_of(const char *shard)
{
    struct text rest = text_of(shard), words[4];
    uint64_t index, count;
    if (!text_starts_with(rest, "partition % ")) return (struct shard_partitions){0};
    for (size_t i = 0; i < ARRAY_COUNT(words); i++) (void)text_cut(rest, ' ', &words[i], &rest);
    if (text_parse_u64(words[2], UINT32_MAX, &count) != 0 || text_parse_u64(rest, UINT32_MAX, &index) != 0)
        return (struct shard_partitions){0};
    return (struct shard_partitions){(uint32_t)index, (uint32_t)count};
}

void shard_append_hash(struct text_builder *out, const char *key, uint32_t index, uint32_t count)
{
    text_append_format(out, "hash #%u of %u by %s", index, count, key);
}

enum shard_kind shard_kind_of(const char *shard)
{
    if (shard == NULL) return SHARD_NONE;
    if (text_starts_with(text_of(shard), "hash #")) return SHARD_HASH;
    return shard_partitions_of(shard).count > 0 ? SHARD_PARTITIONS : SHARD_FILTER;
}

static enum shard_overlap overlap_of_partitions(struct shard_partitions own, struct shard_partitions other)
{
    uint32_t divisor = own.count; /* Becomes the greatest common divisor of the counts. */
    for (uint32_t rest = other.count; rest != 0;) {
        uint32_t next = divisor % rest;
        divisor = rest;
        rest = next;
    }
    if (own.index % divisor != other.index % divisor) return SHARD_DISJOINT;
    return divisor == own.count ? SHARD_COVERS : SHARD_OVERLAPS;
}

enum shard_overlap shard_overlap_of(const struct topic_syntax *syntax, const char *shard, const char *other)
{
    enum shard_kind kind = shard_kind_of(shard);
    if (kind == SHARD_NONE) return SHARD_COVERS;
    if (kind != shard_kind_of(other) || kind == SHARD_HASH) return SHARD_OVERLAPS;
    if (kind == SHARD_PARTITIONS) return overlap_of_partitions(shard_partitions_of(shard), shard_partitions_of(other));
    if (syntax->covers(text_of(shard), text_of(other))) return SHARD_COVERS;
    return syntax->overlaps(text_of(shard), text_of(other)) ? SHARD_OVERLAPS : SHARD_DISJOINT;
}

/* True for the wildcard that matches all remaining levels. */
static bool is_multi_level(const struct topic_syntax *syntax, struct text level)
{
    const char two_levels[] = {'a', syntax->separator, 'a'};
    return level.length == 1 && syntax->matches(level, text_slice(two_levels, sizeof two_levels));
}

static bool is_wildcard(const struct topic_syntax *syntax, struct text level)
{
    return is_multi_level(syntax, level) || (level.length == 1 && level.data[0] == syntax->any_level);
}

bool shard_matches_level(const struct topic_syntax *syntax, struct text filter, uint32_t level, struct text value)
{
    struct text own;
    for (uint32_t i = 0; i <= level; i++) {
        bool has_more = text_cut(filter, syntax->separator, &own, &filter);
        if (is_multi_level(syntax, own)) return true;
        if (!has_more && i < level) return false;
    }
    return is_wildcard(syntax, own) || text_equal(own, value);
}

void shard_append_intersection(struct text_builder *out, const struct topic_syntax *syntax, struct text a,
                               struct text b)
{
    while (!is_multi_level(syntax, a) && !is_multi_level(syntax, b)) {
        struct text left, right;
        bool has_more = text_cut(a, syntax->separator, &left, &a);
        has_more &= text_cut(b, syntax->separator, &right, &b);
        text_append(out, is_wildcard(syntax, left) ? right : left);
        if (!has_more) return;
        text_append_char(out, syntax->separator);
    }
    text_append(out, is_multi_level(syntax, a) ? b : a);
}

uint64_t shard_differing_levels(const struct topic_syntax *syntax, struct text a, struct text b)
{
    uint64_t levels = 0;
    bool has_more = true;
    for (uint32_t i = 0; has_more && i < SHARD_LEVELS_MAX; i++) {
        struct text left, right;
        has_more = text_cut(a, syntax->separator, &left, &a);
        has_more &= text_cut(b, syntax->separator, &right, &b);
        if (!text_equal(left, right) && !is_wildcard(syntax, left) && !is_wildcard(syntax, right))
            levels |= UINT64_C(1) << i;
    }
    return levels;
}

uint32_t shard_levels_count(const struct topic_syntax *syntax, struct text filter)
{
    struct text level;
    uint32_t count = 1;
    while (text_cut(filter, syntax->separator, &level, &filter)) count++;
    return is_multi_level(syntax, level) ? 0 : count;
}

void shard_append_proposal(struct text_builder *out, const struct topic_syntax *syntax, struct text topic,
                           const struct text *shards, uint32_t count)
{
    struct text rests[LIMIT_SHARDS_MAX];
    memcpy(rests, shards, count * sizeof *rests);
    for (;;) {
        bool is_literal = false, is_tail = true;
        struct text level;
        for (uint32_t i = 0; i < count; i++) {
            if (is_multi_level(syntax, rests[i])) continue;
            (void)text_cut(rests[i], syntax->separator, &level, &rests[i]);
            is_literal |= level.length > 0 && !is_wildcard(syntax, level);
            is_tail = false;
        }
        bool has_more = text_cut(topic, syntax->separator, &level, &topic);
        text_append(out, is_tail ? rests[0] : is_literal ? level : text_slice(&syntax->any_level, 1));
        if (is_tail || !has_more) return;
        text_append_char(out, syntax->separator);
    }
}
