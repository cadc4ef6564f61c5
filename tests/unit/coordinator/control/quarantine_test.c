/* Tests how pipelines that crash workers or exhaust their memory are identified, quarantined and released. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static void join_all(struct world *w, uint32_t workers)
{
    char id[8];
    for (uint32_t i = 1; i <= workers; i++) {
        snprintf(id, sizeof id, "w%u", i);
        CHECK_INT(world_join(w, id, 1), 0);
    }
}

/* Simulates an out-of-memory crash of the worker and lets its pipelines fail over. */
static void crash_oom(struct world *w, const char *id)
{
    const struct worker *worker = control_worker(w->control, id);
    liveness_closed(&w->liveness, id, worker->session, 1, WORKER_REASON_OUT_OF_MEMORY, w->now_ms);
    world_run(w);
    world_settle(w);
}

static void crash_oom_and_restart(struct world *w, const char *id)
{
    crash_oom(w, id);
    CHECK_INT(world_join(w, id, control_worker(w->control, id)->incarnation + 1), 0);
    world_run(w);
    world_settle(w);
}

static const char *worker_of(struct world *w, const char *name)
{
    const struct instance *instance = world_instance(w, name);
    return instance->current.worker == NULL ? "" : instance->current.worker->id;
}

TEST(only_the_pipeline_involved_in_three_oom_crashes_is_quarantined)
{
    struct world w;
    world_init(&w);
    join_all(&w, 4);
    CHECK_INT(world_deploy(&w, 8), 0);
    world_settle(&w);
    for (uint32_t crashes = 1; crashes <= QUARANTINE_OOM_COUNT; crashes++) {
        CHECK_STR(instance_status_name(world_instance(&w, "p0")->status), "Running");
        world_advance(&w, 500);
        crash_oom_and_restart(&w, worker_of(&w, "p0"));
    }
    CHECK_STR(instance_status_name(world_instance(&w, "p0")->status), "Quarantined");
    CHECK_STR(worker_of(&w, "p0"), "");
    CHECK_INT(world_instance(&w, "p0")->last_epoch, QUARANTINE_OOM_COUNT);
    char name[8];
    for (uint32_t i = 1; i < 8; i++) {
        snprintf(name, sizeof name, "p%u", i);
        CHECK_STR(instance_status_name(world_instance(&w, name)->status), "Running");
    }
    world_advance(&w, 3600000);
    CHECK_INT(world_run(&w) <= 4, 1); /* The planner only marks workers as stable. p0 remains unassigned. */
    CHECK_STR(instance_status_name(world_instance(&w, "p0")->status), "Quarantined");
    CHECK_STR(group_status_name(group_status(world_instance(&w, "p0")->group)), "partially_running");
    world_free(&w);
}

TEST(crashes_without_oom_create_no_suspects)
{
    struct world w;
    world_init(&w);
    join_all(&w, 3);
    CHECK_INT(world_deploy(&w, 3), 0);
    world_settle(&w);
    for (uint32_t i = 0; i < 20; i++) {
        const char *id = worker_of(&w, "p0");
        world_advance(&w, 300);
        world_close(&w, id);
        world_run(&w);
        world_settle(&w);
        CHECK_INT(world_join(&w, id, control_worker(w.control, id)->incarnation + 1), 0);
    }
    CHECK_INT(w.control->suspects, 0);
    CHECK_STR(instance_status_name(world_instance(&w, "p0")->status), "Running");
    world_free(&w);
}

TEST(oom_count_is_reset_after_running_long_enough)
{
    static const struct {
        uint64_t ms;
        const char *status;
    } cases[] = {{QUARANTINE_CLEAR_MS - 1, "Quarantined"},
                 {QUARANTINE_CLEAR_MS, "Running"},
                 {QUARANTINE_CLEAR_MS + 1, "Running"}};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct world w;
        world_init(&w);
        join_all(&w, 4);
        CHECK_INT(world_deploy(&w, 1), 0);
        world_settle(&w);
        for (uint32_t k = 0; k + 1 < QUARANTINE_OOM_COUNT; k++) crash_oom_and_restart(&w, worker_of(&w, "p0"));
        world_advance(&w, cases[i].ms);
        crash_oom(&w, worker_of(&w, "p0"));
        CHECK_STR(instance_status_name(world_instance(&w, "p0")->status), cases[i].status);
        world_free(&w);
    }
}

