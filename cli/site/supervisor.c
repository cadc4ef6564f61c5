/* Starts, restarts and stops the child processes of `perun run`. */
#include "cli/site/supervisor.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "cli/ui/screen.h"
#include "common/base/clock.h"
#include "common/base/console.h"
#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/log.h"

#define SAME_LOSS_MS 10000u /* Both daemons log one loss of state within this time. */
#define UNSET_CLOCK_MS (30 * UINT64_C(31557600000)) /* An event that is 30 years late has an implausible time. */
#define STABLE_MS 10000u /* A daemon that exits sooner after its start is restarted with a longer delay. */
#define RESTART_MS 100u
#define RESTART_DOUBLINGS_MAX 7u

/* ---- The condensed log ---- */

static const char *find(struct text text, const char *part)
{
    return memmem(text.data, text.length, part, strlen(part));
}

/* Returns true for the warnings that accompany every restart of a daemon, or that repeat another warning. */
static bool is_noise(struct text event, struct text message)
{
    static const char *const events[] = {"agent_disconnected", "agent_refused",    "agent_unreachable",
                                         "edit_refused",       "listening_paused", "worker_disconnected",
                                         "worker_lost"};
    for (size_t i = 0; i < ARRAY_COUNT(events); i++)
        if (text_is(event, events[i])) return true;
    return find(message, "why=\"waiting for workers") != NULL ||
           find(message, "why=\"waiting for the workers to list") != NULL;
}

/* On a grown site, these warnings concern other machines. This machine's worker also loses its connection while the
 * machine starts or stops. */
static bool is_cluster_problem(const struct supervisor *supervisor, struct text event, struct text message)
{
    /* A worker changes its coordinator as a matter of routine. */
    if (find(message, " cause=superseded") != NULL || find(message, " cause=moved") != NULL) return false;
    bool is_running = supervisor->is_ready && !supervisor->is_stopping;
    /* A coordinator that starts may still list the worker's session from before the stop. */
    if (!is_running && find(message, " cause=coordinator_gone") != NULL) return false;
    return supervisor->is_cluster &&
           (text_starts_with(event, "worker_") || (is_running && text_starts_with(event, "agent_")));
}

/* True for the effects of an invalid time, which `event_time_invalid` reports with the right fix. The message is
 * NUL-terminated. */
static bool repeats_time_problem(struct text event, struct text message)
{
    const char *late_by = find(message, " last_late_by_ms=");
    if (text_is(event, "events_late") && late_by != NULL)
        return strtoull(strchr(late_by, '=') + 1, NULL, 10) > UNSET_CLOCK_MS;
    return text_is(event, "dead_letter") &&
           (find(message, " reason=no_time ") != NULL || find(message, " reason=time_ahead ") != NULL);
}

