/* Runs functions in child processes for `perun run`, and condenses their logs for the terminal. The calling process
 * must have a single thread and no event loop, because the children are forked without exec. */
#pragma once

#include <sys/types.h>

#include "cli/site/merged_lines.h"
#include "common/base/directory_watch.h"
#include "common/base/text.h"

struct supervisor {
    int signal_fd;
    int log_pipe[2];
    struct text_builder log; /* The beginning of a line that is not complete yet. */
    struct text_builder audit_path; /* Set by the caller. The file for the audit events of the condensed log. */
    uint64_t last_loss_hash, last_loss_ms; /* Of the last `state_lost` message, which both daemons log. */
    struct merged_lines merged; /* The lines about pipelines that are not printed yet. */
    bool has_printed_wait; /* The terminal reports waiting pipelines, and has not reported their start yet. */
    struct child *children; /* Those that have been started, linked by `next`. */
    bool is_stopping; /* A signal has requested the stop. */
    bool is_impatient; /* SIGINT has repeated that request. */
    bool reloads; /* Set by the caller. SIGHUP then requests a reload instead of a stop, unless the terminal has closed.
                   */
    bool is_cluster; /* Set by the caller. The site can have other machines. */
    bool had_terminal, is_reload_due;
    bool is_ready; /* A child has called supervisor_report_ready. */
};

struct child {
    const char *name; /* Its process name is "perun-NAME". */
    int (*main)(void *arg); /* Returns the exit status. */
    void *arg;
    bool is_condensed; /* The supervisor prints only the problems from the child's text log. */
    struct directory_watch state; /* The child is not restarted while this directory is moved. The caller frees it. */
    /* The supervisor sets the remaining fields. */
    struct child *next;
    bool has_exited; /* `status` is set, but the exit has not been handled. */
    pid_t pid; /* 0 unless the child is running. */
    int status; /* The wait status of its last exit. */
    unsigned starts, early_exits;
    uint64_t started_ms, restart_at_ms;
};

/* Takes over the stop signals for the rest of the process's life. Prints an error and returns false on failure. */
MUST_CHECK bool supervisor_open(struct supervisor *supervisor);
/* Waits for a signal or for log lines, at most for `timeout_ms`. */
void supervisor_wait(struct supervisor *supervisor, int timeout_ms);
void supervisor_report_ready(void); /* Call it in a child. */
void supervisor_forward_reload(struct supervisor *supervisor, const struct child *child); /* Sends SIGHUP if due. */
/* Starts the child, or restarts it with a growing delay. Returns false instead if its first start failed. The child
 * is killed when the caller dies. It ignores the terminal's signals and SIGTERM, so that the caller decides the order
 * of the stop even if every process receives that signal. */
bool supervisor_keep_running(struct supervisor *supervisor, struct child *child);
/* Sends SIGINT and waits for the exit. A second Ctrl-C kills the child. Returns true after a graceful exit. */
bool supervisor_stop(struct supervisor *supervisor, struct child *child);