/* On a single worker, every crash involves all pipelines. The culprit can be found only by running them one at a
 * time. */
TEST(suspects_on_a_single_worker_run_one_at_a_time)
{
    struct world w;
    world_init(&w);
    join_all(&w, 1);
    CHECK_INT(world_deploy(&w, 3), 0);
    world_settle(&w);
    uint32_t crashes = 0, runs[3] = {0};
    for (uint32_t step = 0; step < 60; step++) {
        static const char *const names[] = {"p0", "p1", "p2"};
        uint32_t running_count = 0;
        for (uint32_t i = 0; i < 3; i++) {
            bool is_running = world_instance(&w, names[i])->status == INSTANCE_RUNNING;
            running_count += is_running;
            runs[i] += is_running;
        }
        if (crashes > QUARANTINE_OOM_COUNT) CHECK(running_count > 0);
        bool is_culprit_running = world_instance(&w, "p1")->status == INSTANCE_RUNNING;
        world_advance(&w, 1000);
        if (is_culprit_running) {
            crash_oom_and_restart(&w, "w1");
            crashes++;
        } else {
            world_run(&w);
            world_settle(&w);
        }
    }
    CHECK_INT(crashes, QUARANTINE_OOM_COUNT + 1);
    CHECK_STR(instance_status_name(world_instance(&w, "p1")->status), "Quarantined");
    CHECK_STR(instance_status_name(world_instance(&w, "p0")->status), "Running");
    CHECK_STR(instance_status_name(world_instance(&w, "p2")->status), "Running");
    CHECK(runs[0] > 20 && runs[2] > 20);
    world_free(&w);
}

/* The second culprit starts crashing right after the first is quarantined. Crashes caused by the first culprit must not
 * count against other pipelines. */
TEST(two_consecutive_culprits_are_quarantined_without_false_positives)
{
    struct world w;
    world_init(&w);
    join_all(&w, 4);
    CHECK_INT(world_deploy(&w, 8), 0);
    world_settle(&w);
    static const char *const culprits[] = {"p0", "p5"};
    for (size_t i = 0; i < ARRAY_COUNT(culprits); i++) {
        uint32_t crashes = 0;
        for (; world_instance(&w, culprits[i])->status == INSTANCE_RUNNING && crashes < 10; crashes++) {
            world_advance(&w, 300);
            crash_oom_and_restart(&w, worker_of(&w, culprits[i]));
        }
        CHECK_INT(crashes, QUARANTINE_OOM_COUNT);
        CHECK_INT(w.control->suspects, 0);
    }
    CHECK_INT(world_instance(&w, "p0")->group->status_counts[INSTANCE_QUARANTINED], 2);
    CHECK_INT(world_instance(&w, "p0")->group->status_counts[INSTANCE_RUNNING], 6);
    world_free(&w);
}

TEST(released_pipeline_is_placed_again_with_a_reset_oom_count)
{
    struct world w;
    world_init(&w);
    join_all(&w, 4);
    CHECK_INT(world_deploy(&w, 1), 0);
    world_settle(&w);
    for (uint32_t i = 0; i < QUARANTINE_OOM_COUNT; i++) crash_oom_and_restart(&w, worker_of(&w, "p0"));
    struct command *cmd = world_command(&w, COMMAND_PLACEMENT_RELEASED);
    cmd->placement_released.pipeline_id = command_text(cmd, text_of(world_instance(&w, "p0")->pipeline_id));
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK_STR(world_events(&w), "placement_released");
    world_run(&w);
    world_settle(&w);
    CHECK_STR(instance_status_name(world_instance(&w, "p0")->status), "Running");
    cmd = world_command(&w, COMMAND_PLACEMENT_RELEASED);
    cmd->placement_released.pipeline_id = command_text(cmd, text_of(world_instance(&w, "p0")->pipeline_id));
    CHECK_INT(world_apply(&w, cmd), ERR_STALE);
    cmd = world_command(&w, COMMAND_PLACEMENT_RELEASED);
    cmd->placement_released.pipeline_id = command_text(cmd, TEXT("absent"));
    CHECK_INT(world_apply(&w, cmd), ERR_NOT_FOUND);
    for (uint32_t i = 0; i < QUARANTINE_OOM_COUNT; i++) crash_oom_and_restart(&w, worker_of(&w, "p0"));
    CHECK_STR(instance_status_name(world_instance(&w, "p0")->status), "Quarantined");
    world_free(&w);
}

