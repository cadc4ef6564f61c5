/* Builds the commands for deployments, manual migrations, and changes to retention. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/control/state/instance_index.h"
#include "coordinator/control/plan/planner.h"

/* ---- Deploy and update ---- */

static char *serialize(struct command *cmd, const struct spec *spec,
                       void (*append)(struct text_builder *out, const struct spec *spec))
{
    struct text_builder text = {0};
    append(&text, spec);
    char *copy = command_text(cmd, text_builder_view(&text));
    text_builder_free(&text);
    return copy;
}

static void add_uses(struct command *cmd, const struct spec *spec, const struct plan_use *uses)
{
    struct command_group_put *put = &cmd->group_put;
    put->uses.items = command_items(cmd, spec->pipelines.count, sizeof *put->uses.items);
    for (uint32_t i = 0; i < spec->pipelines.count; i++) {
        if (uses == NULL || uses[i].count == 0) continue;
        struct command_use *use = &put->uses.items[put->uses.count++];
        use->pipeline = command_text(cmd, text_of(spec->pipelines.items[i].name));
        use->connectors.items = command_items(cmd, uses[i].count, sizeof(char *));
        use->connectors.count = uses[i].count;
        for (uint32_t k = 0; k < uses[i].count; k++)
            use->connectors.items[k] = command_text(cmd, text_of(uses[i].connectors[k]));
    }
}

static bool place(struct planner *p, struct command *cmd, const struct spec_pipeline *pipeline, struct plan_use use,
                  uint32_t replica, const struct instance *existing, uint32_t *placed, uint32_t *placed_count)
{
    struct command_placement *out = &cmd->group_put.placements.items[cmd->group_put.placements.count++];
    char id[RNG_UUID_BYTES];
    if (existing == NULL) rng_uuid(p->in->ids, id);
    struct placement_request request = {.pipeline = pipeline,
                                        .updated = existing,
                                        .use = use,
                                        .stay = placement_stay(&p->placement, pipeline, existing),
                                        .placed = placed,
                                        .placed_count = *placed_count};
    int at = placement_choose(&p->placement, &request);
    *out = (struct command_placement){
        .pipeline = command_text(cmd, text_of(pipeline->name)),
        .replica = replica,
        .pipeline_id = command_text(cmd, text_of(existing == NULL ? id : existing->pipeline_id)),
    };
    if (at < 0) return false;
    placed[(*placed_count)++] = (uint32_t)at;
    out->worker_id = command_text(cmd, text_of(p->placement.candidates[at].worker->id));
    return true;
}

static uint32_t add_placements(struct planner *p, struct command *cmd, const struct spec *spec,
                               const struct plan_use *uses, const struct group *group)
{
    /* Sized dynamically because a stored spec may exceed the current limits. */
    uint32_t unplaced = 0, *placed = mem_zalloc_array(spec_instances(spec), sizeof *placed);
    struct map existing = {0};
    instance_index_build(&existing, group);
    cmd->group_put.placements.items = command_items(cmd, spec_instances(spec), sizeof *cmd->group_put.placements.items);
    for (uint32_t i = 0; i < spec->pipelines.count; i++) {
        const struct spec_pipeline *pipeline = &spec->pipelines.items[i];
        struct plan_use use = uses == NULL ? (struct plan_use){0} : uses[i];
        uint32_t placed_count = 0;
        for (uint32_t k = 0; k < spec_pipeline_instances(pipeline); k++)
            unplaced += !place(p, cmd, pipeline, use, instance_index_number(&existing, pipeline, k),
                               instance_index_find(&existing, pipeline, k), placed, &placed_count);
    }
    map_free(&existing);
    free(placed);
    return unplaced;
}

struct command *plan_group_put(const struct plan_input *in, const struct spec *spec, const struct plan_use *uses,
                               const char *diagnostics, const struct group *group, enum version_action action,
                               uint32_t *unplaced)
{
    struct planner p = {.in = in};
    struct command *cmd = command_new(COMMAND_GROUP_PUT, in->wall_ms, in->node);
    char id[RNG_UUID_BYTES];
    if (group == NULL) rng_uuid(in->ids, id);
    cmd->group_put.id = command_text(cmd, text_of(group == NULL ? id : group->id));
    cmd->group_put.version = group == NULL ? 1 : group->last_version + 1;
    cmd->group_put.action = action;
    cmd->group_put.groups_max = LIMIT_GROUPS_MAX;
    cmd->group_put.spec = serialize(cmd, spec, spec_write);
    cmd->group_put.reads = serialize(cmd, spec, spec_write_reads);
    cmd->group_put.diagnostics = command_text(cmd, text_of(diagnostics));
    add_uses(cmd, spec, uses);
    placement_init(&p.placement, in->control, in->wall_ms);
    *unplaced = add_placements(&p, cmd, spec, uses, group);
    placement_free(&p.placement);
    return cmd;
}

/* ---- Retention ---- */

struct command *plan_retention(const struct control *c, uint64_t wall_ms, uint32_t node)
{
    struct command_retention_set ours;
    bool is_same = true;
#define RETENTION(name, limit, initial, minimum) ours.name = (limit), is_same = is_same && c->retention.name == (limit);
#include "coordinator/control/state/retention.def"
    if (is_same) return NULL;
    struct command *cmd = command_new(COMMAND_RETENTION_SET, wall_ms, node);
    cmd->retention_set = ours;
    return cmd;
}

/* ---- Migrate ---- */

int plan_migrate(const struct plan_input *in, const struct instance *instance, const struct worker *target,
                 enum placement_obstacle *obstacle, struct command **out)
{
    *obstacle = PLACEMENT_FREE;
    instance = instance_host(instance);
    if (instance->target.worker != NULL) return ERR_BUSY;
    if (instance->current.worker == NULL) return ERR_NOT_FOUND;
    if (instance->current.worker == target) return ERR_EXISTS;
    struct placement_candidate candidate = {.worker = target,
                                            .load = worker_load(target),
                                            .standbys = target->standbys_count,
                                            .is_held_back = worker_is_flapping(target)};
    *obstacle = placement_obstacle(&candidate, instance_spec(instance));
    if (*obstacle == PLACEMENT_FREE && !worker_reads_state_of(target, copies_source(in->control, instance)))
        *obstacle = PLACEMENT_OLDER;
    if (*obstacle != PLACEMENT_FREE) return ERR_REFUSED;
    struct command_list list = {0};
    struct planner p = {.in = in, .out = &list};
    planner_move_to(&p, planner_moves(&p), instance, target, MOVE_MANUAL);
    planner_finish(&p);
    *out = list.items[0];
    free(list.items);
    return 0;
}
