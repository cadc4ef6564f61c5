/* Compares the sinks and the subscriptions of two versions of a program. */
#include "coordinator/api/compile/dropped.h"

#include <stdlib.h>

#include "common/vpl/program/feed.h"

/* A connector that is no longer a sink delivers its queue with its last settings, so it drops no table. */
static bool drops_table(const struct program *after, struct text connector, struct text table)
{
    bool has_connector = false;
    for (uint32_t s = 0; s < after->streams_count; s++)
        for (uint32_t i = 0; i < after->streams[s].operators_count; i++) {
            const struct program_operator *op = &after->streams[s].operators[i];
            if (op->kind != OPERATOR_TO || !text_equal(after->connectors[op->sink.connector].name, connector)) continue;
            if (op->sink.pieces_count > 0 && text_equal(op->sink.pieces[0].literal, table)) return false;
            has_connector = true;
        }
    return has_connector;
}

static void append_tables(struct text_builder *out, const struct program *before, const struct program *after)
{
    for (uint32_t s = 0; s < before->streams_count; s++)
        for (uint32_t i = 0; i < before->streams[s].operators_count; i++) {
            const struct program_operator *op = &before->streams[s].operators[i];
            if (op->kind != OPERATOR_TO) continue;
            const struct program_connector *connector = &before->connectors[op->sink.connector];
            if (strcmp(connector->topics->argument, "table") == 0 &&
                drops_table(after, connector->name, op->sink.pieces[0].literal))
                text_append_format(out, "%.*s\t%.*s\n", TEXT_ARGS(connector->name),
                                   TEXT_ARGS(op->sink.pieces[0].literal));
        }
}

/* The queued inputs of a connector also pass to another name of its connection, and to a connector that is new. */
static bool inherits_inputs(const struct program_connector *next, const struct program_connector *old,
                            const struct program *before)
{
    bool is_new = true;
    for (uint32_t i = 0; i < before->connectors_count; i++)
        is_new &= !text_equal(before->connectors[i].name, next->name);
    return text_equal(old->kind, next->kind) &&
           (is_new || text_equal(old->name, next->name) || feed_shares_connection(old, next));
}

/* True if `next` is `old` or a part of it, on the same connector. */
static bool is_within(const struct program *after, const struct program_subscription *next,
                      const struct program *before, const struct program_subscription *old)
{
    return next->is_table_only == old->is_table_only &&
           text_equal(after->connectors[next->connector].name, before->connectors[old->connector].name) &&
           old->topics->covers(old->filter, next->filter);
}

/* The topics of a lookup table do not count, because the next version loads the tables that it needs. */
static void append_topics(struct text_builder *out, const struct program *before, const struct program *after)
{
    uint32_t old_count, next_count;
    struct program_subscription *old = program_subscriptions(before, &old_count);
    struct program_subscription *next = program_subscriptions(after, &next_count);
    bool adds_topics = false;
    for (uint32_t k = 0; k < next_count; k++) {
        bool is_added = !next[k].is_table_only;
        for (uint32_t i = 0; is_added && i < old_count; i++) is_added = !is_within(after, &next[k], before, &old[i]);
        adds_topics |= is_added;
    }
    for (uint32_t i = 0; i < old_count; i++) {
        bool is_dropped = !old[i].is_table_only;
        for (uint32_t k = 0; is_dropped && k < next_count; k++)
            is_dropped = next[k].is_table_only ||
                         !inherits_inputs(&after->connectors[next[k].connector], &before->connectors[old[i].connector],
                                          before) ||
                         !next[k].topics->covers(next[k].filter, old[i].filter);
        bool is_narrowed = false;
        for (uint32_t k = 0; is_dropped && !adds_topics && k < next_count; k++)
            is_narrowed |= is_within(after, &next[k], before, &old[i]);
        if (is_dropped)
            text_append_format(out, "%s\t%.*s\n", is_narrowed ? DROPPED_NARROWED : "", TEXT_ARGS(old[i].filter));
    }
    free(old);
    free(next);
}

void dropped_append(struct text_builder *out, const struct program *before, const struct program *after)
{
    append_tables(out, before, after);
    append_topics(out, before, after);
}
