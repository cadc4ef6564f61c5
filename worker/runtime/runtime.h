/* The data thread's part of a runner, and the functions that the files of this folder share. The sections are in
 * call order: a file calls the files of earlier sections. */
#pragma once

#include "worker/buffer/queue.h"
#include "worker/connectors/api/activity.h"
#include "worker/connectors/api/outbox.h"
#include "common/catalog/session_list.h"
#include "common/engine/diagnose/gap_watch.h"
#include "common/engine/operators/tables.h"
#include "common/engine/shared_input.h"
#include "common/engine/time/time_field.h"
#include "worker/replication/primary.h"
#include "worker/runtime/sessions/circuit_breaker.h"
#include "worker/runtime/feed/feed.h"
#include "worker/runtime/health/health.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/input/listening.h"
#include "worker/runtime/input/timekeeping.h"

/* ---- State machines. phases.c lists the transitions of the first three. ---- */

enum runner_phase {
    RUNNER_BUILT, /* No connections yet. The runner may load state or act as a standby. */
    RUNNER_RUNNING,
    RUNNER_DRAINING, /* Unsubscribes and processes the messages left in its sessions. */
    RUNNER_SETTLING, /* Accepts no inputs, and waits until processed inputs can be acknowledged. */
    RUNNER_CLOSING, /* Closes the sources, then the sinks. */
    RUNNER_FINISHING, /* Waits until the standby has acknowledged the last deliveries. */
    RUNNER_CLOSED,
};

enum channel_phase {
    CHANNEL_DOWN,
    CHANNEL_CONNECTING,
    CHANNEL_SUBSCRIBING,
    CHANNEL_READY,
    CHANNEL_CLOSING,
    CHANNEL_CLOSED,
};

enum connect_permission {
    CONNECT_ALLOWED,
    CONNECT_WITHHELD, /* An established connection ended. Only the control loop can allow the next one. */
    CONNECT_AWAITING_PEER, /* Still withheld. The channel probes until its peer has been reachable for a while. */
};

enum drain_phase { DRAIN_NONE, DRAIN_UNSUBSCRIBED, DRAIN_DONE };

/* ---- Data ---- */

struct deferred_queue { /* See deferred.c. */
    struct bytes_buffer actions;
    size_t from;
    uint32_t count;
    uint64_t committed; /* The number of committed records. */
    bool was_full;
};

/* The oldest outputs of a queue are never discarded, because this or an earlier primary may have sent them. A discard
 * would give their numbers to other outputs, which an exactly-once sink would drop as duplicates. */
#define SEND_WINDOW 1024u

struct output_queue { /* The undelivered outputs of one channel, in the format of pending_output_write. */
    char *connector;
    struct queue records;
    uint64_t settled_number; /* The number of the last output before the queue. It continues across runners. */
    /* The index of the queue that takes the outputs of this renamed connector, or PROGRAM_NONE. */
    uint32_t successor;
    /* A standby's last value from the primary. After a takeover, the first connection uses it. */
    uint64_t recovery_hint;
    /* The remaining fields are used only by the primary. */
    uint64_t sent; /* How many of the oldest outputs were passed to the connection. */
    uint64_t uncommitted; /* How many of the newest outputs wait for their input to be committed. */
    int read_error; /* The errno of the last attempt to read a segment file, or 0. */
    struct backlog_watch watch;
};

struct discard_totals { /* Part of the state, so that a successor reports the discards that its predecessor did not. */
    uint64_t outputs, inputs;
};

struct output_queues {
    /* The first `channels_count` queues belong to the channels with the same index. The others hold the outputs for
     * connectors that an update has removed. They differ between workers, so log records identify them by name. */
    struct output_queue *items;
    uint32_t count, channels_count;
};

#define INPUT_QUEUE_INDEX UINT16_MAX /* Selects the input queue in an INPUT_DISCARD record. */
#define DAMAGED_QUEUE_FIX "check the disk of the worker's state directory, and do not delete files in it"

struct input_queue { /* See input_queue.c. */
    struct queue records;
    uint64_t last; /* The sequence number of the newest input. Consecutive numbers reveal a gap. */
    struct bytes_buffer scratch;
};

struct cursor { /* A pipeline's position in the input queue. It is part of the snapshot. */
    uint64_t is_behind; /* Unless this is 1, inputs reach the engine at once, and the other fields are 0. */
    uint64_t index; /* The index of the next input. */
    uint64_t sequence; /* The sequence number of the last input that was processed. */
    uint64_t time_ms; /* The wall-clock time that the engine has reached. */
};

/* A pipeline's place in a feed, which outlives its runners. Number 0 belongs to the feed's own runner. */
struct member {
    struct feed *feed;
    uint16_t number;
    struct runner *runner; /* NULL until the log has a program for it. */
    struct cursor cursor;
    struct discard_totals discards; /* Of its output queues and of the input queue. */
    bool is_converting; /* The thread pool has the state, and the runner's engine is empty. See edit.c. */
    bool is_touched; /* The current batch has changed the runner by more than a message without outputs. */
    uint32_t batch_inputs; /* The messages of the current batch that match a member of a shared feed. */
    struct channel *source; /* Caches runner_source() for a member of a shared feed. */
    uint64_t filters_hash; /* Equal for members whose sources match the same messages in the same way. */
    uint64_t uncounted_inputs; /* The matching messages that have arrived since runner_publish_counts. */
    uint64_t last_message_wall_ms; /* Arrival time of the last of those messages. */

    /* These are part of the state, and unused for number 0. */
    char *id;
    uint64_t epoch; /* Of the last runner. */
    struct bytes_buffer program; /* See copy_program.h. */
    char *fetched; /* The filters whose retained messages were received, one per line. NULL if unknown. */
    struct bytes_buffer retained; /* The payloads of MEMBER_RETAINED. */
    size_t retained_from; /* The offset of the first message in `retained` that is not processed yet. */
    bool is_frozen; /* See MEMBER_FROZEN. */
    bool has_imported; /* An INPUT_STATE record has replaced its initial state. */
    bool has_missed_updates; /* See MEMBER_MISSED_UPDATES. */

    bool lacks_state; /* Set only while a state of release 0.3 is read. See release_0_3.h. */

    /* These are used only by the primary. */
    bool is_listed; /* See run_feed.members. */
    bool has_commits; /* deferred_release has run one of its actions. */
    bool must_restart; /* The engine's state was replaced by an older one. */
    int read_error; /* The errno of the last attempt to read a segment file of the input queue, or 0. */
    uint64_t processed; /* The number of inputs that it has taken from the input queue or lost. */
    uint64_t last_record, last_discard; /* The values of replication.records after these records. */
    struct backlog_watch watch;
    struct message_count waiting;
};

