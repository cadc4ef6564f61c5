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
