/* Checks that a program gives the same results when its input is divided into shards, and restricts the sources to one
 * shard. The checks run last, because they depend on which sources only fill lookup tables. */
#include "common/catalog/nats_syntax.h"
#include "common/catalog/shard.h"
#include "common/vpl/check/check.h"

static struct text shard_at(const struct checker *c, uint32_t i)
{
    return text_of(c->front->options->shards[i]);
}

static struct text type_of(const struct checker *c, const struct stream_decl *source)
{
    return c->ast->uses.items[source->from.connector].kind;
}

static bool reads_events(const struct stream_decl *stream)
{
    return stream->source == SOURCE_FROM && !stream->from.is_table_only;
}

/* ---- Keys ---- */

/* For each pair of shards, the set of topic levels that distinguish them. */
struct differences {
    struct difference {
        uint32_t a, b;
        uint64_t levels;
    } * items;
    uint32_t count;
    uint64_t all_levels;
    uint32_t levels_count; /* The number of levels that all topics have, or 0 if it varies. */
};

static struct differences compare_shards(struct checker *c, const struct stream_decl *source)
{
    const struct topic_syntax *syntax = connector_topic_syntax(type_of(c, source));
    struct differences all = {.levels_count = shard_levels_count(syntax, source->from.topic)};
    for (uint32_t i = 0; i < c->order.count; i++)
        if (reads_events(c->order.items[i]) &&
            shard_levels_count(syntax, c->order.items[i]->from.topic) != all.levels_count)
            all.levels_count = 0;
    for (uint32_t b = 0; b < c->front->options->shards_count && c->front->errors == 0; b++)
        for (uint32_t a = 0; a < b; a++) {
            struct difference pair = {a, b, shard_differing_levels(syntax, shard_at(c, a), shard_at(c, b))};
            PUSH(c->front, &all, pair);
            all.all_levels |= pair.levels;
            if (syntax->overlaps(shard_at(c, a), shard_at(c, b)))
                report(c->front, E101, source->source_at, "change `shards` so that no topic matches two filters",
                       "the shards \"%.*s\" and \"%.*s\" overlap, so both would process the same messages",
                       TEXT_ARGS(shard_at(c, a)), TEXT_ARGS(shard_at(c, b)));
        }
    return all;
}

/* Returns two shards that `levels` do not distinguish, or NULL. */
static const struct difference *find_confused(const struct differences *all, uint64_t levels)
{
    for (uint32_t i = 0; i < all->count; i++)
        if ((all->items[i].levels & levels) == 0) return &all->items[i];
    return NULL;
}

static const char *level_name(struct checker *c, int level)
{
    return front_format(c->front, "topic(%d)", level);
}

/* Adds `levels` to the entry in `keyed` of each stateful operator whose key contains `key`. */
static void mark_keyed(struct checker *c, const char *key, uint64_t levels, uint64_t *keyed)
{
    check_key_lineage(c, key);
    for (uint32_t i = 0; i < c->keyed_states.count; i++)
        if (c->keyed_states.items[i].key->is_keyed) keyed[i] |= levels;
}

static void check_topic_keys(struct checker *c, const struct differences *all)
{
    uint64_t *keyed = arena_zalloc(&c->front->arena, (c->keyed_states.count + 1) * sizeof *keyed);
    c->topic_levels_count = all->levels_count;
    mark_keyed(c, "topic()", UINT64_MAX, keyed);
    for (uint64_t left = all->all_levels; left != 0; left &= left - 1) {
        int level = __builtin_ctzll(left), from_end = level - (int)all->levels_count;
        mark_keyed(c, level_name(c, level), UINT64_C(1) << level, keyed);
        if (from_end < 0) mark_keyed(c, level_name(c, from_end), UINT64_C(1) << level, keyed);
    }
    for (uint32_t i = 0, reports = 0; i < c->keyed_states.count && reports < LIMIT_VPL_DIAGNOSTICS_MAX; i++) {
        const struct keyed_state *state = &c->keyed_states.items[i];
        const struct difference *pair = keyed[i] == UINT64_MAX ? NULL : find_confused(all, keyed[i]);
        if (pair == NULL) continue;
        const char *key = pair->levels == 0 ? "topic()" : level_name(c, __builtin_ctzll(pair->levels));
        check_key_lineage(c, key); /* The hint depends on this key. */
        reports++;
        report(c->front, E101, state->at, check_key_hint(c, state),
               "`%s` is stateful, and its key lacks `%s`, so one key could span the shards \"%.*s\" and \"%.*s\"",
               state->what, key, TEXT_ARGS(shard_at(c, pair->a)), TEXT_ARGS(shard_at(c, pair->b)));
    }
}

