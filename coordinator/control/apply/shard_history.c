/* Records since when a pipeline has filter shards, and which instances it has lost. Together, these determine the
 * records of a log that no shard has read. */
#include "common/base/mem.h"
#include "common/catalog/shard.h"
#include "coordinator/control/apply/machine.h"

#define READERS_BYTES_MAX 10000u /* The ids of about 256 instances. */

static bool belongs_to(const struct instance *instance, const struct spec_pipeline *pipeline)
{
    return strcmp(instance_spec(instance)->name, pipeline->name) == 0;
}

static void add_readers(struct text_builder *list, struct text ids)
{
    for (struct text id; ids.length > 0;) {
        (void)text_cut(ids, ' ', &id, &ids);
        (void)text_consume(&id, RUN_EARLIER_READER);
        if (list->length < READERS_BYTES_MAX &&
            memmem(text_builder_cstr(list), list->length, id.data, id.length) == NULL)
            text_append_format(list, "%s%c%.*s", list->length == 0 ? "" : " ", RUN_EARLIER_READER, TEXT_ARGS(id));
    }
}

/* Returns the pipeline's record so far. `*is_needed` is set if it has one, or has shards that could read a log. */
static struct read_history find_history(const struct group *group, const struct spec_pipeline *pipeline,
                                        bool *is_needed)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        bool has_history = instance->history.since_ms != 0 || instance->history.readers != NULL;
        enum shard_kind kind = shard_kind_of(instance->shard);
        if ((!has_history && kind != SHARD_FILTER && kind != SHARD_PARTITIONS) || !belongs_to(instance, pipeline))
            continue;
        *is_needed = true;
        if (has_history) return instance->history;
    }
    return (struct read_history){0};
}

/* Lists the newest readers first, so that the limit drops the oldest. A waiting successor has read nothing. */
static void update_pipeline(struct change *change, const struct group *group, uint32_t index)
{
    const struct spec_pipeline *pipeline = &group->spec->pipelines.items[index];
    OWNED(text_builder) readers = {0};
    bool is_needed = false;
    struct read_history known = find_history(group, pipeline, &is_needed);
    if (!is_needed) return;
    if (known.since_ms == 0 && pipeline->shards.count > 0 && pipeline->partition_shards == 0)
        known.since_ms = group->updated_at_ms;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *old = group->instances.items[i];
        if (old->pipeline == UINT32_MAX && old->has_run && !instance_awaits_predecessors(old, UINT64_MAX) &&
            belongs_to(old, pipeline))
            add_readers(&readers, text_of(old->pipeline_id));
    }
    add_readers(&readers, text_of(known.readers));
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (instance->pipeline != index) continue;
        instance->history.since_ms = known.since_ms;
        mem_replace(&instance->history.readers, readers.length == 0 ? NULL : readers.data);
    }
    group_mark_desired_changed(change, group);
}

void shard_history_update(struct change *change, const struct group *group)
{
    bool has_shards = false;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        has_shards |= instance->shard != NULL || instance->history.since_ms != 0 || instance->history.readers != NULL;
    }
    for (uint32_t i = 0; has_shards && i < group->spec->pipelines.count; i++) update_pipeline(change, group, i);
}
