/* Finds the backlogs among a runner's queues. Each output queue and each member owns a watch. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

struct backlog_watch { /* Decides whether one queue is a backlog. */
    struct backlog_trend trend;
    uint64_t peak_records;
    uint64_t timed_record; /* The timed record has left the queue once queue.removed reaches this value. */
    uint32_t wait_checks, previous_wait_checks; /* Of the timed record and of the one before it. */
    bool is_stopped; /* At the last check, the queue's sink was down or its engine was paused. */
    bool is_overdue; /* The queue is stopped or its records wait too long, so a full buffer may discard them. */
    bool is_backlog;
    bool is_sustained; /* The backlog or the outage deserves a condition. */
};

/* Returns the fix for an engine that is too slow, or NULL if the condition's default applies. */
const char *runner_overload_fix(const struct runner *runner);
bool backlogs_check(struct runner *runner); /* Part of a health check. Returns true if the buffer is full. */
