/* Matches the instances of a restored backup to the copies of their state (docs/internals/state-copies.md).
 *
 * The number of hash shards may have changed after the backup, which replaces all instances. The pipeline then takes
 * that number from the copy of replica 0. Each replica takes its pipeline id, and with it its broker session, from its
 * own copy. */
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "coordinator/control/state/instance_index.h"
#include "coordinator/control/apply/machine.h"

#define RESIZED "the replica count was changed after the backup, and is taken from the pipeline's state"

void restored_await_copies(struct change *change, struct instance *instance, const char *cluster_id)
{
    uint32_t workers = 0;
    MAP_EACH (entry, &change->c->workers) {
        const struct worker *worker = entry->value;
        if (worker->status == WORKER_DEAD) continue;
        (void)holders_add(instance, worker);
        workers++;
    }
    holders_forget_listings(instance);
    mem_replace(&instance->copies.restored_from, cluster_id);
    instance->copies.had_one_worker = workers == 1;
}

bool restored_adopt_id(struct change *change, struct instance *instance, const char *pipeline_id)
{
    if (instance->copies.restored_from == NULL || control_instance(change->c, pipeline_id) != NULL) return false;
    map_remove_cstr(&change->c->instances, instance->pipeline_id);
    mem_replace(&instance->pipeline_id, pipeline_id);
    map_put_cstr(&change->c->instances, pipeline_id, instance);
    holders_forget_listings(instance);
    /* The epochs and the state in the backup belong to the other id. */
    instance->copies.backup = (struct backup_copy){0};
    mem_free_at(&instance->copies.adopted.worker);
    instance->copies.generation = instance->copies.released_in_memory = instance->copies.released_on_disk = 0;
    return true;
}

static struct instance *add_replica(struct change *change, const struct instance *first, uint32_t replica)
{
    struct rng ids;
    char id[RNG_UUID_BYTES];
    rng_init(&ids, text_hash(change->index << 8 | replica, text_of(first->pipeline_id)));
    rng_uuid(&ids, id);
    struct instance *instance = instance_new(change, first->group, first->pipeline, replica, id);
    instance->last_epoch = first->last_epoch;
    instance->has_feed = instance->has_run = true;
    instance->copies.primary.epoch = 1;
    restored_await_copies(change, instance, first->copies.restored_from);
    return instance;
}

static void set_replicas_in_spec(struct group *group, uint32_t pipeline, uint32_t replicas)
{
    OWNED(text_builder) spec = {0};
    group->spec->pipelines.items[pipeline].replicas = replicas;
    spec_write(&spec, group->spec);
    for (uint32_t i = 0; i < group->versions.count; i++)
        if (group->versions.items[i].version == group->version)
            mem_replace(&group->versions.items[i].spec, text_builder_cstr(&spec));
}

static void resize(struct change *change, struct instance *first, uint32_t replicas)
{
    struct group *group = first->group;
    struct instance **items = mem_zalloc_array(group->instances.count + replicas, sizeof *items);
    uint32_t count = 0, before = instance_spec(first)->replicas;
    set_replicas_in_spec(group, first->pipeline, replicas);
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (instance->pipeline == first->pipeline && instance->replica >= replicas) {
            instance_remove(change, instance, RESIZED);
            continue;
        }
        items[count++] = instance;
        if (instance->pipeline != first->pipeline) continue;
        instance_rename(instance);
        instance->copies.backup = (struct backup_copy){0}; /* It has the keys of another number of replicas. */
        if (instance != first && instance->copies.restored_from != NULL)
            restored_await_copies(change, instance, first->copies.restored_from);
        if (instance->status != INSTANCE_QUARANTINED) instance_unplace(change, instance, INSTANCE_DEPLOYING, RESIZED);
        for (uint32_t added = before; instance->replica + 1 == before && added < replicas; added++)
            items[count++] = add_replica(change, first, added);
    }
    free(group->instances.items);
    group->instances.items = items;
    group->instances.count = count;
    for (uint32_t i = 0; i < count; i++) {
        OWNED(text_builder) name = {0};
        if (items[i]->pipeline == first->pipeline)
            mem_replace(&items[i]->shard, instance_shard_name(instance_spec(first), items[i]->replica, &name));
    }
    history_add(change, HISTORY_GROUP_UPDATED, SUBJECT_GROUP, group->name, RESIZED, "{}");
}

/* During a rollout, instances have their own copies of the program, so the spec alone does not set their count. */
static bool is_settled(const struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (group->instances.items[i]->program != NULL) return false;
    return group->rollout.state != ROLLOUT_ROLLING;
}

void restored_finish(struct change *change, struct instance *instance)
{
    if (instance->copies.restored_from == NULL) return;
    const struct holder *chosen = copies_holder(instance, instance->copies.primary.worker);
    uint32_t replicas = chosen == NULL || chosen->replicas > UINT8_MAX ? 0 : chosen->replicas;
    if (instance->replica == 0 && replicas != 0 && replicas != instance_spec(instance)->replicas &&
        is_settled(instance->group))
        resize(change, instance, replicas);
    mem_free_at(&instance->copies.restored_from);
    mem_free_at(&instance->copies.adopted.worker);
}
