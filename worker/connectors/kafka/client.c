/* Configures librdkafka, connects, and translates its errors. */
#include "worker/connectors/kafka/client.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "worker/connectors/api/credential_files.h"

#define RETRY_MS 100
#define SCRAM_FIXED_VERSION 0x02060100 /* Kafka 4 refuses the SCRAM nonce of librdkafka before 2.6.1. */

struct librdkafka rd;

/* ---- Errors ---- */

static const struct {
    rd_kafka_resp_err_t error;
    const char *fix;
} refusals[] = {
    {RD_KAFKA_RESP_ERR__AUTHENTICATION, "check username, password and sasl_mechanism"},
    {RD_KAFKA_RESP_ERR__SSL, "check tls, ca_file, cert_file, key_file and the host names in the brokers' certificates"},
    {RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART, "create the topic or correct its name"},
    {RD_KAFKA_RESP_ERR__UNKNOWN_TOPIC, "create the topic or correct its name"},
    {RD_KAFKA_RESP_ERR__UNKNOWN_PARTITION, "check whether the topic was deleted"},
    {RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED, "grant the user Read on source topics and Write on sink topics"},
    {RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED,
     "grant the user Read on the consumer groups with the prefix \"perun-\", or set group_id to an allowed prefix"},
    {RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED, "grant the user IdempotentWrite on the cluster"},
};

static const char *fix_of_refusal(rd_kafka_resp_err_t error)
{
    for (size_t i = 0; i < ARRAY_COUNT(refusals); i++)
        if (refusals[i].error == error) return refusals[i].fix;
    return NULL;
}

static bool is_unreachable(rd_kafka_resp_err_t error)
{
    return error == RD_KAFKA_RESP_ERR__TRANSPORT || error == RD_KAFKA_RESP_ERR__TIMED_OUT ||
           error == RD_KAFKA_RESP_ERR__TIMED_OUT_QUEUE || error == RD_KAFKA_RESP_ERR__ALL_BROKERS_DOWN ||
           error == RD_KAFKA_RESP_ERR__WAIT_COORD || error == RD_KAFKA_RESP_ERR__RESOLVE;
}

static void on_error(rd_kafka_t *handle UNUSED, int error, const char *message, void *self)
{
    struct kafka *kafka = self;
    if (error == RD_KAFKA_RESP_ERR__ALL_BROKERS_DOWN || fix_of_refusal(kafka->link_error) != NULL) return;
    /* The timings at the end would make each repetition look like a new problem. */
    const char *timings = strstr(message, " (after ");
    kafka->link_error = error;
    text_builder_clear(&kafka->link_message);
    text_append(&kafka->link_message,
                timings == NULL ? text_of(message) : text_slice(message, (size_t)(timings - message)));
}

static bool fail(const struct kafka *kafka, rd_kafka_resp_err_t error, const char *topic, const char *cause)
{
    const char *fix = fix_of_refusal(error);
    enum connection_end end = fix != NULL ? CONNECTION_REFUSED : CONNECTION_BUSY;
    if (is_unreachable(error)) {
        end = CONNECTION_UNREACHABLE;
        fix = "check the brokers, their advertised.listeners, DNS, and whether the brokers require tls or a username";
    }
    const char *mechanism = connector_param_or_default(&kafka->client->params, "kafka", "sasl_mechanism");
    if (error == RD_KAFKA_RESP_ERR__AUTHENTICATION && strstr(mechanism, "SCRAM") != NULL &&
        rd.rd_kafka_version() < SCRAM_FIXED_VERSION)
        fix = "check username, password and sasl_mechanism; SCRAM with Kafka 4 needs librdkafka 2.6.1 or later";
    if (fix == NULL) fix = "check the state of the Kafka cluster";
    if (topic == NULL) return log_fail(kafka->client, end, "Kafka: %s; %s", cause, fix);
    return log_fail(kafka->client, end, "Kafka topic \"%s\": %s; %s", topic, cause, fix);
}

