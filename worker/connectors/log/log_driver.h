/* The interface to a partitioned log, such as Kafka or NATS JetStream. A driver only wraps its client library in
 * blocking calls. The shared code behind LOG_CONNECTION_CLASS supplies threads, positions, ordering, commits, lag, loss
 * detection, retries, table loads and probes.
 *
 * Each client is used by one dedicated thread. An operation must return within about `timeout_ms` of the server's last
 * response. After an operation has failed, the client is only disconnected. */
#pragma once

#include "worker/connectors/api/connector.h"
#include "worker/connectors/log/log_positions.h"

#define LOG_NO_OFFSET UINT64_MAX
#define LOG_CONSUMER_PREFIX "perun-" /* A pipeline id completes the name of a consumer. */
#define LOG_SEEK_MS 2000u /* Allows for the round trips before a source is ready. */

enum log_role { LOG_READER, LOG_WRITER };

struct log_client {
    enum log_role role;
    struct connector_params params;
    char *consumer; /* The name under which offsets are committed. It is the same for every owner of a shard. */
    uint32_t timeout_ms;
    bool needs_headers; /* If false, a reader may omit keys and headers. */
    bool lacks_topic; /* Set by the driver if it fails with CONNECTION_BUSY because a topic does not exist. */
    void *handle; /* Belongs to the driver. NULL before `connect`. */
    /* The remaining fields are private. */
    const struct log_driver *driver;
    bool is_connected;
    enum connection_end end;
    struct text_builder error;
};

/* Records the problem and its fix, and returns false. `end` is CONNECTION_UNREACHABLE, CONNECTION_BUSY for a temporary
 * error, or CONNECTION_REFUSED if the user must act. All are retried. The message must not contain secrets. */
__attribute__((format(printf, 3, 4))) bool log_fail(struct log_client *client, enum connection_end end,
                                                    const char *format, ...);

/* Lets a close end a login by shutting down its socket. Pass -1 afterwards. Returns false if the client is closing. */
bool log_watch_login(struct log_client *client, int fd);

struct log_header {
    struct text name, value;
};

struct log_record {
    struct text topic;
    struct text key; /* `data` is NULL if there is no key. */
    struct bytes payload;
    const struct log_header *headers;
    uint32_t headers_count;
    /* Inputs only. Partitions are merged in the order of the log's own timestamps. */
    uint64_t offset;
    int64_t time_ms;
};

struct log_commit_stamp { /* Zeroed in a commit that another tool made. */
    uint64_t epoch; /* Of the owner. 0 if the shard has not started reading yet. */
    bool is_inherited; /* The shard's predecessors may have processed later records. */
};

struct log_repeat {
    bool is_found;
    uint64_t offset;
    int64_t time_ms;
};

/* A sequence of records with increasing offsets, which need not be consecutive. */
struct log_partition {
    const char *filter; /* The topic filter of a .from. */
    uint32_t number;
    uint64_t identity; /* Changes when the log is deleted and created again. Always 0 if the server cannot tell. */
    uint64_t first, end; /* The oldest retained offset, and the offset after the newest readable one. */
    uint64_t previous_end; /* `end` at the check before the last one. A reader that is below it lags. */
    /* The offset to read next. log_partition_add advances it. The driver must advance it past trailing offsets that
     * hold no record for this reader, because other partitions wait while it is below `end`. */
    uint64_t next;
    uint64_t unread; /* The number of records from `next` on. Leave it at LOG_NO_OFFSET if that is `end - next`. */
    uint64_t committed, committed_identity; /* The offset at which an owner without state resumes. */
    struct log_commit_stamp stamp; /* Stored with `committed`. */
    struct log_fingerprint fingerprint; /* Of the latest record that the driver has seen. It may precede the start. */
    /* The commit at the start if it was ahead of the pipeline's state. Otherwise 0, and once that is reported. */
    uint64_t processed;
    struct log_repeat repeat; /* The first record below `processed` that was read again, if any. */
    uint64_t removed; /* The unread offsets that were removed and are not reported yet. */
    bool allows_gaps, is_resumed;
    bool is_shared; /* Set by `describe` if some offsets can hold records of other filters. */
    bool is_lost; /* The record at `next` was removed, and the driver must not read further. */
    bool is_full; /* `fetch` must stop requesting records for this partition. It may add those already requested. */
    struct log_buffer *buffer; /* Private. */
};

struct log_partitions {
    struct log_partition *items;
    uint32_t count;
};

