/* Records since when a pipeline has filter shards, and which instances it has lost. Together, these determine the
 * records of a log that no shard has read. */
#include "common/base/mem.h"
#include "coordinator/control/machine.h"

#define REMOVED_BYTES_MAX 5000u /* The ids of about 128 instances. */

static bool is_leaving(const struct instance *instance, const struct spec_pipeline *pipeline)
{
    return instance->pipeline == UINT32_MAX && strcmp(instance_spec(instance)->name, pipeline->name) == 0;
}

/* Returns an instance with the pipeline's history, or NULL. An update that replaces both the program and all shards
 * starts a new history, because the pipeline may now read other topics. */
static const struct instance *find_history(const struct group *group, uint32_t index)
{
    const struct spec_pipeline *pipeline = &group->spec->pipelines.items[index];
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->sharded_ms == 0) continue;
        if (instance->pipeline == index ||
            (is_leaving(instance, pipeline) && strcmp(instance_spec(instance)->source, pipeline->source) == 0))
            return instance;
    }
    return NULL;
}

static void add_removed(struct text_builder *list, struct text id)
{
    (void)text_consume(&id, RUN_EARLIER_PREDECESSOR);
    if (list->length < REMOVED_BYTES_MAX && memmem(text_builder_cstr(list), list->length, id.data, id.length) == NULL)
        text_append_format(list, "%s%c%.*s", list->length == 0 ? "" : " ", RUN_EARLIER_PREDECESSOR, TEXT_ARGS(id));
}

/* Lists the newest first, so that the limit drops the oldest. */
static void list_removed(struct text_builder *out, const struct group *group, uint32_t index, struct text earlier)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->has_run && is_leaving(instance, &group->spec->pipelines.items[index]))
            add_removed(out, text_of(instance->pipeline_id));
    }
    for (struct text id; earlier.length > 0;) {
        (void)text_cut(earlier, ' ', &id, &earlier);
        add_removed(out, id);
    }
}

static void update_pipeline(const struct group *group, uint32_t index)
{
    OWNED(text_builder) removed = {0};
    const struct instance *known = find_history(group, index);
    uint64_t sharded_ms = known == NULL ? group->updated_at_ms : known->sharded_ms;
    list_removed(&removed, group, index, text_of(known == NULL ? NULL : known->removed_shards));
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (instance->pipeline != index) continue;
        instance->sharded_ms = sharded_ms;
        mem_replace(&instance->removed_shards, removed.length == 0 ? NULL : removed.data);
    }
}

/* A filter shard can have topics that its predecessors did not read, and so can a changed program. */
static bool expects_commits(const struct group *group, const struct instance *instance)
{
    if (instance->predecessors == NULL || instance->pipeline == UINT32_MAX ||
        (instance->sharded_ms != 0 && instance->shard != NULL))
        return false;
    const struct spec_pipeline *pipeline = &group->spec->pipelines.items[instance->pipeline];
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *old = group->instances.items[i];
        if (old->has_run && is_leaving(old, pipeline) && strcmp(instance_spec(old)->source, pipeline->source) == 0)
            return true;
    }
    return false;
}

void shard_history_update(struct change *change, const struct group *group)
{
    bool has_history = false;
    for (uint32_t i = 0; i < group->instances.count; i++) has_history |= group->instances.items[i]->sharded_ms != 0;
    for (uint32_t i = 0; i < group->spec->pipelines.count; i++) {
        const struct spec_pipeline *pipeline = &group->spec->pipelines.items[i];
        if (pipeline->partition_shards > 0 ||
            (pipeline->shards.count == 0 && !(has_history && find_history(group, i) != NULL)))
            continue;
        update_pipeline(group, i);
        group_mark_desired_changed(change, group);
    }
    for (uint32_t i = 0; i < group->instances.count; i++)
        group->instances.items[i]->expects_commits = expects_commits(group, group->instances.items[i]);
}
