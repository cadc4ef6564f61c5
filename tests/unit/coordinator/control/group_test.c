/* Tests creating, updating and deleting pipeline groups and connectors. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define TWO "{'name':'g','pipelines':[{'name':'p0','source':'a'},{'name':'p1','source':'b'}]}"

static struct group *group(struct world *w)
{
    return control_group(w->control, "g");
}

static void start(struct world *w)
{
    world_init(w);
    INVARIANT(world_join(w, "w1", 1) == 0 && world_join(w, "w2", 1) == 0 && world_connector(w, "mq", "b1") == 0);
}

TEST(new_group_is_created_and_placed_in_one_log_entry)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w, TWO, "mq"), 0);
    CHECK_STR(world_events(&w), "group_created placement_assigned placement_assigned");
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1");
    CHECK_STR(world_show(&w, "p1"), "p1 Deploying w2@1");
    CHECK_STR(group_status_name(group_status(group(&w))), "deploying");
    CHECK_INT(group(&w)->version, 1);
    world_settle(&w);
    CHECK_STR(group_status_name(group_status(group(&w))), "running");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_FAILED), 0);
    CHECK_STR(group_status_name(group_status(group(&w))), "partially_running");
    CHECK_INT(world_report(&w, "w2", "g", "p1", 1, RUN_FAILED), 0);
    CHECK_STR(group_status_name(group_status(group(&w))), "failed");
    world_free(&w);
}

TEST(unplaced_group_is_placed_when_a_worker_joins)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_put(&w, TWO, NULL), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying -@0");
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@1>w1 retry p1@1>w1 retry\n");
    world_run(&w);
    world_settle(&w);
    CHECK_STR(group_status_name(group_status(group(&w))), "running");
    world_free(&w);
}

TEST(update_restarts_only_changed_pipelines)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w, TWO, "mq"), 0);
    world_settle(&w);
    char id[40];
    snprintf(id, sizeof id, "%s", world_instance(&w, "p1")->pipeline_id);
    CHECK_INT(world_put(&w,
                        "{'name':'g','pipelines':[{'name':'p2','source':'c'},{'name':'p1','source':'b2'},{'name':'p0','"
                        "source':'a'}]}",
                        "mq"),
              0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_STR(world_show(&w, "p1"), "p1 Running w2@1");
    CHECK_STR(world_show(&w, "p2"), "p2 Deploying w1@1");
    CHECK_STR(world_instance(&w, "p1")->pipeline_id, id);
    CHECK_STR(instance_spec(world_instance(&w, "p0"))->source, "a");
    CHECK_INT(group(&w)->version, 2);
    CHECK_INT(group(&w)->rollout.total, 2);
    CHECK_STR(rollout_state_name(group(&w)->rollout.state), "rolling");
    world_settle(&w);
    CHECK_STR(world_show(&w, "p1"), "p1 Deploying w2@2");
    world_settle(&w);
    CHECK_STR(rollout_state_name(group(&w)->rollout.state), "done");
    CHECK_INT(world_put(&w, TWO, "mq"), 0);
    world_settle(&w);
    CHECK(world_instance(&w, "p2") == NULL);
    CHECK_INT(w.control->instances.count, 2);
    CHECK_INT(control_worker(w.control, "w1")->assigned_count + control_worker(w.control, "w2")->assigned_count, 2);
    world_free(&w);
}

TEST(route_change_restarts_no_pipelines_and_dead_letter_change_restarts_all)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w, TWO, "mq"), 0);
    world_settle(&w);
    CHECK_INT(world_put(&w,
                        "{'name':'g','pipelines':[{'name':'p0','source':'a'},{'name':'p1','source':'b'}],"
                        "'routes':[{'from_pipeline':'_external','to_pipeline':'p1','event_types':['A*']}]}",
                        "mq"),
              0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_STR(rollout_state_name(group(&w)->rollout.state), "done");
    CHECK_INT(world_put(&w,
                        "{'name':'g','pipelines':[{'name':'p0','source':'a'},{'name':'p1','source':'b'}],"
                        "'dead_letter':{'connector':'mq','topic':'dead'}}",
                        "mq"),
              0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@2");
    CHECK_STR(world_show(&w, "p1"), "p1 Running w2@1");
    world_settle(&w);
    CHECK_STR(world_show(&w, "p1"), "p1 Deploying w2@2");
    world_free(&w);
}

TEST(replicas_are_spread_across_workers_and_drained_on_scale_down)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'a','replicas':3}]}", NULL), 0);
    CHECK_STR(world_show(&w, "p#0"), "p#0 Deploying w1@1");
    CHECK_STR(world_show(&w, "p#1"), "p#1 Deploying w2@1");
    world_settle(&w);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'a'}]}", NULL), 0);
    CHECK_STR(world_show(&w, "p#2"), "p#2 Deploying w1@2"); /* The new assignment has no subscription. */
    world_settle(&w);
    CHECK_STR(world_show(&w, "p#1"), "p#1 Deploying w2@2");
    world_settle(&w);
    CHECK_STR(world_show(&w, "p"), "p Deploying w1@2");
    CHECK_INT(w.control->instances.count, 3);
    world_settle(&w);
    /* The removed replicas are draining their broker sessions. */
    CHECK_STR(world_show(&w, "p#1"), "p#1 Running w2@2");
    CHECK_INT(world_report(&w, "w2", "g", "p#1", 2, RUN_DRAINED), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p#2", 2, RUN_DRAINED), 0);
    CHECK_INT(w.control->instances.count, 1);
    world_free(&w);
}

