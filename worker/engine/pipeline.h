/* A pipeline is one VPL program at work: messages in, publications out, nothing else happens.
 *
 * Pure: bytes and now_ms come in as arguments, outputs leave through one callback, which runs inside pipeline_input. One thread
 * at a time. After warm-up a filter pipeline allocates nothing per event: what an input needs lives in a per-batch arena that
 * pipeline_batch_end empties, so everything handed to a callback is borrowed for the call. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/diag.h"
#include "common/base/text.h"

struct pipeline;
struct program;

#define PIPELINE_INJECTED UINT32_MAX         /* instead of a connector's index: came by the API, matches every subscription */
#define PIPELINE_NUMBER_MAX ((UINT64_C(1) << 53) - 1)

/* ---- what comes out ---- */
enum pipeline_output_kind {
    PIPELINE_OUTPUT_PUBLISH,                 /* of a `.to`: `connector`, `topic`, `qos`, `retain` count */
    PIPELINE_OUTPUT_TERMINAL,                /* reached the end of a stream that nobody consumes */
    PIPELINE_OUTPUT_LINE,                    /* of `.print`, `.log`, print(): `payload` is the text, `level` counts; no event */
};
enum pipeline_level { PIPELINE_DEBUG, PIPELINE_INFO, PIPELINE_WARN, PIPELINE_ERROR };

struct pipeline_output {                     /* all of it borrowed for the call */
    enum pipeline_output_kind kind;
    enum pipeline_level level;
    uint32_t connector;                      /* index into program->connectors */
    struct text stream;                      /* name of the stream that produced it */
    struct text topic;
    struct bytes payload;                    /* the value of `payload:`, else the event; an original is unchanged */
    struct text event_type;
    int64_t time_ms;                         /* the event's time */
    uint8_t qos;                             /* program_sink.qos */
    bool retain;
    bool is_original;                        /* the event is an unmodified input */
    const void *event;                       /* for pipeline_output_fields */
};

typedef void (*pipeline_output_fn)(void *self, const struct pipeline_output *output);
/* Appends the event's fields as a JSON object, `{"x":1}`, without event_type and time: what API answers and live taps show.
 * Only inside the callback that received `output`. */
void pipeline_output_fields(const struct pipeline_output *output, struct text_builder *out);

/* ---- why nothing comes out ---- */
struct pipeline_reason {                     /* an event ends, or waits, in a stream; borrowed for the call */
    struct text stream;
    uint32_t line;                           /* of the condition or operator */
    bool is_held;                            /* it waits there */
    struct text text;                        /* "t > 80 is false (t = 72)", "window until 12:42:00" */
    struct text rule;                        /* its beginning, which other events can have, too: "t > 80 is false" */
    struct text field;                       /* the first one that the condition read, if that is a number; else empty */
    double value;                            /* that number */
};
typedef void (*pipeline_reason_fn)(void *self, const struct pipeline_reason *reason);

/* ---- life ---- */
struct pipeline_options {
    pipeline_output_fn on_output;            /* may be NULL */
    pipeline_reason_fn on_reason;            /* the same; with it inputs cost more. Conditions are named if vpl_options.has_clauses was set */
    void *self;                              /* given to both */
    uint32_t log_lines_per_s_max;            /* 0: LIMIT_LOG_LINES_PER_S */
    /* One of several replicas that all get every message of a broker: those whose `partition_key` names another one (partition.h) are
     * filtered. Replica 0 has those without a usable key, the rejected ones too. Injected events are not looked at, unless all get them. */
    const char *partition_key;               /* borrowed; NULL: all messages are ours */
    uint32_t replica, replicas;              /* 0 replicas: all are ours; replica >= replicas: none is. See also pipeline_set_replicas */
    bool do_all_get_injected;
    bool is_replay;                          /* events of another time: how far they are ahead of their arrival says nothing */
    /* Event time may jump by hours, and with it a million windows. After so many outputs the clock stops on its way, and the pipeline is behind
     * until pipeline_advance has brought it on; what comes meanwhile waits. 0: it goes all the way. */
    uint32_t outputs_at_once;
    uint64_t seed;                           /* of tables whose keys come from devices: a random number, else they may be made to collide */
};

