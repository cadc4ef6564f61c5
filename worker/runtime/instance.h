/* An instance is one replica of a pipeline at one epoch, with its program, channels and counters. It is built on the
 * thread pool and then runs on a data thread. The control loop reads its atomic fields and posts tasks to it. */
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
#include "worker/replication/input_log.h"
#include "worker/runtime/circuit_breaker.h"
#include "worker/runtime/rescale.h"
#include "worker/runtime/fence.h"
#include "worker/host/host.h"
#include "worker/runtime/dedup_window.h"

struct standby_link;
struct standby_state;
struct instance;
struct journal;
struct mqtt_options;
struct mqtt_probe;
struct primary;
struct tls_files;
struct tracer;

/* ---- Reports to the control loop ---- */
enum report_kind {
    REPORT_READY, /* The channel is connected and subscribed. */
    REPORT_DOWN, /* The channel disconnected or failed to connect. Sets `end` and `text`. */
    REPORT_TAKEN_OVER, /* The broker is reachable after the channel's disconnect, which suggests a session takeover. */
    REPORT_UNREACHABLE, /* The broker is unreachable after the channel's disconnect. */
    REPORT_RECOVERED, /* The channel's broker has been reachable for a while. See instance_await_brokers. */
    REPORT_SLOW, /* The channel's connection attempt has had no response for a while. Sets `text`. */
    REPORT_DRAINED, /* All broker sessions of the instance are empty. */
    REPORT_OUTPUT, /* An output for the taps. `text` has its type and fields, and `number` counts skipped outputs. */
    /* `text` is a traced input as JSON. `number` is 1 if the input was counted as buffered, but its result was filtered
     * out. */
    REPORT_TRACED,
    REPORT_HAS_STATE, /* The operators have state for the first time. */
    REPORT_STANDBY_IN_SYNC, /* The standby with epoch `number` is in sync. */
    /* The standby with epoch `number` was lost. Outputs are deferred until it is removed or fenced. */
    REPORT_STANDBY_LOST,
    REPORT_STANDBY_STILL_LOST, /* Repeated periodically while a lost standby still blocks outputs. */
    REPORT_STALE, /* The instance was fenced. It stops processing and hands over no state. */
    REPORT_CLOSED, /* The data thread no longer uses the instance. */
};
struct instance_report {
    struct thread_task task;
    enum report_kind kind;
    struct instance *instance;
    uint32_t channel;
    enum connection_end end;
    /* For REPORT_DOWN, true if the failure would occur on any worker, such as a client id conflict or a rejected
     * output. */
    bool is_worker_independent;
    uint64_t number;
    int64_t timestamp_ms;
    struct text_builder text; /* Owned. */
    size_t type_bytes; /* For REPORT_OUTPUT, the length of the event type at the start of `text`. */
};

/* ---- Channels ---- */
enum channel_phase {
    CHANNEL_DOWN,
    CHANNEL_CONNECTING,
    CHANNEL_SUBSCRIBING,
    CHANNEL_READY,
    CHANNEL_CLOSING,
    CHANNEL_CLOSED
};

