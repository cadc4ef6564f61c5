/* Dry run of a deployment. Reports which pipelines would change, which worker each would run on, and why. Nothing is
 * stored. An edit that lacks the consent to discard state is refused with the same list of losses. */
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/vpl/syntax/secrets.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/compile/zone_rules.h"
#include "coordinator/api/routes/group_compile.h"
#include "coordinator/api/routes/explain.h"
#include "coordinator/api/routes/groups.h"
#include "coordinator/control/state/instance_index.h"

/* Writes the "unreachable_connectors" field, which lists the connectors that the candidate worker cannot reach. Also
 * appends them to `reason`. */
static void put_unreachable(struct json_writer *w, const struct placement_candidate *candidate,
                            const struct plan_use *use, struct text_builder *reason)
{
    char since[CLOCK_RFC3339_BYTES];
    json_field_array(w, "unreachable_connectors");
    for (uint32_t i = 0; i < candidate->waits.count; i++) {
        const struct waiting *waiting = candidate->waits.items[i];
        if (!plan_use_has(use, waiting->connector)) continue;
        json_begin_object(w);
        json_field_cstr(w, "connector", waiting->connector);
        json_field_time(w, "since", waiting->since_ms);
        json_field_cstr(w, "error", waiting->error);
        json_end_object(w);
        clock_format_rfc3339((int64_t)waiting->since_ms, since);
        text_append_format(reason, "; connector %s unreachable from this worker since %s: %s", waiting->connector,
                           since, waiting->error);
    }
    json_end_array(w);
}

/* ---- Candidate workers ---- */
struct explain_context {
    struct placement *placement;
    const struct spec_pipeline *pipeline;
    const struct plan_use *use; /* The connectors that the pipeline uses. */
    struct map existing; /* The group's current instances, if it is already deployed. */
    const char *first_worker; /* The worker chosen for replica 0, or NULL if no worker is eligible. */
    bool moves; /* At least one replica would leave its current worker. */
    size_t candidates_bytes; /* Size of the candidate lists written so far. */
};

static void put_candidate(struct json_writer *w, const struct explain_context *e,
                          const struct placement_candidate *candidate)
{
    enum placement_obstacle obstacle = placement_obstacle(candidate, e->pipeline);
    bool is_eligible = obstacle == PLACEMENT_FREE;
    double score = placement_score(candidate);
    OWNED(text_builder) reason = {0};
    if (is_eligible)
        text_append_format(&reason, "%.2f primaries per core", score);
    else
        text_append_cstr(&reason, placement_obstacle_text(obstacle));
    if (is_eligible && candidate->is_unsteady) text_append_cstr(&reason, "; recently reconnected");
    json_begin_object(w);
    json_field_cstr(w, "worker_id", candidate->worker->id);
    json_field_bool(w, "eligible", is_eligible);
    json_put_key(w, "score");
    if (is_eligible)
        json_put_f64(w, score);
    else
        json_put_null(w);
    put_unreachable(w, candidate, e->use, &reason);
    json_field_text(w, "reason", text_builder_view(&reason));
    json_end_object(w);
}

/* Further candidates are omitted beyond this size. Listing every worker for every instance could take gigabytes. */
#define CANDIDATES_BYTES_MAX (4u << 20)

/* Places one replica and writes the result, with the candidates as they were before the placement. Returns false if no
 * worker is eligible. */