/* Evaluates the globals: ERR_INVALID with E042 in *why. Borrows `program` until pipeline_free. The caller owns *out. */
MUST_CHECK int pipeline_create(struct pipeline **out, const struct program *program, const struct pipeline_options *options,
                               struct diag_list *why);
void pipeline_free(struct pipeline *pipeline);

/* ---- subscriptions ---- */
/* program_subscriptions of its program; valid until pipeline_free. */
const struct program_subscription *pipeline_subscriptions(const struct pipeline *pipeline, uint32_t *count);
/* A connector's messages may come by several ways, each with a part of its subscriptions. From now on inputs name the way by which they
 * came instead of the connector, and go to the streams of its subscriptions. One that none of these asked for goes to whoever wants its
 * topic: an earlier version of the program had subscribed to it. `broker` is the first of the ways from one broker: where several of them
 * bring a message, a stream of a type takes one copy. Once for each subscription, before the first input. */
void pipeline_set_route(struct pipeline *pipeline, uint32_t subscription, uint32_t route, uint32_t broker);
/* An earlier version of the program got by `former` what `filter`, a subscription of `route`, now asks for. Of what waits by several routes
 * for that version the streams of this subscription take the copies of `former` alone. */
void pipeline_set_former(struct pipeline *pipeline, uint32_t route, struct text filter, uint32_t former);
/* A number for each route, equal for those from one broker. From now on what an earlier version had asked for goes only to sources of its origin. */
void pipeline_set_origins(struct pipeline *pipeline, const uint32_t *origins, uint32_t count);
/* Does any subscription on `connector` match `topic` (MQTT rules for +, # and $)? */
bool pipeline_is_subscribed(const struct pipeline *pipeline, uint32_t connector, struct text topic);

/* ---- inputs ---- */
#define PIPELINE_FATES 5
enum pipeline_fate {                         /* exactly one per input; each has its counter below, in the same order */
    PIPELINE_PASSED,                         /* caused at least one output, or is held for one: by a window, a join, a sequence */
    PIPELINE_FILTERED,                       /* was taken and did neither */
    PIPELINE_REJECTED,                       /* is no event; goes to the dead letters */
    PIPELINE_UNROUTED,                       /* no stream takes this type from there */
    PIPELINE_FAILED,                         /* caused no output, and a limit or a bad topic was the reason */
};
enum pipeline_number {                       /* of an input whose `.from` names a `sequence` */
    PIPELINE_NOT_NUMBERED,                   /* nobody asked */
    PIPELINE_NUMBERED,
    PIPELINE_NUMBER_MISSING,                 /* no such field, or no integer from 0 to PIPELINE_NUMBER_MAX */
};
struct pipeline_result {
    enum pipeline_fate fate;
    enum pipeline_number numbered;
    uint64_t number;
    uint32_t outputs;                        /* publications and terminal outputs handed to on_output */
    bool has_more;                           /* the message holds a further event: pipeline_next */
    const char *reason;                      /* rejected: one of pipeline_reject_reasons; failed: why, in words, until the next input */
    bool is_late;                            /* filtered: the clock is past the time that it has, */
    bool is_of_another;                      /* or another replica takes it */
    bool is_waiting;                         /* passed: it runs when the clock has reached the time that it names */
    union {
        struct bytes rejected;               /* what is no event: the payload, or one element of it */
        struct text unknown_type;            /* unrouted: the type that it names, if the program has none of that name; else empty */
    };
    struct text dead_letter_topic;           /* rejected: where the `.from` wants the payload unchanged with qos 1; empty: nowhere */
    uint32_t dead_letter_connector;          /* of that topic */
};

/* Among how many the messages from now on were shared out when they were published: that may have been before their number changed. */
void pipeline_set_replicas(struct pipeline *pipeline, uint32_t replicas);
#define PIPELINE_EITHER(some, others) ((some) | (others) << 8)               /* for that: ours is what is ours by one of two numbers */
/* One received message; if it holds several events, the first of them. `route` is its connector, unless pipeline_set_route has said
 * otherwise. `now_ms` is wall time; a value below an earlier one counts as that one. Borrows topic and payload for the call. With
 * PIPELINE_INJECTED the topic is ignored. An input is never an error: see *result. */
void pipeline_input(struct pipeline *pipeline, uint32_t route, struct text topic, struct bytes payload, uint64_t now_ms,
                    struct pipeline_result *result);
