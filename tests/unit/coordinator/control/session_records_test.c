/* Tests the stored list of session records. A record here is its name in braces. */
#include <stdio.h>
#include <string.h>

#include "common/base/mem.h"
#include "common/catalog/session_list.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static struct instance *p(struct world *w)
{
    return world_instance(w, "p");
}

static void put(struct world *w, const char *source, const char *worker)
{
    char spec[128];
    (void)snprintf(spec, sizeof spec, "{'name':'g','pipelines':[{'name':'p','source':'%s','worker_affinity':'%s'}]}",
                   source, worker);
    CHECK_INT(world_put(w, spec, NULL), 0);
}

static void report(struct world *w, const struct assignment *from, enum run_state state, const char *record,
                   bool has_retired)
{
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    cmd->reported.reports.items = command_items(cmd, 1, sizeof(struct command_report));
    cmd->reported.reports.count = 1;
    cmd->reported.reports.items[0] =
        (struct command_report){.worker_id = command_text(cmd, text_of(from->worker->id)),
                                .pipeline_id = command_text(cmd, text_of(p(w)->pipeline_id)),
                                .epoch = from->epoch,
                                .state = state,
                                .sessions = command_text(cmd, text_of(record)),
                                .has_retired_sessions = has_retired};
    CHECK_INT(world_apply(w, cmd), 0);
}

static void start(struct world *w)
{
    world_init(w);
    CHECK_INT(world_join(w, "w1", 1), 0);
    CHECK_INT(world_join(w, "w2", 1), 0);
    put(w, "a", "w1");
}

TEST(records_stay_until_their_sessions_are_drained)
{
    struct world w;
    start(&w);
    report(&w, &p(&w)->current, RUN_RUNNING, "{a}", false);
    put(&w, "b", "w1");
    report(&w, &p(&w)->current, RUN_STARTING, "{b}", false);
    CHECK(p(&w)->current.worker->desired_index == w.index);
    put(&w, "c", "w1");
    report(&w, &p(&w)->current, RUN_STARTING, "{c}", false);
    CHECK_STR(p(&w)->sessions, "{a}\n{b}\n{c}\n");
    report(&w, &p(&w)->current, RUN_RUNNING, "{c}", true);
    CHECK_STR(p(&w)->sessions, "{c}\n-{a}\n-{b}\n");
    CHECK(world_survives_snapshot(&w));
    report(&w, &p(&w)->current, RUN_RUNNING, "{c}", false);
    CHECK_STR(p(&w)->sessions, "{c}\n");
    world_free(&w);
}

TEST(rollback_inherits_the_sessions_of_the_failed_version)
{
    struct world w;
    start(&w);
    report(&w, &p(&w)->current, RUN_RUNNING, "{a}", false);
    put(&w, "b", "w1");
    report(&w, &p(&w)->current, RUN_FAILED, "{b}", false);
    put(&w, "a", "w1");
    CHECK_STR(p(&w)->sessions, "{a}\n{b}\n");
    world_free(&w);
}

TEST(source_of_a_move_neither_adds_a_record_nor_removes_that_of_the_target)
{
    struct world w;
    start(&w);
    report(&w, &p(&w)->current, RUN_RUNNING, "{a}", false);
    put(&w, "b", "w2");
    CHECK(p(&w)->target.worker != NULL);
    report(&w, &p(&w)->target, RUN_STARTING, "{b}", false);
    report(&w, &p(&w)->current, RUN_STARTING, "{x}", false);
    report(&w, &p(&w)->current, RUN_RUNNING, "{a}", false);
    CHECK_STR(p(&w)->sessions, "{a}\n{b}\n");
    world_free(&w);
}

TEST(full_list_keeps_its_first_record_and_reports_the_eviction)
{
    struct world w;
    start(&w);
    w.control->retention.previous_programs = 3;
    report(&w, &p(&w)->current, RUN_RUNNING, "{a}", false);
    const char *const sources[] = {"b", "c", "d"}, *const records[] = {"{b}", "{c}", "{d}"};
    for (uint32_t i = 0; i < 3; i++) {
        put(&w, sources[i], "w1");
        report(&w, &p(&w)->current, RUN_STARTING, records[i], false);
        CHECK_STR(world_events(&w), i == 2 ? "session_lost" : "");
    }
    CHECK_STR(p(&w)->sessions, "{a}\n{c}\n{d}\n");
    world_free(&w);
}

TEST(latest_running_report_sets_the_load_mark)
{
    OWNED(text_builder) marked = {0};
    struct world w;
    start(&w);
    uint64_t mark = UINT64_C(1) << 60 | 1;
    report(&w, &p(&w)->current, RUN_RUNNING, "0a{a}", false);
    report(&w, &p(&w)->current, RUN_RUNNING, session_record_with_load_mark("0a{a}", mark, &marked), false);
    put(&w, "b", "w1");
    report(&w, &p(&w)->current, RUN_STARTING, "0b{b}", false);
    CHECK_STR(p(&w)->sessions, "0a!1000000000000001{a}\n0b{b}\n");
    CHECK(session_list_load_mark(p(&w)->sessions) == mark);
    CHECK(world_survives_snapshot(&w));
    report(&w, &p(&w)->current, RUN_RUNNING, "0b{b}", false);
    CHECK(session_list_load_mark(p(&w)->sessions) == 0);
    world_free(&w);
}

TEST(masking_keeps_what_identifies_a_session)
{
    OWNED(text_builder) masked = {0};
    session_list_append_masked(&masked, "0a\n-0b{\"connectors\":[{\"name\":\"mq\",\"type\":\"mqtt\",\"params\":"
                                        "{\"host\":\"h\",\"password\":\"hunter2\"}}],\"inputs\":[]}\n");
    CHECK_STR(text_builder_cstr(&masked), "0a\n-0b{\"connectors\":[{\"name\":\"mq\",\"type\":\"mqtt\",\"params\":"
                                          "{\"host\":\"h\",\"password\":\"xxx\"}}],\"inputs\":[]}\n");
}