/* Opens the file for each line, so that other tools can rotate it. Returns false if it cannot be written. */
static bool store_audit_line(const struct supervisor *supervisor, struct text line)
{
    OWNED(text_builder) previous = {0}, content = {0};
    const char *path = supervisor->audit_path.data;
    struct stat status;
    text_append_format(&previous, "%s.1", path);
    if (stat(path, &status) == 0 && status.st_size >= LIMIT_AUDIT_FILE_BYTES_MAX) (void)rename(path, previous.data);
    text_append_format(&content, "%.*s\n", TEXT_ARGS(line));
    int fd = open(path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    bool is_stored = fd >= 0 && file_write(fd, content.data, content.length);
    if (fd >= 0) (void)close(fd);
    return is_stored;
}

/* True if stderr is connected to the journal (systemd.exec(5)). The variable alone may have been inherited. */
static bool is_stderr_journal(void)
{
    char stream[48];
    struct stat status;
    if (fstat(STDERR_FILENO, &status) != 0) return false;
    snprintf(stream, sizeof stream, "%ju:%ju", (uintmax_t)status.st_dev, (uintmax_t)status.st_ino);
    return text_is(text_of(getenv("JOURNAL_STREAM")), stream);
}

/* Copies a message without the fields that only matter for the analysis of a cluster's complete log. */
static void append_condensed(struct text_builder *out, struct text message)
{
    struct text word;
    bool is_quoted = false;
    while (message.length > 0) {
        (void)text_cut(message, ' ', &word, &message);
        if (!is_quoted && (text_starts_with(word, "epoch=") || text_starts_with(word, "index=") ||
                           text_starts_with(word, "kind=placement_")))
            continue;
        for (size_t i = 0; i < word.length; i += word.data[i] == '\\' ? 2 : 1) is_quoted ^= word.data[i] == '"';
        text_append_format(out, "%s%.*s", out->length == 0 ? "" : " ", TEXT_ARGS(word));
    }
}

/* Returns the prefix of an event on the terminal, or NULL if the event is not shown. */
static const char *prefix_of(struct supervisor *supervisor, struct text level, struct text event, struct text message)
{
    if (is_noise(event, message) && !is_cluster_problem(supervisor, event, message)) return NULL;
    if (repeats_time_problem(event, message)) return NULL;
    /* The first pass over the files supplies these secrets, or reports the pipelines that still lack them. */
    if (!supervisor->is_ready && find(message, "was omitted from the backup") != NULL) return NULL;
    if (text_is(event, "condition_cleared") || text_is(event, "state_restored")) return "";
    if (text_is(event, "condition_noted")) return "note: ";
    if (text_is(event, "placements_resumed") && supervisor->has_printed_wait) {
        supervisor->has_printed_wait = false;
        return "";
    }
    supervisor->has_printed_wait |= text_is(event, "placements_waiting");
    if (text_is(event, "state_lost")) {
        uint64_t hash = text_hash(0, message), now_ms = clock_monotonic_ms();
        if (hash == supervisor->last_loss_hash && now_ms - supervisor->last_loss_ms < SAME_LOSS_MS) return NULL;
        supervisor->last_loss_hash = hash;
        supervisor->last_loss_ms = now_ms;
    }
    return text_is(level, "warn") ? "warning: " : text_is(level, "error") ? "error: " : NULL;
}

static void print_or_merge(struct supervisor *supervisor, const char *prefix, const char *message)
{
    OWNED(text_builder) line = {0};
    text_append_format(&line, "%s%s", prefix, message);
    if (!merged_lines_add(&supervisor->merged, line.data, clock_monotonic_ms())) screen_log("%s", line.data);
}

static void print_merged(struct supervisor *supervisor, uint64_t until_ms)
{
    OWNED(text_builder) line = {0};
    for (; merged_lines_take(&supervisor->merged, until_ms, &line); text_builder_clear(&line))
        screen_log("%s", line.data);
}

/* A log line has the form `<time> <level> <node> <event> <message>`. Other lines are printed unchanged. */
static void print_log_line(struct supervisor *supervisor, struct text line)
{
    OWNED(text_builder) condensed = {0};
    struct text time, level, node, event, message;
    bool is_log = text_cut(line, ' ', &time, &message) && text_ends_with(time, "Z") &&
                  text_cut(message, ' ', &level, &message) && text_cut(message, ' ', &node, &message) &&
                  text_cut(message, ' ', &event, &message);
    if (!is_log) {
        fprintf(stderr, "%.*s\n", TEXT_ARGS(line));
    } else if (text_is(event, "audit")) {
        if (!store_audit_line(supervisor, line) || is_stderr_journal()) screen_log("audit: %.*s", TEXT_ARGS(message));
    } else if (text_is(event, "pipeline_print")) {
        screen_log("%.*s", TEXT_ARGS(message));
    } else {
        append_condensed(&condensed, message);
        const char *prefix = prefix_of(supervisor, level, event, text_builder_view(&condensed));
        if (prefix != NULL) print_or_merge(supervisor, prefix, text_builder_cstr(&condensed));
    }
}

static void relay_log(struct supervisor *supervisor)
{
    char chunk[65536]; /* The capacity of a pipe. */
    ssize_t count = read(supervisor->log_pipe[0], chunk, sizeof chunk);
    if (count <= 0) return;
    OWNED(text_builder) lines = supervisor->log;
    text_append(&lines, text_slice(chunk, (size_t)count));
    struct text rest = text_builder_view(&lines), line, after;
    for (; text_cut(rest, '\n', &line, &after); rest = after) print_log_line(supervisor, line);
    supervisor->log = (struct text_builder){0};
    if (rest.length > 0) text_append(&supervisor->log, rest);
}

/* ---- Processes ---- */

static bool has_terminal(void)
{
    int fd = open("/dev/tty", O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (fd >= 0) (void)close(fd);
    return fd >= 0;
}

bool supervisor_open(struct supervisor *supervisor)
{
    sigset_t signals;
    (void)sigemptyset(&signals);
    (void)sigaddset(&signals, SIGINT);
    (void)sigaddset(&signals, SIGTERM);
    (void)sigaddset(&signals, SIGCHLD);
    (void)sigaddset(&signals, SIGUSR1);
    if (signal(SIGHUP, SIG_IGN) != SIG_IGN) { /* nohup(1) ignores it. */
        (void)sigaddset(&signals, SIGHUP);
        (void)signal(SIGHUP, SIG_DFL);
    }
    (void)sigprocmask(SIG_BLOCK, &signals, NULL);
    (void)signal(SIGCHLD, SIG_DFL);
    (void)signal(SIGPIPE, SIG_IGN);
    log_start_console();
    *supervisor = (struct supervisor){.signal_fd = signalfd(-1, &signals, SFD_NONBLOCK | SFD_CLOEXEC),
                                      .had_terminal = has_terminal()};
    if (supervisor->signal_fd >= 0 && pipe2(supervisor->log_pipe, O_CLOEXEC) == 0 &&
        fcntl(supervisor->log_pipe[0], F_SETFL, O_NONBLOCK) == 0)
        return true;
    fprintf(stderr, "perun run: cannot start: %s\n", strerror(errno));
    return false;
}

static _Noreturn void run_child(const struct supervisor *supervisor, const struct child *child, pid_t parent)
{
    char name[16];
    sigset_t blocked;
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) != 0 || getppid() != parent) _exit(EXIT_FAILURE);
    snprintf(name, sizeof name, "perun-%s", child->name);
    (void)prctl(PR_SET_NAME, name);
    (void)setsid();
    (void)dup2(open("/dev/null", O_RDONLY | O_CLOEXEC), STDIN_FILENO);
    if (child->is_condensed) (void)dup2(supervisor->log_pipe[1], STDERR_FILENO);
    (void)unsetenv("NOTIFY_SOCKET"); /* Only the supervisor reports to systemd. */
    (void)signal(SIGINT, SIG_DFL);
    (void)signal(SIGHUP, SIG_IGN);
    (void)sigemptyset(&blocked);
    (void)sigaddset(&blocked, SIGTERM); /* The daemons would install a handler for a signal that is only ignored. */
    (void)sigprocmask(SIG_SETMASK, &blocked, NULL);
    exit(child->main(child->arg));
}

