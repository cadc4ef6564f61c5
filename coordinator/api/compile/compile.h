/* Compiles the programs of a pipeline group before it is stored, to find their diagnostics and the connectors they use.
 * These functions read only the time zone database. Their cost depends on user input, so compile only in a job (job.h).
 */
#pragma once

#include "common/vpl/program/program.h"
#include "coordinator/control/plan/plan.h"

enum shard_change {
    SHARDS_KEPT, /* No instance takes over input of another. */
    SHARDS_REPLACED,
    SHARDS_REPLACED_WITH_DUPLICATES, /* The state may count messages twice, so the user must confirm the change. */
    SHARDS_REPLACED_WITH_LOSS, /* A source acknowledges on receipt, so a waiting shard would lose its messages. */
    SHARDS_KEPT_WITH_NEW_SESSION, /* See session_change.h. The user must confirm the change. */
};
static inline bool compile_may_duplicate(enum shard_change change)
{
    return change == SHARDS_REPLACED_WITH_DUPLICATES || change == SHARDS_KEPT_WITH_NEW_SESSION;
}
#define COMPILE_DUPLICATES_WARNING "messages that are published while the shards change may be processed twice"
#define COMPILE_FEED_WARNING \
    "the pipeline moves to another subscription, and messages that are published meanwhile may be processed twice"
#define COMPILE_LOSS_ERROR "the shards cannot change with `client: \"paho\"`, which would lose messages"

struct compiled { /* Free with compiled_free. */
    struct arena arena;
    struct plan_use *uses; /* The connectors that each pipeline uses. */
    const char **zones; /* One list per pipeline (zone_rules.h). */
    const char **outlines; /* One per pipeline (outline.h). */
    const char **state_losses; /* For each pipeline, a JSON array that describes the state that the update discards. */
    const char **dropped; /* One list per pipeline (dropped.h). */
    uint8_t *shard_changes; /* An enum shard_change for each pipeline. */
    bool *has_alarms; /* For each pipeline. */
    uint32_t pipelines_count;
    char *diagnostics; /* Warnings and notes as a JSON array, or NULL. */
};

struct compile_failure { /* Free with compile_failure_free. */
    /* True if the spec is invalid, in which case only `message` is set. False if a program does not compile. */
    bool is_spec;
    char *pipeline;
    struct text_builder message;
    struct text_builder diagnostics; /* A JSON array. */
};

/* Compiles every pipeline of the spec, and sets its reads and its feed. Returns 0, or ERR_INVALID with details in *why.
 */
MUST_CHECK int compile_group(struct compiled *out, const struct control *control, struct spec *spec,
                             struct compile_failure *why);
void compiled_free(struct compiled *compiled);
void compile_failure_free(struct compile_failure *why);

/* Compiles the pipelines of all groups. Fills an OUTPUTS_COUNTED command with those whose spec_reads.is_counted must
 * change. The command borrows from `control`. */
void compile_counted_outputs(struct command *out, const struct control *control);

/* True if the update moves the deployed pipeline into or out of a shared feed. `group` may be NULL. */
bool compile_changes_feed(const struct group *group, const struct spec_pipeline *next);
/* Returns true if a replica of the group's pipeline with this index has reported that it holds state. */
bool compile_has_state(const struct group *group, uint32_t pipeline);
/* Returns compiler options that declare the cluster's connectors. The result points into `control` and `arena`. */
struct vpl_options compile_options(const struct control *control, struct arena *arena);
/* Accepts console and file sinks in all programs that this process compiles. Call it before serving requests.
 * `workdir` decides the paths of new file sinks, and is borrowed until the process exits. */
struct workdir;
void compile_allow_local_sinks(const struct workdir *workdir);
/* Compiles one program against the cluster's connectors and appends {"valid":..,"diagnostics":[..]} to `out`. */
void compile_validate(struct text_builder *out, const struct control *control, struct text source,
                      struct file_bundle files);
/* Returns the outlines (outline.h) of the group's current version, borrowed from the group. The list may be empty. */
struct text_list compile_active_outlines(const struct group *group);