struct feed { /* See feed.h. */
    _Atomic uint32_t references;
    struct runner_spec environment; /* Has no assignment. */
    struct runner *runner; /* Equals own.runner. */
    struct member own;
    struct member **members; /* Indexed by number. NULL marks an unused number. */
    uint32_t members_count;
    uint32_t open_members; /* The members' runners that have not sent REPORT_CLOSED. */
    uint32_t conversions; /* The number of members with is_converting. */
    uint64_t member_steps; /* The evaluation steps that the members have taken for broadcast inputs. */
    struct shared_input shared_input; /* The message that is being passed to the members. */
    struct cursor_run { /* The INPUT_NEXT record that cursor_advance is extending. */
        struct member *member; /* NULL if there is none. */
        uint64_t count;
    } run;
    bool was_full; /* The inputs were stopped for lack of space. */
    struct replication replication;
    struct input_queue input_queue;
    struct deferred_queue deferred;
    struct bytes_buffer reports; /* Pointers to the runner reports that wait for a sync of the journal. */
    struct timekeeping time;
    struct standby_failure_events failure_events; /* Set while the feed follows a log. */
};

/* Visits the members from the number `first` on. */
#define EACH_MEMBER_FROM(member_, feed_, first) \
    for (struct member *member_ = feed_next_member(feed_, first); member_ != NULL; \
         member_ = feed_next_member(feed_, member_->number + 1u))
#define EACH_MEMBER(member_, feed_) EACH_MEMBER_FROM (member_, feed_, 0)
/* Visits the members that take inputs, which are all but a carrier. */
#define EACH_READER(member_, feed_) EACH_MEMBER_FROM (member_, feed_, (feed_)->runner->is_carrier)

static inline struct bytes_buffer *member_program(struct member *member)
{
    return member->number == 0 ? &member->feed->replication.copy.program : &member->program;
}

static inline struct bytes member_retained(const struct member *member)
{
    size_t length = member->retained.length - member->retained_from;
    return length == 0 ? (struct bytes){0} : bytes_of(member->retained.data + member->retained_from, length);
}

static inline struct member *feed_next_member(const struct feed *feed, uint32_t number)
{
    for (; number < feed->members_count; number++)
        if (feed->members[number] != NULL) return feed->members[number];
    return NULL;
}

/* Evaluation steps after which a pipeline yields to the others on its thread. This takes about 10 ms. */
#define SLICE_STEPS 1000000u

struct slice { /* The work of a runner between two yields. See batch.c. */
    uint64_t first_step; /* pipeline_steps() at the start. */
    uint64_t loop_ms; /* Loop time at the start. */
    uint64_t previous_records; /* Number of records that were replicated before the start. */
    bool is_yielding; /* Inputs are paused until the `due` timer starts the next slice. */
    uint32_t yields; /* Number of consecutive slices before this one that ended with a yield. */
};

struct suspended_input { /* A message that needs another slice. It is part of the state. */
    struct channel *channel; /* NULL if there is no such message. */
    struct connection_message message; /* The topic and payload point into `copy`. */
    struct bytes_buffer copy;
    uint64_t now_ms;
    struct pipeline_bookmark bookmark; /* Zeroed if the first event still waits for earlier timers. */
    bool needs_ack; /* False if another runner received the message. */
};

/* How much of a query's new result is in the state. */
enum staging { STAGED_NONE = 0, STAGED_PARTIAL = 1, STAGED_COMPLETE = 2 };

struct topic_set { /* Hashes of topics. A zeroed struct is empty. */
    uint64_t *slots;
    uint32_t count, capacity;
};

enum seen_kind {
    SEEN_MESSAGES = 0, /* All messages, while a rule waits for retained ones. */
    SEEN_DELETIONS = 1, /* Empty messages, while a lookup table is loading. The engine recognizes newer rows itself. */
};
/* SEEN_RECEIVING means that the channel's own subscription has delivered a retained message. */
enum seen_phase { SEEN_CLOSED = 0, SEEN_OPEN = 1, SEEN_RECEIVING = 2 };

struct seen_topics { /* See seen_topics.c. */
    enum seen_phase phase;
    char *complete; /* The filters whose retained messages had arrived before the set was opened, one per line. */
    struct topic_set topics;
};

struct fetch { /* See fetch.c. */
    enum { FETCH_FIRST_BATCH, FETCH_TRAILING, FETCH_ENDED } phase;
    const struct channel *channel; /* NULL after fetch_close. */
    struct runner *runner;
    struct source_session wanted; /* Has only filters. */
    struct loader *loader; /* Set during an attempt. */
    struct bytes_buffer records; /* The messages since the last fetch_take, as INPUT_ROWS records. */
    uint64_t hash; /* Identifies the result of a query. */
    uint32_t failures;
    uint64_t retry_at_ms; /* Loop time. */
    bool has_paused, is_too_large;
    bool is_interrupted; /* The channel was down during the current attempt. */
    char *error; /* Why messages are missing, or NULL. */
};

struct table_load { /* The loading of table rows from one channel. See tables.c. */
    /* Inputs are paused in all phases after LOAD_POSTPONED. */
    enum {
        LOAD_IDLE,
        LOAD_TRAILING, /* The first batch is applied, and the broker may send more. */
        LOAD_REFRESHING,
        LOAD_REFRESHED,
        LOAD_POSTPONED,
        LOAD_WAITING,
        LOAD_READING,
        LOAD_APPLYING
    } phase;
    enum table_scope scope; /* The tables that are being loaded. */
    bool must_repeat; /* The channel may have missed updates since this load started. */
    struct fetch *fetch; /* NULL once it has ended. */
    uint64_t refresh_ms; /* The interval of a query, or 0. */
    uint64_t refresh_at_ms; /* Loop time. */
    uint64_t rows_hash; /* Identifies the result of a query that the tables contain, or is 0. */
    uint32_t attempts;
    uint64_t retry_at_ms; /* Loop time. */
    uint64_t backoff_ms; /* The minimum time between the end of this load and the next load. */
    uint64_t ended_ms; /* Loop time at which the last load ended, or 0. */
    uint64_t rows_ms; /* The time of all rows of this attempt. During an input queue, it is the cursor's time. */
    uint64_t load_ms; /* The wall-clock time that identifies this attempt. Several attempts can share rows_ms. */
    struct bytes_buffer records; /* The messages as INPUT_ROWS records. */
    size_t applied_bytes;
    enum staging staging;
    size_t staged_bytes; /* The prefix of `records` that is part of the state. */
    char *error; /* Why the last attempt failed, or NULL. */
};