/* A failed fork counts as exit status 1. */
static void start_child(struct supervisor *supervisor, struct child *child)
{
    pid_t parent = getpid();
    (void)fflush(NULL);
    child->pid = fork();
    if (child->pid == 0) run_child(supervisor, child, parent);
    if (child->pid < 0) screen_log("error: cannot start the %s process: %s", child->name, strerror(errno));
    if (child->starts++ == 0) {
        child->next = supervisor->children;
        supervisor->children = child;
    }
    child->started_ms = clock_monotonic_ms();
}

/* As PID 1 of a container, the supervisor also inherits orphans, such as the snapshot process of a killed worker. */
static void reap_all(const struct supervisor *supervisor)
{
    int status;
    for (pid_t pid; (pid = waitpid(-1, &status, WNOHANG)) > 0;) {
        for (struct child *child = supervisor->children; child != NULL; child = child->next) {
            if (child->pid != pid) continue;
            child->pid = 0;
            child->status = status;
            child->has_exited = true;
        }
    }
}

void supervisor_wait(struct supervisor *supervisor, int timeout_ms)
{
    struct pollfd fds[] = {{.fd = supervisor->signal_fd, .events = POLLIN},
                           {.fd = supervisor->log_pipe[0], .events = POLLIN}};
    struct signalfd_siginfo info;
    uint64_t now_ms = clock_monotonic_ms(), due_ms = merged_lines_due_ms(&supervisor->merged);
    if (due_ms != UINT64_MAX && (timeout_ms < 0 || due_ms < now_ms + (uint64_t)timeout_ms))
        timeout_ms = due_ms > now_ms ? (int)(due_ms - now_ms) : 0;
    (void)poll(fds, ARRAY_COUNT(fds), timeout_ms);
    while (read(supervisor->signal_fd, &info, sizeof info) == sizeof info) {
        supervisor->is_ready |= info.ssi_signo == SIGUSR1;
        bool is_reload = info.ssi_signo == SIGHUP && supervisor->reloads && has_terminal() == supervisor->had_terminal;
        supervisor->is_reload_due |= is_reload;
        /* One shutdown can deliver several signals: systemd adds SIGHUP in a login session, and sudo relays SIGTERM. */
        supervisor->is_impatient |= supervisor->is_stopping && info.ssi_signo == SIGINT;
        supervisor->is_stopping |= info.ssi_signo != SIGCHLD && info.ssi_signo != SIGUSR1 && !is_reload;
        if (info.ssi_signo == SIGCHLD) reap_all(supervisor);
    }
    relay_log(supervisor);
    print_merged(supervisor, clock_monotonic_ms());
}