static const char *put_affine(struct world *w, const char *source, const char *worker)
{
    char spec[128];
    snprintf(spec, sizeof spec, "{'name':'g','pipelines':[{'name':'p0','source':'%s','worker_affinity':'%s'}]}", source,
             worker);
    INVARIANT(world_put(w, spec, NULL) == 0);
    world_settle(w);
    return world_show(w, "p0");
}

TEST(affinity_change_moves_the_pipeline_if_the_worker_is_eligible)
{
    struct world w;
    start(&w);
    CHECK_STR(put_affine(&w, "a", "w1"), "p0 Running w1@1");
    CHECK_STR(put_affine(&w, "a", "w2"), "p0 Running w2@2");
    CHECK_STR(put_affine(&w, "a", "w3"), "p0 Running w2@3"); /* w3 has not joined yet. */
    CHECK_INT(world_join(&w, "w3", 1), 0);
    /* Changing only the program does not move the pipeline. */
    CHECK_STR(put_affine(&w, "b", "w3"), "p0 Running w2@4");
    world_free(&w);
}

TEST(selector_change_moves_the_pipeline_to_a_matching_worker)
{
    struct world w;
    start(&w);
    CHECK_INT(world_join_with(&w, "w3", 1, 4, 100, "zone", "a"), 0);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'a','worker_affinity':'w1'}]}", NULL), 0);
    world_settle(&w);
    CHECK_INT(
        world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'a','worker_selector':{'zone':'a'}}]}", NULL), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@2");
    CHECK(!instance_must_reach(world_instance(&w, "p0")));
    CHECK_INT(w.control->migrations_open, 0);
    world_settle(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w3@2");
    CHECK_INT(
        world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'a','worker_selector':{'zone':'b'}}]}", NULL), 0);
    /* No worker is in zone b, so the previous version keeps running. */
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w3@2");
    world_settle(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w3@2");
    CHECK(instance_is_running(world_instance(&w, "p0")));
    CHECK(strstr(instance_error(world_instance(&w, "p0")), "no ready worker has free capacity and matching labels") !=
          NULL);
    world_advance(&w, 3600000);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_join_with(&w, "w4", 1, 4, 100, "zone", "b"), 0);
    world_run(&w);
    world_settle(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w4@3");
    world_free(&w);
}