/* Does it have so many partitions that pipeline_prefetch pays? To be asked now and then: it looks at all operators that remember. */
bool pipeline_wants_prefetch(struct pipeline *pipeline);
/* Any bytes that will probably be the input after the next PIPELINE_AHEAD: what that needs is fetched from memory meanwhile. It changes no result. */
#define PIPELINE_AHEAD 3u
void pipeline_prefetch(struct pipeline *pipeline, struct bytes payload);
/* The next event of the last message, as if it had come by itself. Only if the last result has_more; topic and payload are still borrowed. */
void pipeline_next(struct pipeline *pipeline, struct pipeline_result *result);
/* One event without JSON text of its own: type and fields (a JSON object; empty means {}). It is published like a built one. */
void pipeline_inject(struct pipeline *pipeline, struct text event_type, struct bytes fields, uint64_t now_ms,
                     struct pipeline_result *result);
/* ---- time: windows, absences and the like give results when the clock reaches them, without an input ---- */
/* When something is due next, in ms of `now_ms`; INT64_MAX: nothing is, or it depends on times that stand in the events.
 * One that is behind has something to do at once. Spare memory is due, too: it is given back in time. */
int64_t pipeline_due_ms(const struct pipeline *pipeline);
bool pipeline_is_behind(const struct pipeline *pipeline);
/* The clock reaches now_ms: what is due by then happens, in order of time, each thing at its own. Every input does the same first. */
void pipeline_advance(struct pipeline *pipeline, uint64_t now_ms);
/* No more inputs: the clock goes on to what is due next, and that happens. False: nothing is. Timers end with the last event. */
bool pipeline_run_on(struct pipeline *pipeline);
/* No more inputs: events that wait for their time run now, in order, and with them all that is due before. */
void pipeline_run_waiting(struct pipeline *pipeline);
/* No more inputs: everything that is held leaves now, in order of streams and operators. */
void pipeline_flush(struct pipeline *pipeline);

/* ---- state: what the operators remember, and the clock. Equal histories have equal bytes. ---- */
/* Are there operators that remember, and do they remember anything now? */
bool pipeline_can_remember(const struct pipeline *pipeline);
bool pipeline_has_state(const struct pipeline *pipeline);
void pipeline_write_state(const struct pipeline *pipeline, struct bytes_buffer *out);
/* Into a new pipeline: it goes on as the other one would have. What a stream remembered that is another one now, or shares its inputs with another
 * number of replicas, is forgotten: `forgotten` says why, and names the streams. ERR_CORRUPT: the pipeline is as new. */
MUST_CHECK int pipeline_read_state(struct pipeline *pipeline, struct bytes state, struct text_builder *forgotten);

/* The same for one that runs. ERR_INVALID, ERR_CORRUPT: these bytes are not all of this program, and nothing has changed. */
MUST_CHECK int pipeline_replace_state(struct pipeline *pipeline, struct bytes state);

/* Another number of replicas: a new pipeline takes what is its own from the state that each replica of before had behind the same input, one after the other.
 * `forgotten` as above, also for streams whose keys do not show the partition key. ERR_CONFLICT: the state holds values of another replica, or is of another
 * number of them. After any error the pipeline remembers nothing. */
struct pipeline_share {
    uint32_t replica, replicas;
};
MUST_CHECK int pipeline_take_share(struct pipeline *pipeline, struct bytes state, struct pipeline_share from, struct text_builder *forgotten);
/* After the last of them, before anything else: their clocks differed, and what was due in between happens. */
void pipeline_join_shares(struct pipeline *pipeline);
void pipeline_forget(struct pipeline *pipeline);

struct pipeline_checkpoint {                 /* what a pipeline that runs remembers at one moment; borrowed for the callback */
    int result;                              /* of pipeline_replace_state, if other bytes were to take its place */
    struct bytes state;
    uint64_t events;                         /* inputs so far */
};
typedef void (*pipeline_checkpoint_fn)(void *arg, const struct pipeline_checkpoint *checkpoint);

/* Ends a batch: gives the arena back. Call it after each read of the connection, or after each input. */
void pipeline_batch_end(struct pipeline *pipeline);

