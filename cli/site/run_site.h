/* The parts of `perun run`. Private to cmd_run.c and run_*.c. */
#pragma once

#include "cli/commands/notifier.h"
#include "cli/core/commands.h"
#include "cli/site/run_machine.h"
#include "cli/site/site_guard.h"
#include "cli/site/supervisor.h"

struct run_options {
#define X(field, names, kind, fallback, help) OPTION_FIELD(field, kind)
#include "cli/site/run_options.def"
#undef X
};

struct site {
    const struct run_options *options;
    const char *path; /* The folder, program or spec file. NULL if the program is `text`. */
    struct text_builder text, state_dir, file_record;
    struct text_builder url, public_url; /* For the children, and for users. */
    /* The children's keys are independent of the key file. Outside a cluster, they exist only for this run. */
    char *worker_key, *apply_key;
    const char *worker_id;
    struct run_machine machine;
    bool has_files, is_folder, is_program, is_new, is_cluster;
    unsigned port;
    uint64_t started_wall_ms;
    struct notifier_urls notifier_urls;
    struct site_guard guard;
    struct supervisor supervisor;
    struct child coordinator, worker, apply, members, notify;
};

/* ---- run_claim.c ---- */

void run_find_state_dir(struct site *site); /* Sets state_dir, file_record and is_new. */
/* Locks the state directory, checks the ports, sets the URLs and stores the identity of a new machine. On failure,
 * prints an error and changes nothing. */
MUST_CHECK bool run_claim(struct site *site);

/* ---- run_children.c ---- */

struct arguments { /* The children are forked without exec, so these never appear on a command line. */
    char *items[24];
    int count;
};

void arguments_add(struct arguments *arguments, const char *prefix, const char *value); /* Skips a NULL value. */
void arguments_add_credentials(const struct site *site, struct arguments *arguments, const char *key);
void arguments_free(struct arguments *arguments);
bool run_has_keys(const struct run_options *options); /* True with --api-key or --api-keys. */
/* The main functions of the children take their own copy of the struct site, and return an exit code. */
int run_coordinator(void *arg);
int run_worker(void *arg);
int run_members(void *arg);
int run_notify(void *arg);

/* ---- run_apply.c ---- */

int run_apply(void *arg); /* The main function of the child that applies the files. */
