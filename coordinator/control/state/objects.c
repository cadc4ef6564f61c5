/* Frees the objects of the replicated state, and maintains the derived data that restore also rebuilds. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/state/snapshot_fields.h"
#include "coordinator/control/state/state_internal.h"

struct history_event *history_append(struct control *c)
{
    if (c->history_count == c->history_capacity) {
        uint32_t capacity = c->history_capacity + c->history_capacity / 2 + 64;
        struct history_event *ring = mem_zalloc_array(capacity, sizeof *ring);
        for (uint32_t i = 0; i < c->history_count; i++) ring[i] = *control_history(c, i);
        free(c->history);
        c->history = ring;
        c->history_capacity = capacity;
        c->history_first = 0;
    }
    return &c->history[(c->history_first + c->history_count++) % c->history_capacity];
}

void instance_delete(struct instance *instance)
{
    fields_free(instance_fields(), instance);
    free(instance->name);
    program_copy_free(instance->program);
    program_copy_free(instance->current.program);
    program_copy_free(instance->sharing.program);
    free(instance);
}

void migration_free(struct migration *migration)
{
    fields_free(migration_fields(), migration);
    free(migration);
}

void worker_free(struct worker *worker)
{
    fields_free(worker_fields(), worker);
    free(worker);
}

void removed_worker_free(struct removed_worker *removed)
{
    fields_free(removed_worker_fields(), removed);
    free(removed);
}

void connector_free(struct connector *connector)
{
    connector_spec_free(&connector->spec);
    free(connector->probed_topic);
    free(connector);
}

void uses_free(struct text_list *connectors, uint32_t count)
{
    for (uint32_t i = 0; connectors != NULL && i < count; i++) text_list_free(&connectors[i]);
    free(connectors);
}

void group_free(struct group *group)
{
    if (group->spec != NULL) uses_free(group->connectors, group->spec->pipelines.count);
    spec_free(group->spec);
    free(group->instances.items);
    free(group->carriers.items);
    fields_free(group_fields(), group);
    free(group);
}

void control_free(struct control *c)
{
    if (c == NULL) return;
    MAP_EACH (entry, &c->instances) instance_delete(entry->value);
    MAP_EACH (entry, &c->groups) group_free(entry->value);
    MAP_EACH (entry, &c->workers) worker_free(entry->value);
    MAP_EACH (entry, &c->connectors) connector_free(entry->value);
    MAP_EACH (entry, &c->migrations) migration_free(entry->value);
    MAP_EACH (entry, &c->removed_workers) removed_worker_free(entry->value);
    for (uint32_t i = 0; i < c->history_count; i++)
        fields_free(history_event_fields(), &c->history[(c->history_first + i) % c->history_capacity]);
    struct map *maps[] = {&c->workers,   &c->connectors, &c->groups,         &c->groups_by_name,
                          &c->instances, &c->migrations, &c->removed_workers};
    for (size_t i = 0; i < ARRAY_COUNT(maps); i++) map_free(maps[i]);
    idempotency_free(c);
    for (uint32_t i = 0; i < c->members_count; i++) fields_free(member_fields(), &c->members[i]);
    fields_free(scaling_policy_fields(), &c->scaling);
    fields_free(control_fields(), c);
    free(c->history);
    free(c);
}

void instance_rename(struct instance *instance)
{
    struct text_builder name = {0};
    spec_instance_name(&name, instance_spec(instance), instance->replica);
    free(instance->name);
    instance->name = text_builder_take(&name);
}

void standby_update_wanted(struct control *c, struct instance *instance)
{
    struct standby *standby = &instance->standby;
    list_remove(&standby->wanted);
    if (instance_is_member(instance)) return;
    bool may_be_open = instance->status == INSTANCE_RUNNING || instance->status == INSTANCE_DEPLOYING;
    if (!instance_has_feed(instance) || !may_be_open || standby->is_in_sync) return;
    list_insert_before(standby->worker != NULL ? c->standbys_wanted.next : &c->standbys_wanted, &standby->wanted);
}