/* ---- counters; since pipeline_create ---- */
/* Conservation: events_in == events_passed + events_filtered + events_rejected + events_unrouted + events_failed, always.
 * /metrics: events_in_total = events_in; events_out_total = outputs_published + outputs_terminal; events_filtered_total =
 * events_filtered + events_unrouted; dead_lettered_total = events_rejected by reason; errors_total{eval} = errors_eval. */
#define PIPELINE_REJECT_REASONS 7
#define PIPELINE_REJECTED_NO_TIME 5          /* of the reasons: no time can be read where `time:` says, or it lies far in the future */
#define PIPELINE_REJECTED_AHEAD 6
struct pipeline_counters {
    uint64_t events_in;
    union {
        struct {
            uint64_t events_passed;
            uint64_t events_filtered;
            uint64_t events_rejected;
            uint64_t events_unrouted;
            uint64_t events_failed;
        };
        uint64_t events_by_fate[PIPELINE_FATES];
    };
    uint64_t events_held;                    /* passed without an output */
    uint64_t events_late;                    /* filtered because the clock was past their time, */
    uint64_t last_late_by_ms;                /* so far by the last one */
    uint64_t events_of_others;               /* filtered because another replica takes them */
    uint64_t events_early;                   /* more than LIMIT_WAITING_EVENTS_MAX waited for their time: the oldest ran before it */
    uint64_t rejected_by_reason[PIPELINE_REJECT_REASONS];   /* in the order of pipeline_reject_reasons */
    uint64_t outputs_published;
    uint64_t outputs_terminal;
    uint64_t outputs_dropped_topic;          /* `${...}` was null or nested, or the topic is not valid */
    uint64_t outputs_dropped_size;           /* larger than LIMIT_PAYLOAD_BYTES_MAX */
    uint64_t errors_eval;                    /* calls too deep, loops too long, too many steps */
    uint64_t lines_dropped;                  /* `.print` and `.log` beyond the limit per second */
    uint64_t last_event_ms;                  /* now_ms of the last input; 0 if there was none */
};
extern const char *const pipeline_reject_reasons[PIPELINE_REJECT_REASONS];
/* They begin anew: until now the pipeline has only followed another one, which has counted. */
void pipeline_reset_counters(struct pipeline *pipeline);
const struct pipeline_counters *pipeline_counters(const struct pipeline *pipeline);
/* An operator that may keep events back, in the order of the program, and its numbers since pipeline_create. The sources of a stream are one, too: with
 * `time:` events wait there for their time, those of all sources in one room, which is counted at the first one. */
struct pipeline_operator {
    struct text stream;
    const char *name;                        /* "where", "window", ... */
    uint32_t position;                       /* in the chain of its stream, from 1; 0: its sources, or the conditions of its branches */
    uint32_t line;                           /* of its word; of its stream if it has none */
    const struct program_clause *clauses;    /* of a condition, the parts between its `and`; see vpl_options.has_clauses */
    uint32_t clauses_count;
    union {
        struct { uint64_t events_in, events_out, partitions, bytes, evicted, late; };        /* late: only `.from` has such events */
        uint64_t numbers[6];
    };
};
/* Any thread may ask. What is remembered is as pipeline_measure found it. */
uint32_t pipeline_operators_count(const struct pipeline *pipeline);
struct pipeline_operator pipeline_operator(const struct pipeline *pipeline, uint32_t index);
/* Returns how much all operators have evicted. */
uint64_t pipeline_measure(struct pipeline *pipeline);
/* What all operators remember at this moment. */
uint64_t pipeline_memory_bytes(const struct pipeline *pipeline);
/* A source that has received messages of other types and has accepted none. Valid until pipeline_free. */
struct pipeline_mismatch {
    struct text stream, filter;
    struct text expected, received;          /* event types; `received` is untrusted input and may be truncated */
};
/* Returns each such source once, or false if there is no new one. Cheap enough to call after every batch. */
bool pipeline_next_mismatch(struct pipeline *pipeline, struct pipeline_mismatch *out);
/* How many streams the program has. */
uint32_t pipeline_streams_count(const struct pipeline *pipeline);
/* Of errors_eval those of one stream, by its index in program->streams. */
uint64_t pipeline_stream_errors(const struct pipeline *pipeline, uint32_t stream);
