/* Tests how reported conditions are stored, acknowledged and carried across epochs and snapshots. */
#include <stdio.h>

#include "common/base/mem.h"
#include "coordinator/control/apply/new_cluster.h"
#include "coordinator/control/state/health.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static int report(struct world *w, enum condition_type type, uint64_t epoch, uint64_t seq, uint64_t count)
{
    struct command *cmd = world_command(w, COMMAND_CONDITIONS_REPORTED);
    struct command_condition item = {.pipeline_id = world_instance(w, "p0")->pipeline_id,
                                     .type = type,
                                     .epoch = epoch,
                                     .seq = seq,
                                     .count = count,
                                     .is_active = true,
                                     .cause = command_text(cmd, TEXT("cause"))};
    cmd->conditions_reported.conditions.items = &item;
    cmd->conditions_reported.conditions.count = 1;
    return world_apply(w, cmd);
}

static int acknowledge(struct world *w)
{
    struct command *cmd = world_command(w, COMMAND_CONDITIONS_ACKNOWLEDGED);
    cmd->conditions_acknowledged.group_id = command_text(cmd, TEXT("g"));
    return world_apply(w, cmd);
}

static struct health_condition condition(struct world *w, enum condition_type type)
{
    struct instance_health health;
    health_of_instance(w->control, world_instance(w, "p0"), w->wall_ms, &health);
    return health.conditions[type];
}

static bool start(struct world *w)
{
    world_init(w);
    bool is_deployed = world_join(w, "w1", 1) == 0 && world_deploy(w, 1) == 0 && world_join(w, "w2", 1) == 0;
    world_settle(w);
    return is_deployed;
}

TEST(repeated_and_delayed_reports_do_not_undo_an_acknowledgement)
{
    struct world w;
    CHECK(start(&w) && report(&w, CONDITION_INPUTS_LOST, 1, 2, 7) == 0 && report(&w, CONDITION_STALLED, 1, 3, 0) == 0);
    CHECK(acknowledge(&w) == 0 && world_survives_snapshot(&w));
    CHECK(report(&w, CONDITION_INPUTS_LOST, 1, 1, 4) == 0 && report(&w, CONDITION_INPUTS_LOST, 1, 2, 7) == 0);
    CHECK(!condition(&w, CONDITION_INPUTS_LOST).is_present && condition(&w, CONDITION_STALLED).is_present);
    CHECK_INT(report(&w, CONDITION_INPUTS_LOST, 1, 4, 9), 0);
    CHECK_INT(condition(&w, CONDITION_INPUTS_LOST).count, 2);
    world_free(&w);
}

TEST(a_failover_retains_losses_and_briefly_other_conditions)
{
    struct world w;
    CHECK(start(&w) && report(&w, CONDITION_INPUTS_LOST, 1, 1, 7) == 0 && report(&w, CONDITION_STALLED, 1, 2, 0) == 0);
    CHECK(world_lose(&w, "w1") == 0 && world_run(&w) > 0);
    world_settle(&w);
    CHECK(world_survives_snapshot(&w) && condition(&w, CONDITION_STALLED).is_present);
    w.wall_ms += 15000;
    CHECK(!condition(&w, CONDITION_STALLED).is_present);
    CHECK_INT(report(&w, CONDITION_INPUTS_LOST, 2, 1, 1), 0);
    CHECK_INT(condition(&w, CONDITION_INPUTS_LOST).count, 8);
    world_free(&w);
}

TEST(standby_that_does_not_reach_sync_degrades_the_pipeline_across_attempts)
{
    struct world w;
    CHECK(start(&w) && world_report_primary(&w, "p0", 0, 0) == 0 && world_run(&w) > 0);
    const struct standby *standby = &world_instance(&w, "p0")->standby;
    world_advance(&w, 14000);
    CHECK(world_join(&w, standby->worker->id, 2) == 0 && !condition(&w, CONDITION_STANDBY_MISSING).is_present);
    world_advance(&w, 1000);
    CHECK(condition(&w, CONDITION_STANDBY_MISSING).is_present);
    (void)world_run(&w);
    CHECK(standby->worker != NULL && condition(&w, CONDITION_STANDBY_MISSING).is_present);
    CHECK_INT(world_report_primary(&w, "p0", standby->epoch, 0), 0);
    CHECK(!condition(&w, CONDITION_STANDBY_MISSING).is_present);
    CHECK(world_join(&w, standby->worker->id, 3) == 0 && !condition(&w, CONDITION_STANDBY_MISSING).is_present);
    CHECK(world_survives_snapshot(&w));
    world_free(&w);
}

