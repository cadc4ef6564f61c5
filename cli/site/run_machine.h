/* The part of `perun run` that makes it one machine of a cluster (docs/operations/grow.md). The functions that return
 * bool print an error when they fail. */
#pragma once

#include "cli/client/machine.h"

#define RUN_PORT_UNSET UINT64_MAX
#define RUN_DEFAULT_PORT 9100u
#define RUN_FIRST_WORKER_ID "w1"

struct run_machine_flags { /* The strings are borrowed, and NULL if the flag is not set. */
    const char *state_dir, *advertise, *join, *bind;
    uint64_t port;
    bool keeps_client_ids; /* Applies only to a new site. */
};

struct run_machine { /* Owns its strings. */
    struct machine identity; /* Its address is NULL unless the site is a cluster. */
    bool is_new; /* The identity is not stored yet. */
    char *folder, *data_dir, *ca_file, *certificate_file, *secret_file;
};

/* Each folder and each file has its own state, so that running one never resumes the rules of another. The caller frees
 * the result. */
char *run_default_state_dir(const char *path);
/* Decides the identity from the state directory and the flags. Changes nothing. The caller frees *out in either case.
 */
MUST_CHECK bool run_machine_plan(struct run_machine *out, const struct run_machine_flags *flags);
/* Checks with the other machines that this one may start, and then stores its identity. The caller has locked the state
 * directory, and has a single thread. A refusal changes nothing. */
MUST_CHECK bool run_machine_establish(struct run_machine *machine);
/* Runs in a child of the supervisor. Stops the site and does not return if this machine was removed from it. */
void run_machine_stop_if_removed(struct run_machine *machine);
/* Runs in a child of the supervisor. Records the other machines, prints how many may fail, and stops the site if this
 * machine is removed. `own_url` leads to its coordinator. Unless `ready_after_wall_ms` is 0, reports that the site is
 * ready when the machine votes and a worker that started after that time is ready. Returns only after an error. */
int run_machine_watch(struct run_machine *machine, const char *own_url, uint64_t ready_after_wall_ms);
void run_machine_free(struct run_machine *machine);
