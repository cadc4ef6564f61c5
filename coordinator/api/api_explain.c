/* A dry run of a deployment: where each pipeline would go, and why. Nothing is stored. */
#include <stdlib.h>

#include "common/base/clock.h"
#include "coordinator/api/api_common.h"

/* "unreached" of a candidate, and the same behind its reason. */
static void put_unreached(struct json_writer *w, const struct placement_candidate *candidate, const struct plan_use *use, struct text_builder *reason)
{
    char since[CLOCK_RFC3339_BYTES];
    json_field_array(w, "unreached");
    for (uint32_t i = 0; i < candidate->waits.count; i++) {
        const struct waiting *waiting = candidate->waits.items[i];
        if (!plan_use_has(use, waiting->connector)) continue;
        json_begin_object(w);
        json_field_cstr(w, "connector", waiting->connector);
        json_field_time(w, "since", waiting->since_ms);
        json_field_cstr(w, "error", waiting->error);
        json_end_object(w);
        clock_format_rfc3339((int64_t)waiting->since_ms, since);
        text_append_format(reason, "; connector %s unreachable from here since %s: %s", waiting->connector, since, waiting->error);
    }
    json_end_array(w);
}

/* ---- candidates ---- */
struct explaining {
    struct placement *placement;
    const struct spec_pipeline *pipeline;
    const struct plan_use *use;        /* of that pipeline */
    struct map existing;               /* instances of the group of that name */
    size_t shown_bytes;                /* candidates in the answer so far */
};

static void put_candidate(struct json_writer *w, const struct explaining *e, const struct placement_candidate *candidate)
{
    enum placement_obstacle obstacle = placement_obstacle(candidate, e->pipeline);
    bool is_eligible = obstacle == PLACEMENT_FREE;
    double score = placement_score(candidate);
    OWNED(text_builder) reason = { 0 };
    if (is_eligible) text_append_format(&reason, "%.2f pipelines per core", score);
    else text_append_cstr(&reason, placement_obstacle_text(obstacle));
    if (is_eligible && candidate->is_unsteady) text_append_cstr(&reason, "; it has just come back");
    json_begin_object(w);
    json_field_cstr(w, "worker_id", candidate->worker->id);
    json_field_bool(w, "eligible", is_eligible);
    json_put_key(w, "score");
    if (is_eligible) json_put_f64(w, score);
    else json_put_null(w);
    put_unreached(w, candidate, e->use, &reason);
    json_field_text(w, "reason", text_builder_view(&reason));
    json_end_object(w);
}

#define CANDIDATES_BYTES_MAX (4u << 20)  /* each worker for each instance would be gigabytes: behind this the lists are empty */

/* One instance; the candidates are shown as they were before it was placed. */
static bool put_instance(struct json_writer *w, struct explaining *e, uint32_t replica, uint32_t *placed, uint32_t *placed_count)
{
    struct placement *p = e->placement;
    const struct spec_pipeline *pipeline = e->pipeline;
    OWNED(text_builder) candidates = { 0 }, name = { 0 }, reason = { 0 };
    struct json_writer inner = json_writer_of(&candidates);
    json_begin_array(&inner);
    for (uint32_t i = 0; i < p->count; i++)
        if (e->shown_bytes + candidates.length < CANDIDATES_BYTES_MAX) put_candidate(&inner, e, &p->candidates[i]);
    json_end_array(&inner);
    e->shown_bytes += candidates.length;
    const struct worker *stay = placement_stay(p, pipeline, plan_find_existing(&e->existing, pipeline, replica));
    int chosen = placement_choose(p, &(struct placement_request){ .pipeline = pipeline, .use = *e->use, .stay = stay, .placed = placed,
                                                                  .placed_count = *placed_count, .reason = &reason });
    if (chosen >= 0) placed[(*placed_count)++] = (uint32_t)chosen;
    spec_instance_name(&name, pipeline, replica);
    json_begin_object(w);
    json_field_text(w, "pipeline_name", text_builder_view(&name));
    json_field_cstr(w, "worker_id", chosen < 0 ? "" : p->candidates[chosen].worker->id);
    json_field_text(w, "reason", text_builder_view(&reason));
    json_field_raw(w, "candidates", text_builder_view(&candidates));
    json_end_object(w);
    return chosen >= 0;
}

static void respond_plan(struct request *req, const struct spec *spec, const struct compiled *compiled)
{
    OWNED(placement) placement = { 0 };
    OWNED(text_builder) list = { 0 };
    struct json_writer w = json_writer_of(&list), *outer = request_json(req);
    struct explaining explaining = { .placement = &placement };
    bool is_feasible = true;
    placement_init(&placement, backend_control(req->backend), clock_wall_ms());
    plan_collect_existing(&explaining.existing, control_group(placement.control, spec->name));
    json_begin_array(&w);
    for (uint32_t i = 0; i < spec->pipelines.count; i++) {
        uint32_t placed[LIMIT_REPLICAS_MAX], placed_count = 0;
        explaining.pipeline = &spec->pipelines.items[i];
        explaining.use = &compiled->uses[i];
        for (uint32_t r = 0; r < spec->pipelines.items[i].replicas; r++)
            is_feasible = put_instance(&w, &explaining, r, placed, &placed_count) && is_feasible;
    }
    json_end_array(&w);
    map_free(&explaining.existing);
    json_begin_object(outer);
    json_field_bool(outer, "feasible", is_feasible);
    json_field_raw(outer, "placements", text_builder_view(&list));
    json_field_raw(outer, "diagnostics", compiled->diagnostics == NULL ? TEXT("[]") : text_of(compiled->diagnostics));
    json_end_object(outer);
    request_respond_json(req, 200);
}

void api_explain(struct request *req)
{
    struct spec *spec = api_read_spec(req, NULL);
    if (spec == NULL) return;
    OWNED(compiled) compiled = { 0 };
    struct compile_failure why;
    if (compile_group(&compiled, backend_control(req->backend), spec, &why) != 0) {
        api_fail_compile(req, &why);
    } else {
        respond_plan(req, spec, &compiled);
    }
    spec_free(spec);
}