TEST(counts_are_committed_periodically_and_only_from_the_owner)
{
    struct world w;
    CHECK(start(&w) && report(&w, CONDITION_INPUTS_LATE, 1, 1, 1) == 0);
    const struct worker *owner = control_worker(w.control, "w1");
    struct condition_report next = {.pipeline_id = world_instance(&w, "p0")->pipeline_id,
                                    .type = "inputs_late",
                                    .epoch = 1,
                                    .seq = 2,
                                    .count = 2,
                                    .is_active = true};
    CHECK(!health_report_is_due(w.control, owner, &next, w.wall_ms));
    CHECK(health_report_is_due(w.control, owner, &next, w.wall_ms + 5000));
    next.is_active = false;
    CHECK(health_report_is_due(w.control, owner, &next, w.wall_ms));
    CHECK(!health_report_is_due(w.control, control_worker(w.control, "w2"), &next, w.wall_ms));
    world_free(&w);
}

static int remove_worker(struct world *w, const char *id, bool is_automatic)
{
    struct command *cmd = world_command(w, COMMAND_WORKER_REMOVED);
    cmd->worker_removed =
        (struct command_worker_removed){.id = command_text(cmd, text_of(id)), .must_be_empty = is_automatic};
    return world_apply(w, cmd);
}

static bool misses_standby(struct world *w)
{
    world_advance(w, 60000);
    return condition(w, CONDITION_STANDBY_MISSING).is_present;
}

TEST(a_standby_is_expected_until_the_operator_deletes_the_second_worker)
{
    for (int is_automatic = 0; is_automatic <= 1; is_automatic++) {
        struct world w;
        world_init(&w);
        CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0 && world_report_primary(&w, "p0", 0, 0) == 0);
        CHECK(!misses_standby(&w));
        CHECK(world_join(&w, "w2", 1) == 0 && world_run(&w) > 0);
        CHECK_INT(world_report_primary(&w, "p0", world_instance(&w, "p0")->standby.epoch, 0), 0);
        CHECK(!misses_standby(&w) && world_lose(&w, "w2") == 0 && misses_standby(&w));
        CHECK(remove_worker(&w, "w2", is_automatic) == 0 && world_survives_snapshot(&w));
        CHECK_INT(misses_standby(&w), is_automatic);
        world_free(&w);
    }
}

TEST(a_pipeline_without_a_disk_expects_a_standby_on_one_worker)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'s','state':{'disk':'off'}}]}", NULL), 0);
    CHECK(world_report_primary(&w, "p0", 0, 0) == 0 && misses_standby(&w));
    world_free(&w);
}

TEST(the_causes_of_a_condition_are_stored_by_key_and_counted_separately)
{
    struct world w;
    CHECK(start(&w) && report(&w, CONDITION_INPUTS_LOST, 1, 1, 7) == 0);
    CHECK(report(&w, condition_find("position_reset"), 1, 2, 1) == 0 && world_survives_snapshot(&w));
    CHECK(condition(&w, CONDITION_INPUTS_LOST).count == 7 && condition(&w, CONDITION_POSITION_RESET).count == 1);
    CHECK_STR(condition_def(CONDITION_POSITION_RESET).name, "inputs_lost");
    struct command *cmd = world_command(&w, COMMAND_CONDITIONS_ACKNOWLEDGED);
    cmd->conditions_acknowledged.group_id = command_text(cmd, TEXT("g"));
    cmd->conditions_acknowledged.type = command_text(cmd, TEXT("inputs_lost"));
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK(!condition(&w, CONDITION_INPUTS_LOST).is_present && !condition(&w, CONDITION_POSITION_RESET).is_present);
    world_free(&w);
}

