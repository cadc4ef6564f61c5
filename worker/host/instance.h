/* One replica of a pipeline at one epoch: its program, its connections, its counters. Made off every loop (compiling may take
 * milliseconds), then run by a data thread; the control loop keeps the pointer, reads the atomics and sends tasks. */
#pragma once

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/base/metrics.h"
#include "common/vpl/program.h"
#include "worker/connector/connector.h"
#include "worker/connector/data_thread.h"
#include "worker/engine/pipeline.h"
#include "worker/engine/gap_watch.h"
#include "worker/host/broker_gate.h"
#include "worker/host/cut.h"
#include "worker/host/fence.h"
#include "worker/host/host.h"
#include "worker/host/recent.h"

struct follower_link;
struct following;
struct input_record;
struct instance;
struct journal;
struct mqtt_options;
struct mqtt_probe;
struct standby;
struct tls_files;
struct tracer;

/* ---- messages to the control loop ---- */
enum report_kind {
    REPORT_READY,                        /* lane: connected, every subscription acknowledged */
    REPORT_DOWN,                         /* lane: end, text */
    REPORT_TAKEN,                        /* lane, after an end: the broker is there, and has ended this connection alone */
    REPORT_AWAY,                         /* lane, after an end: the broker is away */
    REPORT_BACK,                         /* lane, after instance_return: the broker has been there for a while */
    REPORT_SLOW,                         /* lane: the attempt goes on, but nobody has answered for a while; text */
    REPORT_DRAINED,                      /* no broker session of the instance holds anything any more */
    REPORT_OUTPUT,                       /* text: type and fields for the taps; number: how many were skipped before */
    REPORT_TRACED,                       /* text: an input and why it came out, or not, as JSON; number 1: counted as held, but its result was stopped */
    REPORT_REMEMBERS,                    /* the operators: something, for the first time */
    REPORT_STANDBY,                      /* number: epoch of the standby that has all of that */
    REPORT_STANDBY_LOST,                 /* number: of the one that had; nothing leaves until instance_set_standby */
    REPORT_STANDBY_MISSED,               /* again and again while that does not come */
    REPORT_STALE,                        /* it has found a fence: it does nothing more, and hands nothing over */
    REPORT_CLOSED,                       /* the instance is the control loop's alone */
};
struct instance_report {
    struct thread_task task;
    enum report_kind kind;
    struct instance *instance;
    uint32_t lane;
    enum connection_end end;
    bool is_same_anywhere;               /* REPORT_DOWN: another client takes the session, or the broker does not like an output */
    uint64_t number;
    int64_t timestamp_ms;
    struct text_builder text;            /* owned */
    size_t type_bytes;                   /* REPORT_OUTPUT: text begins with the type */
};

/* ---- connections ---- */
enum lane_phase { LANE_DOWN, LANE_CONNECTING, LANE_SUBSCRIBING, LANE_READY, LANE_CLOSING, LANE_CLOSED };

