/* Inside the host: what the files of host.h share. Control loop only. */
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
struct host_making {                     /* host_making.c */
    struct list queue;                   /* of struct making_job: first starts that wait for their turn */
    uint32_t fresh_left;                 /* how many may go before the next step */
    uv_timer_t pace;
    uv_work_t warm_up;
    void (*on_closed)(struct host *host);
};
struct host {
    uv_loop_t *control_loop;
    struct mailbox *mailbox;             /* the data threads' way to the control loop */
    struct data_thread **threads;
    uint32_t *loads;                     /* pipelines pinned to each thread */
    uint32_t threads_count;
    char *worker_id, *workdir, *secrets_dir, *state_dir;
    bool is_local, is_state_synced;
    const struct vpl_files *files;
    const struct tls_files *peers;
    enum host_link link;
    uint32_t silence_ms;
    struct metrics *metrics;
    struct host_events events;
    struct map entries;                  /* pipeline_id -> struct entry, in order of first start */
    struct list stopped;                 /* of these, what has stopped, the newest last */
    uint32_t stopped_count;
    struct host_counts ended;            /* sums of instances that are gone */
    struct host_connection_view *views;  /* scratch of host_get and host_each */
    size_t views_capacity;
    struct host_making making;
    struct list savepoints;              /* of entries, by savepoint.node, the oldest first */
    size_t savepoint_bytes;
    uv_timer_t savepoint_look;
    void (*on_savepoint_closed)(struct host *host);
    uint32_t jobs;                       /* on the thread pool, or waiting for their turn */
    uint32_t instances;                  /* opened and not closed */
    bool is_closing;
    void (*on_closed)(void *arg);
    void *on_closed_arg;
};

struct entry_metrics {
    struct metric *up, *epoch, *in, *out, *refused, *lost, *filtered, *late, *in_flight, *unaccounted, *last_event, *gaps, *restarts, *unnumbered, *processing;
    struct metric *in_sync, *state_bytes, *state_lost;   /* NULL: it cannot remember */
    struct metric *errors[3], *dead_letters[HOST_DEAD_LETTERS];
    struct lane_metrics {
        struct metric *connected, *inflight, *reconnects, *takeovers, *sessions_lost, *window_exceeded;
    } *lanes;
    uint32_t lanes_count;
};
struct savepoint {                       /* what the instance that ran here last remembered: host_savepoint.c */
    struct list node;                    /* in host->savepoints */
    struct bytes_buffer bytes;           /* empty: nothing */
    uint64_t epoch;                      /* of that instance; 0: nothing is kept */
    uint64_t given_to;                   /* epoch that goes on from it on another worker; 0: none */
    uint64_t cut;                        /* id of the one that was ahead of that instance: all replicas read it then. 0: none was */
    const char *cut_lack;                /* as struct cut has it */
    uint64_t given_bytes;                /* so far */
    uint64_t until_ms;
    const char *why_not;                 /* it could not be kept; NULL: it is */
};
struct entry {                           /* one pipeline_id; stays for a while as a memory of its epoch after a stop */
    struct host *host;
    struct list stopped;                 /* in host->stopped */
    uint32_t tasks;                      /* that hold a pointer to it */
    char *pipeline_id, *group, *name, *source;
    size_t source_bytes;
    uint32_t replica, replicas;
    uint64_t epoch;                      /* highest seen */
    bool is_stopped;                     /* that epoch was stopped */
    bool is_undeployed;                  /* the last stop was final: no worker needs the state */
    uint64_t journal_until_ms;           /* loop time at which a stopped pipeline's journal expires; 0: there is none */
    bool is_held;                        /* that epoch does not connect yet */
    bool must_reach;                     /* and is prepared once its brokers can be reached */
    bool is_draining;                    /* that epoch works off its broker sessions */
    bool is_drained;                     /* and has */
    enum run_state state;
    char *error;
    bool is_former_running;              /* as reported last */
    bool needs_confirm;
    uint64_t sessions_lost;              /* as reported last */
    bool has_state;                      /* that epoch remembers something, or did */
    char *state_lost;                    /* why it began without what was remembered before; NULL: it did not */
    bool has_news;                       /* of these two: not reported yet */
    struct run_origin origin;
    char *origin_urls;
    uint64_t fetching_for;               /* epoch for which the state is on its way; 0: it is not */
    uint64_t fetching;                   /* epoch whose state that is; 0: it is another replica's */
    struct state_job *reading;           /* has `next` meanwhile */
    struct savepoint savepoint;
    bool is_standby;                     /* held: it may follow */
    struct follower *follower;           /* host_standby.c: and does; NULL: it does not */
    uint64_t told_standby;               /* epoch of the one that follows this one, */
    char *told_standby_url;
    bool may_fence;                      /* as in run_standby */
    uint64_t former_standby;             /* as the coordinators say, it follows what an update is to replace; 0: none does */
    uint64_t standby, standby_lost;      /* as in run_report */
    uint64_t started_wall_ms;
    uint32_t thread_index;
    struct making_job *job;              /* makes the instance of `epoch` */
    struct instance *next;               /* made, waits until `instance` is closed */
    struct instance *instance;           /* on its data thread */
    struct reaching *reaching;           /* `next` waits for a broker, and what runs here or elsewhere goes on meanwhile; NULL: it does not */
    bool is_instance_closing;
    struct instance *before;             /* closed while its successor is made, which takes over its broker sessions */
    uint64_t sessions_told;              /* that these two lost, and were reported under their epoch when the next one began */
    struct list taps;
    struct trace *trace;                 /* host_trace.c; NULL: nobody has asked */
    struct trace *ended_trace;           /* of the last instance that closed while somebody did */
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
    struct instance *instance;           /* taken; NULL if rc is not 0 */
    const char *why;                     /* of rc */
    int rc;
};
void entry_on_made(struct entry *entry, const struct made *made);
void entry_replace_now(struct entry *entry);             /* `instance` closes, `next` follows */
void entry_go_on(struct entry *entry);                   /* opens `next` if nothing holds it back */
void entry_drained(struct entry *entry);                 /* nothing is left in its broker sessions: they end */
void entry_release(struct entry *entry);                 /* is_held no more: what is made connects */
void host_finish_if_closed(struct host *host);
/* Runs `fn` with the instance on its data thread. */
void instance_post(struct instance *instance, void (*fn)(struct instance *instance));