/* ---- Topic filters ---- */

static bool check_overlap(struct checker *c, const struct stream_decl *source, struct text shard)
{
    const struct topic_syntax *syntax = connector_topic_syntax(type_of(c, source));
    const char *hint = NULL, *problem = syntax->filter_problem(shard, &hint);
    if (problem == NULL && syntax != &nats_subjects && nats_has_wildcard(shard)) {
        bool is_declared = type_of(c, source).length > 0;
        /* A source can use these characters literally. It has its own warning. */
        if (!is_declared || !nats_has_wildcard(source->from.topic)) problem = "`*` and `>` are not wildcards in MQTT";
        hint = is_declared ? "write `+` for `*`, `#` for `>` and `/` between levels"
                           : "write `+` and `#`; for a NATS connector, pass `--server URL` or `--connectors FILE`";
    }
    if (problem != NULL)
        report(c->front, E101, source->source_at, hint, "shard \"%.*s\": %s", TEXT_ARGS(shard), problem);
    else if (!syntax->overlaps(shard, source->from.topic))
        report(c->front, E101, source->source_at,
               "correct the shard, or give it a wildcard at the level where the sources differ",
               "the shard \"%.*s\" matches no topic of \"%.*s\"", TEXT_ARGS(shard), TEXT_ARGS(source->from.topic));
    else
        return true;
    return false;
}

static void check_filter_source(struct checker *c, const struct stream_decl *source, const struct stream_decl *first)
{
    const struct topic_syntax *syntax = connector_topic_syntax(type_of(c, source));
    bool is_covered = false;
    if (connector_has_capability(type_of(c, source), NULL, CONNECTOR_PARTITIONS)) {
        report(c->front, E101, source->source_at, "set `shards` to a number",
               "this source is divided by partitions, not by topic filters");
        return;
    }
    if (syntax != connector_topic_syntax(type_of(c, first))) {
        report(c->front, E101, source->source_at, "move this source to another pipeline",
               "the sources of a sharded pipeline must have the same connector type");
        return;
    }
    for (uint32_t i = 0; i < c->front->options->shards_count; i++) {
        if (!check_overlap(c, source, shard_at(c, i))) return;
        is_covered |= syntax->covers(shard_at(c, i), source->from.topic);
    }
    /* A log is checked while the pipeline runs. */
    if (!is_covered && !connector_has_capability(type_of(c, source), NULL, CONNECTOR_LOG))
        report(c->front, W047, source->source_at, NULL, "topics of \"%.*s\" that match no shard are not read",
               TEXT_ARGS(source->from.topic));
}

/* The Sparkplug decoder needs all messages of an edge node, which is identified by the levels 1 and 3. */
static void check_decoder(struct checker *c, const struct stream_decl *source, const struct differences *all)
{
    const struct codec_type *type = source->from.format.type;
    if (type != NULL && type->ops != NULL && type->ops->state != NULL && find_confused(all, 1 << 1 | 1 << 3) != NULL)
        report(c->front, E101, source->source_at, "divide the shards by group or by edge node",
               "the format `%s` is stateful, but the messages of one edge node could span shards", type->name);
}

static void check_filters(struct checker *c, const struct stream_decl *first)
{
    for (uint32_t i = 0; i < c->order.count; i++)
        if (reads_events(c->order.items[i])) check_filter_source(c, c->order.items[i], first);
    struct differences all = compare_shards(c, first);
    if (c->front->errors > 0) return;
    for (uint32_t i = 0; i < c->order.count; i++)
        if (reads_events(c->order.items[i])) check_decoder(c, c->order.items[i], &all);
    if (c->front->errors == 0) check_topic_keys(c, &all);
}