static bool put_instance(struct json_writer *w, struct explain_context *e, uint32_t replica, uint32_t *placed,
                         uint32_t *placed_count)
{
    struct placement *p = e->placement;
    const struct spec_pipeline *pipeline = e->pipeline;
    OWNED(text_builder) candidates = {0}, name = {0}, reason = {0};
    struct json_writer inner = json_writer_of(&candidates);
    json_begin_array(&inner);
    for (uint32_t i = 0; i < p->count; i++)
        if (e->candidates_bytes + candidates.length < CANDIDATES_BYTES_MAX) put_candidate(&inner, e, &p->candidates[i]);
    json_end_array(&inner);
    e->candidates_bytes += candidates.length;
    const struct instance *existing = instance_index_find(&e->existing, pipeline, replica);
    const struct worker *stay = placement_stay(p, pipeline, existing),
                        *current_worker = existing == NULL ? NULL : existing->current.worker;
    int chosen = placement_choose(p, &(struct placement_request){.pipeline = pipeline,
                                                                 .updated = existing,
                                                                 .use = *e->use,
                                                                 .stay = stay,
                                                                 .placed = placed,
                                                                 .placed_count = *placed_count,
                                                                 .reason = &reason});
    if (chosen >= 0) placed[(*placed_count)++] = (uint32_t)chosen;
    e->moves |= current_worker != NULL && (chosen < 0 || p->candidates[chosen].worker != current_worker);
    if (replica == 0) e->first_worker = chosen < 0 ? NULL : p->candidates[chosen].worker->id;
    spec_instance_name(&name, pipeline, instance_index_number(&e->existing, pipeline, replica));
    json_begin_object(w);
    json_field_text(w, "pipeline_name", text_builder_view(&name));
    json_field_cstr(w, "worker_id", chosen < 0 ? "" : p->candidates[chosen].worker->id);
    json_field_text(w, "reason", text_builder_view(&reason));
    json_field_raw(w, "candidates", text_builder_view(&candidates));
    json_end_object(w);
    return chosen >= 0;
}

/* ---- Changes to pipelines ---- */
#define NO_LOSSES "[]"
#define LOSSES_OF_REMOVAL "[\"all state is discarded because the pipeline was removed\"]"

struct update {
    const struct group *group; /* NULL if the group is new. */
    const struct spec *spec;
    const struct compiled *compiled;
    bool is_same; /* The spec equals the stored spec, so a PUT would have no effect. */
};

struct effect { /* The effect of an update on the replicas of one pipeline. */
    bool restarts, has_state;
};

/* Predicts the effect with instance_must_update, which the rollout also uses. The stored connector list can be reused
 * here, because unchanged source code uses the same connectors. */
static struct effect effect_of(const struct update *u, const struct map *existing, uint32_t at,
                               const struct spec_pipeline *before)
{
    struct effect effect = {0};
    struct program_view next =
        program_view_in(u->group->spec, u->group->connectors, (uint32_t)(before - u->group->spec->pipelines.items));
    next.pipeline = &u->spec->pipelines.items[at];
    next.dead_letter_connector = u->spec->dead_letter_connector;
    next.dead_letter_topic = u->spec->dead_letter_topic;
    for (uint32_t replica = 0; replica < spec_pipeline_instances(before); replica++) {
        const struct instance *instance = instance_index_find(existing, before, replica);
        if (instance == NULL) continue;
        effect.restarts |= instance_must_update(instance, next);
        effect.restarts |= u->compiled->shard_changes[at] != SHARDS_KEPT;
        effect.has_state |= instance->has_state;
    }
    return effect;
}

static bool has_same_shards(const struct spec_pipeline *a, const struct spec_pipeline *b)
{
    if (a->shards.count != b->shards.count || a->partition_shards != b->partition_shards) return false;
    for (uint32_t i = 0; i < a->shards.count; i++)
        if (strcmp(a->shards.items[i], b->shards.items[i]) != 0) return false;
    return true;
}

/* Returns the value of the "change" field, or NULL if the pipeline is unchanged. */
static const char *change_of(const struct update *u, uint32_t at, const struct spec_pipeline *before)
{
    static const struct text_list none;
    if (before == NULL) return "new";
    const struct spec *old = u->group->spec, *new = u->spec;
    if (strcmp(before->source, new->pipelines.items[at].source) != 0) return "program";
    if (!has_same_shards(before, &new->pipelines.items[at]) ||
        !text_equal(text_of(before->feed_name), text_of(new->pipelines.items[at].feed_name)))
        return "settings";
    struct program_view a = {before, &none, old->dead_letter_connector, old->dead_letter_topic, NULL, 0, false};
    struct program_view b = {
        &new->pipelines.items[at], &none, new->dead_letter_connector, new->dead_letter_topic, NULL, 0, false};
    return !program_views_equal(a, b) ? "settings" : NULL;
}