struct table_loads {
    bool is_active; /* Inputs and timers are paused. */
    uv_timer_t timer;
    uint32_t loaders; /* The number of fetches that have a loader, including that of retained.c. */
    uv_close_cb on_closed; /* Set while the timer waits for loaders before it is closed. */
    uint64_t rejected; /* Invalid stored messages since the loads started. */
    uint64_t added; /* Rows that the loads have added after their first batch. */
    uint64_t deleted; /* Rows that the loads have deleted since they started. */
    uint64_t incomplete; /* Number of times that a table failed to load. */
};

struct retained_fetch { /* The retained messages that a member requests for itself. See retained.c. */
    struct fetch *fetch; /* NULL once all its messages are logged. */
    bool is_first_batch; /* The engine waits until that batch is logged. */
    bool has_reported; /* The error of the fetch has raised a condition. */
    uint64_t after; /* The sequence number of the queued input that the first batch follows, or 0. */
    struct bytes_buffer batch; /* The result of fetch_take that is being logged. */
    size_t logged_bytes;
    uint64_t log_at_ms; /* Loop time. */
    uv_timer_t timer;
};

enum subscribe_cause { SUBSCRIBE_NEW_SESSION, SUBSCRIBE_RESUMED_SESSION, SUBSCRIBE_EDIT };

struct own_retained { /* The retained messages that a channel's own subscription delivers. See retained.c. */
    enum subscribe_cause cause;
    struct topic_set topics; /* The topics of those that have arrived since the subscription. */
    uint32_t silent_ms;
};

struct alarm_resend { /* The progress of a round that resends all active alarms to one channel. */
    uint64_t next_round_ms; /* Loop time. */
    uint64_t connections; /* The value of channel_data.connections at the start of the round. */
    uint64_t last_number; /* The number of the last resent output. */
    uint32_t stream, at; /* The `.to` that is being resent. */
    uint64_t position; /* See alarms_render. */
    bool is_active;
};

struct channel_data {
    struct channel *channel; /* Set by channel_open. */
    struct connection *connection; /* NULL before opening and after closing. */
    struct channel *heir; /* During an edit, the next runner's channel that can use this connection, or NULL. */
    bool must_subscribe; /* An edit has changed the filters of the connection. */
    uint64_t consumed; /* The number of inputs since the channel was opened. */
    enum channel_phase phase; /* Changed only by channel_enter. */
    enum connect_permission permission;
    enum drain_phase drain;
    struct source_session session;
    struct source_session refused; /* Has only filters. See runner_refuse_filter. */
    bool is_reported_ready; /* For a fed channel. */
    /* The session id was used at another address, which may or may not be the same broker. Cleared on connect. */
    bool may_abandon_session;
    bool is_other_broker; /* The previous version drained a separate session at this address. */
    bool is_new_address; /* An update added this address, and the channel has not connected since. */
    bool has_own_snapshot; /* A snapshot contained this session at this address. */
    bool has_lost_sibling; /* A current channel with the same session id was disconnected while this one was open. */
    bool has_logged_downgrade;
    /* An update replaces an overlapping filter of this session, or one that is shared or in another session. Both are
     * cleared once the channel has subscribed. */
    bool replaces_own_filter, replaces_other_filter;
    uint64_t redelivered; /* Inputs that were processed although the broker flagged them as duplicates. */
    struct connect_permit permit;
    struct breaker_member breaker;
    /* For a retired channel, the loop time at which the session is assumed to have expired. */
    uint64_t retired_until_ms;
    bool has_been_up;
    uint64_t connections; /* Number of successful connects. */
    bool has_session; /* The broker is expected to have a session from this runner or an earlier one. */
    uint32_t failures; /* Consecutive failed attempts. */
    uint32_t short_connections; /* Consecutive short-lived connections to a reachable broker. */
    struct takeover_watch takeover; /* Detects another client with the same client id. */
    struct probe *probe; /* Checks the broker while reconnecting is not allowed. May be NULL. */
    uint64_t recovered_ms; /* Loop time at which the broker responded again, or 0. */
    uint64_t retry_at_ms; /* Loop time of the next attempt, or 0. */
    uint64_t slow_at_ms; /* Loop time at which to report the current attempt as slow, or 0. */
    uint32_t retired_queue; /* The index of the queue that a retired channel drains. Valid with channel.is_sink. */
    uint64_t committed; /* The last number that was passed to channel_commit. */
    uint64_t published, settled; /* Publications passed to the connection, and those acknowledged or discarded. */
    uint64_t responded; /* The value of connection.responded for which all dead letters are published. */
    uint64_t published_for; /* Value of runner_data.cause at the last publication. */
    /* Dead letters for refused outputs, in the format of pending_output_write. */
    struct bytes_buffer dead_letters;
    struct gap_watch sequence; /* Tracks sequence numbers per topic. */
    uint64_t received_ns; /* Monotonic time of the last message. */
    uint64_t received_wall_ms; /* Wall-clock time of the last message. */
    struct source_window window;
    struct channel_listening listening;
    struct channel_health health;
    struct progress *progress; /* NULL unless the class is a source. */
    struct table_load load;
    struct seen_topics seen[2]; /* Indexed by enum seen_kind. */
    struct own_retained retained;
    struct alarm_resend resend;
    struct bytes_buffer sink_positions; /* See connection_events.on_positions. */
    uint64_t sink_state; /* The stored value of connection.sink_state. */
    struct bytes_buffer waiting_acks; /* Inputs with unsettled outputs on other channels. See acks.c. */
};

#define DUE_UNKNOWN (UINT64_MAX - 1) /* Forces the `due` timer to be rearmed after a clock step. */
#define SHOWN_TOPIC_BYTES 128

