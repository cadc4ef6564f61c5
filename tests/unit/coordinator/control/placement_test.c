/* Tests the rules that choose a worker for a pipeline. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static const char *chosen(struct world *w, const char *spec_json, const char *stay, const char *avoid)
{
    struct spec *spec = world_spec(spec_json);
    struct placement p;
    placement_init(&p, w->control, w->wall_ms);
    struct placement_request request = {.pipeline = &spec->pipelines.items[0],
                                        .stay = control_worker(w->control, stay),
                                        .avoid = control_worker(w->control, avoid)};
    int at = placement_choose(&p, &request);
    const char *id = at < 0 ? "-" : p.candidates[at].worker->id;
    placement_free(&p);
    spec_free(spec);
    return id;
}

#define PLAIN "{'name':'x','pipelines':[{'name':'p','source':'s'}]}"
#define AFFINE "{'name':'x','pipelines':[{'name':'p','source':'s','worker_affinity':'w3'}]}"
#define ZONE_A "{'name':'x','pipelines':[{'name':'p','source':'s','worker_selector':{'zone':'a'}}]}"
#define ZONE_C "{'name':'x','pipelines':[{'name':'p','source':'s','worker_selector':{'zone':'c'}}]}"

TEST(placement_follows_its_rules_in_order)
{
    struct world w;
    world_init(&w);
    CHECK_STR(chosen(&w, PLAIN, NULL, NULL), "-");
    CHECK_INT(world_join_with(&w, "w2", 1, 2, 100, "zone", "b"), 0);
    CHECK_INT(world_join_with(&w, "w1", 1, 2, 100, "zone", "a"), 0);
    CHECK_INT(world_join_with(&w, "w3", 1, 8, 3, NULL, NULL), 0);
    CHECK_STR(chosen(&w, PLAIN, NULL, NULL), "w1"); /* All workers are idle, so the lowest id wins. */
    CHECK_INT(world_deploy(&w, 4), 0); /* w1 and w2 get one pipeline each. w3 has 8 cores and gets two. */
    CHECK_INT(control_worker(w.control, "w3")->assigned_count, 2);
    CHECK_STR(chosen(&w, PLAIN, NULL, NULL), "w3"); /* w3 has the fewest primaries per core (0.25 versus 0.5). */
    CHECK_STR(chosen(&w, PLAIN, "w2", NULL), "w2");
    CHECK_STR(chosen(&w, PLAIN, NULL, "w3"), "w1");
    CHECK_STR(chosen(&w, AFFINE, NULL, NULL), "w3");
    CHECK_STR(chosen(&w, ZONE_A, NULL, NULL), "w1");
    /* The selector overrides the preference for the current worker. */
    CHECK_STR(chosen(&w, ZONE_A, "w2", NULL), "w1");
    CHECK_STR(chosen(&w, ZONE_A, NULL, "w1"), "w1"); /* An avoided worker is chosen if no other worker is eligible. */
    CHECK_STR(chosen(&w, ZONE_C, NULL, NULL), "-");
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'q','source':'s'}]}", NULL), 0);
    CHECK_STR(chosen(&w, AFFINE, NULL, NULL), "w1"); /* The preferred worker, w3, is full. */
    CHECK_STR(chosen(&w, PLAIN, "w3", NULL), "w3"); /* Staying on the same worker needs no free capacity. */
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_STR(chosen(&w, AFFINE, NULL, NULL), "w2");
    CHECK_STR(chosen(&w, PLAIN, "w1", NULL), "w2");
    CHECK_INT(world_lose(&w, "w2"), 0);
    CHECK_STR(chosen(&w, PLAIN, NULL, NULL), "-");
    world_free(&w);
}

TEST(placement_obstacles_have_descriptions)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join_with(&w, "w1", 1, 2, 1, NULL, NULL), 0);
    struct spec *plain = world_spec(PLAIN), *zone = world_spec(ZONE_A);
    struct placement_candidate candidate = {.worker = control_worker(w.control, "w1")};
    CHECK_STR(placement_obstacle_text(placement_obstacle(&candidate, &plain->pipelines.items[0])), "");
    CHECK_STR(placement_obstacle_text(placement_obstacle(&candidate, &zone->pipelines.items[0])),
              "labels do not match");
    candidate.load = 1;
    CHECK_STR(placement_obstacle_text(placement_obstacle(&candidate, &plain->pipelines.items[0])), "full");
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_STR(placement_obstacle_text(placement_obstacle(&candidate, &plain->pipelines.items[0])), "draining");
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(placement_obstacle_text(placement_obstacle(&candidate, &plain->pipelines.items[0])), "unhealthy");
    spec_free(plain);
    spec_free(zone);
    world_free(&w);
}

TEST(a_failover_keeps_replicas_apart)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_join(&w, "w3", 1) == 0);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'s','replicas':2}]}", NULL), 0);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'a','source':'s'},{'name':'b','source':'s'}]}", NULL), 0);
    world_settle(&w);
    CHECK_STR(world_show(&w, "p#1"), "p#1 Running w2@1");
    CHECK_INT(control_worker(w.control, "w3")->assigned_count, 1);
    world_close(&w, "w2");
    CHECK_STR(world_plan(&w), "WORKER_LOST w2 closed p#1@2>w3 failover\n");
    world_free(&w);
}

TEST(recently_lost_worker_is_avoided_if_another_is_available)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_deploy(&w, 2) == 0);
    world_settle(&w);
    world_close(&w, "w1");
    world_run(&w);
    world_settle(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'q','source':'s'}]}", NULL), 0);
    CHECK_STR(group_instance(control_group(w.control, "h"), "q")->current.worker->id, "w2");
    world_advance(&w, PLACEMENT_STEADY_MS);
    CHECK_INT(world_put(&w, "{'name':'i','pipelines':[{'name':'q','source':'s'}]}", NULL), 0);
    CHECK_STR(group_instance(control_group(w.control, "i"), "q")->current.worker->id, "w1");
    world_free(&w);
}