static void restrict_source(struct checker *c, struct stream_decl *source, struct text shard)
{
    OWNED(text_builder) filter = {0};
    if (!check_overlap(c, source, shard)) return;
    shard_append_intersection(&filter, connector_topic_syntax(type_of(c, source)), source->from.topic, shard);
    source->from.unsharded_topic = source->from.topic;
    source->from.topic = arena_text(&c->front->arena, text_builder_view(&filter));
}

/* ---- Partitions ---- */

static bool has_same_topic(const struct stream_decl *a, const struct stream_decl *b)
{
    return a->from.connector == b->from.connector && text_equal(a->from.topic, b->from.topic);
}

static void check_partition_source(struct checker *c, const struct stream_decl *source, const struct stream_decl *first)
{
    if (!connector_has_capability(type_of(c, source), NULL, CONNECTOR_PARTITIONS))
        report(c->front, E101, source->source_at, "set `shards` to a list of topic filters, or to 1",
               "`shards` is a number, but this source has no numbered partitions");
    else if (c->keyed_states.count > 0 && !has_same_topic(source, first))
        report(c->front, E101, source->source_at, "publish both kinds of events to one topic, or set `shards` to 1",
               "one key could span shards, because two topics may assign it to different partitions");
    for (uint32_t i = 0; i < c->order.count; i++)
        if (c->order.items[i]->from.is_table_only && has_same_topic(source, c->order.items[i]))
            report(c->front, E101, source->source_at, "publish the rows to a topic of their own, or set `shards` to 1",
                   "this topic also fills a lookup table, which every shard must read in full");
}

static void check_partitions(struct checker *c, const struct stream_decl *first)
{
    for (uint32_t i = 0; i < c->order.count; i++)
        if (reads_events(c->order.items[i])) check_partition_source(c, c->order.items[i], first);
    if (c->front->errors > 0) return;
    check_key_lineage(c, CHECK_MESSAGE_KEY);
    for (uint32_t i = 0; i < c->keyed_states.count; i++) {
        const struct keyed_state *state = &c->keyed_states.items[i];
        if (state->key->is_keyed) continue;
        report(c->front, E101, state->at, front_format(c->front, "%s, or set `shards` to 1", check_key_hint(c, state)),
               "`%s` is stateful, and its key lacks `" CHECK_MESSAGE_KEY "`, so one key could span shards",
               state->what);
    }
}

/* ---- The program ---- */

static void check_divisible(struct checker *c)
{
    const struct stream_decl *first = NULL;
    for (uint32_t i = 0; i < c->order.count; i++) {
        const struct stream_decl *stream = c->order.items[i];
        if (stream->source == SOURCE_TIMER)
            report(c->front, E101, stream->source_at, "move this stream to a pipeline without shards",
                   "`timer` would fire once in every shard");
        if (!reads_events(stream)) continue;
        if (connector_topic_syntax(type_of(c, stream))->filter_problem == NULL) {
            report(c->front, E032, stream->source_at, NULL, "connector type `%.*s` is not supported as a source",
                   TEXT_ARGS(type_of(c, stream)));
            return;
        }
        if (first == NULL) first = stream;
        if (stream->from.feeds_table)
            report(c->front, E101, stream->source_at, "fill the table from a second `.from` with its own event type",
                   "this source is divided among shards, but also fills a lookup table that each shard needs in full");
    }
    if (first == NULL)
        report(c->front, E101, (struct position){.line = 1, .column = 1}, "remove `shards`",
               "the program has no `.from` that shards could divide");
    else if (shard_partitions_of(c->front->options->shards[0]).count > 0)
        check_partitions(c, first);
    else
        check_filters(c, first);
}

void check_shards(struct checker *c)
{
    const struct vpl_options *options = c->front->options;
    if (c->front->errors > 0) return;
    if (options->shards_count > 0) check_divisible(c);
    for (uint32_t i = 0; i < c->order.count; i++) {
        struct stream_decl *stream = c->order.items[i];
        if (!reads_events(stream)) continue;
        if (options->replicas > 1 && connector_has_capability(type_of(c, stream), NULL, CONNECTOR_LOG))
            report(c->front, E101, stream->source_at, "set `shards` instead of `replicas` on the pipeline",
                   "replicas cannot divide a log");
        if (shard_kind_of(options->own_shard) == SHARD_FILTER) restrict_source(c, stream, text_of(options->own_shard));
    }
}