bool kafka_check_link(struct kafka *kafka, rd_kafka_t *handle)
{
    rd.rd_kafka_poll(handle, 0);
    bool is_refused =
        kafka->link_error == RD_KAFKA_RESP_ERR__AUTHENTICATION || kafka->link_error == RD_KAFKA_RESP_ERR__SSL;
    return !is_refused || fail(kafka, kafka->link_error, NULL, text_builder_cstr(&kafka->link_message));
}

bool kafka_check(struct kafka *kafka, rd_kafka_resp_err_t error, const char *topic)
{
    rd.rd_kafka_poll(kafka->handle, 0);
    if (error == 0) {
        kafka->link_error = 0;
        return true;
    }
    if (kafka->link_error != 0 && (is_unreachable(error) || kafka->link_error == RD_KAFKA_RESP_ERR__FATAL))
        return fail(kafka, kafka->link_error, NULL, text_builder_cstr(&kafka->link_message));
    return fail(kafka, error, topic, rd.rd_kafka_err2str(error));
}

bool kafka_should_retry(const struct kafka *kafka, rd_kafka_resp_err_t error, uint64_t started_ms)
{
    if (error == 0 || fix_of_refusal(error) != NULL ||
        clock_monotonic_ms() + RETRY_MS >= started_ms + kafka->client->timeout_ms)
        return false;
    uv_sleep(RETRY_MS);
    return true;
}

/* ---- Handles ---- */

static const char *security_protocol(const struct connector_params *params)
{
    bool is_tls = strcmp(connector_param_or_default(params, "kafka", "tls"), "true") == 0 ||
                  connector_param(params, "ca_file", NULL) != NULL ||
                  connector_param(params, "cert_file", NULL) != NULL;
    const char *implied = is_tls ? "SSL" : "PLAINTEXT";
    if (connector_param(params, "username", NULL) != NULL) implied = is_tls ? "SASL_SSL" : "SASL_PLAINTEXT";
    return connector_param(params, "security_protocol", implied);
}

static bool apply(rd_kafka_conf_t *conf, const struct kafka_setting *settings, char *why, size_t why_bytes)
{
    for (const struct kafka_setting *at = settings; at->name != NULL; at++)
        if (at->value != NULL && rd.rd_kafka_conf_set(conf, at->name, at->value, why, why_bytes) != RD_KAFKA_CONF_OK)
            return false;
    return true;
}

/* The opaque pointer of a message is the location of its result. */
static void on_delivery(rd_kafka_t *handle UNUSED, const rd_kafka_message_t *message, void *self UNUSED)
{
    *(rd_kafka_resp_err_t *)message->_private = message->err;
}

static rd_kafka_t *create_handle(struct kafka *kafka, rd_kafka_type_t type, const struct kafka_setting *settings,
                                 const struct credential_files *files)
{
    const struct connector_params *params = &kafka->client->params;
    const struct kafka_setting common[] = {
        {"bootstrap.servers", connector_param(params, "brokers", "")},
        {"client.id", connector_param_or_default(params, "kafka", "client_id")},
        {"security.protocol", security_protocol(params)},
        {"sasl.mechanism", connector_param_or_default(params, "kafka", "sasl_mechanism")},
        {"sasl.username", connector_param(params, "username", NULL)},
        {"sasl.password", connector_param(params, "password", NULL)},
        {"ssl.ca.location", credential_files_path(files, "ca_file", NULL)},
        {"ssl.certificate.location", credential_files_path(files, "cert_file", NULL)},
        {"ssl.key.location", credential_files_path(files, "key_file", NULL)},
        {"ssl.endpoint.identification.algorithm", "https"},
        {"socket.nagle.disable", "true"},
        {"socket.keepalive.enable", "true"},
        {"reconnect.backoff.max.ms", "1000"},
        {"topic.metadata.refresh.interval.ms", "30000"},
        {0}};
    char why[512];
    rd_kafka_conf_t *conf = rd.rd_kafka_conf_new();
    rd.rd_kafka_conf_set_opaque(conf, kafka);
    rd.rd_kafka_conf_set_log_cb(conf, NULL);
    rd.rd_kafka_conf_set_error_cb(conf, on_error);
    if (type == RD_KAFKA_PRODUCER) rd.rd_kafka_conf_set_dr_msg_cb(conf, on_delivery);
    bool is_valid = apply(conf, common, why, sizeof why) && apply(conf, settings, why, sizeof why);
    rd_kafka_t *handle = is_valid ? rd.rd_kafka_new(type, conf, why, sizeof why) : NULL;
    if (handle != NULL) return handle;
    rd.rd_kafka_conf_destroy(conf);
    (void)log_fail(kafka->client, CONNECTION_REFUSED, "Kafka: %s; check the connector's parameters and files", why);
    credential_files_rename(files, &kafka->client->error);
    return NULL;
}