struct lane {                            /* one connection of an instance; several connectors on one broker share it */
    struct instance *instance;
    uint32_t index;
    uint32_t first;                      /* of the lanes that differ from this one only in their filters */
    bool is_former;                      /* to a broker session of an earlier version: it ends when what is in it is handled */
    /* constant once the instance is made */
    char *name;                          /* of the first connector that uses it */
    const struct connection_class *class;
    struct connector_params params;
    char *client_id;
    const struct dead_letter_target *outputs_dead_letter;      /* of what it does not take; NULL: nowhere */
    struct connection_filter *filters;
    bool has_told_qos;                   /* its filters ask for more than the broker has */
    uint32_t filters_count;
    char **former_filters;               /* what the broker's session may still hold of an earlier version, with its $share/ */
    uint32_t former_filters_count;       /* constant too, but for lane_leave */
    uint32_t qos_2_sinks;                /* `.to` operators of QoS 2 that publish here */
    uint32_t address, broker;            /* hashes: of its address; of that and its user. 0: no source */
    bool may_leave_session;              /* its client id had one at another address, which is perhaps the same broker; until it has connected */
    uint32_t origin;                     /* the broker whose streams get its messages: of a former session perhaps another one */
    bool is_kept;                        /* its broker session keeps what is published while nobody is connected */
    /* any thread */
    struct connection_stats stats;
    _Atomic uint64_t reconnects;
    _Atomic uint64_t takeovers;
    _Atomic uint64_t sessions_lost;      /* by the broker, while the connection was down */
    const char *_Atomic outputs_lack;    /* as on_reduced said last; NULL: nothing */
    /* data thread */
    struct connection *connection;       /* NULL: not open, or closed */
    enum lane_phase phase;
    uint64_t sent_again;                 /* inputs that the program took though the broker said so */
    struct connect_turn turn;
    struct gate_turn gate;
    uint64_t former_until_ms;            /* is_former: loop time when the broker will have ended the session by itself */
    bool has_marker;                     /* its last filters are those of a cut, and the instance stops when the marker comes */
    bool is_leaving;                     /* the subscriptions of this connection are given up, as far as asked for */
    bool is_drained;                     /* its broker session is empty and stays so */
    bool is_allowed;                     /* may connect: from the assignment, then anew after each end */
    bool has_been_up;
    uint64_t connections;                /* that came about */
    bool has_session;                    /* the broker should have one with its subscriptions: of before the instance, or since it was ready */
    uint32_t failures;                   /* attempts in a row that came to nothing */
    uint32_t short_lives;                /* connections in a row that ended soon, the broker being there */
    struct takeover_watch takeover;      /* does somebody else want the session too? */
    struct mqtt_probe *probe;            /* not allowed: is the broker there? NULL: nobody asks */
    bool is_returning;                   /* not allowed: asks until the broker has been there for a while */
    uint64_t back_ms;                    /* loop time when it answered again; 0: it has not */
    uint64_t retry_at_ms;                /* loop time; 0: no attempt is planned */
    uint64_t slow_at_ms;                 /* loop time when the attempt that goes on is told to be slow; 0: it is told, or there is none */
    uint64_t published, settled;         /* publications handed to the connection; of these, acknowledged or given up */
    uint64_t published_for;              /* the input that the last of them came of */
    struct text_builder letters;         /* dead letters of its outputs, a line each, until instance_send_letters */
    struct gap_watch sequence;      /* of its topics */
    uint64_t received_ns;                /* of the last message, */
    uint64_t received_wall_ms;           /* and what time it was then */
    struct recent recent;                /* of its inputs, if the pipeline can remember */
    uint64_t made;                       /* number of the last output of the engine that goes by it, whoever made it */
    struct bytes_buffer waiting_acks;    /* inputs whose outputs on other lanes are not settled: see instance_acks.c */
    /* control loop */
    bool is_connected;
    bool is_waiting;                     /* for a confirmation */
    bool is_same_anywhere;               /* of last_error: another worker would not fare better */
    enum report_kind seen;               /* of the broker, after the end: REPORT_TAKEN, _AWAY, _BACK; REPORT_DOWN: nothing yet */
    enum connection_end end;             /* of the last failure, while last_error is set */
    char *last_error;
};

/* ---- numbers that other threads read ---- */
#define SHARED_WORDS (sizeof(struct host_counts) / sizeof(uint64_t))
struct shared_counts {                   /* written at the end of each batch; odd `turn`: being written */
    _Atomic uint64_t turn;
    _Atomic uint64_t words[SHARED_WORDS];
    _Atomic uint64_t taken;              /* of what the sources received: delivered to the pipeline */
};

/* ---- injections: made by the control loop, answered through the same object ---- */
struct injection {
    struct thread_task task;             /* there, then back */
    struct instance *instance;
    void (*on_done)(struct thread_task *task);
    struct text_builder input;           /* owned: the texts of `events` */
    struct host_event *events;           /* owned */
    size_t events_count;
    struct text_builder output;          /* owned: texts of outputs, by offsets until the answer */
    struct captured_output *outputs;     /* owned */
    size_t outputs_count, outputs_capacity;
    uint64_t accepted, failed, unrouted, processing_us;
    host_injected_fn done;               /* control loop */
    void *arg;
};
struct captured_output {
    size_t type_at, type_bytes, fields_at, fields_bytes;
    int64_t timestamp_ms;
};

