/* Takes snapshots in a forked child and collects the result on the thread pool. */
#include "worker/replication/fork_snapshot.h"

#include <poll.h>
#include <signal.h>
#include <sys/pidfd.h>
#include <unistd.h>

#include "common/base/mem.h"
#include "common/base/forked_child.h"
#include "worker/connectors/api/activity.h"
#include "worker/replication/standby.h"

#define CHILD_TIMEOUT_S 30u /* For a small state. */
#define CHILD_BYTES_PER_S 1000000u /* The slowest rate at which a child is expected to serialize a state. */

struct fork_snapshot {
    uv_work_t work;
    struct fork_snapshot_events events;
    struct forked_child process;
    int pidfd; /* Negative if unavailable. Unlike a pid, it is safe to signal while the thread pool reaps the child. */
    uint64_t timeout_s;
    struct bytes_buffer bytes;
    int rc;
    bool is_forked, is_canceled;
};

static int write_snapshot(void *self, struct bytes_buffer *out)
{
    thread_activity.is_writing_snapshot = true;
    replication_write_snapshot(self, out);
    thread_activity.is_writing_snapshot = false;
    return 0;
}
/* A child can hang on a lock that another thread held during the fork, such as that of a replacement for malloc. */
static int finish_child(struct fork_snapshot *snapshot)
{
    struct pollfd result = {.fd = snapshot->process.pipe, .events = POLLIN};
    uint64_t waited_s = 0; /* Counts polls instead of time, because a freeze of the container also stops the child. */
    while (waited_s < snapshot->timeout_s && poll(&result, 1, 1000) <= 0) waited_s++;
    /* The pipe is still open, so the pid still belongs to the child. */
    if (waited_s == snapshot->timeout_s) (void)kill(snapshot->process.process, SIGKILL);
    return forked_child_finish(&snapshot->process, &snapshot->bytes);
}
static void on_read(uv_work_t *work)
{
    struct fork_snapshot *snapshot = container_of(work, struct fork_snapshot, work);
    if (snapshot->is_forked) snapshot->rc = finish_child(snapshot);
    if (snapshot->rc == 0 && snapshot->events.store != NULL)
        snapshot->events.store(snapshot->events.target, bytes_buffer_view(&snapshot->bytes));
}
static void on_done(uv_work_t *work, int status UNUSED)
{
    struct fork_snapshot *snapshot = container_of(work, struct fork_snapshot, work);
    if (!snapshot->is_canceled)
        snapshot->events.done(snapshot->events.self, snapshot->rc == 0 ? &snapshot->bytes : NULL);
    snapshot_free_async(work->loop, &snapshot->bytes);
    if (snapshot->events.drop != NULL) snapshot->events.drop(snapshot->events.target);
    if (snapshot->pidfd >= 0) (void)close(snapshot->pidfd);
    free(snapshot);
}
struct fork_snapshot *fork_snapshot_begin(struct replication *replication, const struct fork_snapshot_events *events)
{
    struct forked_child process = {0};
    /* At background priority, a busy host would leave the pipeline without a standby and let its journal grow. */
    bool is_forked = replication_state_bytes(replication) >= SNAPSHOT_INLINE_BYTES &&
                     forked_child_start_with(&process, FORKED_CHILD_NORMAL, -1, write_snapshot, replication) == 0;
    if (!is_forked && events->store == NULL) return NULL;
    struct fork_snapshot *snapshot = mem_zalloc(sizeof *snapshot);
    *snapshot = (struct fork_snapshot){.process = process, .events = *events, .is_forked = is_forked};
    snapshot->pidfd = is_forked ? pidfd_open(process.process, 0) : -1;
    snapshot->timeout_s = CHILD_TIMEOUT_S + replication_state_bytes(replication) / CHILD_BYTES_PER_S;
    if (!is_forked) snapshot->rc = write_snapshot(replication, &snapshot->bytes);
    INVARIANT(uv_queue_work(&replication->thread->loop, &snapshot->work, on_read, on_done) == 0);
    return snapshot;
}
void fork_snapshot_cancel(struct fork_snapshot *snapshot)
{
    if (snapshot == NULL) return;
    snapshot->is_canceled = true;
    if (snapshot->pidfd >= 0) (void)pidfd_send_signal(snapshot->pidfd, SIGKILL, NULL, 0);
}

struct free_job {
    uv_work_t work;
    struct bytes_buffer bytes;
};
static void on_free(uv_work_t *work)
{
    bytes_buffer_free(&container_of(work, struct free_job, work)->bytes);
}
static void on_freed(uv_work_t *work, int status UNUSED)
{
    free(container_of(work, struct free_job, work));
}
void snapshot_free_async(uv_loop_t *loop, struct bytes_buffer *bytes)
{
    if (bytes->capacity < SNAPSHOT_INLINE_BYTES) {
        bytes_buffer_free(bytes);
        return;
    }
    struct free_job *free_job = mem_zalloc(sizeof *free_job);
    free_job->bytes = *bytes;
    *bytes = (struct bytes_buffer){0};
    INVARIANT(uv_queue_work(loop, &free_job->work, on_free, on_freed) == 0);
}
