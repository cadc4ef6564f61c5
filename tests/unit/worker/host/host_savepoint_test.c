/* Tests the transfer of pipeline state from one runner to the next. */
#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

#define THREES "stream Threes = Ev.window(3).aggregate(sum: sum(n))"

static void start(struct rig *rig, uint64_t epoch, const char *source)
{
    rig->state = RUN_STARTING;
    CHECK_INT(rig_start(rig, &(struct rig_start){.epoch = epoch, .source = source}), 0);
    CHECK(rig_until_state(rig, RUN_RUNNING));
}
static const char *inject(struct rig *rig, const char *fields)
{
    return rig_inject(rig, "p1", "Ev", fields) ? text_builder_cstr(&rig->outputs) : "injection failed";
}
static int read_savepoint(struct rig *rig, uint64_t epoch, uint64_t for_epoch, struct host_share_chunk *chunk)
{
    return host_read_share(rig->host, "p1", &(struct host_share_request){.epoch = epoch, .for_epoch = for_epoch},
                           chunk);
}

TEST(next_epoch_keeps_the_state_of_unchanged_aggregates)
{
    struct rig rig;
    rig_open_owner(&rig);
    start(&rig, 1, THREES);
    CHECK_STR(inject(&rig, "{\"n\":1}"), "");
    start(&rig, 2, "# a comment\n" THREES "\n");
    CHECK_STR(inject(&rig, "{\"n\":2}"), "");
    start(&rig, 3, THREES);
    CHECK_STR(inject(&rig, "{\"n\":4}"), "Threes {\"sum\":7}\n");
    CHECK_STR(inject(&rig, "{\"n\":8}"), "");
    start(&rig, 4, "stream Threes = Ev.window(3).aggregate(sum: sum(n), n: count())");
    CHECK_STR(inject(&rig, "{\"n\":1}"), "");
    CHECK_STR(inject(&rig, "{\"n\":1}"), "Threes {\"sum\":10}\n"); /* The new call is null in the open window. */
    CHECK_STR(inject(&rig, "{\"n\":1}"), "");
    CHECK_STR(inject(&rig, "{\"n\":1}"), "");
    CHECK_STR(inject(&rig, "{\"n\":1}"), "Threes {\"sum\":3,\"n\":3}\n");
    rig_close(&rig);
}

TEST(savepoint_is_available_after_stop_and_blocks_earlier_epochs)
{
    struct rig rig;
    struct host_share_chunk chunk;
    rig_open_owner(&rig);
    CHECK_INT(read_savepoint(&rig, 4, 5, &chunk), ERR_NOT_FOUND);
    start(&rig, 4, THREES);
    (void)inject(&rig, "{\"n\":1}");
    CHECK_INT(read_savepoint(&rig, 4, 5, &chunk), ERR_BUSY); /* The runner is still running. */
    CHECK(host_stop(rig.host, "p1", 4, false));
    CHECK_INT(read_savepoint(&rig, 4, 5, &chunk), ERR_BUSY); /* The runner is still closing. */
    CHECK(rig_until_state(&rig, RUN_STOPPED));
    /* The savepoint of epoch 4 cannot substitute for the state of epoch 5. */
    CHECK_INT(read_savepoint(&rig, 5, 6, &chunk), ERR_NOT_FOUND);
    CHECK_INT(read_savepoint(&rig, 4, 5, &chunk), 0);
    CHECK(chunk.total > 0 && chunk.bytes.length == chunk.total);
    /* The same successor may retry, for example after a lost response. */
    CHECK_INT(read_savepoint(&rig, 4, 5, &chunk), 0);
    CHECK_INT(read_savepoint(&rig, 4, 7, &chunk), 0); /* Epoch 5 never claimed the state. */
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 6, .source = THREES}), ERR_STALE);
    rig_close(&rig);
}

TEST(outdated_copy_is_declined_and_kept_until_it_is_released)
{
    struct rig rig;
    OWNED(arena) arena = {0};
    const struct run_copy *copies;
    rig_open(&rig, HOST_LINK_UP);
    start(&rig, 1, THREES);
    (void)inject(&rig, "{\"n\":1}");
    struct run_assignment spec = {.pipeline_id = "p1",
                                  .group = "grp",
                                  .name = "px",
                                  .epoch = 3,
                                  .source = THREES,
                                  .origin = {.epoch = 2, .generation = 1, .is_local = true}};
    CHECK_INT(host_start(rig.host, &spec), 0);
    CHECK(rig_until_state(&rig, RUN_STALE));
    CHECK(host_stop(rig.host, "p1", 3, false));
    CHECK(rig_until_state(&rig, RUN_STOPPED));
    host_release_copy(rig.host, &(struct run_copy){.pipeline_id = "p1", .held_epoch = 2});
    CHECK_INT(host_list_copies(rig.host, &arena, &copies), 1);
    CHECK(copies[0].held_epoch == 1 && copies[0].generation == 1 && copies[0].epoch == 1 && copies[0].is_intact);
    host_release_copy(rig.host, &copies[0]);
    CHECK_INT(host_list_copies(rig.host, &arena, &copies), 0);
    rig_close(&rig);
}