TEST(reconnected_worker_does_not_resume_an_outdated_program)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_put(&w, TWO, NULL) == 0);
    world_settle(&w);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'new'},{'name':'p1','source':'b'}]}", NULL),
              0);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed w1@1");
    CHECK_STR(world_show(&w, "p1"), "p1 Deploying w1@1");
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w1 retry\n");
    world_free(&w);
}

TEST(large_versions_are_evicted_early_but_the_previous_one_stays)
{
    struct world w;
    OWNED(text_builder) spec = {0};
    start(&w);
    for (uint32_t i = 1; i <= 12; i++) {
        w.control->retention.versions_bytes = i == 12 ? 1 : 500000;
        text_builder_clear(&spec);
        text_append_format(&spec, "{'name':'g','pipelines':[{'name':'p','source':'%0*u'}]}", 60000, i);
        CHECK_INT(world_put(&w, spec.data, NULL), 0);
        world_settle(&w);
        CHECK_INT(group(&w)->versions.count, i == 12 ? 2 : i < 8 ? i : 8);
    }
    world_free(&w);
}

TEST(versions_are_kept_up_to_the_limit_and_the_last_one_is_active)
{
    struct world w;
    start(&w);
    for (uint32_t i = 1; i <= LIMIT_VERSIONS_PER_GROUP_MAX + 1; i++) {
        char spec[128];
        snprintf(spec, sizeof spec, "{'name':'g','pipelines':[{'name':'p','source':'v%u'}]}", i);
        CHECK_INT(world_put(&w, spec, NULL), 0);
        world_settle(&w);
        CHECK_INT(group(&w)->versions.count, i < LIMIT_VERSIONS_PER_GROUP_MAX ? i : LIMIT_VERSIONS_PER_GROUP_MAX);
    }
    CHECK_INT(group(&w)->versions.items[0].version, 2);
    CHECK_STR(version_state_name(group(&w)->versions.items[0].state), "superseded");
    CHECK_INT(group(&w)->versions.items[19].version, 21);
    CHECK_STR(version_state_name(group(&w)->versions.items[19].state), "active");
    CHECK(strstr(group(&w)->versions.items[19].spec, "\"v21\"") != NULL);
    world_free(&w);
}

/* ---- Rejected commands ---- */

static struct command *put_of(struct world *w, const char *spec_json, const struct group *existing)
{
    struct spec *spec = world_spec(spec_json);
    struct plan_input in = {
        .control = w->control, .policy = &w->policy, .wall_ms = w->wall_ms, .node = 1, .ids = &w->ids};
    uint32_t unplaced;
    struct command *cmd = plan_group_put(&in, spec, NULL, NULL, existing, VERSION_CREATE, &unplaced);
    spec_free(spec);
    return cmd;
}

