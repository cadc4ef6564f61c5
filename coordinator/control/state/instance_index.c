/* Finds instances by their replica number or shard. */
#include "coordinator/control/state/instance_index.h"

#include "common/base/mem.h"
#include "common/catalog/shard.h"

const char *instance_shard_name(const struct spec_pipeline *pipeline, uint32_t position, struct text_builder *scratch)
{
    if (!spec_has_hash_shards(pipeline)) return pipeline->shards.count > 0 ? pipeline->shards.items[position] : NULL;
    shard_append_hash(scratch, pipeline->partition_key, position, pipeline->replicas);
    return text_builder_cstr(scratch);
}

static struct text make_key(struct text_builder *key, const char *pipeline, uint32_t replica, const char *shard,
                            const char *feed_id)
{
    text_builder_clear(key);
    if (feed_id != NULL)
        text_append_format(key, "%s@%s", pipeline, feed_id);
    else if (shard != NULL)
        text_append_format(key, "%s %s", pipeline, shard);
    else
        text_append_format(key, "%s#%u", pipeline, replica);
    return text_builder_view(key);
}

void instance_index_build(struct map *index, const struct group *group)
{
    for (uint32_t i = 0; group != NULL && i < group->instances.count; i++) {
        OWNED(text_builder) key = {0};
        struct instance *instance = group->instances.items[i];
        map_put(index,
                make_key(&key, instance_spec(instance)->name, instance->replica, instance->shard,
                         instance->sharing.feed_id),
                instance);
    }
}

struct instance *instance_index_find(const struct map *index, const struct spec_pipeline *pipeline, uint32_t position)
{
    OWNED(text_builder) key = {0}, name = {0};
    struct instance *replica = map_get(index, make_key(&key, pipeline->name, position, NULL, pipeline->reads.feed_id));
    if (replica != NULL && instance_position(replica, pipeline) == position) return replica;
    const char *shard = instance_shard_name(pipeline, position, &name);
    return shard == NULL ? NULL : map_get(index, make_key(&key, pipeline->name, position, shard, NULL));
}

struct instance *instance_index_take(struct map *index, const struct spec_pipeline *pipeline, uint32_t position)
{
    OWNED(text_builder) key = {0};
    const struct instance *found = instance_index_find(index, pipeline, position);
    return found == NULL ? NULL
                         : map_remove(index, make_key(&key, pipeline->name, found->replica, found->shard,
                                                      found->sharing.feed_id));
}

uint32_t instance_index_number(const struct map *index, const struct spec_pipeline *pipeline, uint32_t position)
{
    if (pipeline->shards.count == 0 || index->count == 0) return position;
    const struct instance *existing = instance_index_find(index, pipeline, position);
    if (existing != NULL) return existing->replica;
    size_t end = index->count + position + 1;
    bool *is_used = mem_zalloc_array(end, sizeof *is_used);
    MAP_EACH (entry, index) {
        const struct instance *other = entry->value;
        if (other->shard != NULL && shard_kind_of(other->shard) != SHARD_HASH && other->replica < end)
            is_used[other->replica] |= strcmp(instance_spec(other)->name, pipeline->name) == 0;
    }
    uint32_t number = 0;
    for (uint32_t i = 0; i <= position; i++) {
        while (is_used[number]) number++;
        number += i < position && instance_index_find(index, pipeline, i) == NULL;
    }
    free(is_used);
    return number;
}

uint32_t instance_position(const struct instance *instance, const struct spec_pipeline *pipeline)
{
    OWNED(text_builder) name = {0};
    if (!text_equal(text_of(pipeline->reads.feed_id), text_of(instance->sharing.feed_id))) return POSITION_NONE;
    if (pipeline->shards.count == 0) {
        if (instance->replica >= pipeline->replicas) return POSITION_NONE;
        const char *shard = instance_shard_name(pipeline, instance->replica, &name);
        return text_equal(text_of(shard), text_of(instance->shard)) ? instance->replica : POSITION_NONE;
    }
    if (instance->shard == NULL) return POSITION_NONE;
    for (uint32_t i = 0; i < pipeline->shards.count; i++)
        if (strcmp(pipeline->shards.items[i], instance->shard) == 0) return i;
    return POSITION_NONE;
}
