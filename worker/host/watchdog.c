/* The watchdog pings each data thread once per second. A thread is stuck if it neither responds nor starts another unit
 * of work. Time is counted in ticks, so a pause of the whole process does not look like a stuck thread.
 *
 * A thread that crashes in pipeline code waits in its signal handler while the control loop reports the pipeline. The
 * wait is bounded, because the crash may have damaged the control loop too. The signal then takes its normal effect. */
#include "worker/host/watchdog.h"

#include <inttypes.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <time.h>
#include <unistd.h>

#include "common/base/console.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/host/host_internal.h"

#define TICK_MS 1000u
#define STUCK_TICKS 5u
#define REPORT_MS 200u /* Lets the coordinators commit the report before they see the loss of this worker. */
#define SNAPSHOT_CPU_S_MAX 120 /* A snapshot that uses more CPU time is assumed to be in an infinite loop. */
#define HANDLER_WAIT_MS 2000
#define HANDLER_POLL_MS 10
#define SIGNAL_STACK_BYTES (64u << 10)

static const struct {
    int number;
    const char *cause;
} fatal_signals[] = {{SIGSEGV, "segmentation fault"},
                     {SIGBUS, "bus error"},
                     {SIGFPE, "arithmetic exception"},
                     {SIGILL, "illegal instruction"},
                     {SIGABRT, "internal error"}};

struct watched_thread {
    struct data_thread *thread;
    struct thread_task ping;
    atomic_bool is_ping_pending;
    _Atomic(struct activity *) activity; /* Set by the first ping. */
    clockid_t cpu_clock; /* Valid once `activity` is set. */
    uint64_t progress, stuck_ticks; /* Control loop only. */
    struct timespec cpu, cpu_at_progress; /* CPU time at the last tick and at the last progress. Control loop only. */
    void *signal_stack; /* Lets the handler run after a stack overflow. */
};
struct watchdog {
    struct watchdog_options options;
    struct watched_thread *threads;
    uint32_t threads_count;
    struct net_timer *timer;
    uv_async_t crashed;
    pid_t process;
    struct sigaction previous[ARRAY_COUNT(fatal_signals)];
    _Atomic(const struct activity_owner *) culprit; /* The first pipeline that crashed. */
    _Atomic(const char *) cause;
    atomic_bool is_reported;
};
static struct watchdog *installed; /* Signal handlers have no argument. */

/* ---- Crashes ---- */
/* Signals from other processes and crashes of forked children do not count. Neither does a failed allocation, because
 * another pipeline may have used up the memory. */
static bool is_attributable(const siginfo_t *info)
{
    bool is_from_kernel = info->si_code > 0;
    return getpid() == installed->process && (is_from_kernel || info->si_pid == installed->process) &&
           !mem_has_failed();
}

static void on_fatal_signal(int number, siginfo_t *info, void *context UNUSED)
{
    struct watchdog *watchdog = installed;
    const struct activity_owner *owner = thread_activity.owner, *none = NULL;
    size_t index = 0;
    while (fatal_signals[index].number != number) index++;
    if (owner != NULL && is_attributable(info)) {
        if (atomic_compare_exchange_strong(&watchdog->culprit, &none, owner)) {
            watchdog->cause = fatal_signals[index].cause;
            (void)uv_async_send(&watchdog->crashed);
        }
        for (int ms = 0; ms < HANDLER_WAIT_MS && !watchdog->is_reported; ms += HANDLER_POLL_MS)
            (void)poll(NULL, 0, HANDLER_POLL_MS);
    }
    (void)sigaction(number, &watchdog->previous[index], NULL);
    if (info->si_code <= 0) (void)raise(number); /* A hardware fault recurs by itself. */
}

static void on_report_sent(void *arg)
{
    struct watchdog *watchdog = arg;
    watchdog->is_reported = true;
}

static void report(struct watchdog *watchdog, const char *cause, void (*then)(void *arg))
{
    const struct activity_owner *owner = watchdog->culprit;
    net_timer_stop(&watchdog->timer);
    log_event(EVENT_PIPELINE_CRASHED, "pipeline=%s epoch=%" PRIu64 " cause=%s", log_quote(owner->label), owner->epoch,
              log_quote(cause));
    watchdog->options.on_crash(watchdog->options.self, owner, cause);
    watchdog->timer = net_timer_start(watchdog->options.loop, REPORT_MS, 0, then, watchdog);
}

static void on_crashed(uv_async_t *async)
{
    struct watchdog *watchdog = container_of(async, struct watchdog, crashed);
    report(watchdog, watchdog->cause, on_report_sent);
}

/* Runs on a data thread, which starts with all signals blocked. Keeps the signal stack of a sanitizer. */
static void enable_fatal_signals(const struct watched_thread *watched)
{
    sigset_t set;
    stack_t stack;
    if (sigaltstack(NULL, &stack) == 0 && (stack.ss_flags & SS_DISABLE) != 0)
        (void)sigaltstack(&(stack_t){.ss_sp = watched->signal_stack, .ss_size = SIGNAL_STACK_BYTES}, NULL);
    (void)sigemptyset(&set);
    for (size_t i = 0; i < ARRAY_COUNT(fatal_signals); i++) (void)sigaddset(&set, fatal_signals[i].number);
    (void)pthread_sigmask(SIG_UNBLOCK, &set, NULL);
}