TEST(invalid_group_put_is_rejected_without_side_effects)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w, TWO, "mq"), 0);
    uint64_t instances = w.control->instances.count;
    CHECK_INT(world_apply(&w, put_of(&w, TWO, NULL)), ERR_EXISTS);
    struct command *stale = put_of(&w, TWO, group(&w));
    stale->group_put.version = 3;
    CHECK_INT(world_apply(&w, stale), ERR_STALE);
    struct command *unknown = put_of(&w, TWO, group(&w));
    unknown->group_put.id = command_text(unknown, TEXT("absent"));
    CHECK_INT(world_apply(&w, unknown), ERR_NOT_FOUND);
    struct command *renamed = put_of(&w, "{'name':'h','pipelines':[{'name':'p0','source':'a'}]}", group(&w));
    CHECK_INT(world_apply(&w, renamed), ERR_INVALID);
    struct command *few =
        put_of(&w, "{'name':'h','pipelines':[{'name':'p0','source':'a'},{'name':'p1','source':'a'}]}", NULL);
    few->group_put.placements.count = 1;
    CHECK_INT(world_apply(&w, few), ERR_INVALID);
    struct command *swapped =
        put_of(&w, "{'name':'h','pipelines':[{'name':'p0','source':'a'},{'name':'p1','source':'a'}]}", NULL);
    swapped->group_put.placements.items[0].pipeline = swapped->group_put.placements.items[1].pipeline;
    CHECK_INT(world_apply(&w, swapped), ERR_INVALID);
    struct command *twice =
        put_of(&w, "{'name':'h','pipelines':[{'name':'p0','source':'a'},{'name':'p1','source':'a'}]}", NULL);
    twice->group_put.placements.items[0].pipeline_id = twice->group_put.placements.items[1].pipeline_id;
    CHECK_INT(world_apply(&w, twice), ERR_INVALID);
    struct command *taken = put_of(&w, "{'name':'h','pipelines':[{'name':'p0','source':'a'}]}", NULL);
    taken->group_put.placements.items[0].pipeline_id =
        command_text(taken, text_of(world_instance(&w, "p0")->pipeline_id));
    CHECK_INT(world_apply(&w, taken), ERR_INVALID);
    struct command *broken = put_of(&w, TWO, group(&w));
    broken->group_put.spec = command_text(broken, TEXT("{\"name\":\"g\"}"));
    CHECK_INT(world_apply(&w, broken), ERR_INVALID);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'p0','source':'a'}]}", "nowhere"), ERR_CONFLICT);
    CHECK_INT(
        world_put(&w,
                  "{'name':'h','pipelines':[{'name':'p0','source':'a'}],'dead_letter':{'connector':'no','topic':'t'}}",
                  NULL),
        ERR_CONFLICT);
    CHECK_INT(w.control->instances.count, instances);
    CHECK_INT(w.control->groups.count, 1);
    world_free(&w);
}

TEST(deleting_a_group_removes_its_instances_and_ends_their_migrations)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w, TWO, "mq"), 0);
    world_settle(&w);
    world_close(&w, "w1");
    world_run(&w);
    CHECK_INT(w.control->migrations_open, 1);
    struct command *cmd = world_command(&w, COMMAND_GROUP_DELETED);
    cmd->group_deleted = (struct command_group_deleted){.id = command_text(cmd, text_of(group(&w)->id)), .version = 2};
    CHECK_INT(world_apply(&w, cmd), ERR_STALE);
    cmd = world_command(&w, COMMAND_GROUP_DELETED);
    cmd->group_deleted = (struct command_group_deleted){.id = command_text(cmd, text_of(group(&w)->id)), .version = 1};
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK_STR(world_events(&w), "group_deleted migration_failed worker_unhealthy");
    CHECK(group(&w) == NULL);
    CHECK_INT(w.control->instances.count, 0);
    CHECK_INT(w.control->migrations_open, 0);
    CHECK_INT(control_worker(w.control, "w2")->desired_index, w.index);
    CHECK_INT(control_worker(w.control, "w2")->assigned_count + control_worker(w.control, "w2")->incoming_count, 0);
    world_free(&w);
}

TEST(the_number_of_groups_is_limited)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join_with(&w, "w1", 1, 4, LIMIT_GROUPS_MAX, NULL, NULL), 0);
    for (uint32_t i = 0; i < LIMIT_GROUPS_MAX; i++) {
        char spec[128];
        snprintf(spec, sizeof spec, "{'name':'g%u','pipelines':[{'name':'p','source':'s'}]}", i);
        CHECK_INT(world_put(&w, spec, NULL), 0);
        if (i % 100 == 99) world_settle(&w);
    }
    CHECK_INT(world_put(&w, "{'name':'more','pipelines':[{'name':'p','source':'s'}]}", NULL), ERR_FULL);
    CHECK_INT(world_put(&w, "{'name':'g7','pipelines':[{'name':'p','source':'s2'}]}", NULL), 0);
    world_free(&w);
}

/* ---- Connectors ---- */