struct runner_data {
    enum runner_phase phase; /* Changed only by runner_enter. */
    bool is_paused; /* See runner_pause. */
    bool is_frozen; /* No input or timer changes the state, because other shards own or will own it. */
    bool leaves_queued_outputs; /* A closing runner passes no more outputs to its connections. */
    struct last_outputs { /* A deleted pipeline waits longer for its sinks, because it has removed its alarms. */
        uint64_t until_ms; /* Loop time, or 0. */
        uint64_t queued; /* The number of queued outputs at the last check. */
    } last_outputs;
    bool must_freeze; /* See runner_drain_and_freeze. */
    enum { REMOVAL_NONE, REMOVAL_REQUESTED, REMOVAL_QUEUED, REMOVAL_DELIVERED } removal; /* See runner_remove_alarms. */
    uint32_t holds; /* The handles and jobs that delay REPORT_CLOSED. */
    bool is_close_pending; /* runner_close waits for a conversion, or for the sinks that an edit replaces. */
    struct runner *successor; /* Set by runner_edit. The close then ends with runner_complete_edit. */
    uv_timer_t timer; /* Fires for connection retries, or for the timeout of a close. */
    uv_timer_t due; /* Fires when the pipeline has time-driven work. */
    uint64_t due_ms; /* Deadline of `due`, or UINT64_MAX if the timer is stopped. */
    uv_timer_t counts_timer; /* A carrier's timer for feed_publish_counts. */
    struct output_queues queues;
    struct output_id last_output_id;
    uint32_t channels_open;
    bool has_dead_letters; /* At least one channel has queued dead letters. */
    struct listening listening;
    struct health health;
    struct time_problems time_problems;
    char late_topic[SHOWN_TOPIC_BYTES]; /* Topic of the last late input. */
    struct table_loads loads;
    struct retained_fetch retained;
    bool borrows_feed; /* The runner is a member that has joined a feed, and has no reference to it. */
    bool is_start_committed; /* For a member, the log's record of this runner is committed. */
    uint64_t drain_started_ms; /* For a member. Loop time. */
    uint64_t clock_steps;
    struct slice slice;
    struct suspended_input suspended;
    struct activity_owner owner;
    struct injection *pending_injection; /* The oldest injection that needs another slice, or NULL. */
    uint64_t logged_ms; /* The wall-clock time of the record that the engine is processing. */
    uint64_t consumed; /* Number of inputs so far, including the current one. */
    uint64_t cause; /* Ordinal of the input whose outputs or acknowledgement are being sent. */
    uint64_t errors_publish;
    /* outputs_refused excludes refused dead letters. refused_lost counts refused dead letters, and refused outputs
     * without a dead letter. */
    uint64_t outputs_refused, refused_lost;
    uint64_t outputs_undelivered; /* Outputs that were lost because they were undelivered at close. */
    uint64_t outputs_discarded, inputs_discarded; /* Removed from a queue without being sent or processed. */
    uint64_t confirmed_lost; /* Outputs that a peer lost after it had confirmed them. */
    uint64_t last_sample_ms, samples_skipped;
    uint64_t last_gap_line_ms;
    uint64_t last_refusal_ms, refusals_skipped;
    struct log_throttle {
        uint64_t at_ms, count;
    } budget_log, limits_log, late_log, mistyped_log, expired_log, rises_log, tap_log, time_logs[TIME_PROBLEM_KINDS],
        dropped_log, discard_log, input_discard_log, redelivery_log; /* Rate limits for log messages. */
    uint64_t rejected; /* Events that operators rejected at the state budget. */
    struct text_builder scratch;
    struct injection *injection; /* The injection in progress, which captures outputs. */
    struct injection_keys injection_keys; /* Empty unless the runner has a feed. */
    struct tracer *tracer; /* NULL unless the pipeline is being traced. */
    struct traced_deliveries *deliveries; /* NULL unless the pipeline is being traced. */
    const struct channel *input; /* Channel of the current input. NULL for injected events and between inputs. */
    uint32_t last_source; /* Index of the channel that delivered the latest batch of inputs. */
};

static inline bool runner_is_closing(const struct runner *runner)
{
    return runner->data->phase >= RUNNER_SETTLING;
}

static inline bool runner_is_settling(const struct runner *runner)
{
    return runner->data->phase == RUNNER_SETTLING || runner->data->phase == RUNNER_FINISHING;
}

/* A log retains its own records, so its pipeline does not read ahead. */
static inline bool runner_can_queue_inputs(const struct runner *runner)
{
    return runner->has_feed && runner->reads_ahead;
}

static inline bool runner_is_open(const struct runner *runner) /* Accepts NULL. */
{
    return runner != NULL && runner->data->phase != RUNNER_BUILT && runner->data->phase != RUNNER_CLOSED;
}

/* True if new inputs go to the input queue instead of the engine. */
static inline bool runner_is_behind(const struct runner *runner)
{
    return runner->member->cursor.is_behind || (runner->data->loads.is_active && runner_can_queue_inputs(runner));
}

/* True if neither inputs nor timers may reach the engine. The runner is then behind, if it has an input queue. */
static inline bool runner_is_halted(const struct runner *runner)
{
    return runner->data->is_paused || runner->member->is_converting ||
           (runner->is_member && (runner->handoff.input_gate != GATE_OPEN || runner->data->retained.is_first_batch));
}

/* Returns the evaluation steps so far. Those of a carrier are the work of its members. */
static inline uint64_t runner_steps(const struct runner *runner)
{
    return runner->is_carrier ? runner->feed->member_steps : pipeline_steps(runner->pipeline);
}

static inline bool runner_must_yield(const struct runner *runner)
{
    const struct runner_data *data = runner->data;
    return data->slice.is_yielding || data->suspended.channel != NULL ||
           runner_steps(runner) - data->slice.first_step >= SLICE_STEPS;
}

/* Returns the first source. Carriers and members have no other, except for retired channels. */
static inline struct channel *runner_source(const struct runner *runner)
{
    return runner->channels[runner->inputs[0].channel];
}

/* Returns the connection that supplies a loader's settings. NULL unless the channel is ready. */
static inline const struct connection *channel_peer(const struct channel *channel)
{
    if (channel->data->phase != CHANNEL_READY) return NULL;
    return (channel->is_fed ? runner_source(channel->runner->feed->runner) : channel)->data->connection;
}

/* True if the channel's source does not mark the last of its stored messages. */
static inline bool channel_may_pause(const struct channel *channel)
{
    return channel->class->log == NULL && channel->targets.query == NULL;
}

/* True if an edit that takes effect now passes the channel's connection to the next runner. */
static inline bool channel_is_continued(const struct channel *channel)
{
    return channel->data->heir != NULL && channel->data->phase == CHANNEL_READY;
}

/* Returns NULL for a retired channel that is only a source. */
static inline struct output_queue *channel_queue(const struct channel *channel)
{
    const struct output_queues *all = &channel->runner->data->queues;
    if (LIKELY(channel->index < all->channels_count)) return &all->items[channel->index];
    return channel->is_retired && channel->is_sink ? &all->items[channel->data->retired_queue] : NULL;
}

static inline bool channel_has_queued_outputs(const struct channel *channel)
{
    return channel_queue(channel) != NULL && channel_queue(channel)->records.count > 0;
}

static inline bool channel_is_retired_source(const struct channel *channel)
{
    return channel->is_retired && channel->data->session.previous_filters_count > 0;
}

