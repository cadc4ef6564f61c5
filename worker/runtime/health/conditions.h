/* Tracks the health conditions of an open runner. Observations are collected between two health checks, and each
 * check reports the changes to the control loop. Data thread only. */
#pragma once

#include "common/model/condition.h"

/* The interval is not 1 s, so that the checks do not stay in phase with devices that publish once per second. */
#define CHECK_MS 900u
#define SUSTAINED_CHECKS 10u /* A symptom that also occurs in normal operation must last this long. */

struct runner;

struct condition {
    char *cause, *fix; /* Owned. May be NULL. */
    uint64_t count, new_count; /* Occurrences before and since the last check. */
    uint64_t active_count; /* Occurrences since the condition became active. */
    uint64_t active_ms; /* The time from the first to the last of them. */
    struct drop_readings drops;
    /* Consecutive checks with an observation of an ongoing condition, or without one of a recurring condition. */
    uint32_t streak;
    uint32_t hold; /* The streak after which a recurring condition may clear. */
    bool is_observed, is_changed; /* Since the last check. */
    bool has_recovered; /* An input or output has succeeded since the last occurrence. */
    bool is_logged; /* The log has reported the condition since it became active. */
    bool is_active;
};

/* Counts occurrences. Returns true if the caller should describe them, which happens at most once per check. */
bool condition_count(struct runner *runner, enum condition_type type, uint64_t count);
/* Describes a counted occurrence, or records that an ongoing condition holds in this check. The first description
 * since the last check is kept. `fix` may be NULL. */
void condition_observe(struct runner *runner, enum condition_type type, const char *fix, const char *cause, ...)
    PRINTF_LIKE(4, 5);
/* Ends a check. The arguments are the inputs processed and the outputs settled since the previous check. */
void conditions_report(struct runner *runner, uint64_t inputs, uint64_t outputs);