static void put_change(struct json_writer *w, const struct update *u, const struct explain_context *e, uint32_t at)
{
    const struct spec_pipeline *before =
        u->group == NULL ? NULL : spec_pipeline_find(u->group->spec, text_of(e->pipeline->name));
    struct effect effect = before == NULL || u->is_same ? (struct effect){0} : effect_of(u, &e->existing, at, before);
    const char *change = change_of(u, at, before);
    json_begin_object(w);
    json_field_cstr(w, "name", e->pipeline->name);
    json_field_cstr(w, "change", change);
    if (change != NULL || effect.restarts) {
        json_field_bool(w, "restarts", effect.restarts);
        json_field_bool(w, "moves", e->moves);
        json_field_bool(w, "has_state", effect.has_state);
        bool has_losses = strcmp(u->compiled->state_losses[at], NO_LOSSES) != 0;
        json_field_bool(w, "keeps_state", !has_losses);
        if (effect.has_state || has_losses) json_field_raw(w, "state_losses", text_of(u->compiled->state_losses[at]));
        json_field_bool(w, "may_duplicate", compile_may_duplicate(u->compiled->shard_changes[at]));
        json_field_cstr(w, "worker_id", e->first_worker);
    }
    json_end_object(w);
}

static void put_removed(struct json_writer *w, const struct update *u)
{
    for (uint32_t i = 0; u->group != NULL && i < u->group->spec->pipelines.count; i++) {
        const char *name = u->group->spec->pipelines.items[i].name;
        if (spec_pipeline_find(u->spec, text_of(name)) != NULL) continue;
        json_begin_object(w);
        json_field_cstr(w, "name", name);
        json_field_cstr(w, "change", "gone");
        if (compile_has_state(u->group, i)) json_field_raw(w, "state_losses", TEXT(LOSSES_OF_REMOVAL));
        json_end_object(w);
    }
}

bool api_check_state_losses(struct request *req, const struct group *group, const struct spec *next,
                            const char *const *state_losses)
{
    OWNED(text_builder) extra = {0}, names = {0};
    struct json_writer w = json_writer_of(&extra);
    bool is_allowed;
    if (!api_query_bool(req, "allow_state_reset", &is_allowed)) return false;
    if (is_allowed || group == NULL || req->method == HTTP_DELETE) return true;
    text_append_cstr(&extra, ",\"requires\":\"allow_state_reset\",\"pipelines\":");
    json_begin_array(&w);
    for (uint32_t i = 0; i < group->spec->pipelines.count; i++) {
        const char *name = group->spec->pipelines.items[i].name;
        const struct spec_pipeline *kept = spec_pipeline_find(next, text_of(name));
        const char *losses = kept != NULL                  ? state_losses[kept - next->pipelines.items]
                             : compile_has_state(group, i) ? LOSSES_OF_REMOVAL
                                                           : NO_LOSSES;
        if (strcmp(losses, NO_LOSSES) == 0) continue;
        text_append_format(&names, "%s'%s'", names.length == 0 ? "" : ", ", name);
        json_begin_object(&w);
        json_field_cstr(&w, "name", name);
        if (kept == NULL) json_field_cstr(&w, "change", "gone");
        json_field_raw(&w, "state_losses", text_of(losses));
        json_end_object(&w);
    }
    json_end_array(&w);
    if (names.length > 0)
        request_fail_extra(req, 409, "confirmation_required", text_builder_cstr(&extra),
                           "The edit discards state of %s in group '%s'. Accept that with allow_state_reset=true "
                           "(--allow-state-reset in a current CLI)",
                           text_builder_cstr(&names), group->name);
    return names.length == 0;
}