static inline uint64_t output_queue_last_number(const struct output_queue *queue)
{
    return queue->settled_number + queue->records.count;
}

/* ---- phases.c ---- */

void runner_enter(struct runner *runner, enum runner_phase phase);
void channel_enter(struct channel *channel, enum channel_phase phase);

/* ---- feed.c ---- */

struct feed *feed_create(const struct runner_spec *from);
void member_set_runner(struct member *member, struct runner *runner);
struct member *feed_find_member(const struct feed *feed, struct text id); /* Or NULL. */
struct member *feed_member(const struct feed *feed, uint32_t number); /* Or NULL. */
uint16_t feed_unused_number(const struct feed *feed);
struct member *feed_add_member(struct feed *feed, uint16_t number, struct text id); /* The number must be unused. */
void feed_remove_member(struct member *member); /* Frees it. Its runner must not be open or converting. */
void feed_clear(struct feed *feed); /* Removes the members and empties the input queue. */

/* ---- input_queue.c ---- */

/* Appends a record to the log, if there is one, and addresses it to the member. */
void member_log(struct member *member, struct input_record record);
static inline void runner_log(const struct runner *runner, struct input_record record)
{
    member_log(runner->member, record);
}
void feed_end_run(struct feed *feed, bool has_caught_up); /* Logs feed.run, if there is one. */
/* Ends a series of cursor_take calls, and removes the inputs that no member needs. */
void cursor_finish(struct member *member, bool has_caught_up);
void cursor_take(struct member *member, uint64_t time_ms); /* Moves the cursor past its next input. */
void cursor_start(struct member *member, uint64_t time_ms); /* Makes the member behind, unless it already is. */
/* Returns the number of messages that wait for the member. Records that were not examined yet count as messages. */
uint64_t input_queue_count_messages(struct member *member);
void input_queue_append(struct feed *feed, const struct input_record *record);
void input_queue_remove(struct feed *feed, struct queue_range range); /* Adjusts the cursors. */
/* Reads an input, with the index of its channel in the runner. `runner` may be NULL. The errors are those of
 * queue_read. */
MUST_CHECK int input_queue_read(struct feed *feed, const struct runner *runner, uint64_t index,
                                struct input_record *out, uint64_t *sequence);
/* Returns the member's filter that matches the topic, or NULL. */
const struct connection_filter *runner_match(const struct runner *runner, struct text topic);
/* True for a message that the member subscribes to. A member without a runner reads every message. */
bool member_reads(const struct member *member, const struct input_record *record);
/* Writes the payload of the INPUT_DISCARD record for this range to *out, which must be empty. */
void input_queue_count_losses(struct feed *feed, struct queue_range range, struct bytes_buffer *out);
void input_queue_write(const struct feed *feed, struct bytes_buffer *out); /* Includes the cursor of member 0. */
bool input_queue_load(struct feed *feed, struct bytes in); /* Returns false if the bytes are malformed. */

/* ---- sessions.c ---- */
bool channel_has_session_id(const struct channel *channel, struct text id);
struct channel *runner_find_session(const struct runner *runner, struct text id, uint32_t address); /* Or NULL. */
void channel_mark_siblings(const struct channel *disconnected); /* Sets has_lost_sibling. */

/* ---- seen_topics.c ---- */

bool topic_set_add(struct topic_set *set, struct text topic); /* Returns false if the set already has the topic. */
bool topic_set_has(const struct topic_set *set, struct text topic);
void topic_set_free(struct topic_set *set);
/* Call for each message that arrives, on the primary and in every copy. */
static inline void seen_note(const struct channel *channel, struct text topic, struct bytes payload)
{
    struct seen_topics *messages = &channel->data->seen[SEEN_MESSAGES],
                       *deletions = &channel->data->seen[SEEN_DELETIONS];
    if (UNLIKELY(messages->phase != SEEN_CLOSED)) (void)topic_set_add(&messages->topics, topic);
    if (UNLIKELY(payload.length == 0) && deletions->phase != SEEN_CLOSED)
        (void)topic_set_add(&deletions->topics, topic);
}
/* Record and look up the topic and payload of a retained message on the channel's own subscription. */
void seen_note_retained(const struct channel *channel, const struct connection_message *message);
bool seen_has_retained(const struct channel *channel, const struct connection_message *message);
/* The next three functions write the set to the input log. seen_open empties it first. */
void seen_open(const struct channel *channel, enum seen_kind kind, const char *complete);
bool seen_close(const struct channel *channel, enum seen_kind kind); /* Returns false if it was closed. */
void seen_log(const struct channel *channel, enum seen_kind kind);
void seen_write(const struct channel *channel, enum seen_kind kind, struct bytes_buffer *out);
/* Applies a result of seen_write, unless the runner lacks its session. Returns false if it is malformed. */
bool seen_read(const struct runner *runner, struct bytes in);
void seen_free(struct seen_topics *seen);

/* ---- fetch.c ---- */

struct fetch *fetch_open(const struct channel *channel, const struct text *filters, uint32_t count); /* Copies them. */
void fetch_poll(struct fetch *fetch); /* Starts an attempt if one is due and the channel is ready. Call regularly. */
struct bytes_buffer fetch_take(struct fetch *fetch); /* Returns fetch.records, which the caller then owns. */
void fetch_close(struct fetch **owner); /* Cancels and frees *owner, which may be NULL, and sets it to NULL. */

/* ---- counters.c ---- */

void runner_publish_counts(struct runner *runner);
void runner_log_counts(struct runner *runner); /* Logs the counters that indicate a problem. Rate-limited. */
void feed_publish_counts(const struct feed *feed); /* Publishes and logs the counters that members have delayed. */
uint64_t runner_inputs_dropped(const struct runner *runner); /* Summed over all channels. Thread-safe. */

/* ---- drops.c ---- */

void drops_watch(struct channel *channel); /* Starts watching the channel's broker, unless it is already watched. */
void drops_check(struct channel *channel, bool has_lag); /* Observes CONDITION_BROKER_DROPS in a health check. */
void drops_unwatch(const struct channel *channel); /* Call before breaker_leave. */
uint64_t drops_total(const struct channel *channel);

/* ---- backlog_watch.c ---- */
#define THROTTLED_CHECKS 5u /* Consecutive health checks after which a throttled sink is reported. */
#define THROTTLED_FIX "check the broker's log, and raise its rate limit or quota or publish fewer outputs"
/* Returns why the channel's sink takes no outputs, or NULL. May set *fix. The channel owns both strings. */
const char *channel_sink_error(const struct channel *channel, const char **fix);
/* Returns the fix for an engine that is too slow, or NULL if the condition's default applies. */
const char *runner_overload_fix(const struct runner *runner);
bool backlogs_check(struct runner *runner); /* Part of a health check. Returns true if the buffer is full. */

