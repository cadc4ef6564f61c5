/* Runs a job in a forked child with resource limits. */
#include "coordinator/sandbox.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

#include "common/base/file.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/forked_child.h"

struct sandbox {
    struct backend_job *job;
    struct forked_child child;
    uv_pipe_t input; /* Only for a job with input. The child closes its end when it has finished. */
    uv_write_t write;
    struct bytes_buffer unwritten;
    uv_work_t work;
    struct bytes_buffer result;
    /* Shared memory, in which a crashing child stores its signal. The kernel reaps the child, so it has no status. */
    int *crash_signal;
};

static const struct sandbox *own_sandbox; /* Set only in the child. */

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
    /* If the machine runs out of memory first, the kernel must end this process instead of a daemon. */
    int score = open("/proc/self/oom_score_adj", O_WRONLY | O_CLOEXEC);
    if (score >= 0) (void)!file_write(score, "1000", 4);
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

static void on_crash(int signal_number)
{
    if (!mem_has_failed()) *own_sandbox->crash_signal = signal_number;
    _exit(EXIT_FAILURE);
}

/* The handler has its own stack, so that it also runs after a stack overflow. */
static void catch_crashes(void)
{
    static const int signals[] = {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGTRAP, SIGABRT};
    static char stack[64 << 10];
    sigset_t caught;
    (void)sigaltstack(&(stack_t){.ss_sp = stack, .ss_size = sizeof stack}, NULL);
    (void)sigemptyset(&caught);
    for (size_t i = 0; i < ARRAY_COUNT(signals); i++) {
        (void)sigaction(signals[i], &(struct sigaction){.sa_handler = on_crash, .sa_flags = SA_ONSTACK}, NULL);
        (void)sigaddset(&caught, signals[i]);
    }
    (void)sigprocmask(SIG_UNBLOCK, &caught, NULL);
}

static int run_in_child(void *self, struct bytes_buffer *out)
{
    own_sandbox = self;
    const struct backend_job *job = own_sandbox->job;
    catch_crashes();
    limit_memory(job->memory_bytes);
    limit_time(job->cpu_s, job->timeout_ms);
    /* Reaching the memory limit aborts the child. This is expected, so suppress the core file and the panic message. */
    (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
    (void)close(STDERR_FILENO);
    job->run(job->arg, out);
    (void)close(STDIN_FILENO);
    return out->length <= LIMIT_SANDBOX_RESULT_BYTES_MAX ? 0 : ERR_TOO_BIG;
}

static void on_work(uv_work_t *work)
{
    struct sandbox *sandbox = container_of(work, struct sandbox, work);
    if (forked_child_finish(&sandbox->child, &sandbox->result) != 0) sandbox->result = (struct bytes_buffer){0};
}

static void sandbox_free(struct sandbox *sandbox)
{
    (void)munmap(sandbox->crash_signal, sizeof *sandbox->crash_signal);
    bytes_buffer_free(&sandbox->result);
    bytes_buffer_free(&sandbox->unwritten);
    free(sandbox);
}

static void on_work_done(uv_work_t *work, int status)
{
    struct sandbox *sandbox = container_of(work, struct sandbox, work);
    (void)status;
    sandbox->job->has_crashed = *sandbox->crash_signal != 0;
    if (sandbox->job->has_crashed)
        log_event(EVENT_INTERNAL_ERROR, "text=%s signal=%d", log_quote("a compilation, trial or backtest crashed"),
                  *sandbox->crash_signal);
    sandbox->job->done(sandbox->job->arg, bytes_buffer_view(&sandbox->result));
    sandbox_free(sandbox);
}

static void read_result(uv_loop_t *loop, struct sandbox *sandbox)
{
    INVARIANT(uv_queue_work(loop, &sandbox->work, on_work, on_work_done) == 0);
}

/* ---- Input ---- */
static void on_input_closed(uv_handle_t *input)
{
    read_result(input->loop, container_of((uv_pipe_t *)input, struct sandbox, input));
}

/* The child sends nothing, so any read ends the input. */
static void on_allocate(uv_handle_t *input UNUSED, size_t size UNUSED, uv_buf_t *buffer)
{
    *buffer = uv_buf_init(NULL, 0);
}

static void on_readable(uv_stream_t *input, ssize_t result UNUSED, const uv_buf_t *buffer UNUSED)
{
    container_of((uv_pipe_t *)input, struct sandbox, input)->job->reader = NULL;
    uv_close((uv_handle_t *)input, on_input_closed);
}

static void on_written(uv_write_t *write, int status)
{
    const struct backend_job *job = container_of(write, struct sandbox, write)->job;
    if (status == 0 && job->reader != NULL) job->on_written(job->arg);
}

void sandbox_write(struct backend_job *job, struct bytes input)
{
    struct sandbox *sandbox = job->reader;
    if (sandbox == NULL) return;
    sandbox->unwritten.length = 0;
    bytes_buffer_append(&sandbox->unwritten, input.data, input.length);
    uv_buf_t buffer = uv_buf_init((char *)sandbox->unwritten.data, (unsigned)input.length);
    if (uv_write(&sandbox->write, (uv_stream_t *)&sandbox->input, &buffer, 1, on_written) != 0) sandbox_cancel(job);
}

void sandbox_cancel(struct backend_job *job)
{
    if (job->reader != NULL) (void)kill(job->reader->child.process, SIGKILL);
    job->reader = NULL;
}

static int start_with_input(uv_loop_t *loop, struct sandbox *sandbox)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0) return ERR_FULL;
    int rc = forked_child_start_with(&sandbox->child, sandbox->job->priority, ends[1], run_in_child, sandbox);
    (void)close(ends[1]);
    if (rc != 0) {
        (void)close(ends[0]);
        return rc;
    }
    INVARIANT(uv_pipe_init(loop, &sandbox->input, 0) == 0 && uv_pipe_open(&sandbox->input, ends[0]) == 0);
    INVARIANT(uv_read_start((uv_stream_t *)&sandbox->input, on_allocate, on_readable) == 0);
    sandbox->job->reader = sandbox;
    return 0;
}

int sandbox_run(uv_loop_t *loop, struct backend_job *job)
{
    int *crash_signal = mmap(NULL, sizeof *crash_signal, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (crash_signal == MAP_FAILED) return ERR_FULL;
    struct sandbox *sandbox = mem_zalloc(sizeof *sandbox);
    sandbox->crash_signal = crash_signal;
    sandbox->job = job;
    int rc = job->on_written != NULL
                 ? start_with_input(loop, sandbox)
                 : forked_child_start_with(&sandbox->child, job->priority, -1, run_in_child, sandbox);
    if (rc != 0)
        sandbox_free(sandbox);
    else if (job->on_written == NULL)
        read_result(loop, sandbox);
    return rc;
}
