/* Abandons a change of shards or feeds whose successors do not start (docs/internals/adr/0014-changing-shards.md).
 *
 * This is the only change that the leader undoes. The sessions of the successors collect messages that the
 * predecessors process too, so every second of waiting adds duplicates. The leader proposes an ordinary update that
 * restores the one pipeline, and that update raises a condition. */
#include "common/base/mem.h"
#include "coordinator/control/plan/planner.h"
#include "coordinator/control/state/health.h"

static bool is_of(const struct instance *instance, const char *pipeline)
{
    return strcmp(instance_spec(instance)->name, pipeline) == 0;
}

/* Returns a predecessor that has kept processing for too long after a successor may have subscribed, or NULL. Nothing
 * is duplicated while the source is down or no successor has had a worker, so such a change waits. */
static const struct instance *overdue_predecessor(const struct planner *p, const struct instance *successor)
{
    const struct group *group = successor->group;
    uint64_t timeout_ms = p->in->policy->stuck_ms, subscribed_ms = UINT64_MAX;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *other = group->instances.items[i];
        if (!is_of(other, instance_spec(successor)->name)) continue;
        if (other->reshard == RESHARD_PREDECESSOR) return NULL;
        if (other->reshard == RESHARD_SUCCESSOR && other->last_epoch > 0 && other->rolled_at_ms < subscribed_ms)
            subscribed_ms = other->rolled_at_ms;
    }
    const struct instance *old;
    for (uint32_t at = 0; subscribed_ms != UINT64_MAX && (old = instance_next_predecessor(successor, &at)) != NULL;) {
        bool is_reading = old->roll == ROLL_LEAVING && (old->status == INSTANCE_RUNNING || instance_is_buffering(old));
        uint64_t since_ms = old->since_ms > subscribed_ms ? old->since_ms : subscribed_ms;
        if (is_reading && planner_is_past(p, since_ms + timeout_ms, 2 * timeout_ms)) return old;
    }
    return NULL;
}

/* Keeps empty strings, for which command_text would return NULL. */
static void copy_list(struct command *cmd, struct text_list *to, const struct text_list *from, uint32_t spare)
{
    to->items = command_items(cmd, from->count + spare, sizeof *to->items);
    for (uint32_t i = 0; i < from->count; i++)
        to->items[to->count++] = arena_strndup(&cmd->memory, from->items[i], strlen(from->items[i]));
}

/* Copies what the API derived from the programs. The outline of another program is not available. */
static void copy_derived(struct command *cmd, const struct group *group, uint32_t at, const struct spec_pipeline *old)
{
    struct command_group_put *put = &cmd->group_put;
    bool had_alarms = false;
    for (uint32_t i = 0; i < group->versions.count; i++) {
        const struct group_version *version = &group->versions.items[i];
        had_alarms |= text_list_has(&version->alarm_pipelines, old->name);
        if (version->version != group->version) continue;
        copy_list(cmd, &put->outlines, &version->outlines, 0);
        copy_list(cmd, &put->alarm_pipelines, &version->alarm_pipelines, 1);
    }
    if (strcmp(old->source, group->spec->pipelines.items[at].source) == 0) return;
    if (at < put->outlines.count) { /* The readers remain, because the workers match them with each output's topic. */
        char *outline = put->outlines.items[at], *readers = strchrnul(outline, '\t');
        memmove(outline, readers, strlen(readers) + 1);
    }
    if (had_alarms && !text_list_has(&put->alarm_pipelines, old->name))
        put->alarm_pipelines.items[put->alarm_pipelines.count++] = command_text(cmd, text_of(old->name));
}

static struct plan_use use_of(const struct text_list *connectors)
{
    return (struct plan_use){(const char *const *)connectors->items, connectors->count};
}

static void restore(struct planner *p, const struct instance *successor, const struct program_copy *old)
{
    const struct group *group = successor->group;
    uint32_t count = group->spec->pipelines.count, at = successor->pipeline, unplaced;
    struct spec spec = *group->spec; /* Borrows all strings. */
    struct spec_pipeline *pipelines = spec.pipelines.items = mem_zalloc_array(count, sizeof *pipelines);
    struct plan_use *uses = mem_zalloc_array(count, sizeof *uses);
    for (uint32_t i = 0; i < count; i++) {
        pipelines[i] = i == at ? old->pipeline : group->spec->pipelines.items[i];
        uses[i] = use_of(i == at ? &old->connectors : &group->connectors[i]);
    }
    pipelines[at].has_state_wait = instance_spec(successor)->has_state_wait;
    pipelines[at].state_wait_ms = instance_spec(successor)->state_wait_ms;
    pipelines[at].rule = instance_spec(successor)->rule;
    struct command *cmd = plan_group_put(p->in, &spec, uses, NULL, group, VERSION_UPDATE, &unplaced);
    const char *cause = health_placement_reason(successor);
    copy_derived(cmd, group, at, &old->pipeline);
    cmd->group_put.restored_pipeline = command_text(cmd, text_of(old->pipeline.name));
    cmd->group_put.restore_cause = command_text(cmd, text_of(cause != NULL ? cause : "it did not start in time"));
    command_list_add(p->out, cmd);
    free(uses);
    free(pipelines);
}

void plan_reshards(struct planner *p)
{
    LIST_EACH (node, &p->in->control->attention) {
        const struct instance *successor = container_of(node, struct instance, attention);
        if (!instance_awaits_predecessors(successor, UINT64_MAX) || successor->pipeline == UINT32_MAX) continue;
        const struct instance *old = overdue_predecessor(p, successor);
        if (old == NULL || group_is_being_deleted(successor->group)) continue;
        restore(p, successor, old->program);
        return; /* Another restore would need the next version of its group. */
    }
}