/* ---- brokers.c ---- */
uint32_t channel_probed_traits(const struct channel *channel); /* See common/catalog/broker_traits.h. */
void brokers_check(const struct runner *runner); /* Part of the health check. */

/* ---- coverage.c ---- */
struct connection_problem coverage_check(const struct channel *channel); /* The cause is NULL if no shard is missing. */
void coverage_stop(struct runner *runner);

/* ---- sink_positions.c ---- */

void channel_on_positions(void *self, struct bytes positions, uint64_t lost);
/* Replaces the positions from byte `offset` on with a copy of `rest`. Returns false if they are shorter than that. */
bool channel_restore_positions(const struct channel *channel, uint64_t offset, struct bytes rest);
void channel_write_positions(const struct channel *channel, struct bytes_buffer *out);
/* Adds the result of channel_write_positions to the connector of the same name, if the program still has it. Returns
 * false if the data is malformed. */
bool runner_add_positions(const struct runner *runner, struct bytes in);

/* ---- acks.c ---- */

/* Acknowledges the current input as soon as its outputs can no longer be lost. */
void channel_acknowledge(struct channel *channel, uint64_t ack);
void channel_acknowledge_duplicate(struct channel *channel, uint64_t ack);
void runner_release_acks(struct runner *runner); /* Sends the acknowledgements whose outputs have settled. */
/* Makes the inputs that wait for `refusing` also wait for everything published on `dead_letters` so far. */
void channel_acks_wait_for(const struct channel *refusing, const struct channel *dead_letters);
bool runner_has_waiting_acks(const struct runner *runner);
void channel_drop_acks(struct channel *channel); /* Call after a disconnect. The broker will redeliver the inputs. */

/* ---- output_queue.c ---- */

void pending_output_write(struct bytes_buffer *out, const struct connection_publication *output);
/* Removes the first output from *in. Returns false if the output is malformed. */
bool pending_output_read(struct bytes *in, struct connection_publication *out);
void output_queues_create(struct runner *runner); /* Call before retired channels are added. */
void output_queues_clear(struct runner *runner);
void output_queues_free(struct runner *runner);
uint64_t runner_queued_outputs(const struct runner *runner);
struct output_queue *output_queue_find(const struct runner *runner, struct text connector); /* Or NULL. */
/* Like output_queue_find, but adds a missing queue. This invalidates pointers to the other queues. */
struct output_queue *output_queue_named(struct runner *runner, struct text connector);
/* Returns the carrier's queue that precedes the runner's own for this connector, or NULL. See release_0_3.h. */
struct output_queue *output_queue_earlier(const struct runner *runner, struct text connector);
struct channel *output_queue_channel(const struct runner *runner, const struct output_queue *queue); /* Or NULL. */
/* Returns a log record that refers to the queue. */
struct input_record output_queue_record(const struct runner *runner, const struct output_queue *queue,
                                        enum input_kind kind);
/* Returns the queue that a result of output_queue_record refers to, or NULL. */
struct output_queue *output_queue_of_record(const struct runner *runner, const struct input_record *record);
void output_queue_append(struct output_queue *queue, const struct connection_publication *output, uint64_t time_ms);
void output_queue_settle(struct output_queue *queue, uint64_t number); /* Removes the outputs up to `number`. */
/* Applies an INPUT_DISCARD record. Returns false if the records do not exist. */
bool runner_apply_discard(struct runner *runner, const struct input_record *record);
void runner_log_discard(struct runner *runner, const struct input_record *record); /* Also applies the record. */
/* Logs and counts a discard from the input queue. `fix` must be static. */
void input_queue_discard(struct feed *feed, struct queue_range range, const char *cause, const char *fix);
void output_queue_write(const struct output_queue *queue, struct bytes_buffer *out);
/* Adds a result of output_queue_write, after the channels were restored. Returns false if it is malformed. */
bool output_queue_read(struct runner *runner, struct bytes in);
/* Moves the outputs of the previous runner of the same feed, after the channels were restored. */
void output_queues_take(struct runner *runner, struct runner *before);

/* ---- send.c, output.c, deferred.c and dead_letter.c ---- */

/* Starts a series of output identities. Call when the runner becomes the primary, before it runs the engine. */
void runner_start_series(struct runner *runner);
void runner_on_output(void *self, const struct pipeline_output *output);
void runner_publish(struct runner *runner, uint32_t channel_index, struct connection_publication *publication);
/* Passes an output to the connection. */
void channel_publish(struct channel *channel, struct connection_publication *publication);
void channel_send(struct channel *channel); /* Passes committed outputs from the queue until the connection is full. */
void channel_settle_outputs(struct channel *channel); /* Logs the deliveries, and removes them from the queue. */
/* Discards inputs or committed outputs if the buffer is full, and returns true if there were any. */
bool feed_limit_queues(struct feed *feed);
/* Discards the committed outputs from the index `from` on, at the user's request. Returns their number. */
uint64_t output_queue_discard(struct runner *runner, struct output_queue *queue, uint64_t from);
bool runner_queues_have_capacity(const struct runner *runner);
/* Call after outputs were committed or delivered. Returns true if the inputs must be resumed. */
bool runner_queues_regained_capacity(struct runner *runner);
void runner_flush(struct runner *runner); /* Sends what the connections can take. Call after replication_flush. */
void channel_on_settled(struct channel *channel, uint32_t failed);
void channel_commit(const struct channel *channel, uint64_t number); /* Calls sink_ops.commit if available. */
/* Sends connection.recovery_hint to the standby, even if no output has settled. */
void channel_replicate_hint(const struct channel *channel);

/* These queue an action until all records so far are committed. They require replication_is_deferring. */
void defer_outputs(struct channel *channel, uint64_t count); /* Applies to the newest outputs of the queue. */
void defer_commit(struct channel *channel, uint64_t number);
void defer_ack(struct channel *channel, uint64_t ack, bool is_duplicate);
void defer_unmute(struct channel *channel);
void defer_queued_outputs(struct runner *runner); /* Delays unsent outputs until the current records commit. */
void defer_start(struct channel *source); /* Sets is_start_committed of a member. */
bool deferred_has_capacity(struct deferred_queue *queue);
/* Runs the actions that depend only on the first `count` records. Returns true if there may have been any. */
bool deferred_release(struct feed *feed, uint64_t count);
/* True if a record that concerns the runner awaits a standby's acknowledgement or a pending sync. */
bool runner_has_unacked(const struct runner *runner);
bool runner_is_committed(const struct runner *runner); /* True if none of its effects waits for a commit. */
void feed_send_reports(struct feed *feed); /* Sends the reports that have waited for a sync of the journal. */
/* Drops the actions of the member's channels. Of `keep`, which may be NULL, it drops only the outputs. */
void deferred_forget(struct member *member, const struct runner *keep);
bool deferred_regained_capacity(struct deferred_queue *queue); /* True once after the queue was full. */
/* Drops the actions of the previous runner, and defers all unsent outputs until the records so far are committed. */
void deferred_continue(struct runner *runner);
void deferred_close(struct runner *runner);