rd_kafka_t *kafka_open_handle(struct kafka *kafka, rd_kafka_type_t type, const struct kafka_setting *settings)
{
    OWNED(credential_files) files = {0}; /* librdkafka reads them while it creates the handle. */
    OWNED(text_builder) why = {0};
    const struct connector_params *params = &kafka->client->params;
    /* With GSSAPI, librdkafka would run kinit in a shell. */
    if (connector_param_check(params, "kafka", "sasl_mechanism", &why) == 0 &&
        credential_files_load(&files, params, &why) == 0)
        return create_handle(kafka, type, settings, &files);
    (void)log_fail(kafka->client, CONNECTION_REFUSED, "%s", text_builder_cstr(&why));
    return NULL;
}

/* Only a flush sends records, and it sends one batch per partition. The brokers enforce the size limit. */
static rd_kafka_t *open_producer(struct kafka *kafka)
{
    const struct kafka_setting settings[] = {
        {"enable.idempotence", "true"}, /* Implies acks=all. */
        {"partitioner", "murmur2_random"}, /* The default of the Java client. */
        {"compression.type", connector_param_or_default(&kafka->client->params, "kafka", "compression")},
        {"linger.ms", "10000"},
        {"message.max.bytes", "100000000"},
        {"retries", "10"}, /* A lasting error must be reported with its cause instead of as a timeout. */
        {0}};
    return kafka_open_handle(kafka, RD_KAFKA_PRODUCER, settings);
}

void kafka_append_group(const struct log_client *client, const char *consumer, struct text_builder *out)
{
    const char *prefix = connector_param(&client->params, "group_id", NULL);
    if (prefix != NULL) text_append_format(out, "%s-", prefix);
    text_append_cstr(out, consumer);
}

/* The consumer never joins its group. */
static rd_kafka_t *open_consumer(struct kafka *kafka)
{
    OWNED(text_builder) group = {0}, timeout = {0};
    kafka_append_group(kafka->client, kafka->client->consumer, &group);
    text_append_format(&timeout, "%u", kafka->client->timeout_ms);
    const struct kafka_setting settings[] = {
        {"group.id", text_builder_cstr(&group)},
        {"enable.auto.commit", "false"},
        {"isolation.level", "read_committed"},
        /* These limit how long an unanswered commit delays the destruction of the handle. */
        {"session.timeout.ms", text_builder_cstr(&timeout)},
        {"socket.timeout.ms", text_builder_cstr(&timeout)},
        {0}};
    return kafka_open_handle(kafka, RD_KAFKA_CONSUMER, settings);
}

/* `topic` and `count` may both be NULL. Returns RD_KAFKA_RESP_ERR__TRANSPORT if no broker became available. */
static rd_kafka_resp_err_t query_metadata(rd_kafka_t *handle, rd_kafka_topic_t *topic, uint32_t timeout_ms,
                                          uint32_t *count)
{
    const struct rd_kafka_metadata *metadata;
    rd_kafka_resp_err_t error = rd.rd_kafka_metadata(handle, false, topic, &metadata, (int)timeout_ms);
    if (error != 0) return error;
    if (topic != NULL) {
        error = metadata->topic_cnt == 1 ? metadata->topics[0].err : RD_KAFKA_RESP_ERR__UNKNOWN_TOPIC;
        if (error == 0) *count = (uint32_t)metadata->topics[0].partition_cnt;
    }
    rd.rd_kafka_metadata_destroy(metadata);
    return error;
}

