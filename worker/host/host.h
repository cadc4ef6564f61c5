/* The pipeline host: data threads (one libuv loop each), the pipelines pinned to them, and their connections. The control loop
 * owns the host and calls every function here; it meets the data threads only in mailboxes, so neither ever waits for the other.
 * Start, stop and confirm are level-triggered: repeating one, or sending an older epoch, changes nothing. */
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/bytes.h"
#include "common/base/diag.h"
#include "common/base/err.h"
#include "common/base/metrics.h"
#include "common/base/run_assignment.h"
#include "common/base/text.h"
#include "worker/engine/pipeline.h"

struct host;
struct http_request;
struct json_writer;
struct pipeline_operator;
struct tls_files;

/* What the worker knows of its coordinators; decides who may reconnect to a broker (architecture, section 3). */
enum host_link {
    HOST_LINK_STANDALONE,     /* nobody else can own the pipelines: reconnect at will */
    HOST_LINK_UP,             /* a coordinator answers: after its connection ended a pipeline waits for host_confirm */
    HOST_LINK_DOWN,           /* none answers: one reconnect for each pipeline until the link is up again */
};

struct host_events {                     /* every callback runs on the control loop, never inside a call of this header */
    void *self;
    /* needs_confirm: the connection ended and the link is up. Ask a coordinator for the assignment and call host_confirm (or host_start with the
     * same epoch) when it still is ours. Reported again when the link comes up. */
    void (*on_state)(void *self, const struct run_report *report, bool needs_confirm);
    /* Get the state at `url`; host_take_state must follow, later. NULL: no state comes from elsewhere. */
    void (*fetch_state)(void *self, const char *pipeline_id, const struct run_origin *from);
};

struct host_options {
    uint32_t threads;                    /* 0: 1 */
    const char *worker_id;               /* copied; named in dead letters */
    const char *workdir;                 /* copied; file connectors stay below it; NULL: "." */
    const char *secrets_dir;             /* copied; where "file:NAME" in parameters of connectors is read; NULL, "": it is not */
    const char *state_dir;               /* copied; what pipelines remember survives the process there; NULL: it does not */
    bool is_state_synced;                /* it is on the disk before anything leaves: a power cut costs nothing */
    enum host_link link;                 /* at first */
    uint32_t silence_ms;                 /* a standby that answers nothing for so long is given up; 0: a second */
    const struct vpl_files *files;       /* that programs may import, or NULL; borrowed, used on the thread pool */
    const struct tls_files *peers;       /* for connections to other workers; borrowed until host_close is done; NULL: those of the system */
    bool is_local;                       /* `perun run`: console and file sinks are allowed, client_id is used as it is */
    struct metrics *metrics;             /* borrowed until host_close is done; NULL: no series */
    struct host_events events;           /* borrowed until host_close is done */
};

/* The caller owns *out. The data threads run when this returns. */
MUST_CHECK int host_open(struct host **out, uv_loop_t *control_loop, const struct host_options *options);
/* Makes a pipeline and throws it away, without a report or a connection. The first one of a process waits a millisecond for the threads of
 * the pool and the pages of the compiler, and on a spare worker the first one is a failover. At most once. */
void host_warm_up(struct host *host);
/* Stops every pipeline (their broker sessions are kept), joins the threads and frees the host; then done runs on the loop. */
void host_close(struct host *host, void (*done)(void *arg), void *arg);

/* A higher epoch replaces what runs under this id; the same one confirms it (see host_confirm), also after host_stop of a lower
 * one; a lower one is ERR_STALE, as is an epoch that was stopped. Everything else is reported by on_state: a broken program as
 * RUN_FAILED with its first diagnostic. */
MUST_CHECK int host_start(struct host *host, const struct run_assignment *assignment);        /* copies it */
/* Stops the instance if its epoch is `epoch` or lower; RUN_STOPPED follows when its connections are closed and nothing more will
 * be published. forget_session: ends the broker session too (undeploy); else it is kept for the next owner (move). false: there is
 * nothing to stop, and no report will come. */
bool host_stop(struct host *host, const char *pipeline_id, uint64_t epoch, bool forget_session);
/* A coordinator has said that this epoch is ours: a pipeline that waits for that connects. */
void host_confirm(struct host *host, const char *pipeline_id, uint64_t epoch);
/* Gives up the subscriptions of this epoch and works off what its broker sessions still hold, through reconnects too; then the sessions
 * end and RUN_DRAINED follows instead of RUN_STOPPED. Repeating it changes nothing. */
