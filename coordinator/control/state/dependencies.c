/* Queries on the dependencies that workers lack. apply/apply_dependencies.c maintains the records. */
#include "coordinator/control/state/dependencies.h"

#include <string.h>

#include "coordinator/control/state/sharing.h"

const struct missing_dependency *dependencies_missing(const struct instance *instance, const struct worker *worker)
{
    for (uint32_t i = 0; worker != NULL && i < instance->missing.count; i++) {
        const struct missing_dependency *record = &instance->missing.items[i];
        if (record->incarnation == worker->incarnation && text_is(text_of(record->worker), worker->id)) return record;
    }
    return NULL;
}

/* A member also depends on its carrier. */
static const struct missing_dependency *obstacle_on(const struct instance *pipeline, const struct worker *worker)
{
    const struct missing_dependency *own = dependencies_missing(pipeline, worker);
    return own != NULL ? own : dependencies_missing(instance_host(pipeline), worker);
}

uint32_t dependencies_count_blocked(const struct instance *host, const struct worker *worker)
{
    uint32_t count = 0;
    const struct instance *pipeline;
    for (uint32_t at = 0; (pipeline = sharing_next_pipeline(host, &at)) != NULL;)
        count += obstacle_on(pipeline, worker) != NULL;
    return count;
}

const struct missing_dependency *dependencies_standby_obstacle(const struct instance *instance)
{
    return obstacle_on(instance, instance_host(instance)->standby.worker);
}

const struct missing_dependency *dependencies_move_obstacle(const struct instance *host, const struct worker *worker)
{
    const struct missing_dependency *obstacle = dependencies_missing(host, worker);
    const struct instance *pipeline;
    for (uint32_t at = 0; obstacle == NULL && (pipeline = sharing_next_pipeline(host, &at)) != NULL;)
        if (dependencies_missing(pipeline, host->current.worker) == NULL)
            obstacle = dependencies_missing(pipeline, worker);
    return obstacle;
}

uint32_t dependencies_count_new_obstacles(const struct control *c)
{
    uint32_t count = 0;
    LIST_EACH (node, &c->missing_dependencies) {
        const struct instance *instance = container_of(node, struct instance, missing_node);
        const struct worker *primary = instance_host(instance)->current.worker;
        const struct worker *standby = instance_host(instance)->standby.worker;
        if (primary == NULL || dependencies_missing(instance, primary) != NULL) continue;
        count += dependencies_missing(instance, standby) != NULL && standby->joined_at_ms > primary->joined_at_ms;
    }
    return count;
}
