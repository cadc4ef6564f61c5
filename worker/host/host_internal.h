/* Declarations shared by the files that implement host.h. Control loop only. */
#pragma once

#include "common/base/list.h"
#include "common/base/map.h"
#include "worker/host/host.h"
#include "worker/host/instance.h"

struct follower;
struct making_job;
struct reaching;
struct state_job;
struct trace;

struct host;
struct host_making { /* See host_build.c. */
    struct list queue; /* List of struct build_job for first starts that are delayed by the rate limit. */
    uint32_t fresh_left; /* First starts still allowed in the current interval. */
    uv_timer_t pace;
    uv_work_t warm_up;
    void (*on_closed)(struct host *host);
};
struct host {
    uv_loop_t *control_loop;
    struct mailbox *mailbox; /* Receives messages from the data threads. */
    struct data_thread **threads;
    uint32_t *loads; /* Number of pipelines pinned to each thread. */
    uint32_t threads_count;
    char *worker_id, *workdir, *secrets_dir, *state_dir;
    bool is_local, is_state_synced;
    const struct vpl_files *files;
    const struct tls_files *peers;
    enum host_link link;
    uint32_t silence_ms;
    struct metrics *metrics;
    struct host_events events;
    struct map entries; /* Maps pipeline_id to struct pipeline_slot, in the order of first start. */
    struct list stopped; /* Stopped slots, oldest first. */
    uint32_t stopped_count;
    struct host_counts ended; /* Summed counters of closed instances. */
    struct host_connection_view *views; /* Scratch space for host_get and host_each. */
    size_t views_capacity;
    struct host_making making;
    struct list savepoints; /* Slots that have a savepoint, oldest first, linked by savepoint.node. */
    size_t savepoint_bytes;
    uv_timer_t savepoint_look;
    void (*on_savepoint_closed)(struct host *host);
    uint32_t jobs; /* Queued or running asynchronous jobs, which delay host_close. */
    uint32_t instances; /* Number of open instances. */
    bool is_closing;
    void (*on_closed)(void *arg);
    void *on_closed_arg;
};

struct entry_metrics {
    struct metric *up, *epoch, *in, *out, *refused, *lost, *filtered, *late, *in_flight, *unaccounted, *last_event, *gaps, *restarts, *unnumbered, *processing;
    struct metric *in_sync, *state_bytes, *state_lost; /* NULL for a stateless pipeline. */
    struct metric *errors[3], *dead_letters[HOST_DEAD_LETTERS];
    struct lane_metrics {
        struct metric *connected, *inflight, *reconnects, *takeovers, *sessions_lost, *window_exceeded;
    } *lanes;
    uint32_t lanes_count;
};
struct savepoint { /* The serialized state of the slot's last instance. See host_savepoint.c. */
    struct list node; /* Node in host->savepoints. */
    struct bytes_buffer bytes; /* Empty if there was no state. */
    uint64_t epoch; /* Epoch of the saved instance, or 0 if there is no savepoint. */
    uint64_t given_to; /* The epoch that has resumed from this savepoint, or 0. */
    /* Id of the instance's pending rescale barrier, or 0. If set, all replicas may fetch the savepoint. */
    uint64_t cut;
    const char *cut_lack; /* Copied from rescale.skip_reason. */
    uint64_t given_bytes; /* Bytes fetched so far. */
    uint64_t until_ms;
    const char *why_not; /* The reason that the state could not be saved, or NULL. */
};
/* The control loop's record of one pipeline_id. It outlives a stop, so that stale epochs can be rejected. */
struct entry {
    struct host *host;
    struct list stopped; /* Node in host->stopped. */
    uint32_t tasks; /* Number of pending tasks that reference this slot. */
    char *pipeline_id, *group, *name, *source;
    size_t source_bytes;
    uint32_t replica, replicas;
    uint64_t epoch; /* The highest epoch seen. */
    bool is_stopped; /* The current epoch was stopped. */
    bool is_undeployed; /* The last stop was final, so no worker needs the state. */
    uint64_t journal_until_ms; /* Loop time at which a stopped pipeline's journal expires, or 0. */
    bool is_held; /* The assignment may not connect yet. */
    bool must_reach; /* Report RUN_PREPARED only after the brokers prove reachable. */
    bool is_draining; /* The pipeline is draining its broker sessions. */
    bool is_drained; /* Draining has finished. */
    enum run_state state;
    char *error;
    bool is_former_running; /* The last reported value. */
    bool needs_confirm;
    uint64_t sessions_lost; /* The last reported value. */
    bool has_state; /* The current epoch has had state at some point. */
    char *state_lost; /* The reason that this epoch started without its previous state, or NULL. */
    bool has_news; /* Forces a report even if the run state is unchanged. */
    struct run_origin origin;
    char *origin_urls;
    uint64_t fetching_for; /* The epoch that is waiting for a state fetch, or 0. */
    uint64_t fetching; /* The epoch whose state is being fetched, or 0 for another replica's state. */
    struct state_job *reading; /* The job that is loading state. It owns `next` in the meantime. */
    struct savepoint savepoint;
    bool is_standby; /* The paused assignment may act as a standby. */
    struct follower *follower; /* Non-NULL while `next` acts as a standby. See host_standby.c. */
    uint64_t told_standby; /* Epoch of the standby that the coordinators assigned, or 0. */
    char *told_standby_url;
    bool may_fence; /* See struct run_standby. */
    uint64_t former_standby; /* Epoch of the standby of the instance that an update will replace, or 0. */
    uint64_t standby, standby_lost; /* See struct run_report. */
    uint64_t started_wall_ms;
    uint32_t thread_index;
    struct making_job *job; /* The job that is building the instance for `epoch`. */
    struct instance *next; /* The built successor, which waits for `instance` to close. */
    struct instance *instance; /* The open instance. */
    /* Non-NULL while `next` waits for its brokers. The old instance keeps running in the meantime. */
    struct reaching *reaching;
    bool is_instance_closing;
    struct instance *before; /* The closed instance, retained until its successor inherits its broker sessions. */
    uint64_t sessions_told; /* Lost sessions that were already reported under the previous epoch. */
    struct list taps;
    struct trace *trace; /* NULL if no trace was requested. See host_trace.c. */
    struct trace *ended_trace; /* The trace of the last instance that closed while being traced. */
    struct entry_metrics metrics;
};
struct host_tap {
    struct list node;
    struct entry *entry;
    struct host_tap_events events;
};