void supervisor_report_ready(void)
{
    console_flush(); /* The supervisor's announcement must follow the lines that this child has queued. */
    (void)kill(getppid(), SIGUSR1);
}

void supervisor_forward_reload(struct supervisor *supervisor, const struct child *child)
{
    if (supervisor->is_reload_due && child->pid > 0) (void)kill(child->pid, SIGHUP);
    supervisor->is_reload_due = false;
}

/* Returns true once for each exit of the child. */
static bool take_exit(struct supervisor *supervisor, struct child *child)
{
    if (!child->has_exited && child->pid >= 0) return false;
    if (child->pid < 0) child->status = W_EXITCODE(EXIT_FAILURE, 0);
    child->pid = 0;
    child->has_exited = false;
    relay_log(supervisor);
    print_merged(supervisor, UINT64_MAX);
    return true;
}

bool supervisor_keep_running(struct supervisor *supervisor, struct child *child)
{
    uint64_t now_ms = clock_monotonic_ms();
    bool is_moved = child->pid <= 0 && directory_watch_is_moved(&child->state);
    if (take_exit(supervisor, child)) {
        bool is_early = now_ms - child->started_ms < STABLE_MS, is_killed = WIFSIGNALED(child->status);
        if ((is_early || !supervisor->is_ready) && child->starts == 1 && !is_killed && child->status != 0) return false;
        child->early_exits = is_early ? child->early_exits + (child->early_exits < RESTART_DOUBLINGS_MAX) : 0;
        child->restart_at_ms = now_ms + (RESTART_MS << child->early_exits);
        screen_log("warning: the %s %s %d; restarting it", child->name,
                   is_killed ? "was killed by signal" : "exited with status",
                   is_killed ? WTERMSIG(child->status) : WEXITSTATUS(child->status));
        if (is_moved) screen_log("error: the %s cannot restart until %s is moved back", child->name, child->state.path);
    }
    if (child->pid == 0 && !is_moved && now_ms >= child->restart_at_ms) start_child(supervisor, child);
    return true;
}

bool supervisor_stop(struct supervisor *supervisor, struct child *child)
{
    if (child->pid <= 0 && !child->has_exited) return true;
    if (child->pid > 0) (void)kill(child->pid, SIGINT);
    while (!take_exit(supervisor, child)) {
        if (supervisor->is_impatient) (void)kill(child->pid, SIGKILL);
        supervisor_wait(supervisor, -1);
    }
    return child->status == 0 || child->status == W_EXITCODE(0, SIGINT); /* It may have had no handler yet. */
}