void log_partition_add(struct log_partition *partition, const struct log_record *record); /* Copies the record. */
/* Applies on_data_loss to the removed offsets from `next` to `end`. Either advances `next` or sets is_lost. */
void log_partition_skip_removed(struct log_partition *partition, uint64_t end);
/* Advances `next` to `first` if the reader only needs the oldest record that is still retained. */
void log_partition_follow_first(struct log_partition *partition, uint64_t first);

struct log_output {
    /* The topic and the headers are NUL-terminated. The headers include the identity, if the output has one. */
    struct log_record record;
    bool is_stored; /* Set by the driver when the server has acknowledged the record. */
    char *rejection; /* Set by the driver, with mem_strdup, if the record can never be stored. */
};

typedef void log_topic_visitor(void *self, struct text topic); /* Must not use the client. */

/* Operations return true, or the result of log_fail. */
struct log_driver {
    const char *id_header; /* The header that carries the identity of an output. */
    /* Appends why the commits of a consumer can be missing, and how to restore them. */
    void (*explain_deleted_commits)(const struct log_client *client, struct text_builder *cause,
                                    struct text_builder *fix);

    bool (*connect)(struct log_client *client); /* Loads the library, reaches a server and authenticates. */
    void (*disconnect)(struct log_client *client); /* Frees `handle`. Also follows a failed `connect` that set it. */

    /* These may be called at any time, for any partitions. */
    bool (*count_partitions)(struct log_client *client, const char *filter, uint32_t *count);
    /* Queries the server for `identity`, `first` and `end`. Runs about once per second. */
    bool (*describe)(struct log_client *client, struct log_partitions partitions);
    /* Sets `next` to the first offset at or after the time, or to `end`. */
    bool (*find_time)(struct log_client *client, struct log_partition *partition, int64_t time_ms);
    /* Sets `committed`, `committed_identity` and `stamp` of the partitions that have a commit. */
    bool (*read_commits)(struct log_client *client, struct log_partitions partitions);
    bool (*commit)(struct log_client *client, struct log_partitions partitions); /* Stores the same fields. */
    /* Fills the empty *out with another consumer's latest commits for any records of one filter's partitions. */
    bool (*list_commits)(struct log_client *client, const char *consumer, struct log_partitions partitions,
                         struct log_positions *out);
    /* Only for a log without identities, whose server deletes the commits of a deleted topic. The reader calls it
     * before `start` if commits are missing. Sets `fingerprint` to the first record from `next` on, or to zero. */
    bool (*fingerprint)(struct log_client *client, struct log_partitions partitions);

    /* Starts reading at `next`. Called at most once per connection. The array stays valid until `disconnect`. */
    bool (*start)(struct log_client *client, struct log_partitions partitions);
    /* Waits up to `wait_ms` for a record, then adds all that have arrived. If `next` is no longer in the log, the
     * driver may fail or continue at the oldest record. The caller detects the loss in both cases. */
    bool (*fetch)(struct log_client *client, struct log_partitions partitions, uint32_t wait_ms);

    /* These two are only for logs whose shards are topic filters. The first visits each topic that has records. */
    bool (*list_topics)(struct log_client *client, const char *filter, log_topic_visitor *visit, void *self);
    /* Advances `next` to the first record and appends its topic. Without a record, sets `next` to LOG_NO_OFFSET. */
    bool (*peek_topic)(struct log_client *client, struct log_partition *partition, struct text_builder *out);

    /* Sends the outputs in order and waits for all results. After a failure, those without one are sent again. */
    bool (*send)(struct log_client *client, struct log_output *outputs, uint32_t count);
};

/* The initializer of a driver's struct connection_class. In the catalog, the type needs CONNECTOR_LOG and the
 * parameters `timeout_ms` and `on_data_loss`. `append_address` implements probe_ops.address. */
#define LOG_CONNECTION_CLASS(type_name, driver, append_address, load) \
    { \
        .type = (type_name), .client = "", .log = (driver), .sink = &log_sink_ops, .source = &log_source_ops, \
        .probe = &(const struct probe_ops){append_address, log_probe}, .connect_delay_ms = LOG_SEEK_MS, \
        .load_library = (load), .open = log_connection_open, .connect = log_connection_connect, \
        .disconnect = log_connection_disconnect, .close = log_connection_close \
    }

extern const struct sink_ops log_sink_ops;
extern const struct source_ops log_source_ops;
struct probe *log_probe(const struct probe_request *request);
int log_connection_open(struct connection **out, const struct connection_options *options, struct text_builder *why);
void log_connection_connect(struct connection *connection);
void log_connection_disconnect(struct connection *connection);
void log_connection_close(struct connection *connection, enum connection_close how, uint32_t timeout_ms);