TEST(connector_put_restarts_its_pipelines_only_if_the_settings_changed)
{
    struct world w;
    start(&w);
    CHECK_INT(world_connector(&w, "other", "b9"), 0);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'a'}]}", "mq"), 0);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'q','source':'a'}]}", "other"), 0);
    world_settle(&w);
    CHECK_INT(world_connector(&w, "mq", "b1"), 0);
    CHECK_STR(world_events(&w), "");
    CHECK_INT(world_connector(&w, "mq", "b2"), 0);
    CHECK_STR(world_events(&w), "connector_updated placement_assigned");
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@2");
    CHECK_INT(group_instance(control_group(w.control, "h"), "q")->current.epoch, 1);
    const struct connector_spec *used[2];
    CHECK_INT(program_connectors(w.control, instance_program(world_instance(&w, "p0")), used, 2), 1);
    CHECK_STR(label_get(&used[0]->params, "host"), "b2");
    world_free(&w);
}

TEST(a_connector_in_use_cannot_be_deleted)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w, TWO, "mq"), 0);
    struct command *cmd = world_command(&w, COMMAND_CONNECTOR_DELETED);
    cmd->connector_deleted.name = command_text(cmd, TEXT("mq"));
    CHECK_INT(world_apply(&w, cmd), ERR_BUSY);
    cmd = world_command(&w, COMMAND_CONNECTOR_DELETED);
    cmd->connector_deleted.name = command_text(cmd, TEXT("nope"));
    CHECK_INT(world_apply(&w, cmd), ERR_NOT_FOUND);
    CHECK_INT(world_put(&w, TWO, NULL), 0);
    cmd = world_command(&w, COMMAND_CONNECTOR_DELETED);
    cmd->connector_deleted.name = command_text(cmd, TEXT("mq"));
    CHECK_INT(world_apply(&w, cmd), ERR_BUSY); /* The previous version still runs with the connector. */
    world_settle(&w);
    world_settle(&w);
    cmd = world_command(&w, COMMAND_CONNECTOR_DELETED);
    cmd->connector_deleted.name = command_text(cmd, TEXT("mq"));
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK(control_connector(w.control, "mq") == NULL);
    world_free(&w);
}

TEST(creating_an_existing_connector_with_different_settings_fails)
{
    struct world w;
    start(&w);
    struct command *cmd = world_command(&w, COMMAND_CONNECTOR_PUT);
    cmd->connector_put.name = command_text(cmd, TEXT("mq"));
    cmd->connector_put.connector_type = command_text(cmd, TEXT("console"));
    CHECK_INT(world_apply(&w, cmd), ERR_EXISTS);
    CHECK_STR(control_connector(w.control, "mq")->spec.type, "mqtt");
    cmd = world_command(&w, COMMAND_CONNECTOR_PUT);
    CHECK_INT(world_apply(&w, cmd), ERR_INVALID);
    world_free(&w);
}

TEST(in_flight_update_does_not_recreate_a_deleted_connector)
{
    struct world w;
    world_init(&w);
    struct command *cmd = world_command(&w, COMMAND_CONNECTOR_PUT);
    cmd->connector_put.name = command_text(cmd, TEXT("mq"));
    cmd->connector_put.connector_type = command_text(cmd, TEXT("console"));
    cmd->connector_put.may_exist = true;
    CHECK_INT(world_apply(&w, cmd), ERR_NOT_FOUND);
    CHECK(control_connector(w.control, "mq") == NULL);
    world_free(&w);
}

TEST(the_number_of_connectors_is_limited)
{
    struct world w;
    world_init(&w);
    for (uint32_t i = 0; i < LIMIT_CONNECTORS_MAX; i++) {
        char name[16];
        snprintf(name, sizeof name, "c%u", i);
        CHECK_INT(world_connector(&w, name, "b"), 0);
    }
    CHECK_INT(world_connector(&w, "more", "b"), ERR_FULL);
    CHECK_INT(world_connector(&w, "c7", "b2"), 0);
    world_free(&w);
}
