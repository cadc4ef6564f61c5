/* Reads partitions at explicit offsets. The fetcher has its own handle, because a broker answers the requests of a
 * connection in order, so a waiting fetch would delay offset queries. Each partition has its own queue, so that a full
 * partition does not block the others. */
#include "worker/connectors/kafka/fetcher.h"

#include <errno.h>
#include <poll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "common/base/arena.h"
#include "common/base/base64.h"
#include "common/base/mem.h"

#define BATCH_MESSAGES_MAX 256u
/* A quarter of the queue limits in `settings`. */
#define WAKE_BYTES (256u << 10)
#define WAKE_MESSAGES 2500u

static const struct kafka_setting settings[] = {
    {"auto.offset.reset", "error"},
    {"auto.commit.enable", "false"},
    {"enable.auto.offset.store", "false"},
    {"enable.partition.eof", "true"},
    {"isolation.level", "read_committed"},
    {"check.crcs", "true"},
    {"fetch.wait.max.ms", "100"},
    {"fetch.error.backoff.ms", "100"},
    {"fetch.max.bytes", "16777216"},
    {"max.partition.fetch.bytes", "524288"},
    {"queued.max.messages.kbytes", "1024"},
    {"queued.min.messages", "10000"},
    {0},
};

struct partition_consumer {
    rd_kafka_topic_t *topic;
    rd_kafka_queue_t *queue;
    int32_t partition;
    size_t taken_bytes, taken_messages; /* Since the last call of wake_broker_thread. */
};

struct kafka_fetcher {
    rd_kafka_t *handle;
    int event_fd; /* Becomes readable when an empty queue receives a message. */
    struct arena arena; /* Holds the headers and encoded keys of one batch. */
    struct text_builder encoded;
    uint32_t count;
    struct partition_consumer consumers[];
};

static rd_kafka_resp_err_t start_consumer(struct kafka_fetcher *fetcher, const struct log_partition *partition,
                                          uint64_t offset)
{
    static const eventfd_t increment = 1;
    struct partition_consumer consumer = {.topic = rd.rd_kafka_topic_new(fetcher->handle, partition->filter, NULL),
                                          .partition = (int32_t)partition->number};
    if (consumer.topic == NULL) return rd.rd_kafka_last_error();
    if (rd.rd_kafka_consume_start(consumer.topic, consumer.partition, (int64_t)offset) != 0) {
        rd.rd_kafka_topic_destroy(consumer.topic);
        return rd.rd_kafka_last_error();
    }
    consumer.queue = rd.rd_kafka_queue_get_partition(fetcher->handle, partition->filter, consumer.partition);
    rd.rd_kafka_queue_io_event_enable(consumer.queue, fetcher->event_fd, &increment, sizeof increment);
    fetcher->consumers[fetcher->count++] = consumer;
    return 0;
}

/* A partition without a fingerprint starts one record early to obtain one. log_partition_add ignores that record. */
bool kafka_fetcher_start(struct log_client *client, struct log_partitions partitions)
{
    struct kafka *kafka = client->handle;
    struct kafka_fetcher *fetcher = kafka->fetcher =
        mem_zalloc(sizeof *fetcher + partitions.count * sizeof(struct partition_consumer));
    fetcher->event_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (fetcher->event_fd < 0)
        return log_fail(client, CONNECTION_BUSY, "%s; raise the limit of open files", uv_strerror(-errno));
    fetcher->handle = kafka_open_handle(kafka, RD_KAFKA_CONSUMER, settings);
    if (fetcher->handle == NULL) return false;
    for (const struct log_partition *p = partitions.items; p < partitions.items + partitions.count; p++) {
        uint64_t offset = p->next - (p->fingerprint.next == 0 && p->next > p->first);
        if (!kafka_check(kafka, start_consumer(fetcher, p, offset), p->filter)) return false;
    }
    return kafka_reach_broker(kafka, fetcher->handle);
}

/* A queued message refers to its partition. librdkafka does not purge the queue of a partition that no longer exists,
 * so destroying the handle would block forever. */