/* Handles a rejected or late input. `connector` is the index of its source connector. */
void runner_dead_letter(struct runner *runner, uint32_t connector, struct text topic,
                        const struct pipeline_result *result, uint64_t now_ms);
void channel_on_refused(void *self, const struct connection_publication *publication, const char *reason);
void channel_on_undelivered(void *self, const struct connection_publication *publication);
void channel_on_downgraded(void *self, struct text topic, const char *feature);
/* Logs a refused output, with a rate limit. */
void runner_log_refused(struct runner *runner, struct text connector, struct text topic, const char *reason);
void runner_on_invalid_output(void *self, uint32_t connector, struct text topic, struct bytes payload,
                              const char *cause);
/* Publishes the dead letters that channel_on_refused queued. */
void runner_send_dead_letters(struct runner *runner);

/* ---- evaluate.c ---- */

/* Runs a message through the engine, and suspends it if it exceeds a slice. */
void channel_evaluate(struct channel *channel, const struct connection_message *message, uint64_t now_ms);
/* Passes a logged message, clock reading or timekeeping record to the engine. */
void runner_apply_input(struct runner *runner, const struct input_record *record);
/* Like runner_apply_input, for a message that matches the member's `filter` or an equal one. `shared` may be NULL. */
void member_evaluate(struct runner *runner, const struct input_record *record, const struct connection_filter *filter,
                     struct shared_input *shared);
/* Stores a copy of the message as the suspended input. */
void channel_suspend(struct channel *channel, const struct connection_message *message, uint64_t now_ms,
                     struct pipeline_bookmark bookmark);
/* Acknowledges an input once it is committed. Without queues, it also waits for its outputs (acks.c). */
void channel_ack_when_safe(struct channel *channel, uint64_t ack, bool is_duplicate);
/* Runs one slice of the suspended input, or of the due timers if there is none. */
void runner_advance(struct runner *runner, uint64_t now_ms);
void runner_finish_input(struct runner *runner); /* Completes the suspended input without yielding. */
void runner_drop_input(struct runner *runner);

/* ---- alarms.c and resend.c ---- */

bool runner_remove_alarm(struct runner *runner, uint64_t id, uint64_t now_ms); /* False if it is not active. */
void runner_apply_alarm_removal(struct runner *runner, const struct input_record *record);
/* Queues `removed` for the alarms that `next` does not continue. `next` is NULL if the state ends. */
void runner_end_alarms(struct runner *runner, const struct runner *next, uint64_t now_ms);
/* Applies an INPUT_CHECKPOINT record, and logs it if `must_log` is set. An invalid checkpoint has no effect. */
MUST_CHECK int runner_restore_alarms(struct runner *runner, const struct input_record *record, bool must_log);
/* Replaces only the engine's state with that of an INPUT_CHECKPOINT record. */
MUST_CHECK int runner_rewind(struct runner *runner, const struct input_record *record);
void runner_resend_alarms(struct runner *runner); /* Call about once per second. */

/* ---- members.c ---- */

/* Applies an INPUT_MEMBER record. Returns false if it is invalid. */
bool feed_apply_change(struct feed *feed, const struct input_record *record);
void member_change(struct member *member, enum member_change change, struct bytes payload); /* Logs and applies it. */
void member_fall_behind(struct member *member, uint64_t time_ms); /* Does nothing if it already is behind. */
void member_delete(struct member *member, uint64_t time_ms); /* Logs and applies MEMBER_DELETED. */
void member_set_missed_updates(struct member *member, bool has_missed); /* Logs the flag if it changes. */
struct member *feed_admit(struct feed *feed, struct text id, uint64_t time_ms); /* Finds the member, or adds it. */
void feed_set_members(struct feed *feed, struct text ids, uint64_t time_ms); /* See runner_handoff.members. */
void member_on_closed(struct member *member, uint64_t time_ms); /* Call when its runner ends without a successor. */
/* Passes a broadcast input to the pipelines that are not behind, and queues it for the others. */
void feed_apply_input(struct feed *feed, const struct input_record *record);
void feed_broadcast(struct feed *feed, struct input_record record); /* Logs and applies an input. Primary only. */

/* ---- inject.c ---- */

/* Injects the next events for one slice. Returns true if none remain. */
bool runner_inject_slice(struct runner *runner, struct injection *injection);
void runner_replay_event(struct runner *runner, const struct input_record *event); /* Applies INPUT_EVENT. */

/* ---- cursor.c ---- */

bool cursor_can_advance(const struct runner *runner);
void cursor_advance(struct runner *runner); /* Processes one slice of the input queue. Primary only. */
MUST_CHECK int cursor_replay(struct runner *runner, const struct input_record *record); /* Applies INPUT_NEXT. */
bool cursor_take_retained(struct runner *runner, uint64_t time_ms); /* Applies INPUT_RETAINED, if it is valid. */

/* ---- batch.c ---- */

bool channel_can_take(void *self);
void channel_on_batch_end(void *self);
void runner_batch_end(struct runner *runner);
void runner_advance_soon(struct runner *runner); /* Advances the clock even if no timer is due. */
void runner_finish_injection(struct runner *runner); /* Completes pending injections without yielding. */
void runner_resume_inputs(struct runner *runner); /* Call when backpressure may have ended. */

/* ---- tables.c ---- */

void tables_start(struct runner *runner, enum table_scope scope); /* Starts loading these tables. */
/* Call on every connect. Reloads the channel's tables if its session may have missed updates. */
void tables_on_connected(struct channel *channel, bool has_session);
void tables_stop(struct runner *runner, uv_close_cb on_closed); /* Cancels the loads and closes their timer. */
uint64_t tables_load_ms(const struct input_record *record); /* Identifies the load of INPUT_ROWS or INPUT_ROWS_END. */
MUST_CHECK int tables_replay(struct runner *runner, const struct input_record *record);
/* Replaces the staged result from byte `offset` on with a copy of `part`. Call only before the runner is open.
 * Returns false if the arguments are invalid. */