struct channel { /* One connection of an instance. Connectors with the same connection parameters share a channel. */
    struct instance *instance;
    uint32_t index;
    uint32_t first; /* Index of the first channel that differs from this one only in its filters. */
    bool is_retired; /* The channel drains and then deletes a broker session of an earlier version. */
    /* Constant after the instance is built. */
    char *name; /* Name of the first connector that uses the channel. */
    const struct connection_class *class;
    struct connector_params params;
    char *client_id;
    const struct dead_letter_target *outputs_dead_letter; /* Destination of refused outputs, or NULL. */
    struct connection_filter *filters;
    bool has_logged_qos; /* A downgrade of the subscription QoS has been logged. */
    uint32_t filters_count;
    /* Filters of earlier versions that may remain in the session, including any $share/ prefix. */
    char **previous_filters;
    uint32_t previous_filters_count; /* Changed later only by channel_retire_filters. */
    uint32_t qos_2_sinks; /* Number of QoS 2 `.to` operators that publish on this channel. */
    /* Hashes of the address, and of the address plus user name. 0 if the channel is not a source. */
    uint32_t address, broker;
    /* The client id had a session at another address, which may or may not be the same broker. Cleared on connect. */
    bool may_abandon_session;
    /* Hash of the broker whose streams receive this channel's messages. May differ from `broker` for a retired
     * channel. */
    uint32_t origin;
    bool is_persistent; /* The broker session queues messages while no client is connected. */
    /* Any thread. */
    struct connection_stats stats;
    _Atomic uint64_t reconnects;
    _Atomic uint64_t takeovers;
    _Atomic uint64_t sessions_lost; /* Sessions that the broker lost while the channel was disconnected. */
    const char *_Atomic unsupported_feature; /* The last feature passed to on_downgraded, or NULL. */
    /* Data thread only. */
    struct connection *connection; /* NULL before opening and after closing. */
    enum channel_phase phase;
    uint64_t redelivered; /* Inputs that were processed although the broker flagged them as duplicates. */
    struct connect_permit permit;
    struct breaker_member breaker;
    /* For a retired channel, the loop time at which the session is assumed to have expired. */
    uint64_t retired_until_ms;
    bool has_marker; /* The last filters subscribe to the rescale marker, at which the instance stops. */
    bool is_unsubscribing; /* The channel has requested the removal of all its subscriptions. */
    bool is_drained; /* The broker session is empty and has no subscriptions. */
    bool may_connect; /* The channel may connect. Cleared whenever an established connection ends. */
    bool has_been_up;
    uint64_t connections; /* Number of successful connects. */
    bool has_session; /* The broker is expected to have a session from this instance or an earlier one. */
    uint32_t failures; /* Consecutive failed attempts. */
    uint32_t short_connections; /* Consecutive short-lived connections to a reachable broker. */
    struct takeover_watch takeover; /* Detects another client with the same client id. */
    struct mqtt_probe *probe; /* Checks the broker while reconnecting is not allowed. May be NULL. */
    bool is_awaiting_broker; /* The channel keeps probing until the broker has been reachable for a while. */
    uint64_t recovered_ms; /* Loop time at which the broker responded again, or 0. */
    uint64_t retry_at_ms; /* Loop time of the next attempt, or 0. */
    uint64_t slow_at_ms; /* Loop time at which to report the current attempt as slow, or 0. */
    uint64_t published, settled; /* Publications passed to the connection, and those acknowledged or discarded. */
    uint64_t published_for; /* Value of instance.cause at the last publication. */
    /* Dead letters for refused outputs, one per line, queued until instance_send_dead_letters. */
    struct text_builder dead_letters;
    struct gap_watch sequence; /* Tracks sequence numbers per topic. */
    uint64_t received_ns; /* Monotonic time of the last message. */
    uint64_t received_wall_ms; /* Wall-clock time of the last message. */
    struct dedup_window dedup; /* Used only by stateful pipelines. */
    uint64_t last_output_number; /* Number of the channel's last output. It continues across instances. */
    struct bytes_buffer waiting_acks; /* Inputs with unsettled outputs on other channels. See instance_acks.c. */
    /* Control loop only. */
    bool is_connected;
    bool is_waiting; /* The channel is waiting for permission to reconnect. */
    bool is_worker_independent; /* last_error would occur on any worker. */
    /* The broker's status since the disconnect: REPORT_TAKEN_OVER, REPORT_UNREACHABLE, REPORT_RECOVERED, or REPORT_DOWN
     * if unknown. */
    enum report_kind broker_status;
    enum connection_end end; /* Type of the last failure. Valid while last_error is set. */
    char *last_error;
};

/* ---- Counters shared with other threads ---- */
#define SHARED_WORDS (sizeof(struct host_counts) / sizeof(uint64_t))
struct shared_counts { /* Updated after each batch under a seqlock. `sequence` is odd during a write. */
    _Atomic uint64_t sequence;
    _Atomic uint64_t words[SHARED_WORDS];
    _Atomic uint64_t consumed; /* Number of received messages that were passed to the pipeline. */
};

/* ---- Injections. The same object carries the request and its result. ---- */
struct injection {
    struct thread_task task; /* Posted to the data thread, then back to the control loop. */
    struct instance *instance;
    void (*on_done)(struct thread_task *task);
    struct text_builder input; /* Owns the strings of `events`. */
    struct host_event *events; /* Owned. */
    size_t events_count;
    struct text_builder output; /* Owns the strings that `outputs` references by offset. */
    struct captured_output *outputs; /* Owned. */
    size_t outputs_count, outputs_capacity;
    uint64_t accepted, failed, unrouted, processing_us;
    host_injected_fn done; /* Runs on the control loop. */
    void *arg;
};
struct captured_output {
    size_t type_at, type_bytes, fields_at, fields_bytes;
    int64_t timestamp_ms;
};