/* host_making.c */
/* entry_on_made follows, unless entry->job is changed meanwhile. */
void entry_make(struct entry *entry, const struct run_assignment *spec);
void host_making_open(struct host *host);
void host_making_drop(struct host *host);                /* what waits for its turn is not made */
void host_making_close(struct host *host, void (*on_closed)(struct host *host));

/* host_reach.c */
void entry_replace(struct entry *entry);                 /* entry_replace_now, once the brokers that `next` adds are there */
void entry_prepare(struct entry *entry);                 /* held: RUN_PREPARED, once its brokers are there if they must be */
void entry_look_reached(struct entry *entry);            /* former_standby has ended */
void entry_stop_reaching(struct entry *entry);           /* `next` or `instance` are about to go */
void entry_say_waiting(struct entry *entry);             /* `reaching`: what `next` waits for, and whether `instance` may connect again */

/* host_savepoint.c */
void entry_keep_state(struct entry *entry);              /* its instance has closed; entry_on_instance_closed follows, now or later */
void entry_drop_state(struct entry *entry);
/* Removes the journal of an undeployed pipeline. After any other stop the journal may be the only copy of the state,
 * so it stays until the coordinators have had time to return the pipeline. */
void entry_retire_journal(struct entry *entry);
void entry_use_up_state(struct entry *entry);            /* `next` opens: from here on it is of the past */
void entry_set_origin(struct entry *entry, const struct run_origin *origin);
void entry_say_state_lost(struct entry *entry, const char *why);         /* of `next` */
void entry_overtake_reading(struct entry *entry);        /* `next` is not wanted any more */
/* `next` may not open yet; entry_go_on follows. */
bool entry_awaits_state(struct entry *entry);
void host_savepoint_open(struct host *host);
void host_savepoint_close(struct host *host, void (*on_closed)(struct host *host));

/* host_standby.c */
void entry_drop_next(struct entry *entry);               /* it is not wanted any more */
void entry_stop_following(struct entry *entry);          /* nobody is told any more that something is known here; entry_go_on follows */
void entry_take_standby(struct entry *entry, const struct run_standby *standby);      /* of a new epoch */
bool entry_asks_to_end_standby(struct entry *entry);     /* `next` may not run yet: the next report says so, entry_look_reached follows */
void entry_tell_standby(struct entry *entry);            /* its instance, who follows it */
void entry_on_standby(struct entry *entry, const struct instance_report *report);

/* host_state.c */
void host_on_report(struct thread_task *task);
/* `connector`: the one that error is about, or NULL. */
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
/* ERR_NOT_FOUND, ERR_BUSY: it does not run */
int host_find_running(const struct host *host, const char *pipeline_id, struct instance **out);

/* host_trace.c */
void entry_on_traced(struct entry *entry, struct instance_report *report);
void entry_trace_end(struct entry *entry, const struct host_counts *counts);         /* its instance has closed */
void entry_trace_go_on(struct entry *entry);             /* with the next one, from its first input */
void entry_trace_free(struct entry *entry);
