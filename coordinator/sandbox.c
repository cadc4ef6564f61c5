/* Runs a job in a forked child with resource limits. */
#include "coordinator/sandbox.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/resource.h>
#include <sys/time.h>
#include <unistd.h>

#include "common/base/file.h"
#include "common/base/mem.h"
#include "common/base/forked_child.h"

struct sandbox {
    const struct backend_job *job;
    struct forked_child child;
    uv_work_t work;
    struct bytes_buffer result;
};

/* The limit applies on top of the address space inherited from the coordinator. */
static void limit_memory(size_t extra_bytes)
{
    OWNED(text_builder) statm = {0}, ignored = {0};
    struct text first, rest;
    uint64_t pages = 0;
    if (file_read(open("/proc/self/statm", O_RDONLY | O_CLOEXEC), 256, &statm, &ignored) != 0) return;
    (void)text_cut(text_builder_view(&statm), ' ', &first, &rest);
    if (text_parse_u64(first, UINT32_MAX, &pages) != 0) return;
    rlim_t bytes = pages * (uint64_t)sysconf(_SC_PAGESIZE) + extra_bytes;
    (void)setrlimit(RLIMIT_AS, &(struct rlimit){bytes, bytes});
}

static void limit_time(uint32_t cpu_s, uint32_t timeout_ms)
{
    struct itimerval timer = {.it_value = {.tv_sec = timeout_ms / 1000, .tv_usec = timeout_ms % 1000 * 1000}};
    sigset_t alarm_only;
    (void)setrlimit(RLIMIT_CPU, &(struct rlimit){cpu_s, cpu_s});
    (void)signal(SIGALRM, SIG_DFL);
    (void)sigemptyset(&alarm_only);
    (void)sigaddset(&alarm_only, SIGALRM);
    (void)sigprocmask(SIG_UNBLOCK, &alarm_only, NULL);
    (void)setitimer(ITIMER_REAL, &timer, NULL);
}

static int run_in_child(void *self, struct bytes_buffer *out)
{
    const struct backend_job *job = self;
    limit_memory(job->memory_bytes);
    limit_time(job->cpu_s, job->timeout_ms);
    /* Reaching the memory limit aborts the child. This is expected, so suppress the core file and the panic message. */
    (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
    (void)close(STDERR_FILENO);
    job->run(job->arg, out);
    return out->length <= LIMIT_SANDBOX_RESULT_BYTES_MAX ? 0 : ERR_TOO_BIG;
}

static void on_work(uv_work_t *work)
{
    struct sandbox *sandbox = container_of(work, struct sandbox, work);
    if (forked_child_finish(&sandbox->child, &sandbox->result) != 0) sandbox->result = (struct bytes_buffer){0};
}

static void on_work_done(uv_work_t *work, int status)
{
    struct sandbox *sandbox = container_of(work, struct sandbox, work);
    (void)status;
    sandbox->job->done(sandbox->job->arg, bytes_buffer_view(&sandbox->result));
    bytes_buffer_free(&sandbox->result);
    free(sandbox);
}

int sandbox_run(uv_loop_t *loop, struct backend_job *job)
{
    struct sandbox *sandbox = mem_zalloc(sizeof *sandbox);
    sandbox->job = job;
    if (forked_child_start_with(&sandbox->child, job->priority, run_in_child, job) != 0) {
        free(sandbox);
        return ERR_FULL;
    }
    INVARIANT(uv_queue_work(loop, &sandbox->work, on_work, on_work_done) == 0);
    return 0;
}
