/* The librdkafka handles of one log client. Functions that return bool follow the rules of struct log_driver. */
#pragma once

#include <librdkafka/rdkafka.h>

#include "common/base/shared_library.h"
#include "worker/connectors/log/log_driver.h"

#define LIBRDKAFKA_FUNCTIONS(X) \
    X(rd_kafka_ListConsumerGroupOffsets) \
    X(rd_kafka_ListConsumerGroupOffsets_destroy) \
    X(rd_kafka_ListConsumerGroupOffsets_new) \
    X(rd_kafka_ListConsumerGroupOffsets_result_groups) \
    X(rd_kafka_commit_queue) \
    X(rd_kafka_committed) \
    X(rd_kafka_conf_destroy) \
    X(rd_kafka_conf_new) \
    X(rd_kafka_conf_set) \
    X(rd_kafka_conf_set_dr_msg_cb) \
    X(rd_kafka_conf_set_error_cb) \
    X(rd_kafka_conf_set_log_cb) \
    X(rd_kafka_conf_set_opaque) \
    X(rd_kafka_consume_batch_queue) \
    X(rd_kafka_consume_start) \
    X(rd_kafka_consume_stop) \
    X(rd_kafka_destroy_flags) \
    X(rd_kafka_err2str) \
    X(rd_kafka_error_code) \
    X(rd_kafka_event_destroy) \
    X(rd_kafka_event_error) \
    X(rd_kafka_event_topic_partition_list) \
    X(rd_kafka_flush) \
    X(rd_kafka_group_result_error) \
    X(rd_kafka_group_result_partitions) \
    X(rd_kafka_header_add) \
    X(rd_kafka_header_get_all) \
    X(rd_kafka_header_cnt) \
    X(rd_kafka_headers_destroy) \
    X(rd_kafka_headers_new) \
    X(rd_kafka_last_error) \
    X(rd_kafka_message_destroy) \
    X(rd_kafka_message_headers) \
    X(rd_kafka_message_timestamp) \
    X(rd_kafka_metadata) \
    X(rd_kafka_metadata_destroy) \
    X(rd_kafka_new) \
    X(rd_kafka_offsets_for_times) \
    X(rd_kafka_outq_len) \
    X(rd_kafka_poll) \
    X(rd_kafka_producev) \
    X(rd_kafka_queue_destroy) \
    X(rd_kafka_queue_get_partition) \
    X(rd_kafka_queue_io_event_enable) \
    X(rd_kafka_queue_length) \
    X(rd_kafka_queue_new) \
    X(rd_kafka_queue_poll) \
    X(rd_kafka_topic_destroy) \
    X(rd_kafka_topic_name) \
    X(rd_kafka_topic_new) \
    X(rd_kafka_topic_partition_list_add) \
    X(rd_kafka_topic_partition_list_destroy) \
    X(rd_kafka_topic_partition_list_find) \
    X(rd_kafka_topic_partition_list_new) \
    X(rd_kafka_version)

extern struct librdkafka {
    LIBRDKAFKA_FUNCTIONS(SHARED_LIBRARY_FIELD)
} rd;

/* Precedes the Base64 form of a key or header value that is not UTF-8, or that itself starts with this prefix. */
#define KAFKA_BINARY_PREFIX "base64:"

struct kafka {
    struct log_client *client;
    rd_kafka_t *handle; /* The producer, or the consumer that queries and commits offsets. */
    rd_kafka_topic_t **topics; /* The topics of `handle` that are known to exist. */
    uint32_t topics_count;
    struct kafka_fetcher *fetcher; /* NULL until reading starts. */
    uint64_t committed_ms; /* The monotonic time of this connection's latest commit, or 0. */
    /* The latest connection error since the last success. It explains a timeout. */
    rd_kafka_resp_err_t link_error;
    struct text_builder link_message;
};

struct kafka_setting { /* A list ends with a NULL name. */
    const char *name, *value; /* A NULL value keeps the default. */
};

MUST_CHECK int kafka_load_library(struct text_builder *why);
bool kafka_connect(struct log_client *client);
/* Appends the name of the group that stores the commits of `consumer`. */
void kafka_append_group(const struct log_client *client, const char *consumer, struct text_builder *out);
void kafka_close(struct kafka *kafka);
/* Creates a handle with the connector's addresses and credentials. The caller owns it. Returns NULL after log_fail. */
rd_kafka_t *kafka_open_handle(struct kafka *kafka, rd_kafka_type_t type, const struct kafka_setting *settings);
bool kafka_reach_broker(struct kafka *kafka, rd_kafka_t *handle);

/* Fails with the cause and the fix unless `error` is 0. `topic` may be NULL. */
bool kafka_check(struct kafka *kafka, rd_kafka_resp_err_t error, const char *topic);
/* Processes the pending errors of a handle. Fails if a broker has refused its credentials or its TLS handshake. */
bool kafka_check_link(struct kafka *kafka, rd_kafka_t *handle);
/* Waits briefly and returns true if an election may resolve the error, and the operation has not yet timed out. */
bool kafka_should_retry(const struct kafka *kafka, rd_kafka_resp_err_t error, uint64_t started_ms);

bool kafka_count_partitions(struct log_client *client, const char *name, uint32_t *count);
/* Returns a borrowed topic, or NULL after log_fail. Only the first call for a name queries the brokers. */
rd_kafka_topic_t *kafka_topic(struct kafka *kafka, const char *name);