/* Waits in short steps, so that a refusal is reported at once. */
bool kafka_reach_broker(struct kafka *kafka, rd_kafka_t *handle)
{
    uint64_t until_ms = clock_monotonic_ms() + kafka->client->timeout_ms;
    rd_kafka_resp_err_t error = RD_KAFKA_RESP_ERR__TRANSPORT;
    while (error == RD_KAFKA_RESP_ERR__TRANSPORT && clock_monotonic_ms() < until_ms) {
        if (!kafka_check_link(kafka, handle)) return false;
        error = query_metadata(handle, NULL, RETRY_MS, NULL);
    }
    if (error != 0 && error != RD_KAFKA_RESP_ERR__TRANSPORT)
        error = query_metadata(handle, NULL, kafka->client->timeout_ms, NULL);
    return kafka_check(kafka, error, NULL);
}

int kafka_load_library(struct text_builder *why)
{
    return shared_library_load("librdkafka.so.1", LIBRDKAFKA_FUNCTIONS(SHARED_LIBRARY_NAME), &rd, why);
}

bool kafka_connect(struct log_client *client)
{
    OWNED(text_builder) why = {0};
    if (kafka_load_library(&why) != 0) return log_fail(client, CONNECTION_REFUSED, "%s", text_builder_cstr(&why));
    struct kafka *kafka = client->handle = mem_zalloc(sizeof *kafka);
    kafka->client = client;
    kafka->handle = client->role == LOG_WRITER ? open_producer(kafka) : open_consumer(kafka);
    return kafka->handle != NULL && kafka_reach_broker(kafka, kafka->handle);
}

void kafka_close(struct kafka *kafka)
{
    for (uint32_t i = 0; i < kafka->topics_count; i++) rd.rd_kafka_topic_destroy(kafka->topics[i]);
    if (kafka->handle != NULL) rd.rd_kafka_destroy_flags(kafka->handle, RD_KAFKA_DESTROY_F_NO_CONSUMER_CLOSE);
    text_builder_free(&kafka->link_message);
    free(kafka->topics);
    free(kafka);
}

/* ---- Topics ---- */

static rd_kafka_topic_t *find_topic(const struct kafka *kafka, const char *name)
{
    for (uint32_t i = 0; i < kafka->topics_count; i++)
        if (strcmp(rd.rd_kafka_topic_name(kafka->topics[i]), name) == 0) return kafka->topics[i];
    return NULL;
}

bool kafka_count_partitions(struct log_client *client, const char *name, uint32_t *count)
{
    struct kafka *kafka = client->handle;
    rd_kafka_topic_t *topic = find_topic(kafka, name);
    if (topic == NULL) {
        topic = rd.rd_kafka_topic_new(kafka->handle, name, NULL);
        if (topic == NULL) return kafka_check(kafka, rd.rd_kafka_last_error(), name);
        kafka->topics = mem_realloc_array(kafka->topics, kafka->topics_count + 1, sizeof(rd_kafka_topic_t *));
        kafka->topics[kafka->topics_count++] = topic;
    }
    uint64_t started_ms = clock_monotonic_ms();
    rd_kafka_resp_err_t error;
    do error = query_metadata(kafka->handle, topic, client->timeout_ms, count);
    while (kafka_should_retry(kafka, error, started_ms));
    return kafka_check(kafka, error, name);
}

rd_kafka_topic_t *kafka_topic(struct kafka *kafka, const char *name)
{
    uint32_t count;
    rd_kafka_topic_t *topic = find_topic(kafka, name);
    return topic == NULL && kafka_count_partitions(kafka->client, name, &count) ? find_topic(kafka, name) : topic;
}
