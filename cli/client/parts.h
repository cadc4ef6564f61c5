/* A part is the smallest piece of the user's files that can be applied or left out: a connector, a pipeline or the
 * settings of a group. Each part has its own outcome, so that one file does not block another. */
#pragma once

#include "cli/client/client.h"
#include "cli/client/imports.h"

enum part_kind {
    PART_FILE, /* A file or folder that has an error, and could not be assigned to an object. */
    PART_CONNECTOR,
    PART_SETTINGS, /* The routes, the dead letter topic and the list of pipelines in a group spec. */
    PART_LISTED, /* A pipeline in a group spec. */
    PART_RULE, /* A .vpl file that becomes a pipeline without a spec file. */
    PART_ORPHAN, /* A deployed pipeline whose rule file is gone. Applying this part deletes the pipeline. */
};

enum part_status {
    PART_PENDING,
    PART_SKIPPED, /* Its object stays as it is deployed. */
    PART_UNUSED, /* A .vpl file without a stream, which is not an error. */
    PART_STORED,
    PART_REJECTED, /* It needs a correction or a confirmation. */
    PART_DEFERRED, /* It was refused for a reason that can end by itself. */
};

struct part { /* Owns all of its fields. */
    enum part_kind kind;
    enum part_status status;
    char *name, *path; /* The connector, group or pipeline, and the file that defines it. */
    struct json *content; /* Its spec, or NULL if it cannot be read. A rule has only `source` and maybe `files`. */
    struct source_map map; /* Empty unless a pipeline's program is in a .vpl file. */
    char *rule; /* A new value for the pipeline's setting `rule` (deployed.h), or NULL. */
    char *replaces; /* An orphan that runs a part of this program, and must be deleted with the same write, or NULL. */
    char *error; /* Why it was rejected or deferred. */
    bool is_postponed; /* It is pending, but the current attempt leaves it out. */
    /* Set by rules_compare. */
    bool is_deployed; /* The cluster has exactly this content. */
    bool has_other_program; /* The cluster has its pipeline, but with another program. */
    bool has_zones; /* The cluster's pipeline has the rules of a time zone, which is_deployed ignores. */
    bool lacks_secrets; /* The cluster's connector was restored from a backup that omits its secrets. */
    uint64_t deployed_hash; /* Identifies the connector or program in the cluster. 0 if there is none. */
};

struct parts {
    struct part *items;
    size_t count;
};
#define PARTS_EACH(variable, parts) \
    for (struct part *variable = (parts)->items; variable != NULL && variable < (parts)->items + (parts)->count; \
         variable++)

/* Adds a pending part. The result is valid until the next part is added. */
struct part *parts_add(struct parts *parts, enum part_kind kind, const char *name, const char *path);
struct part *parts_find_pipeline(const struct parts *parts, struct text name); /* Includes orphans. May be NULL. */
/* Sets the outcome of all parts that the current attempt includes. `error` may be NULL. */
void parts_settle(const struct parts *parts, enum part_status status, const char *error);
bool parts_have_failed(const struct parts *parts);
void parts_free(struct parts *parts);

bool part_is_program(const struct part *part); /* True for rules and listed pipelines. */
bool part_is_included(const struct part *part); /* True if it is pending and not postponed. */
bool part_has_failed(const struct part *part);
/* Sets the outcome, and prints nothing. `error` may be NULL. */
void part_settle(struct part *part, enum part_status status, const char *error);
/* Sets the outcome, and prints the error after the part's path. */
void part_fail(struct part *part, enum part_status status, const char *format, ...) PRINTF_LIKE(3, 4);
uint64_t part_hash(const struct part *part); /* A hash of the content that is stable across releases, or 0. */
void part_free(struct part *part);

/* Collects what is printed on standard error, so that it can also become the error of a part. */
struct capture {
    struct client *client;
    FILE *previous;
    char *text; /* Valid after capture_end. */
    size_t length;
};
/* `client` may be NULL. Captures can be nested. Standard output is included if it is the same stream. */
void capture_begin(struct capture *capture, struct client *client);
const char *capture_end(struct capture *capture); /* Returns the text without printing it. */
const char *capture_end_and_print(struct capture *capture);
void capture_free(struct capture *capture);