struct dead_letter_target {
    uint32_t lane;                       /* PROGRAM_NONE: nowhere */
    char *topic;
};
struct state_series {                    /* of one that can remember; NULL: not measured */
    struct metric *ack_seconds, *log_bytes, *diverged, *outputs_repeated;
};
struct instance {
    /* constant once made */
    char *pipeline_id, *group, *name;
    char *label;                         /* "grp/px", in log lines and dead letters */
    char *worker_id, *workdir;
    uint32_t replica, replicas;
    char *partition_key;                 /* NULL: none */
    uint32_t shared_among;               /* replicas that a partition key shares the messages out among; 0: no key */
    uint64_t epoch;
    struct program *program;
    uint32_t *lane_of_connector;         /* by index into program->connectors */
    uint32_t *lane_of_subscription;      /* by index into pipeline_subscriptions */
    struct dead_letter_target *dead_letters;     /* by index into program->connectors */
    bool is_one_of_many;                 /* the broker gives each replica a share: numbers have gaps by design */
    bool has_several_sinks;              /* its `.to` operators publish by more than one connection */
    uint32_t terminal_lane;              /* local runs print what reaches the end of a stream; else PROGRAM_NONE */
    struct lane *lanes;
    uint32_t lanes_count;
    struct data_thread *thread;
    struct mailbox *control;
    void (*on_report)(struct thread_task *task);
    void *owner;                         /* the control loop's, */
    bool has_no_journal;                 /* the control loop's, too: it has looked */
    bool is_state_settled;               /* and this too: it has read what was remembered before it, or cannot have it */
    bool is_stale;                       /* and this: REPORT_STALE */
    struct metric *processing_seconds;   /* NULL: not measured */
    struct state_series series;
    /* any thread */
    struct shared_counts counts;
    _Atomic uint32_t taps;               /* how many watch the outputs */
    _Atomic uint32_t taps_waiting;       /* reports under way */
    _Atomic uint64_t traced_until_ms;    /* monotonic; see trace.h */
    _Atomic uint32_t traced_count;       /* pipelines that are traced on its thread, with this one */
    /* data thread */
    struct pipeline *pipeline;
    uv_timer_t timer;
    uv_timer_t due;                      /* when the pipeline has something to do without an input */
    uint64_t due_ms;                     /* what it is set to; UINT64_MAX: it is not */
    bool has_memory;                     /* the pipeline can remember */
    bool is_closing;
    bool is_draining;                    /* subscribes to nothing; what its broker sessions hold is worked off */
    bool is_handed_over;                 /* closing: what it remembers goes to the next instance, with `owed` */
    struct bytes_buffer owed;            /* outputs of inputs that its state holds, for the next instance to publish, or from the last one */
    bool is_settling;                    /* closing: takes no inputs, waits until those it took can be acknowledged */
    enum connection_close how;
    uint32_t lanes_open;
    bool has_letters;                    /* in one of its lanes */
    bool has_told_state;                 /* REPORT_REMEMBERS */
    struct standby *standby;             /* standby.c; NULL: there never was one */
    struct following *following;         /* follower.c: it has no connections and is the standby of another one; NULL: it is not */
    struct follower_link *deaf_link;     /* by which it followed, until it has looked for a fence; NULL: none */
    struct fence fence;
    struct cut cut;
    uint64_t outputs_hash;               /* of what its engine has published since the copy for a standby was made */
    struct journal *journal;             /* journal.c; NULL: what it remembers is not on disk */
    const char *state_dir;               /* for that; NULL: none */
    bool is_state_synced;                /* and on the disk at once */
    bool lacks_disk;                     /* the pipeline asks for one, and the worker has none */
    const struct tls_files *peers;       /* for connections to other workers; NULL: none are configured */
    uint64_t taken;                      /* inputs, with the current one */
    uint64_t cause;                      /* which of them is handled, or has caused what leaves now */
    uint64_t errors_publish, taps_skipped;
    uint64_t outputs_refused, refused_lost;      /* publications that nobody took: no letters; with letters, what no letter tells of either */
    uint64_t outputs_left;               /* closed before they were taken, and lost */
    uint64_t last_sample_ms, samples_skipped;
    uint64_t last_gap_line_ms;
    uint64_t last_refusal_ms, refusals_skipped;
    struct said { uint64_t at_ms, count; } limits_said, late_said, dropped_said;       /* in the log */
    uint64_t forgotten;                  /* by the operators, for a limit */
    struct text_builder scratch;
    struct injection *injection;         /* captures outputs */
    struct tracer *tracer;               /* trace.c; NULL: nobody asks */
    const struct lane *input;            /* by which the input came that is handled now; NULL: injected, or there is none */
};

/* ---- making: any thread, once ---- */
struct instance_spec {
    const struct run_assignment *spec;
    const char *worker_id;
    const char *workdir, *secrets_dir;
    bool is_state_synced;
    const char *state_dir;               /* as instance.state_dir: borrowed as long as the instance lives, */
    const struct tls_files *peers;       /* and these */
    const struct vpl_files *files;
    bool is_local;
};
/* The caller owns *out. Compiles, resolves parameters, assigns connectors to lanes. On error *why is a sentence. */
MUST_CHECK int instance_create(struct instance **out, const struct instance_spec *spec, struct text_builder *why);
/* The caller owns *out. False, and nothing to free, if it is no connection to a broker. */
bool lane_broker(struct mqtt_options *out, const struct lane *lane);
/* How often its brokers had forgotten a session when it came back to them. Any thread. */
uint64_t instance_sessions_lost(const struct instance *instance);
/* `next` takes over the broker sessions of `before`: what only that one subscribed to is to be given up, and a session that only that
 * one has is to be worked off and ended. Those that it lost beyond `sessions_told` count as lost by `next`. Before instance_open. */
void instance_inherit(struct instance *next, const struct instance *before, uint64_t sessions_told);
/* All that `lane` subscribes to is to be given up. Before it is opened, or on its data thread. */
void lane_leave(struct lane *lane);
void instance_free(struct instance *instance);           /* before instance_open, or after REPORT_CLOSED; NULL is ignored */

