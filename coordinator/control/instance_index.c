/* Finds instances by their replica number or shard. */
#include "coordinator/control/instance_index.h"

#include "common/base/mem.h"

static struct text make_key(struct text_builder *key, const char *pipeline, uint32_t replica, const char *shard)
{
    if (shard != NULL)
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
        map_put(index, make_key(&key, instance_spec(instance)->name, instance->replica, instance->shard), instance);
    }
}

struct instance *instance_index_find(const struct map *index, const struct spec_pipeline *pipeline, uint32_t position)
{
    OWNED(text_builder) key = {0};
    return map_get(index, make_key(&key, pipeline->name, position, spec_shard_at(pipeline, position)));
}

struct instance *instance_index_take(struct map *index, const struct spec_pipeline *pipeline, uint32_t position)
{
    OWNED(text_builder) key = {0};
    return map_remove(index, make_key(&key, pipeline->name, position, spec_shard_at(pipeline, position)));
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
        if (other->shard != NULL && other->replica < end)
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
    if (instance->shard == NULL)
        return pipeline->shards.count == 0 && instance->replica < pipeline->replicas ? instance->replica
                                                                                     : POSITION_NONE;
    for (uint32_t i = 0; i < pipeline->shards.count; i++)
        if (strcmp(pipeline->shards.items[i], instance->shard) == 0) return i;
    return POSITION_NONE;
}