struct dead_letter_target {
    uint32_t channel; /* PROGRAM_NONE if no destination is configured. */
    char *topic;
};
struct state_series { /* Metrics of a stateful pipeline. The pointers are NULL if metrics are disabled. */
    struct metric *ack_seconds, *log_bytes, *diverged, *outputs_repeated;
};
struct instance {
    /* Constant after the instance is built. */
    char *pipeline_id, *group, *name;
    char *label; /* "group/pipeline", for log lines and dead letters. */
    char *worker_id, *workdir;
    uint32_t replica, replicas;
    char *partition_key; /* May be NULL. */
    uint32_t partition_replicas; /* Number of replicas to partition messages among, or 0 without a partition key. */
    uint64_t epoch;
    struct program *program;
    uint32_t *channel_of_connector; /* Indexed like program->connectors. */
    uint32_t *channel_of_subscription; /* Indexed like the result of pipeline_subscriptions. */
    struct dead_letter_target *dead_letters; /* Indexed like program->connectors. */
    bool is_load_balanced; /* Replicas use a shared subscription, so gaps in sequence numbers are expected. */
    bool has_several_sinks; /* The `.to` operators publish on more than one connection. */
    uint32_t terminal_channel; /* The channel that prints terminal streams in local runs, or PROGRAM_NONE. */
    struct channel *channels;
    uint32_t channels_count;
    struct data_thread *thread;
    struct mailbox *control;
    void (*on_report)(struct thread_task *task);
    void *owner; /* Control loop only. The instance's pipeline slot. */
    bool has_no_journal; /* Control loop only. The search for a usable journal found none. */
    bool is_state_settled; /* Control loop only. The previous state was loaded or is known to be unavailable. */
    bool is_stale; /* Control loop only. Set when the instance reports that it was fenced. */
    struct metric *processing_seconds; /* NULL if metrics are disabled. */
    struct state_series series;
    /* Any thread. */
    struct shared_counts counts;
    _Atomic uint32_t taps; /* Number of open output taps. */
    _Atomic uint32_t taps_waiting; /* Number of REPORT_OUTPUT messages not yet handled. */
    _Atomic uint64_t traced_until_ms; /* Monotonic time at which tracing expires. See trace.h. */
    _Atomic uint32_t traced_count; /* Number of traced pipelines on this thread, including this one. */
    /* Data thread only. */
    struct pipeline *pipeline;
    uv_timer_t timer;
    uv_timer_t due; /* Fires when the pipeline has time-driven work. */
    uint64_t due_ms; /* Deadline of `due`, or UINT64_MAX if the timer is stopped. */
    bool is_stateful;
    bool is_closing;
    bool is_draining; /* The instance unsubscribes and processes the messages left in its sessions. */
    bool is_handed_over; /* On close, the state and pending outputs pass to the next instance. */
    /* Undelivered outputs that were inherited from the previous instance or are saved for the next one. */
    struct bytes_buffer pending_outputs;
    /* The closing instance accepts no inputs and waits until processed inputs can be acknowledged. */
    bool is_settling;
    enum connection_close how;
    uint32_t channels_open;
    bool has_dead_letters; /* At least one channel has queued dead letters. */
    bool has_reported_state; /* REPORT_HAS_STATE was sent or is unnecessary. */
    struct primary *primary; /* NULL until a standby is first assigned. See primary.c. */
    struct standby_state *standby; /* Non-NULL while the instance is a standby or replays a journal. See standby.c. */
    /* The replication link, left open after a takeover until the fence check ends. May be NULL. */
    struct standby_link *lingering_link;
    struct fence fence;
    struct rescale rescale;
    uint64_t outputs_hash; /* Hash of all outputs since the standby's snapshot was taken. */
    struct state_copy copy;
    struct journal *journal; /* NULL if the state is not stored on disk. */
    const char *state_dir; /* Directory of the journal, or NULL. */
    bool is_state_synced; /* Sync the journal after every write. */
    bool is_state_dir_missing; /* The pipeline requests a journal, but the worker has no state directory. */
    const struct tls_files *peers; /* TLS files for connections to other workers, or NULL. */
    uint64_t consumed; /* Number of inputs so far, including the current one. */
    uint64_t cause; /* Ordinal of the input whose outputs or acknowledgement are being sent. */
    uint64_t errors_publish, taps_skipped;
    /* outputs_refused excludes refused dead letters. refused_lost counts refused dead letters, and refused outputs
     * without a dead letter. */
    uint64_t outputs_refused, refused_lost;
    uint64_t outputs_undelivered; /* Outputs that were lost because they were undelivered at close. */
    uint64_t last_sample_ms, samples_skipped;
    uint64_t last_gap_line_ms;
    uint64_t last_refusal_ms, refusals_skipped;
    struct log_throttle {
        uint64_t at_ms, count;
    } limits_log, late_log, dropped_log; /* Rate limits for log messages. */
    uint64_t evicted; /* Entries that operators dropped at a state limit. */
    struct text_builder scratch;
    struct injection *injection; /* The injection in progress, which captures outputs. */
    struct tracer *tracer; /* NULL unless the pipeline is being traced. */
    const struct channel *input; /* Channel of the current input. NULL for injected events and between inputs. */
};

