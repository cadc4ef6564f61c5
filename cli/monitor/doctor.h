/* Finds the problems of a cluster for `perun doctor`. The findings for nodes are listed in findings.def. Those for
 * pipelines are the health conditions that the API reports.
 *
 * All data comes from the API of one coordinator, so the checks also work through a forwarded port or a proxy. The
 * requests need only the viewer role, except for sampling the topics of sharded pipelines. */
#pragma once

#include "cli/client/client.h"

enum level { CRITICAL, WARNING, INFO, LEVELS };

struct finding_text { /* The strings are borrowed. */
    const char *name;
    enum level level;
    const char *alert, *problem, *impact, *fix;
};

struct finding {
    struct finding_text text;
    const struct json *condition; /* The first subject's health condition, or NULL for a node problem. Borrowed. */
    char *cause; /* Detail printed after the problem description, or NULL. Owned. */
    uint64_t count; /* Total over all subjects. */
    struct map subjects; /* Set of the names of the affected objects. */
};

struct doctor {
    bool is_brief; /* The findings about failover are omitted. */
    bool is_monitoring; /* See doctor_monitor. */
    bool is_exposed; /* The API is reachable from other hosts. */
    bool has_slow_lookups; /* The coordinator's name lookups are slow or time out. */
    struct client *client;
    struct map findings; /* Maps level, problem and cause to an owned struct finding. */
    struct client_response conditions;
    struct map skipped; /* Set of messages that describe the checks that could not run. */
    struct map unexamined; /* Set of the nodes whose disk, certificate and clock are unknown, such as "worker w1". */
    uint64_t members, workers, pipelines;
    const char *coordinator_url; /* Coordinator URL to use in suggested commands. Borrowed from the options. */
};

/* Runs the checks, and fills *out, which must be zeroed. Returns an exit code, and prints an error if no check could
 * run. The caller frees *out in either case. */
int doctor_examine(struct doctor *out, struct client *client);
/* Like doctor_examine, for repeated checks. It prints nothing, and skips pauses, blind keys, topics and brokers.
 * It also reports a worker that keeps restarting between checks. A check that cannot run becomes a critical finding.
 * Returns false if findings may be missing or out of date, apart from those of the unexamined nodes. */
bool doctor_monitor(struct doctor *out, struct client *client);
/* Returns the object with the group and the pipeline in which a health condition is acknowledged. */
const struct json *doctor_owner_of(const struct finding *finding);
/* Appends the suggested fix and expands the placeholder of findings.def. */
void doctor_append_fix(struct text_builder *out, const struct doctor *d, const struct finding *finding);
void doctor_free(struct doctor *d);