void host_drain(struct host *host, const char *pipeline_id, uint64_t epoch);
/* What is known of it by now, before host_confirm lets a held epoch go. */
/* Bytes that are kept for the next owners of what has stopped here, and not given yet. */
uint64_t host_states_left(const struct host *host);
void host_set_origin(struct host *host, const char *pipeline_id, uint64_t epoch, const struct run_origin *origin);
void host_set_link(struct host *host, enum host_link link);
/* Forgets all epochs seen (the cluster is another one). Running instances stay. */
void host_forget_epochs(struct host *host);

/* ---- states on their way to other workers ---- */
/* The answer to fetch_state: takes *state, or `error` says why there is none. An empty state: nothing was remembered. */
void host_take_state(struct host *host, const char *pipeline_id, struct bytes_buffer *state, const char *error);
struct host_state_request {
    uint64_t epoch;                      /* that ran here, or a later one that did */
    uint64_t for_epoch;                  /* that goes on from it: once it has the last piece, no other gets any. 0: `epoch` is the id of a cut */
    size_t from;                         /* offset */
};
struct host_state_piece {                /* borrowed until the next call into the host */
    struct bytes bytes;                  /* at most LIMIT_STATE_PIECE_BYTES */
    size_t total;
};
/* ERR_BUSY: it still runs here, ask again. ERR_NOT_FOUND, ERR_CONFLICT (another epoch went on from it), ERR_TOO_BIG, ERR_INVALID (from). */
MUST_CHECK int host_give_state(struct host *host, const char *pipeline_id, const struct host_state_request *request, struct host_state_piece *out);

/* ---- standbys (docs/adr/0013) ---- */
/* Which worker follows what runs here at this epoch, or none. */
void host_set_standby(struct host *host, const char *pipeline_id, uint64_t epoch, const struct run_standby *standby);
#define HOST_FOLLOW_PROTOCOL "perun-standby-3"           /* of the tunnel: another form of what is told gets another number */
/* The worker that runs the pipeline wants `epoch`, a standby here, to follow. 0: the request is dead, and a tunnel now. ERR_NOT_FOUND; ERR_BUSY: it
 * is not ready yet. */
MUST_CHECK int host_follow(struct host *host, const char *pipeline_id, uint64_t epoch, struct http_request *request);

/* ---- looking ---- */
enum host_dead_letter {                  /* in the order of pipeline_reject_reasons */
    HOST_MALFORMED_JSON,
    HOST_NOT_AN_OBJECT,
    HOST_INVALID_UTF8,
    HOST_TOO_DEEP,
    HOST_TOO_LARGE,
    HOST_NO_TIME,
    HOST_TIME_AHEAD,
    HOST_DEAD_LETTERS
};

/* Of this epoch. At any moment that the data thread is between two inputs:
 * events_in == events_matched + events_filtered + events_dead_lettered + events_failed + events_in_flight. */
struct host_counts {
    uint64_t events_in;                  /* received from sources and injected */
    uint64_t events_matched;             /* caused at least one output, or were taken into state */
    uint64_t events_filtered;            /* caused none */
    uint64_t events_dead_lettered;       /* could not be decoded; sum of dead_letters */
    uint64_t events_failed;              /* ended in an evaluation error without output */
    uint64_t events_in_flight;           /* received, not processed yet */
    uint64_t events_out;                 /* outputs handed to sinks */
    uint64_t outputs_refused;            /* of these: their sinks did not take them */
    uint64_t lost;                       /* inputs that were dropped, and outputs and dead letters that are nowhere */
    uint64_t dead_letters[HOST_DEAD_LETTERS];
    uint64_t errors_eval;                /* errors are counted each, an input may have several */
    uint64_t errors_publish;
    uint64_t errors_state;
    uint64_t events_late;                /* of those filtered: the program's clock was past their time */
    uint64_t events_unrouted;            /* of those filtered: no stream takes their type */
    uint64_t events_held;                /* of those matched: they gave no output at once */
    uint64_t events_of_others;           /* of those filtered: another replica takes them */
    uint64_t input_gaps;                 /* numbers missing in streams with a `sequence` (worker/engine/gap_watch.h) */
    uint64_t input_repeats;              /* sent again by the broker, or with a number that was there before */
    uint64_t input_restarts;
    uint64_t input_unnumbered;
    uint64_t last_event_wall_ms;         /* 0: none yet */
};
/* How far inputs and their fates are apart: 0, or there is a bug. */
static inline uint64_t host_unaccounted(const struct host_counts *c)
{
    uint64_t known = c->events_matched + c->events_filtered + c->events_dead_lettered + c->events_failed + c->events_in_flight;
    return known > c->events_in ? known - c->events_in : c->events_in - known;
}

/* What sinks have, or will get. */
static inline uint64_t host_outputs(const struct host_counts *c)
{
    return c->events_out > c->outputs_refused ? c->events_out - c->outputs_refused : 0;
}