/* ---- Building (any thread) ---- */
struct instance_spec {
    const struct run_assignment *spec;
    const char *worker_id;
    const char *workdir, *secrets_dir;
    bool is_state_synced;
    const char *state_dir; /* Borrowed for the lifetime of the instance. */
    const struct tls_files *peers; /* Borrowed for the lifetime of the instance. */
    const struct vpl_files *files;
    bool is_local;
};
/* Compiles the program, resolves parameters and assigns connectors to channels. The caller owns *out. On error, *why
 * contains a message. */
MUST_CHECK int instance_create(struct instance **out, const struct instance_spec *spec, struct text_builder *why);
/* Reads the channel's MQTT options into *out, which the caller must free. Returns false if the channel has no valid
 * MQTT options. */
bool channel_broker(struct mqtt_options *out, const struct channel *channel);
/* Returns the number of times that a broker session was missing on connect. Thread-safe. */
uint64_t instance_sessions_lost(const struct instance *instance);
/* Makes `next` inherit the broker sessions of `before`. It will unsubscribe from obsolete filters, and drain and delete
 * obsolete sessions. Lost sessions in excess of `sessions_reported` are carried over. Call before instance_open. */
void instance_inherit(struct instance *next, const struct instance *before, uint64_t sessions_reported);
/* Marks all of the channel's filters for unsubscription. Call before the channel opens or on its data thread. */
void channel_retire_filters(struct channel *channel);
void instance_free(struct instance *instance); /* Call before instance_open or after REPORT_CLOSED. Accepts NULL. */

/* ---- Running (data thread) ---- */
void instance_open(struct instance *instance);
void instance_allow_reconnect(struct instance *instance); /* Lets the disconnected channels reconnect. */
/* Probes the broker of each disconnected channel and sends REPORT_RECOVERED when it is reachable. */
void instance_await_brokers(struct instance *instance);
void instance_drain(struct instance *instance); /* Call after instance_open. Completes with REPORT_DRAINED. */
void instance_close(struct instance *instance, enum connection_close how); /* Completes with REPORT_CLOSED. */
void instance_check_settled(struct instance *instance); /* Continues a close if nothing is outstanding. */
void instance_inject(struct instance *instance, struct injection *injection);
void instance_report(struct instance *instance, struct instance_report *report); /* Takes ownership of the report. */
void instance_report_kind(struct instance *instance, enum report_kind kind); /* Sends a report without data. */
void instance_arm_timer(struct instance *instance); /* Arms the timer for the next channel or rescale deadline. */
void channel_unmute(const struct channel *channel);