TEST(a_vanished_field_stays_degraded_on_a_worker_that_has_never_seen_it)
{
    struct world w;
    CHECK(start(&w) && report(&w, CONDITION_FIELD_MISMATCH, 1, 1, 0) == 0);
    CHECK(world_lose(&w, "w1") == 0 && world_run(&w) > 0);
    world_settle(&w);
    w.wall_ms += 15000;
    CHECK(!condition(&w, CONDITION_FIELD_MISMATCH).is_present && report(&w, CONDITION_FIELD_MISSING, 2, 1, 0) == 0);
    CHECK(condition(&w, CONDITION_FIELD_MISMATCH).is_present && !condition(&w, CONDITION_FIELD_MISSING).is_present);
    world_free(&w);
}

TEST(a_restore_is_degraded_once_it_has_waited_15_s_for_a_worker)
{
    struct world w;
    struct instance_health health;
    CHECK(start(&w) && world_report_primary(&w, "p0", 0, 0) == 0);
    struct instance *instance = world_instance(&w, "p0");
    mem_replace(&w.control->cluster_id, "original");
    control_move_to_new_cluster(w.control, "restored", w.wall_ms);
    instance->copies.backup.parts = 1;
    w.index++;
    world_advance(&w, 3600000); /* The wait begins when the restored cluster starts. */
    CHECK(world_run(&w) > 0);
    health_of_instance(w.control, instance, w.wall_ms + 14999, &health);
    CHECK(health.conditions[CONDITION_RESTORING].is_present && health.worst == SEVERITY_INFO);
    health_of_instance(w.control, instance, w.wall_ms + 15000, &health);
    CHECK(health.conditions[CONDITION_RESTORING].is_present && health.worst == SEVERITY_DEGRADED);
    health_of_instance(w.control, instance, w.wall_ms + 180000, &health);
    CHECK(health.conditions[CONDITION_WAITING_FOR_STATE].is_present && health.worst == SEVERITY_FAILING);
    world_free(&w);
}

static enum severity worst(struct world *w)
{
    struct instance_health health;
    health_of_instance(w->control, world_instance(w, "p0"), w->wall_ms, &health);
    return health.worst;
}

TEST(invalid_inputs_degrade_once_ten_have_arrived_over_more_than_a_minute)
{
    static const struct {
        enum condition_type type;
        uint64_t count, span_ms;
        enum severity expected;
    } cases[] = {
        {CONDITION_INPUTS_REJECTED, 9, 600000, SEVERITY_INFO},
        {CONDITION_INPUTS_REJECTED, 1000, 60000, SEVERITY_INFO},
        {CONDITION_INPUTS_REJECTED, 10, 60001, SEVERITY_DEGRADED},
        {CONDITION_INPUTS_LATE, 9, 60001, SEVERITY_INFO},
        {CONDITION_INPUTS_LATE, 99, 1000, SEVERITY_INFO},
        {CONDITION_INPUTS_LATE, 100, 1000, SEVERITY_DEGRADED},
        {CONDITION_INPUTS_AHEAD, 9, 60001, SEVERITY_INFO},
        {CONDITION_INPUTS_AHEAD, 100, 1000, SEVERITY_DEGRADED},
        {CONDITION_INPUTS_MISTYPED, 9, 60001, SEVERITY_INFO},
        {CONDITION_INPUTS_MISTYPED, 10, 60001, SEVERITY_DEGRADED},
        {CONDITION_EVALUATION_FAILED, 1, 0, SEVERITY_DEGRADED},
        {CONDITION_STATE_OVERFLOW, 1, 0, SEVERITY_DEGRADED},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct world w;
        CHECK(start(&w) && report(&w, cases[i].type, 1, 1, 1) == 0);
        w.wall_ms += cases[i].span_ms;
        CHECK_INT(report(&w, cases[i].type, 1, 2, cases[i].count), 0);
        w.wall_ms += 600000; /* Time without a further occurrence does not count. */
        CHECK(world_survives_snapshot(&w) && condition(&w, cases[i].type).is_present);
        CHECK_INT(worst(&w), cases[i].expected);
        CHECK(acknowledge(&w) == 0 && report(&w, cases[i].type, 1, 3, cases[i].count + 1) == 0);
        CHECK_INT(worst(&w), cases[i].count == 1 ? SEVERITY_DEGRADED : SEVERITY_INFO);
        world_free(&w);
    }
}