/* host.c */
struct entry *host_entry(const struct host *host, const char *pipeline_id);          /* NULL if unknown */
void entry_on_instance_closed(struct entry *entry);
struct made {
    struct instance *instance; /* Ownership passes to slot_on_built. NULL on error. */
    const char *why; /* The error message if rc is not 0. */
    int rc;
};
void entry_on_made(struct entry *entry, const struct made *made);
void entry_replace_now(struct entry *entry); /* Closes `instance`, after which `next` opens. */
void entry_go_on(struct entry *entry); /* Opens `next` if nothing blocks it. */
void entry_drained(struct entry *entry); /* Stops a drained pipeline and deletes its broker sessions. */
void entry_release(struct entry *entry); /* Lets a paused assignment connect. */
void host_finish_if_closed(struct host *host);
/* Runs `fn` with the instance on its data thread. */
void instance_post(struct instance *instance, void (*fn)(struct instance *instance));

/* host_build.c */
/* Builds an instance asynchronously and calls slot_on_built, unless slot->job changes in the meantime. */
void entry_make(struct entry *entry, const struct run_assignment *spec);
void host_making_open(struct host *host);
void host_making_drop(struct host *host); /* Cancels the queued builds. */
void host_making_close(struct host *host, void (*on_closed)(struct host *host));

/* host_preflight.c */
void entry_replace(struct entry *entry); /* Calls slot_replace_now once the brokers that `next` adds are reachable. */
/* Reports RUN_PREPARED for a paused assignment, after the reachability check if one is required. */
void entry_prepare(struct entry *entry);
/* Continues an update that was waiting for previous_standby to be removed. */
void entry_look_reached(struct entry *entry);
void entry_stop_reaching(struct entry *entry); /* Call before dropping `next` or closing `instance`. */
/* Reports why the preflight check is waiting and whether `instance` needs confirmation to reconnect. */
void entry_say_waiting(struct entry *entry);

/* host_savepoint.c */
/* Saves the state of the closed instance if needed, then calls slot_on_instance_closed, possibly asynchronously. */
void entry_keep_state(struct entry *entry);
void entry_drop_state(struct entry *entry);
/* Removes the journal of an undeployed pipeline. After any other stop the journal may be the only copy of the state,
 * so it stays until the coordinators have had time to return the pipeline. */
void entry_retire_journal(struct entry *entry);
void entry_use_up_state(struct entry *entry); /* Call when `next` opens, which makes the savepoint obsolete. */
void entry_set_origin(struct entry *entry, const struct run_origin *origin);
/* Logs and records that `next` starts without all of its previous state. */
void entry_say_state_lost(struct entry *entry, const char *why);
void entry_overtake_reading(struct entry *entry); /* Discards the result of a state load in progress. */
/* Starts loading the state if needed. Returns true if `next` must wait for a later slot_try_open. */
bool entry_awaits_state(struct entry *entry);
void host_savepoint_open(struct host *host);
void host_savepoint_close(struct host *host, void (*on_closed)(struct host *host));

/* host_standby.c */
void entry_drop_next(struct entry *entry); /* Frees the successor and stops its replication. */
void entry_stop_following(struct entry *entry); /* Stops acknowledging replicated records. slot_try_open follows. */
/* Records the standby of a new assignment. */
void entry_take_standby(struct entry *entry, const struct run_standby *standby);
/* Returns true if `next` must wait until the previous standby is removed. The next report requests the removal, and
 * slot_on_standby_removed follows. */
bool entry_asks_to_end_standby(struct entry *entry);
void entry_tell_standby(struct entry *entry); /* Sends the assigned standby to the instance's data thread. */
void entry_on_standby(struct entry *entry, const struct instance_report *report);

/* host_state.c */
void host_on_report(struct thread_task *task);
/* Sets the run state and reports any change. `connector` names the connector that caused the error, or is NULL. */
void entry_set_state(struct entry *entry, enum run_state state, const char *error, const char *connector, bool needs_confirm);
void entry_refresh_state(struct entry *entry);

/* host_view.c */
void entry_metrics_make(struct entry *entry, struct instance *instance);
void entry_metrics_drop(struct entry *entry);
void host_counts_add(struct host_counts *sum, const struct host_counts *counts);

/* host_inject.c */
void entry_on_output(struct entry *entry, struct instance_report *report);
void entry_taps_attach(struct entry *entry, struct instance *instance);
void entry_taps_end(struct entry *entry, const char *reason);
/* Gets the running instance. Returns ERR_NOT_FOUND for an unknown pipeline and ERR_BUSY if it is not running. */
int host_find_running(const struct host *host, const char *pipeline_id, struct instance **out);

/* host_trace.c */
void entry_on_traced(struct entry *entry, struct instance_report *report);
void entry_trace_end(struct entry *entry, const struct host_counts *counts); /* Call when the instance has closed. */
void entry_trace_go_on(struct entry *entry); /* Continues an active trace from the first input of the new instance. */
void entry_trace_free(struct entry *entry);