/* ---- Data path (instance_data.c, data thread) ---- */
bool channel_can_take(void *self);
void channel_on_message(void *self, const struct connection_message *message);
void channel_on_lookahead(void *self, struct bytes payload);
/* Passes a record to the standby and the journal, if present. Call before the engine processes the record. */
void instance_replicate(struct instance *instance, const struct input_record *record);
void instance_replicate_state(struct instance *instance); /* Replicates a snapshot after the state was replaced. */
/* Gives the state's version this instance's epoch. Call once the state is known not to be fenced. */
void instance_claim_state(struct instance *instance);
/* Runs a message through the engine. Returns false if it was skipped as a duplicate. */
bool channel_process(struct channel *channel, const struct connection_message *message, uint64_t now_ms);
void channel_on_batch_end(void *self);
void channel_on_acks_confirmed(void *self, uint64_t unconfirmed_count);
/* Sends connection.unreleased_from to the standby, even if no output has settled. */
void channel_replicate_unreleased(const struct channel *channel);
void channel_on_settled(void *self, uint32_t failed);
void channel_on_capacity(void *self);
void channel_on_undelivered(void *self, const struct connection_publication *publication);
void instance_publish(struct instance *instance, uint32_t channel_index, struct connection_publication *publication);
/* Publishes immediately, without waiting for the standby. */
void channel_publish(struct channel *channel, const struct connection_publication *publication);
void channel_release(const struct channel *channel, uint64_t number); /* Calls connection_class.release if available. */
void instance_flush(struct instance *instance);
void pending_output_write(struct bytes_buffer *out, const char *connector,
                          const struct connection_publication *publication);
bool pending_output_read(struct bytes *in, struct text *connector, struct connection_publication *out);
/* Copies the previous instance's pending outputs. Returns false if they are malformed. */
bool instance_load_pending_outputs(struct instance *instance, struct bytes pending_outputs);
void instance_publish_pending_outputs(struct instance *instance); /* Call after opening the channels. */
void instance_on_output(void *self, const struct pipeline_output *output);
void instance_batch_end(struct instance *instance);
void instance_on_due(uv_timer_t *timer); /* Callback of instance.due. */
void instance_schedule_due(struct instance *instance); /* Arms instance.due for the pipeline's next deadline. */

/* ---- Dead letters (dead_letter.c, data thread) ---- */
/* Handles an undecodable input. `connector` is the index of its source connector. */
void instance_dead_letter(struct instance *instance, uint32_t connector, struct text topic,
                          const struct pipeline_result *result, uint64_t now_ms);
void channel_on_refused(void *self, const struct connection_publication *publication, const char *reason);
void channel_on_downgraded(void *self, struct text topic, const char *feature);
void channel_log_refused(const struct channel *channel, struct text topic, const char *reason); /* Rate-limited. */
void instance_send_dead_letters(
    struct instance *instance); /* Publishes the dead letters that channel_on_refused queued. */

/* ---- Input acknowledgements (instance_acks.c, data thread) ---- */
/* Acknowledges the current input as soon as its outputs on other channels are settled. Outputs on the same channel need
 * no wait, because they precede the acknowledgement in the stream. */
void channel_acknowledge(struct channel *channel, uint64_t ack);
void channel_acknowledge_duplicate(struct channel *channel, uint64_t ack);
void instance_release_acks(struct instance *instance); /* Sends the acknowledgements whose outputs have settled. */
/* Sends all deferred acknowledgements. Use only if undelivered outputs will be handed over to the next instance. */
void instance_release_all_acks(struct instance *instance);
/* Makes the inputs that wait for `refusing` also wait for everything published on `dead_letters` so far. */
void channel_acks_wait_for(const struct channel *refusing, const struct channel *dead_letters);
/* True if a current channel other than `channel` is not ready. Pass NULL to check all channels. */
bool instance_is_other_channel_down(const struct instance *instance, const struct channel *channel);
bool instance_has_waiting_acks(const struct instance *instance);
void channel_drop_acks(struct channel *channel); /* Call after a disconnect. The broker will redeliver the inputs. */

/* ---- State serialization (host_savepoint.c, requires exclusive access to the instance) ---- */
void instance_write_state(const struct instance *instance, struct bytes_buffer *out);
/* Loads a serialized state. Errors and reset_streams are the same as for pipeline_read_state. */
MUST_CHECK int instance_read_state(struct instance *instance, struct bytes in, struct text_builder *reset_streams);

uint64_t instance_inputs_dropped(const struct instance *instance); /* Summed over all channels. Thread-safe. */
/* Gets a consistent copy of the counters as of the last batch. Thread-safe. */
void instance_counts(struct instance *instance, struct host_counts *out);