TEST(updating_the_program_releases_a_pipeline_from_quarantine)
{
    struct world w;
    world_init(&w);
    join_all(&w, 4);
    CHECK_INT(world_deploy(&w, 2), 0);
    world_settle(&w);
    for (uint32_t i = 0; i < QUARANTINE_OOM_COUNT; i++) crash_oom_and_restart(&w, worker_of(&w, "p0"));
    CHECK_STR(instance_status_name(world_instance(&w, "p0")->status), "Quarantined");
    CHECK_INT(world_put(&w,
                        "{'name':'g','pipelines':[{'name':'p0','source':'stream N = "
                        "Other'},{'name':'p1','source':'stream S = Event'}]}",
                        NULL),
              0);
    for (uint32_t i = 0; i < 4; i++) {
        world_run(&w);
        world_settle(&w);
    }
    CHECK_STR(instance_status_name(world_instance(&w, "p0")->status), "Running");
    CHECK_INT(w.control->suspects > 0, world_instance(&w, "p1")->oom_count > 0);
    world_free(&w);
}

TEST(quarantine_and_suspicion_survive_a_snapshot)
{
    struct world w;
    world_init(&w);
    join_all(&w, 4);
    CHECK_INT(world_deploy(&w, 6), 0);
    world_settle(&w);
    for (uint32_t i = 0; i < QUARANTINE_OOM_COUNT; i++) crash_oom_and_restart(&w, worker_of(&w, "p0"));
    crash_oom_and_restart(&w, worker_of(&w, "p1"));
    struct bytes_buffer snapshot = {0};
    struct control *copy = control_new();
    control_snapshot(w.control, &snapshot);
    CHECK_INT(control_restore(copy, bytes_buffer_view(&snapshot)), 0);
    CHECK(w.control->suspects > 0);
    CHECK_INT(copy->suspects, w.control->suspects);
    CHECK_INT(control_hash(copy) == control_hash(w.control), 1);
    control_free(copy);
    bytes_buffer_free(&snapshot);
    world_free(&w);
}

/* ---- Crashes ---- */

#define FAULTY "{'name':'g','pipelines':[{'name':'p0','source':'stream S = Faulty'}]}"
#define FIXED "{'name':'g','pipelines':[{'name':'p0','source':'stream S = Fixed'}]}"

static void deploy_faulty(struct world *w)
{
    world_init(w);
    join_all(w, 3);
    CHECK_INT(world_put(w, FAULTY, NULL), 0);
    world_settle(w);
}

static void report(struct world *w, enum run_state state)
{
    const struct assignment *next = instance_next(world_instance(w, "p0"));
    CHECK_INT(world_report(w, next->worker->id, "g", "p0", next->epoch, state), 0);
}

static void restart_worker(struct world *w, const char *id)
{
    CHECK_INT(world_join(w, id, control_worker(w->control, id)->incarnation + 1), 0);
    world_run(w);
    world_settle(w);
}

static void crash(struct world *w)
{
    const char *id = worker_of(w, "p0");
    report(w, RUN_CRASHED);
    restart_worker(w, id);
}

static const struct instance *start_quarantined(struct world *w)
{
    deploy_faulty(w);
    crash(w);
    crash(w);
    return world_instance(w, "p0");
}

static bool is_paused_in_quarantine(const struct instance *instance)
{
    return instance_shown_status(instance) == INSTANCE_QUARANTINED && instance->current.worker != NULL &&
           instance_must_pause(instance);
}

static int release(struct world *w)
{
    struct command *cmd = world_command(w, COMMAND_PLACEMENT_RELEASED);
    cmd->placement_released.pipeline_id = command_text(cmd, text_of(world_instance(w, "p0")->pipeline_id));
    return world_apply(w, cmd);
}

static void set_paused(struct world *w, bool is_paused)
{
    struct command *cmd = world_command(w, COMMAND_GROUP_PAUSED);
    cmd->group_paused.id = command_text(cmd, text_of(control_group(w->control, "g")->id));
    cmd->group_paused.is_paused = is_paused;
    CHECK_INT(world_apply(w, cmd), 0);
    world_settle(w);
}