static void discard_messages(const struct partition_consumer *consumer)
{
    for (rd_kafka_event_t *event; (event = rd.rd_kafka_queue_poll(consumer->queue, 0)) != NULL;)
        rd.rd_kafka_event_destroy(event);
}

void kafka_fetcher_free(struct kafka_fetcher *fetcher)
{
    if (fetcher == NULL) return;
    for (const struct partition_consumer *consumer = fetcher->consumers; consumer < fetcher->consumers + fetcher->count;
         consumer++) {
        rd.rd_kafka_consume_stop(consumer->topic, consumer->partition);
        discard_messages(consumer);
        rd.rd_kafka_queue_destroy(consumer->queue);
        rd.rd_kafka_topic_destroy(consumer->topic);
    }
    if (fetcher->handle != NULL) rd.rd_kafka_destroy_flags(fetcher->handle, 0);
    if (fetcher->event_fd >= 0) close(fetcher->event_fd);
    text_builder_free(&fetcher->encoded);
    free(fetcher);
}

/* ---- Records ---- */

static struct text as_string(struct kafka_fetcher *fetcher, const void *data, size_t length)
{
    struct text raw = text_slice(data, length);
    if (text_is_utf8(raw) && !text_starts_with(raw, KAFKA_BINARY_PREFIX)) return raw;
    text_builder_clear(&fetcher->encoded);
    text_append_cstr(&fetcher->encoded, KAFKA_BINARY_PREFIX);
    base64_append(&fetcher->encoded, bytes_of(data, length));
    return arena_text(&fetcher->arena, text_builder_view(&fetcher->encoded));
}

static void read_key_and_headers(struct kafka_fetcher *fetcher, const rd_kafka_message_t *message,
                                 struct log_record *record)
{
    rd_kafka_headers_t *all;
    if (message->key != NULL) record->key = as_string(fetcher, message->key, message->key_len);
    if (rd.rd_kafka_message_headers(message, &all) != 0) return;
    struct log_header *headers = arena_alloc(&fetcher->arena, rd.rd_kafka_header_cnt(all) * sizeof *headers);
    const char *name;
    const void *value;
    for (size_t i = 0, length; rd.rd_kafka_header_get_all(all, i, &name, &value, &length) == 0; i++)
        if (value != NULL)
            headers[record->headers_count++] = (struct log_header){text_of(name), as_string(fetcher, value, length)};
    record->headers = headers;
}

static struct log_fingerprint fingerprint_of(const rd_kafka_message_t *message)
{
    return (struct log_fingerprint){(uint64_t)message->offset + 1, rd.rd_kafka_message_timestamp(message, NULL),
                                    message->len};
}

static rd_kafka_resp_err_t add_message(const struct kafka *kafka, struct log_partition *partition,
                                       const rd_kafka_message_t *message)
{
    /* The last offsets may hold transaction markers, aborted records or nothing. */
    if (message->err == RD_KAFKA_RESP_ERR__PARTITION_EOF) {
        if (message->offset > (int64_t)partition->next) partition->next = (uint64_t)message->offset;
        return 0;
    }
    if (message->err != 0) return message->err;
    partition->fingerprint = fingerprint_of(message);
    struct log_record record = {.topic = text_of(partition->filter),
                                .payload = bytes_of(message->payload, message->len),
                                .offset = (uint64_t)message->offset,
                                .time_ms = partition->fingerprint.time_ms};
    if (kafka->client->needs_headers) read_key_and_headers(kafka->fetcher, message, &record);
    log_partition_add(partition, &record);
    return 0;
}

/* ---- Fetching ---- */

/* After a queue has filled up, librdkafka 2.0 sleeps for a second even if the queue is drained. Any request to the
 * partition's leader ends that sleep. The response is discarded. */
