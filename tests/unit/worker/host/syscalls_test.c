/* Tests that the data path makes one write system call per batch and no extra wake-up calls. */
#include <dirent.h>
#include <stdlib.h>
#include <unistd.h>

#include "common/base/macros.h"
#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

/* Returns the number of write system calls made by all threads except the main thread. This includes socket writes and
 * event loop wake-ups. */
static uint64_t writes_of_others(void)
{
    DIR *tasks = opendir("/proc/self/task");
    uint64_t sum = 0;
    INVARIANT(tasks != NULL);
    for (struct dirent *task; (task = readdir(tasks)) != NULL;) {
        char path[300], line[64];
        if (task->d_name[0] == '.' || atoi(task->d_name) == getpid()) continue;
        (void)snprintf(path, sizeof path, "/proc/self/task/%s/io", task->d_name);
        FILE *file = fopen(path, "re");
        INVARIANT(file != NULL);
        while (fgets(line, sizeof line, file) != NULL)
            if (strncmp(line, "syscw: ", 7) == 0) sum += strtoull(line + 7, NULL, 10);
        (void)fclose(file);
    }
    (void)closedir(tasks);
    return sum;
}
#define ROUNDS 100u
#define PASS(qos) "stream Out = Reading.from(mq, topic: \"in\").to(mq, topic: \"out\", qos: " #qos ")\n"

static void check_writes(const char *source, uint64_t writes_max)
{
    struct broker broker;
    struct rig rig;
    struct peer peer;
    struct peer_message message;
    rig_client = "native";
    broker_start(&broker);
    rig_open_owner(&rig);
    CHECK(peer_connect(&peer, &broker, "t") && peer_subscribe(&peer, "out"));
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .broker = &broker, .source = source}), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(peer_publish(&peer, "in", "{\"n\":1}") && peer_receive(&peer, &message, TEST_TIMEOUT_MS));
    /* The counters are published after the write, so the kernel's count is now up to date. */
    CHECK_INT(rig_counts(&rig, 1).events_out, 1);
    uint64_t before = writes_of_others();
    for (unsigned i = 0; i < ROUNDS; i++)
        CHECK(peer_publish(&peer, "in", "{\"n\":1}") && peer_receive(&peer, &message, TEST_TIMEOUT_MS));
    CHECK_INT(rig_counts(&rig, ROUNDS + 1).events_out, ROUNDS + 1);
    uint64_t writes = writes_of_others() - before;
    CHECK(writes >= ROUNDS && writes <= writes_max);
    peer_close(&peer);
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST(each_round_trip_uses_one_write_and_no_wake_up)
{
    check_writes(PASS(0), ROUNDS);
}
/* The acknowledgement of the warm-up input can fall into the measurement. */
TEST(acknowledgement_after_a_qos_1_output_uses_at_most_one_more_write)
{
    check_writes(PASS(1), 2 * ROUNDS + 1);
}