/* ---- running: data thread ---- */
void instance_open(struct instance *instance);
void instance_allow(struct instance *instance);          /* its ended connections may be made again */
void instance_return(struct instance *instance);         /* REPORT_BACK follows for each of these, once its broker is there */
void instance_drain(struct instance *instance);          /* once, after instance_open; REPORT_DRAINED follows */
void instance_close(struct instance *instance, enum connection_close how);   /* REPORT_CLOSED follows */
void instance_look_settled(struct instance *instance);   /* is_settling ends if nothing waits any more */
void instance_inject(struct instance *instance, struct injection *injection);
void instance_report(struct instance *instance, struct instance_report *report);     /* takes report */
void instance_report_kind(struct instance *instance, enum report_kind kind);         /* one that says nothing more */
void instance_arm_timer(struct instance *instance);      /* for what its lanes and its cut wait for */
void lane_unmute(const struct lane *lane);

/* ---- the data path (instance_data.c): data thread ---- */
bool lane_can_take(void *self);
void lane_on_message(void *self, const struct connection_message *message);
void lane_on_coming(void *self, struct bytes payload);
/* Before the engine takes it: to its standby and its journal, if there are such. */
void instance_tell(struct instance *instance, const struct input_record *record);
void instance_tell_state(struct instance *instance);     /* other bytes took the place of what was remembered */
/* Through the engine. False: it has come before. */
bool lane_take(struct lane *lane, const struct connection_message *message, uint64_t now_ms);
void lane_on_batch_end(void *self);
void lane_on_inputs_known(void *self, uint64_t but);
void lane_tell_unreleased(const struct lane *lane);      /* to its standby, also without an output */
void lane_on_settled(void *self, uint32_t failed);
void lane_on_room(void *self);
void lane_on_left(void *self, const struct connection_publication *publication);
void instance_publish(struct instance *instance, uint32_t lane_index, struct connection_publication *publication);
void lane_publish(struct lane *lane, const struct connection_publication *publication);      /* now, whatever is held */
void lane_release(const struct lane *lane, uint64_t number);         /* connection_class.release */
void instance_flush(struct instance *instance);
void owed_write(struct bytes_buffer *out, const char *connector, const struct connection_publication *publication);
bool owed_read(struct bytes *in, struct text *connector, struct connection_publication *out);
bool instance_take_owed(struct instance *instance, struct bytes owed);          /* of the last instance; false: they are no outputs */
void instance_publish_owed(struct instance *instance);   /* once its lanes are open */
void instance_on_output(void *self, const struct pipeline_output *output);
void instance_batch_end(struct instance *instance);
void instance_on_due(uv_timer_t *timer);                 /* of `due` */
void instance_look_ahead(struct instance *instance);     /* sets it */

/* ---- dead letters (dead_letter.c): data thread ---- */
/* The current input could not be decoded; `connector` brought it. */
void instance_dead_letter(struct instance *instance, uint32_t connector, struct text topic, const struct pipeline_result *result, uint64_t now_ms);
void lane_on_refused(void *self, const struct connection_publication *publication, const char *reason);
void lane_on_reduced(void *self, struct text topic, const char *lack);
void lane_say_refused(const struct lane *lane, struct text topic, const char *reason);       /* in the log */
void instance_send_letters(struct instance *instance);   /* those that lane_on_refused has written */

/* ---- acknowledging inputs (instance_acks.c): data thread ---- */
/* The current input was handled: acknowledges it now, or once its outputs on other lanes are settled; outputs on its own lane stand in
 * front of the acknowledgement in the stream. */
void lane_acknowledge(struct lane *lane, uint64_t ack);
void lane_acknowledge_again(struct lane *lane, uint64_t ack);
void instance_release_acks(struct instance *instance);   /* something was settled */
void instance_release_all_acks(struct instance *instance);               /* their outputs are in `owed`, or will be */
/* Inputs that wait for `refusing` wait for what was published on `letters` until now, too. */
void lane_acks_wait_for(const struct lane *refusing, const struct lane *letters);
bool instance_is_another_away(const struct instance *instance, const struct lane *lane);        /* of its connections; lane NULL: any */
bool instance_has_waiting_acks(const struct instance *instance);
void lane_forget_acks(struct lane *lane);                /* the connection is gone: its inputs come again */

/* ---- all that it remembers, as bytes (host_savepoint.c): of an instance that nobody else uses meanwhile ---- */
void instance_write_memory(const struct instance *instance, struct bytes_buffer *out);
MUST_CHECK int instance_read_memory(struct instance *instance, struct bytes in, struct text_builder *forgotten);     /* as pipeline_read_state */

uint64_t instance_inputs_dropped(const struct instance *instance);        /* by all its connections; any thread */
/* Any thread: numbers of one moment between two batches. */
void instance_counts(struct instance *instance, struct host_counts *out);