static void wake_broker_thread(const struct kafka_fetcher *fetcher, struct partition_consumer *consumer)
{
    rd_kafka_topic_partition_list_t *list = rd.rd_kafka_topic_partition_list_new(1);
    rd.rd_kafka_topic_partition_list_add(list, rd.rd_kafka_topic_name(consumer->topic), consumer->partition)->offset =
        RD_KAFKA_OFFSET_END;
    rd.rd_kafka_offsets_for_times(fetcher->handle, list, 0);
    rd.rd_kafka_topic_partition_list_destroy(list);
    consumer->taken_bytes = consumer->taken_messages = 0;
}

static bool is_ready(const struct partition_consumer *consumer, const struct log_partition *partition)
{
    return !partition->is_full && rd.rd_kafka_queue_length(consumer->queue) > 0;
}

static bool take_batch(struct kafka *kafka, struct partition_consumer *consumer, struct log_partition *partition)
{
    rd_kafka_message_t *messages[BATCH_MESSAGES_MAX];
    rd_kafka_resp_err_t error = 0;
    ssize_t count = rd.rd_kafka_consume_batch_queue(consumer->queue, 0, messages, BATCH_MESSAGES_MAX);
    for (ssize_t i = 0; i < count; i++) {
        if (error == 0) error = add_message(kafka, partition, messages[i]);
        consumer->taken_bytes += messages[i]->len;
        consumer->taken_messages++;
        rd.rd_kafka_message_destroy(messages[i]);
    }
    arena_free(&kafka->fetcher->arena);
    if (consumer->taken_bytes >= WAKE_BYTES || consumer->taken_messages >= WAKE_MESSAGES)
        wake_broker_thread(kafka->fetcher, consumer);
    return error == 0 || kafka_check(kafka, error, partition->filter);
}

static void wait_for_message(const struct kafka_fetcher *fetcher, struct log_partitions partitions, uint32_t wait_ms)
{
    eventfd_t ignored;
    (void)eventfd_read(fetcher->event_fd, &ignored);
    for (uint32_t i = 0; i < partitions.count; i++)
        if (is_ready(&fetcher->consumers[i], &partitions.items[i])) return;
    (void)poll(&(struct pollfd){.fd = fetcher->event_fd, .events = POLLIN}, 1, (int)wait_ms);
}

bool kafka_fetcher_fetch(struct log_client *client, struct log_partitions partitions, uint32_t wait_ms)
{
    struct kafka *kafka = client->handle;
    struct kafka_fetcher *fetcher = kafka->fetcher;
    wait_for_message(fetcher, partitions, wait_ms);
    for (uint32_t i = 0; i < partitions.count; i++)
        while (is_ready(&fetcher->consumers[i], &partitions.items[i]))
            if (!take_batch(kafka, &fetcher->consumers[i], &partitions.items[i])) return false;
    return kafka_check_link(kafka, fetcher->handle);
}

static bool read_fingerprint(struct kafka *kafka, const struct partition_consumer *consumer,
                             struct log_partition *partition)
{
    rd_kafka_message_t *message;
    if (rd.rd_kafka_consume_batch_queue(consumer->queue, (int)kafka->client->timeout_ms, &message, 1) != 1)
        return kafka_check(kafka, RD_KAFKA_RESP_ERR__TIMED_OUT, partition->filter);
    rd_kafka_resp_err_t error = message->err;
    partition->fingerprint = error == 0 ? fingerprint_of(message) : (struct log_fingerprint){0};
    rd.rd_kafka_message_destroy(message);
    return error == RD_KAFKA_RESP_ERR__PARTITION_EOF || kafka_check(kafka, error, partition->filter);
}

bool kafka_fetcher_fingerprint(struct log_client *client, struct log_partitions partitions)
{
    struct kafka *kafka = client->handle;
    bool is_ok = kafka_fetcher_start(client, partitions);
    for (uint32_t i = 0; is_ok && i < partitions.count; i++)
        is_ok = read_fingerprint(kafka, &kafka->fetcher->consumers[i], &partitions.items[i]);
    kafka_fetcher_free(kafka->fetcher);
    kafka->fetcher = NULL;
    return is_ok;
}