static inline uint64_t host_errors(const struct host_counts *c)
{
    return c->errors_eval + c->errors_publish + c->errors_state;
}

struct host_connection_view {            /* connector health of api 5.3 and perun_pipeline_mqtt_* */
    const char *connector_name;
    const char *connector_type;
    bool is_connected;
    const char *last_error;              /* NULL: none */
    const char *outputs_lack;            /* what the broker does not have, and outputs went without; NULL: nothing */
    uint64_t messages_received;
    uint64_t last_message_wall_ms;       /* 0: none yet */
    uint64_t inflight_messages;          /* outputs sent, not acknowledged by the broker */
    uint64_t reconnects;
    uint64_t session_takeovers;
    uint64_t sessions_lost;
    uint64_t window_exceeded;            /* inputs that the broker sent beyond the receive maximum of our CONNECT */
};

struct host_view {                       /* borrowed for the call (host_each) or until the next call into the host (host_get) */
    const char *pipeline_id;
    const char *group;
    const char *name;
    uint32_t replica;
    uint64_t epoch;
    enum run_state state;
    const char *error;                   /* NULL: none */
    struct text source;
    uint64_t started_wall_ms;            /* of this epoch */
    uint32_t streams_count;              /* streams of its program */
    uint64_t sessions_lost;              /* as in run_report */
    struct host_counts counts;
    const struct host_connection_view *connections;
    size_t connections_count;
    const struct pipeline *pipeline;     /* for pipeline_operator; NULL: it is being made */
};

void host_each(struct host *host, void (*fn)(void *arg, const struct host_view *view), void *arg);   /* in order of first start */
bool host_get(struct host *host, const char *pipeline_id, struct host_view *out);
uint32_t host_running_count(const struct host *host);
/* Sums over all instances since host_open, ended ones included. */
struct host_counts host_totals(struct host *host);
/* Brings the perun_pipeline_* series up to date; call it before rendering. */
void host_collect_metrics(struct host *host);

/* ---- injecting and watching ---- */
struct host_event {                      /* borrowed for the call */
    struct text type;
    struct text fields;                  /* JSON object; "" is {} */
};
struct host_output {                     /* borrowed for the callback */
    struct text type;
    struct text fields;                  /* JSON object: all but event_type and timestamp */
    int64_t timestamp_ms;                /* of the event, wall clock */
};
struct host_injection {                  /* borrowed for the callback */
    int result;                          /* 0; ERR_BUSY: not running; ERR_CANCELED: stopped meanwhile */
    uint64_t accepted;
    uint64_t failed;
    uint64_t unrouted;                   /* no stream takes their type */
    const struct host_output *outputs;   /* of all events, in order; also sent to the sinks */
    size_t outputs_count;
    uint64_t processing_us;
};
typedef void (*host_injected_fn)(void *arg, const struct host_injection *injection);

/* done runs once, later, unless this fails: ERR_NOT_FOUND, ERR_BUSY (not running). */
MUST_CHECK int host_inject(struct host *host, const char *pipeline_id, const struct host_event *events, size_t events_count,
                           host_injected_fn done, void *arg);

/* What a pipeline remembers between two batches; `given` (copied; NULL: nothing) takes its place first. Otherwise as host_inject. */
MUST_CHECK int host_take_checkpoint(struct host *host, const char *pipeline_id, const struct bytes *given, pipeline_checkpoint_fn done, void *arg);

struct host_tap;
struct host_tap_events {                 /* on the control loop */
    void *arg;
    void (*on_output)(void *arg, const struct host_output *output);
    void (*on_skipped)(void *arg, uint64_t outputs);                     /* the reader is too slow, the pipeline never waits */
    void (*on_ended)(void *arg, const char *reason);                     /* the pipeline stopped; the tap is dead after this call */
};
/* Copies *events. ERR_NOT_FOUND. */
MUST_CHECK int host_tap_open(struct host_tap **out, struct host *host, const char *pipeline_id, const struct host_tap_events *events);
void host_tap_close(struct host_tap *tap);                               /* no callback follows; NULL is ignored */

/* What becomes of its inputs and why, as members of the JSON object that `w` has begun: those explained behind `after`, some of all, while somebody asks
 * every few seconds. The first call only begins. As host_inject; ERR_INVALID. */
struct host_trace_place {                /* what the last answer said; zeros: there was none */
    uint64_t epoch, count;
};
MUST_CHECK int host_trace(struct host *host, const char *pipeline_id, struct host_trace_place after, struct json_writer *w);
/* The same of an epoch that was traced until it ended here. ERR_NOT_FOUND: there was none, or another one has ended since. */
MUST_CHECK int host_trace_rest(const struct host *host, const char *pipeline_id, struct host_trace_place after, struct json_writer *w);
