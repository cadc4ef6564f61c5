/* Derives what the nodes support from the versions that they have reported. */
#include "coordinator/control/state/formats.h"

#include "coordinator/control/state/copies.h"

uint32_t control_format(const struct control *c)
{
    return c->raised_format == 0 ? CONTROL_FORMAT_OLDEST : c->raised_format;
}

bool worker_supports_format(const struct worker *worker, uint32_t format)
{
    return version_formats(worker->version).control >= format;
}

uint32_t control_older_nodes(const struct control *c, uint32_t format, struct text_list *names)
{
    OWNED(text_builder) name = {0};
    uint32_t count = 0;
    if (control_format(c) >= format) return 0;
    for (uint32_t i = 0; i < c->members_count; i++) {
        const struct cluster_member *member = &c->members[i];
        /* A member has no version until it has started. */
        if (member->version != NULL && version_formats(member->version).control >= format) continue;
        count++;
        text_builder_clear(&name);
        text_append_format(&name, "coordinator %u", member->node_id);
        if (names != NULL) text_list_add(names, name.data);
    }
    MAP_EACH (entry, &c->workers) {
        const struct worker *worker = entry->value;
        if (worker->status == WORKER_DEAD || worker_supports_format(worker, format)) continue;
        count++;
        text_builder_clear(&name);
        text_append_format(&name, "worker %s", worker->id);
        if (names != NULL) text_list_add(names, name.data);
    }
    return count;
}

bool control_may_raise_format(const struct control *c)
{
    if (control_format(c) >= CONTROL_FORMAT || c->members_count == 0) return false;
    /* The pipelines may still run on older workers. A restored cluster has no record of them. */
    bool has_worker = false;
    MAP_EACH (entry, &c->workers) has_worker |= !worker_is_lost(entry->value);
    if (c->instances.count > 0 && !has_worker) return false;
    LIST_EACH (node, &c->attention)
        if (container_of(node, struct instance, attention)->copies.restored_from != NULL) return false;
    return control_older_nodes(c, CONTROL_FORMAT, NULL) == 0;
}

const struct worker *group_newest_source(const struct control *c, const struct group *group, const char *pipeline)
{
    const struct worker *newest = NULL;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (strcmp(instance_spec(instance)->name, pipeline) != 0) continue;
        const struct worker *source = copies_source(c, instance_host(instance));
        if (newest == NULL || !worker_reads_state_of(newest, source)) newest = source;
    }
    return newest;
}