bool tables_restore_staged(const struct channel *channel, uint64_t staging, uint64_t offset, struct bytes part);

/* ---- retained.c and fed_channel.c ---- */

/* Fetches the retained messages of the filters that member.fetched lacks. With `is_first`, these messages precede the
 * queued inputs. Also continues the work of an earlier runner. */
void retained_start(struct runner *runner, bool is_first);
void retained_stop(struct runner *runner, uv_close_cb on_closed); /* Cancels the fetch and closes its timer. */
/* Call before a channel subscribes on a new connection, or after an edit of its filters. */
void retained_on_subscribe(const struct channel *channel, enum subscribe_cause cause);
/* True if the channel must skip this retained message of its own subscription. */
bool retained_is_outdated(const struct channel *channel, const struct connection_message *message);
bool fed_channel_is_refused(const struct runner *runner); /* True if the last SUBSCRIBE lacks a needed filter. */
void fed_channels_update(struct runner *runner); /* Gives a member's channels the status of the carrier's source. */
void fed_channels_update_all(const struct channel *source); /* Does nothing unless `source` is that of a carrier. */
void fed_channels_on_connected(const struct channel *source, bool has_session); /* Likewise. */

/* ---- takeover.c ---- */

void takeover_on_in_sync(struct runner *runner, uint64_t epoch);
void takeover_on_lost(struct runner *runner, uint64_t epoch);
/* Commits the outputs that the previous runner delivered. The queued ones that it sent are sent again. */
void takeover_resume_queue(struct channel *channel);
void takeover_on_connected(struct channel *channel); /* Call on every connect. */

/* ---- channel.c ---- */

void channel_open(struct channel *channel);
void channel_continue(struct channel *channel); /* Reports a connection that an edit has passed on. */
/* Opens the retired channels once all current channels are ready. Until then, a correction may need the old sessions.
 * The order also leaves no gap between the old and new subscriptions. */
void runner_open_retired(struct runner *runner);
void channel_report_if_finished(struct channel *channel); /* Reports a retired channel that is no longer needed. */
void channel_on_connected(void *self, bool has_session);
void channel_subscribe(struct channel *channel);
bool channel_on_filter_refused(void *self, size_t index, const char *reason);
void channel_on_subscribed(struct channel *channel, int result, const char *reason);
void channel_on_ended(void *self, enum connection_end end, const char *reason);
void channel_close(struct channel *channel, enum connection_close how);
void channel_close_retired(struct channel *channel, enum connection_close how);
void channel_open_retired_sink(struct channel *channel); /* Finishes it at once if it has nothing to deliver. */
void channel_finish_retired(struct channel *channel); /* Closes the channel if its session and its queue are drained. */

/* ---- input.c and runner.c ---- */

void channel_on_message(void *self, const struct connection_message *message);
void channel_on_lookahead(void *self, struct bytes payload);
void channel_on_progress(void *self, struct bytes saved);
void channel_on_acks_confirmed(void *self, uint64_t unconfirmed_count);
extern const struct connection_events runner_connection_events; /* `self` is the channel. */
void runner_check_settled(struct runner *runner); /* Continues a drain or a close if nothing is outstanding. */

void runner_continue(struct runner *runner); /* Like runner_open, but after an edit. */
/* Like runner_open, for a member whose state is ready. `is_new` means that this state has not run in the feed. */
void runner_start_member(struct runner *runner, bool is_new);
void runner_on_caught_up(struct runner *runner); /* Call when the runner is no longer behind. */
void runner_on_converted(struct runner *runner);
void runner_release(struct runner *runner); /* Ends one of runner_data.holds. */

/* ---- edit.c ---- */

/* Applies INPUT_PROGRAM: builds a runner from the record, and replaces the member's runner with it. On error, *why may
 * contain a message. */
MUST_CHECK int member_apply_program(struct member *member, const struct input_record *record, struct text_builder *why);
/* Passes the state and the connections of `before` to its successor. Call when the only open connections are those
 * that the successor continues. */
void runner_complete_edit(struct runner *before);

/* ---- saved_alarms.c ---- */

enum saved_state { SAVED_STATE_KEPT, SAVED_STATE_IMPORTED, SAVED_STATE_RESET };
/* Returns a temporary runner with the snapshot's program and engine state, after it has removed the alarms that
 * `next` does not continue. Returns NULL if there can be no such alarms. */
struct runner *saved_alarms_remove(struct runner *next, struct bytes snapshot, enum saved_state use);
/* Appends the outputs of that runner to the queues of `next`, and frees it. Either argument may be NULL. */
void saved_alarms_finish(struct runner *next, struct runner *before);

/* ---- replay.c ---- */

extern const struct replication_events feed_replication_events; /* `self` is the feed. */
/* Logs the runner's state. If `state` is not empty, it is the snapshot that the runner has just loaded. */
void runner_replicate_state(struct runner *runner, struct bytes state);

/* ---- session_record.c, writing ---- */

void session_record_describe(struct text_builder *out, const struct runner *runner, const struct run_assignment *spec);

/* ---- runner_build.c ---- */

struct runner *
runner_create_empty(const struct runner_spec *spec); /* Returns a runner without a program or channels. */
void channel_free(struct channel *channel); /* Accepts NULL. */
/* Appends a channel and takes ownership of `params`. Call before the runner opens. */
struct channel *channel_add(struct runner *runner, const struct connection_class *class, struct connector_params params,
                            struct text name);
/* Returns the index of a channel that a connector with these parameters would share, or PROGRAM_NONE. */
uint32_t channel_find(const struct runner *runner, const struct connection_class *class,
                      const struct connector_params *params);
void runner_set_origins(struct runner *runner); /* Passes each channel's origin to the engine. */
/* Derives the session ids and addresses. With `has_run`, the brokers are expected to have the sessions. */
void runner_identify_sessions(struct runner *runner, bool has_run);
void runner_add_input(struct runner *runner, struct text stream, uint32_t index, uint32_t channel,
                      const struct program_from *from);
/* True if the last version that ran had the same sessions as this one. */
bool runner_ran_last(const struct runner *runner, const struct run_assignment *spec);

/* ---- session_record.c and release_0_3_sessions.c ---- */

/* These return a runner that only runner_inherit may use, or NULL if this worker cannot read the description. */
struct runner *session_record_read(const struct json *description, const struct runner_spec *from, bool has_run);
struct runner *release_0_3_read_sessions(const struct json *description, struct text layout, struct runner_spec from,
                                         bool has_run);
