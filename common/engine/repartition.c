/* Divides state when the shards change. Each new shard reads the snapshots of the instances that it replaces. It keeps
 * its share, which consists of the cells whose key it owns. */
#include <stdlib.h>

#include "common/model/partition.h"
#include "common/vpl/program/program_key.h"
#include "common/engine/operators/retained_event.h"
#include "common/engine/time/ordering.h"

uint32_t replica_of_value(struct value value, uint32_t replicas)
{
    switch (value.kind) {
    case VALUE_STRING: return partition_of_text(value_text(value), replicas);
    case VALUE_INT: return partition_of_number((double)value.integer, replicas);
    case VALUE_UINT: return partition_of_large(value.large, replicas);
    case VALUE_FLOAT: return partition_of_number(value.number, replicas);
    case VALUE_BOOL: return partition_of_bool(value.boolean, replicas);
    default: return 0;
    }
}

bool repartition_is_supported(const struct pipeline *p, const struct stage *stage, struct pipeline_share share)
{
    return share.kind == SHARD_NONE || stage_is_replicated(stage) ||
           program_is_divisible(&p->program->streams[stage->stream], share.kind);
}

struct selector { /* The components of a stage's keys that determine their shard. */
    struct pipeline_share share;
    const struct topic_syntax *syntax;
    struct program_topic_position items[PROGRAM_TOPIC_POSITIONS_MAX];
    uint32_t count; /* 0 selects all keys. */
    bool is_helper; /* The stage belongs to struct ordering, whose keys have no prefix. */
};

static void selector_init(struct selector *out, const struct pipeline *p, const struct stage *stage,
                          struct pipeline_share share)
{
    const struct program_stream *stream = &p->program->streams[stage->stream];
    *out = (struct selector){.share = share, .is_helper = stage->owner != NULL};
    if (share.kind == SHARD_NONE || stage_is_replicated(stage)) return;
    if (share.kind == SHARD_HASH) {
        out->count = program_key_position(stream, stage->index, &out->items->position);
        return;
    }
    out->syntax = p->program->connectors[program_first_event_source(p->program)->connector].topics;
    out->count = program_topic_positions(stream, stage->index, out->items);
}

static bool owns_value(const struct pipeline *p, const struct selector *selector, int32_t level, struct value value)
{
    const struct pipeline_share *share = &selector->share;
    if (share->kind == SHARD_HASH) return replica_of_value(value, p->options.replicas) == p->options.replica;
    if (value.kind != VALUE_STRING) return share->is_first;
    if (level == PARTITION_WHOLE_TOPIC) return selector->syntax->matches(share->filter, value_text(value));
    return shard_matches_level(selector->syntax, share->filter, (uint32_t)level, value_text(value));
}

/* Returns ERR_CORRUPT if the key is malformed. */
static int owns_key(const struct pipeline *p, const struct selector *selector, struct key key, bool *is_owned)
{
    *is_owned = true;
    for (uint32_t i = 0; i < selector->count && *is_owned; i++) {
        struct value value;
        struct program_key_position position = selector->items[i].position;
        if (selector->is_helper) position.values_before = 0;
        if (!key_read_at(key, position, &value)) return ERR_CORRUPT;
        *is_owned = owns_value(p, selector, selector->items[i].level, value);
    }
    return 0;
}

/* A waiting event whose key does not determine its shard goes where its message would go. */
static bool owns_event(struct pipeline *p, const struct selector *selector, const struct cell *cell)
{
    struct work *work = &p->vm.work;
    struct text topic, name, rest;
    struct event event;
    uint32_t count;
    (void)text_cut(retained_text(&cell->head[RETAINED_EVENT_TOPIC]), '\0', &topic, &rest);
    struct value value = key_topic_whole(topic);
    if (selector->share.kind == SHARD_HASH && p->partition.field != PROGRAM_NONE) {
        work_begin(work);
        const struct value_member *fields =
            retained_event_get(p, cell->head, &event) ? event_fields(work, &event, &count) : NULL;
        value = fields == NULL ? value_null() : value_map(fields, count);
        for (rest = text_of(p->options.partition_key); rest.length > 0;) {
            (void)text_cut(rest, '.', &name, &rest);
            value = value.kind == VALUE_MAP ? value_member(work, value, name) : value_null();
        }
        if (value.kind == VALUE_UNSET) value = value_of_number(value_text(value));
    } else if (selector->share.kind == SHARD_HASH && p->partition.level != PARTITION_WHOLE_TOPIC) {
        value = key_topic_level(p->program, topic, p->partition.level);
    }
    return owns_value(p, selector, PARTITION_WHOLE_TOPIC, value);
}

bool repartition_owns_key(const struct pipeline *p, const struct stage *stage, struct pipeline_share share,
                          struct key key)
{
    struct selector selector;
    bool is_owned;
    selector_init(&selector, p, stage, share);
    return owns_key(p, &selector, key, &is_owned) == 0 && is_owned;
}

int repartition_write(struct pipeline *p, const struct stage *stage, struct store *imported,
                      struct pipeline_share share, struct bytes_buffer *out, bool *has_conflict)
{
    struct cell **cells = store_cells_by_age(&stage->store);
    struct selector selector;
    uint32_t owned_count = 0;
    int rc = 0;
    selector_init(&selector, p, stage, share);
    /* Every instance has all rows of a loaded table, and a cell for each timer(). */
    bool is_shared = stage_is_replicated(stage) || stage->class->start != NULL;
    for (uint32_t i = 0; rc == 0 && i < stage->store.count; i++) {
        struct key key = cell_key(&stage->store, cells[i]);
        const struct cell *known = ordering_is_buffer(stage) ? NULL : store_find(imported, key);
        /* Another spelling of the key is left to key_merge(). */
        bool is_owned, is_known = known != NULL && (is_shared || key_is_identical(key, cell_key(imported, known)));
        rc = owns_key(p, &selector, ordering_is_buffer(stage) ? ordering_key(p, cells[i]) : key, &is_owned);
        if (ordering_is_buffer(stage) && selector.count == 0 && share.kind != SHARD_NONE)
            is_owned = owns_event(p, &selector, cells[i]);
        if (is_owned && !is_known) cells[owned_count++] = cells[i];
        *has_conflict |= is_owned && is_known && !is_shared;
        if (p->vm.work.bytes_used > WORK_RECLAIM_BYTES) work_batch_end(&p->vm.work);
    }
    if (rc == 0 && (owned_count > 0 || stage->store.losses != NULL))
        store_write_cells(&stage->store, cells, owned_count, out);
    free(cells);
    return rc;
}
