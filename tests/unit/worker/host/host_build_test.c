/* Tests that first starts of pipelines are rate-limited and that failovers bypass the limit. */
#include <stdio.h>
#include <unistd.h>

#include "common/base/log.h"
#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

#define SOURCE "stream A = B.where(x > 1)"
#define COUNT 400u

static void start_many(struct rig *rig)
{
    char id[16];
    for (unsigned i = 0; i < COUNT; i++) {
        (void)snprintf(id, sizeof id, "p%u", i);
        CHECK_INT(rig_start(rig, &(struct rig_start){.id = id, .epoch = 1, .source = SOURCE}), 0);
    }
}
static enum run_state state_of(struct rig *rig, const char *id)
{
    struct host_view view;
    INVARIANT(host_get(rig->host, id, &view));
    return view.state;
}
static bool is_running(struct rig *rig, void *id)
{
    return state_of(rig, id) == RUN_RUNNING;
}
static void count_running(void *count, const struct host_view *view)
{
    *(unsigned *)count += view->state == RUN_RUNNING;
}
static bool all_run(struct rig *rig, void *expected)
{
    unsigned count = 0;
    host_each(rig->host, count_running, &count);
    return count == *(unsigned *)expected;
}

TEST(warm_up_sends_no_reports_and_close_waits_for_it)
{
    struct rig rig;
    rig_open(&rig, HOST_LINK_DOWN);
    host_warm_up(rig.host);
    rig_close(&rig);
    CHECK_INT(rig.reports, 0);
}
TEST(failover_bypasses_the_queue_of_first_starts)
{
    struct rig rig;
    unsigned expected = COUNT + 1;
    rig_open(&rig, HOST_LINK_UP);
    start_many(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.id = "moved", .epoch = 2, .source = SOURCE}), 0);
    CHECK(rig_until(&rig, is_running, "moved"));
    CHECK_INT(state_of(&rig, "p399"), RUN_STARTING);
    CHECK(rig_until(&rig, all_run, &expected));
    rig_close(&rig);
}
TEST(queued_start_can_be_stopped_or_replaced)
{
    struct rig rig;
    unsigned expected = COUNT - 1;
    struct host_view view;
    rig_open(&rig, HOST_LINK_UP);
    start_many(&rig);
    CHECK(host_stop(rig.host, "p399", 1, true));
    CHECK_INT(rig_start(&rig, &(struct rig_start){.id = "p398", .epoch = 2, .source = SOURCE}), 0);
    CHECK(rig_until(&rig, is_running, "p398"));
    CHECK(rig_until(&rig, all_run, &expected));
    CHECK(!host_get(rig.host, "p399", &view));
    rig_close(&rig);
}
TEST(host_closes_with_many_starts_queued)
{
    struct rig rig;
    rig_open(&rig, HOST_LINK_UP);
    start_many(&rig);
    rig_close(&rig);
    CHECK(rig.is_closed);
}
static bool has_stopped(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->state == RUN_STOPPED;
}
/* Number of pipelines that the leak test creates and deletes. ThreadSanitizer needs fewer to find races, and would take
 * 30 s with the full count. */
#ifdef __SANITIZE_THREAD__
#define DELETED 2000u
#else
#define DELETED 10000u
#endif
TEST(deleted_pipelines_do_not_leak_memory)
{
    static char source[8192];
    struct rig rig;
    size_t before = 0;
    char id[16];
    log_configure(&(struct log_options){.node = "test", .level = LOG_ERROR, .fd = STDERR_FILENO});
    (void)snprintf(source, sizeof source, "%s #%0*d", SOURCE, (int)(sizeof source - sizeof SOURCE - 4), 0);
    rig_open_owner(&rig);
    for (unsigned i = 0; i < DELETED; i++) {
        (void)snprintf(id, sizeof id, "p%u", i);
        CHECK_INT(rig_start(&rig, &(struct rig_start){.id = id, .epoch = 1, .source = source}), 0);
        if (i % 2 == 0) CHECK(rig_until(&rig, is_running, id));
        rig.state = RUN_STARTING;
        CHECK(host_stop(rig.host, id, 1, true) && rig_until(&rig, has_stopped, NULL));
        if (i == 1200) before = test_heap_bytes();
    }
    CHECK(test_heap_bytes() < before + (1u << 19));
    rig_close(&rig);
    log_configure(&(struct log_options){.node = "test", .level = LOG_INFO, .fd = STDERR_FILENO});
}