/* ---- Response ---- */
/* Writes the fields "pipelines", "feasible" and "placements". */
static void put_plan(struct json_writer *outer, const struct control *control, const struct update *u)
{
    OWNED(placement) placement = {0};
    OWNED(text_builder) list = {0};
    struct json_writer w = json_writer_of(&list);
    struct explain_context explain_context = {.placement = &placement};
    bool is_feasible = true;
    placement_init(&placement, control, clock_wall_ms());
    instance_index_build(&explain_context.existing, u->group);
    json_begin_array(&w);
    json_field_array(outer, "pipelines");
    for (uint32_t i = 0; i < u->spec->pipelines.count; i++) {
        uint32_t placed[LIMIT_REPLICAS_MAX], placed_count = 0;
        explain_context.pipeline = &u->spec->pipelines.items[i];
        explain_context.use = &u->compiled->uses[i];
        explain_context.moves = false;
        for (uint32_t r = 0; r < spec_pipeline_instances(explain_context.pipeline); r++)
            is_feasible = put_instance(&w, &explain_context, r, placed, &placed_count) && is_feasible;
        put_change(outer, u, &explain_context, i);
    }
    put_removed(outer, u);
    json_end_array(outer);
    json_end_array(&w);
    map_free(&explain_context.existing);
    json_field_bool(outer, "feasible", is_feasible);
    json_field_raw(outer, "placements", text_builder_view(&list));
}

void api_respond_dry_run(struct request *req, struct spec *spec, const struct group *group)
{
    OWNED(compiled) compiled = {0};
    struct compile_failure why;
    if (compile_group(&compiled, backend_control(req->backend), spec, &why) != 0) {
        api_fail_compile(req, &why);
        return;
    }
    for (uint32_t i = 0; i < spec->pipelines.count; i++)
        zone_rules_attach(&spec->pipelines.items[i], compiled.zones[i]);
    struct update update = {
        .group = group, .spec = spec, .compiled = &compiled, .is_same = group != NULL && spec_equal(group->spec, spec)};
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_u64(w, "version", group == NULL ? 1 : update.is_same ? group->version : group->last_version + 1);
    json_field_bool(w, "changes", !update.is_same);
    json_field_bool(w, "compares_passwords", req->role >= API_ROLE_OPERATOR);
    put_plan(w, backend_control(req->backend), &update);
    json_field_raw(w, "diagnostics", compiled.diagnostics == NULL ? TEXT("[]") : text_of(compiled.diagnostics));
    json_end_object(w);
    request_respond_json(req, 200);
}

/* Prevents a viewer from guessing passwords with dry runs. A program that differs from the stored program only in its
 * passwords is treated as unchanged. Any other program gets placeholders instead of the stored passwords. */
static void neutralize_secrets(struct spec *spec, const struct group *group)
{
    for (uint32_t i = 0; group != NULL && i < spec->pipelines.count; i++) {
        struct spec_pipeline *pipeline = &spec->pipelines.items[i];
        const struct spec_pipeline *stored = spec_pipeline_find(group->spec, text_of(pipeline->name));
        OWNED(text_builder) sent = {0}, masked = {0}, with_placeholders = {0};
        if (stored == NULL) continue;
        vpl_append_masked(&sent, text_of(pipeline->source));
        vpl_append_masked(&masked, text_of(stored->source));
        vpl_append_dummy_secrets(&with_placeholders, text_of(pipeline->source), text_of(stored->source));
        mem_replace(&pipeline->source, text_equal(text_builder_view(&sent), text_builder_view(&masked))
                                           ? stored->source
                                           : text_builder_cstr(&with_placeholders));
    }
}

void api_explain(struct request *req)
{
    struct spec *spec = api_read_spec(req, req->body, NULL);
    if (spec == NULL) return;
    const struct group *group = control_group(backend_control(req->backend), spec->name);
    if (req->role < API_ROLE_OPERATOR)
        neutralize_secrets(spec, group);
    else
        api_restore_secrets(spec, group);
    api_inherit_shards(spec, group);
    api_inherit_rules(spec, group, false);
    api_respond_dry_run(req, spec, group);
    spec_free(spec);
}
