/* A new shard's side of a change of shards (docs/internals/adr/0014-changing-shards.md). It builds its state from the
 * snapshots of its predecessors. These functions require exclusive access to a runner that is not open. */
#pragma once

#include "common/model/run_assignment.h"
#include "common/engine/pipeline.h"

struct runner;

struct reshard_share { /* The state of a predecessor that may have keys of this runner. */
    char *name; /* For messages. */
    char *url, *standby_url; /* See run_predecessor. */
    bool is_awaited; /* See run_predecessor. */
    bool is_heir; /* This runner is the one successor that reports lost outputs of the predecessor. */
    struct pipeline_share keys;
};

struct reshard {
    enum run_reshard_phase phase; /* As assigned when the runner was built. */
    char *shard;
    struct reshard_share *shares;
    uint32_t shares_count;
    uint32_t imported; /* The number of shares that were imported or skipped. */
    struct text_builder failure; /* Describes the first share that was skipped. */
    struct text_builder reset_streams; /* See pipeline_import_share. */
};

/* Lists the shares, and adapts the sources to what the predecessors have read. Call after the sessions are planned. */
void reshard_init(struct runner *runner, const struct run_assignment *spec);
void reshard_free(struct reshard *reshard);

/* Imports the share `imported`, and advances to the next. `snapshot` is from runner_write_state. */
void reshard_import(struct runner *runner, struct bytes snapshot);
/* Skips the copy at the share's URL. Continues with the standby's copy if there is one, or else with the next share. */
void reshard_skip(struct runner *runner, const char *why);
/* Call after the last share. Outputs of the timers that were due in any share are buffered, as on a standby.
 * For a member, the result is runner_handoff.state. */
void reshard_finish(struct runner *runner);