TEST(the_second_crash_pauses_a_pipeline_and_the_third_stops_it)
{
    struct world w;
    const struct instance *p0 = start_quarantined(&w);
    CHECK(is_paused_in_quarantine(p0));
    CHECK_STR(group_status_name(group_status(p0->group)), "failed");
    CHECK(world_survives_snapshot(&w));
    crash(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Quarantined -@3");
    CHECK(world_survives_snapshot(&w));
    CHECK_INT(release(&w), 0);
    world_run(&w);
    world_settle(&w);
    CHECK(instance_shown_status(p0) == INSTANCE_RUNNING && !instance_must_pause(p0));
    world_free(&w);
}

TEST(an_assignment_that_started_before_the_quarantine_restarts_paused_and_its_crash_is_ignored)
{
    struct world w;
    deploy_faulty(&w);
    const struct instance *p0 = world_instance(&w, "p0");
    crash(&w);
    restart_worker(&w, "w1");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 2, RUN_CRASHED), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@4");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 3, RUN_CRASHED), 0);
    CHECK(is_paused_in_quarantine(p0));
    world_free(&w);
}

TEST(a_release_resumes_the_same_epoch_whose_next_crash_counts)
{
    struct world w;
    const struct instance *p0 = start_quarantined(&w);
    CHECK_INT(release(&w), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@3");
    CHECK(!instance_must_pause(p0) && p0->current.worker->desired_index == w.index);
    CHECK_INT(release(&w), ERR_STALE);
    crash(&w);
    CHECK(!instance_is_quarantined(p0));
    crash(&w);
    CHECK(is_paused_in_quarantine(p0));
    world_free(&w);
}

TEST(a_quarantine_ends_only_when_the_new_program_runs)
{
    struct world w;
    const struct instance *p0 = start_quarantined(&w);
    CHECK_INT(world_put(&w, FIXED, NULL), 0);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", p0->current.epoch, "refused", 0), 0);
    CHECK(is_paused_in_quarantine(p0));
    report(&w, RUN_RUNNING);
    CHECK(instance_shown_status(p0) == INSTANCE_RUNNING && !instance_must_pause(p0));
    world_free(&w);
}

TEST(a_rollback_to_the_program_that_crashed_keeps_the_quarantine)
{
    struct world w;
    const struct instance *p0 = start_quarantined(&w);
    struct spec *faulty = spec_of_normal_form(text_of(p0->group->versions.items[0].spec));
    CHECK_INT(world_put(&w, FIXED, NULL), 0);
    report(&w, RUN_FAILED);
    CHECK_INT(world_put_spec(&w, faulty, NULL), 0);
    world_settle(&w);
    CHECK(is_paused_in_quarantine(p0));
    world_free(&w);
}

TEST(a_quarantine_and_a_pause_of_the_group_end_independently)
{
    struct world w;
    const struct instance *p0 = start_quarantined(&w);
    set_paused(&w, true);
    set_paused(&w, false);
    CHECK(is_paused_in_quarantine(p0));
    set_paused(&w, true);
    CHECK_INT(release(&w), 0);
    CHECK(!instance_is_quarantined(p0) && instance_must_pause(p0));
    world_free(&w);
}

TEST(a_reset_ends_the_quarantine_when_the_new_state_runs)
{
    struct world w;
    const struct instance *p0 = start_quarantined(&w);
    struct command *cmd = world_command(&w, COMMAND_STATE_RESET);
    cmd->state_reset.id = command_text(cmd, text_of(p0->group->id));
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK(is_paused_in_quarantine(p0));
    world_settle(&w);
    CHECK(!instance_is_quarantined(p0));
    world_free(&w);
}

TEST(a_lack_of_memory_stops_a_paused_pipeline)
{
    struct world w;
    const struct instance *p0 = start_quarantined(&w);
    for (uint32_t i = 0; i < QUARANTINE_OOM_COUNT; i++) crash_oom_and_restart(&w, worker_of(&w, "p0"));
    CHECK(p0->status == INSTANCE_QUARANTINED && p0->current.worker == NULL && !instance_must_pause(p0));
    world_free(&w);
}

TEST(new_shards_do_not_wait_for_an_instance_that_is_paused_in_quarantine)
{
    struct world w;
    start_quarantined(&w);
    CHECK_INT(world_put(&w,
                        "{'name':'g','pipelines':[{'name':'p0','source':'stream S = Fixed','replicas':2,"
                        "'partition_key':'k'}]}",
                        NULL),
              0);
    for (uint32_t i = 0; i < 4; i++) world_settle(&w);
    CHECK(world_instance(&w, "p0") == NULL);
    CHECK_STR(group_status_name(group_status(control_group(w.control, "g"))), "running");
    world_free(&w);
}