/* ---- Stuck threads ---- */
static void on_ping(struct thread_task *task)
{
    struct watched_thread *watched = container_of(task, struct watched_thread, ping);
    if (watched->activity == NULL) {
        enable_fatal_signals(watched);
        INVARIANT(pthread_getcpuclockid(pthread_self(), &watched->cpu_clock) == 0);
    }
    watched->activity = &thread_activity;
    watched->is_ping_pending = false;
}

/* A thread cannot be stopped safely, so only the end of the process frees its other pipelines. */
static void abort_process(void *arg UNUSED)
{
    fputs("perun: aborting because a data thread made no progress within --watchdog-timeout\n", stderr);
    console_flush();
    abort();
}

/* Call once per tick. A slow disk wakes the thread whenever a write completes, which uses CPU time. A hung disk does
 * not. */
static bool poll_snapshot_progress(struct watched_thread *watched)
{
    const struct activity *activity = watched->activity;
    struct timespec before = watched->cpu;
    if (activity == NULL || clock_gettime(watched->cpu_clock, &watched->cpu) != 0) return false;
    bool has_run = watched->cpu.tv_sec != before.tv_sec || watched->cpu.tv_nsec != before.tv_nsec;
    return activity->is_writing_snapshot && has_run &&
           watched->cpu.tv_sec - watched->cpu_at_progress.tv_sec < SNAPSHOT_CPU_S_MAX;
}

static void check_thread(struct watchdog *watchdog, struct watched_thread *watched)
{
    struct activity *activity = watched->activity;
    uint64_t progress = activity == NULL ? 0 : activity->progress;
    bool has_responded = !atomic_exchange(&watched->is_ping_pending, true);
    if (has_responded) data_thread_post(watched->thread, &watched->ping);
    bool has_progress = has_responded || progress != watched->progress;
    bool has_snapshot_progress = poll_snapshot_progress(watched);
    if (has_progress) watched->cpu_at_progress = watched->cpu;
    watched->stuck_ticks = has_progress || has_snapshot_progress ? 0 : watched->stuck_ticks + 1;
    watched->progress = progress;
    if (watched->stuck_ticks == 0 || activity == NULL) return;
    /* The owner stays valid here, because runners are freed on the control loop. */
    const struct activity_owner *owner = activity->owner, *none = NULL;
    bool is_timeout = watched->stuck_ticks == watchdog->options.timeout_s;
    if (watched->stuck_ticks == STUCK_TICKS || is_timeout)
        log_event(EVENT_THREAD_STUCK, "thread=%td seconds=%" PRIu64 " pipeline=%s", watched - watchdog->threads,
                  watched->stuck_ticks, log_quote(owner == NULL ? "-" : owner->label));
    if (!is_timeout) return;
    if (owner == NULL) abort_process(NULL);
    if (atomic_compare_exchange_strong(&watchdog->culprit, &none, owner))
        report(watchdog, "blocked its data thread", abort_process);
}

static void on_tick(void *arg)
{
    struct watchdog *watchdog = arg;
    for (uint32_t i = 0; i < watchdog->threads_count; i++) check_thread(watchdog, &watchdog->threads[i]);
}

bool watchdog_is_stuck(const struct watchdog *watchdog)
{
    for (uint32_t i = 0; watchdog != NULL && i < watchdog->threads_count; i++)
        if (watchdog->threads[i].stuck_ticks >= STUCK_TICKS) return true;
    return false;
}

/* ---- Lifecycle ---- */
struct watchdog *watchdog_open(const struct watchdog_options *options)
{
    struct watchdog *watchdog = installed = mem_zalloc(sizeof *watchdog);
    struct sigaction action = {.sa_sigaction = on_fatal_signal, .sa_flags = SA_SIGINFO | SA_ONSTACK};
    watchdog->options = *options;
    watchdog->process = getpid();
    watchdog->threads_count = options->host->threads_count;
    watchdog->threads = mem_zalloc_array(watchdog->threads_count, sizeof *watchdog->threads);
    for (uint32_t i = 0; i < watchdog->threads_count; i++) {
        watchdog->threads[i].thread = options->host->threads[i];
        watchdog->threads[i].ping.run = on_ping;
        watchdog->threads[i].signal_stack = mem_alloc(SIGNAL_STACK_BYTES);
    }
    INVARIANT(uv_async_init(net_loop_uv(options->loop), &watchdog->crashed, on_crashed) == 0);
    for (size_t i = 0; i < ARRAY_COUNT(fatal_signals); i++)
        (void)sigaction(fatal_signals[i].number, &action, &watchdog->previous[i]);
    watchdog->timer = net_timer_start(options->loop, TICK_MS, TICK_MS, on_tick, watchdog);
    on_tick(watchdog);
    return watchdog;
}

static void on_closed(uv_handle_t *handle)
{
    struct watchdog *watchdog = container_of((uv_async_t *)(void *)handle, struct watchdog, crashed);
    for (uint32_t i = 0; i < watchdog->threads_count; i++) free(watchdog->threads[i].signal_stack);
    free(watchdog->threads);
    free(watchdog);
}

void watchdog_close(struct watchdog *watchdog)
{
    if (watchdog == NULL) return;
    for (size_t i = 0; i < ARRAY_COUNT(fatal_signals); i++)
        (void)sigaction(fatal_signals[i].number, &watchdog->previous[i], NULL);
    net_timer_stop(&watchdog->timer);
    uv_close((uv_handle_t *)&watchdog->crashed, on_closed);
}
