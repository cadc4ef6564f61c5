/* Queries and commits offsets, and defines the connection class. */
#include "worker/connectors/kafka/kafka.h"

#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "worker/connectors/kafka/fetcher.h"
#include "worker/connectors/kafka/producer.h"

/* Brokers delete a commit that is not renewed within offsets.retention.minutes, even if the topic is only idle. */
#define RECOMMIT_MS 30000u

typedef rd_kafka_topic_partition_list_t offset_list;

/* One kind of request with an offset per partition. */
struct offset_request {
    rd_kafka_resp_err_t (*send)(rd_kafka_t *handle, offset_list *list, int timeout_ms);
    int64_t argument; /* A time or a logical offset. RD_KAFKA_OFFSET_STORED selects log_partition.committed. */
    bool reads_stamps;
};

static rd_kafka_resp_err_t first_error(const offset_list *list)
{
    for (int i = 0; list != NULL && i < list->cnt; i++)
        if (list->elems[i].err != 0) return list->elems[i].err;
    return 0;
}

/* The metadata of a commit is the epoch, optionally followed by " inherited". The list frees it. */
static void write_commit(rd_kafka_topic_partition_t *item, const struct log_partition *partition)
{
    struct text_builder metadata = {0};
    text_append_format(&metadata, "%" PRIu64 "%s", partition->stamp.epoch,
                       partition->stamp.is_inherited ? " inherited" : "");
    item->offset = (int64_t)partition->committed;
    item->metadata_size = metadata.length;
    item->metadata = text_builder_take(&metadata);
}

static struct log_commit_stamp read_stamp(const rd_kafka_topic_partition_t *item)
{
    struct log_commit_stamp stamp = {0};
    struct text epoch, rest;
    if (item->metadata_size == 0) return stamp;
    (void)text_cut(text_slice(item->metadata, item->metadata_size), ' ', &epoch, &rest);
    if (text_parse_u64(epoch, UINT64_MAX, &stamp.epoch) == 0) stamp.is_inherited = text_is(rest, "inherited");
    return stamp;
}

static offset_list *make_list(struct log_partitions partitions, int64_t argument)
{
    offset_list *list = rd.rd_kafka_topic_partition_list_new((int)partitions.count);
    for (const struct log_partition *p = partitions.items; p < partitions.items + partitions.count; p++) {
        rd_kafka_topic_partition_t *item = rd.rd_kafka_topic_partition_list_add(list, p->filter, (int32_t)p->number);
        item->offset = argument;
        if (argument == RD_KAFKA_OFFSET_STORED) write_commit(item, p);
    }
    return list;
}

/* Returns the offset of each partition, or LOG_NO_OFFSET, in an array that the caller frees. Returns NULL after
 * log_fail. */
static uint64_t *exchange(struct kafka *kafka, struct log_partitions partitions, struct offset_request request)
{
    uint64_t started_ms = clock_monotonic_ms(), *offsets = mem_zalloc_array(partitions.count, sizeof *offsets);
    rd_kafka_resp_err_t error;
    do {
        offset_list *list = make_list(partitions, request.argument);
        error = request.send(kafka->handle, list, (int)kafka->client->timeout_ms);
        if (error == 0) error = first_error(list);
        for (uint32_t i = 0; error == 0 && i < partitions.count; i++) {
            struct log_partition *p = &partitions.items[i];
            const rd_kafka_topic_partition_t *item =
                rd.rd_kafka_topic_partition_list_find(list, p->filter, (int32_t)p->number);
            offsets[i] = item->offset < 0 ? LOG_NO_OFFSET : (uint64_t)item->offset;
            if (request.reads_stamps) p->stamp = read_stamp(item);
        }
        rd.rd_kafka_topic_partition_list_destroy(list);
    } while (kafka_should_retry(kafka, error, started_ms));
    const char *topic = partitions.items[0].filter;
    if (kafka_check(kafka, error, topic == partitions.items[partitions.count - 1].filter ? topic : NULL))
        return offsets;
    free(offsets);
    return NULL;
}

/* ---- Commits ---- */

static uint64_t *query_commits(struct kafka *kafka, struct log_partitions partitions)
{
    return exchange(kafka, partitions,
                    (struct offset_request){.send = rd.rd_kafka_committed, .argument = RD_KAFKA_OFFSET_INVALID});
}

static bool read_commits(struct log_client *client, struct log_partitions partitions)
{
    struct offset_request request = {rd.rd_kafka_committed, RD_KAFKA_OFFSET_INVALID, .reads_stamps = true};
    uint64_t *offsets = exchange(client->handle, partitions, request);
    if (offsets == NULL) return false;
    for (uint32_t i = 0; i < partitions.count; i++) partitions.items[i].committed = offsets[i];
    free(offsets);
    return true;
}

static rd_kafka_resp_err_t add_commits(const rd_kafka_event_t *event, struct log_positions *out)
{
    size_t count;
    const rd_kafka_group_result_t **groups = rd.rd_kafka_ListConsumerGroupOffsets_result_groups(event, &count);
    if (count != 1) return RD_KAFKA_RESP_ERR__BAD_MSG;
    const offset_list *list = rd.rd_kafka_group_result_partitions(groups[0]);
    rd_kafka_resp_err_t error = rd.rd_kafka_error_code(rd.rd_kafka_group_result_error(groups[0]));
    if (error == 0) error = first_error(list);
    for (int i = 0; error == 0 && list != NULL && i < list->cnt; i++) {
        const rd_kafka_topic_partition_t *item = &list->elems[i];
        if (item->offset >= 0)
            log_positions_add(out, text_of(item->topic),
                              (struct log_mark){.next = (uint64_t)item->offset, .number = (uint32_t)item->partition});
    }
    return error;
}

/* The request always produces an event, at the latest after socket.timeout.ms. */
static rd_kafka_resp_err_t query_group(const struct kafka *kafka, rd_kafka_ListConsumerGroupOffsets_t *request,
                                       struct log_positions *out)
{
    rd_kafka_queue_t *queue = rd.rd_kafka_queue_new(kafka->handle);
    rd.rd_kafka_ListConsumerGroupOffsets(kafka->handle, &request, 1, NULL, queue);
    rd_kafka_event_t *event = rd.rd_kafka_queue_poll(queue, -1);
    rd_kafka_resp_err_t error = event == NULL ? RD_KAFKA_RESP_ERR__TIMED_OUT : rd.rd_kafka_event_error(event);
    if (error == 0) error = add_commits(event, out);
    rd.rd_kafka_event_destroy(event);
    rd.rd_kafka_queue_destroy(queue);
    return error;
}

/* Uses the admin API, because a separate consumer needs about a second to find the coordinator of its group. */
static bool list_commits(struct log_client *client, const char *consumer, struct log_partitions partitions,
                         struct log_positions *out)
{
    struct kafka *kafka = client->handle;
    OWNED(text_builder) group = {0};
    kafka_append_group(client, consumer, &group);
    offset_list *list = make_list(partitions, RD_KAFKA_OFFSET_INVALID);
    rd_kafka_ListConsumerGroupOffsets_t *request = rd.rd_kafka_ListConsumerGroupOffsets_new(group.data, list);
    uint64_t started_ms = clock_monotonic_ms();
    rd_kafka_resp_err_t error;
    do error = query_group(kafka, request, out);
    while (kafka_should_retry(kafka, error, started_ms));
    rd.rd_kafka_ListConsumerGroupOffsets_destroy(request);
    rd.rd_kafka_topic_partition_list_destroy(list);
    return kafka_check(kafka, error, partitions.items[0].filter);
}

/* A missing commit is the only sign that a topic may have been recreated, so only a seek may restore it. */
static bool check_commits_exist(struct kafka *kafka, struct log_partitions partitions)
{
    uint64_t *offsets = query_commits(kafka, partitions);
    bool is_ok = offsets != NULL;
    for (uint32_t i = 0; is_ok && i < partitions.count; i++)
        if (offsets[i] == LOG_NO_OFFSET)
            is_ok = log_fail(kafka->client, CONNECTION_BUSY, "the committed offsets of topic \"%s\" were deleted",
                             partitions.items[i].filter);
    free(offsets);
    return is_ok;
}

static void explain_deleted_commits(const struct log_client *client, struct text_builder *cause,
                                    struct text_builder *fix)
{
    text_append_cstr(cause, "it was recreated, or the offsets of its consumer group were deleted or have expired");
    text_append_cstr(
        fix, "unless the topic was recreated, set the offsets with kafka-consumer-groups.sh --reset-offsets --group ");
    kafka_append_group(client, client->consumer, fix);
}

/* A synchronous rd_kafka_commit has no timeout. */
static rd_kafka_resp_err_t send_commit(rd_kafka_t *handle, offset_list *list, int timeout_ms)
{
    rd_kafka_queue_t *queue = rd.rd_kafka_queue_new(handle);
    rd_kafka_resp_err_t error = rd.rd_kafka_commit_queue(handle, list, queue, NULL, NULL);
    rd_kafka_event_t *event = error == 0 ? rd.rd_kafka_queue_poll(queue, timeout_ms) : NULL;
    if (error == 0) error = event == NULL ? RD_KAFKA_RESP_ERR__TIMED_OUT : rd.rd_kafka_event_error(event);
    if (error == 0) error = first_error(rd.rd_kafka_event_topic_partition_list(event));
    rd.rd_kafka_event_destroy(event);
    rd.rd_kafka_queue_destroy(queue);
    return error;
}

static bool commit(struct log_client *client, struct log_partitions partitions)
{
    struct kafka *kafka = client->handle;
    if (kafka->committed_ms != 0 && !check_commits_exist(kafka, partitions)) return false;
    uint64_t *offsets =
        exchange(kafka, partitions, (struct offset_request){.send = send_commit, .argument = RD_KAFKA_OFFSET_STORED});
    if (offsets == NULL) return false;
    free(offsets);
    kafka->committed_ms = clock_monotonic_ms();
    return true;
}

/* ---- Positions ---- */

static uint64_t *query_offsets(struct kafka *kafka, struct log_partitions partitions, int64_t argument)
{
    return exchange(kafka, partitions,
                    (struct offset_request){.send = rd.rd_kafka_offsets_for_times, .argument = argument});
}

static bool describe(struct log_client *client, struct log_partitions partitions)
{
    struct kafka *kafka = client->handle;
    uint64_t *firsts = query_offsets(kafka, partitions, RD_KAFKA_OFFSET_BEGINNING);
    uint64_t *ends = firsts == NULL ? NULL : query_offsets(kafka, partitions, RD_KAFKA_OFFSET_END);
    bool is_ok = ends != NULL;
    for (uint32_t i = 0; is_ok && i < partitions.count; i++) {
        if (firsts[i] == LOG_NO_OFFSET || ends[i] == LOG_NO_OFFSET)
            is_ok = kafka_check(kafka, RD_KAFKA_RESP_ERR_OFFSET_NOT_AVAILABLE, partitions.items[i].filter);
        partitions.items[i].first = firsts[i];
        partitions.items[i].end = ends[i];
    }
    free(firsts);
    free(ends);
    bool is_due = kafka->committed_ms != 0 && clock_monotonic_ms() - kafka->committed_ms >= RECOMMIT_MS;
    return is_ok && (!is_due || commit(client, partitions));
}

static bool find_time(struct log_client *client, struct log_partition *partition, int64_t time_ms)
{
    uint64_t *offset = query_offsets(client->handle, (struct log_partitions){partition, 1}, time_ms);
    if (offset == NULL) return false;
    partition->next = *offset == LOG_NO_OFFSET ? partition->end : *offset;
    free(offset);
    return true;
}

static uint64_t sum_positions(struct log_partitions partitions)
{
    uint64_t sum = 0;
    for (uint32_t i = 0; i < partitions.count; i++) sum += partitions.items[i].next;
    return sum;
}

/* librdkafka reads a recreated topic at the old offsets, so each batch needs a check before it is used. */
static bool fetch(struct log_client *client, struct log_partitions partitions, uint32_t wait_ms)
{
    struct kafka *kafka = client->handle;
    uint64_t before = sum_positions(partitions);
    if (!kafka_fetcher_fetch(client, partitions, wait_ms)) return false;
    if (kafka->committed_ms == 0 || sum_positions(partitions) == before) return true;
    return check_commits_exist(kafka, partitions);
}

/* ---- The class ---- */

static void disconnect(struct log_client *client)
{
    struct kafka *kafka = client->handle;
    kafka_fetcher_free(kafka->fetcher);
    kafka_close(kafka);
}

static bool append_address(const struct connector_params *params, struct text_builder *out)
{
    text_append_cstr(out, connector_param(params, "brokers", ""));
    return true;
}

static const struct log_driver driver = {.id_header = "perun-id",
                                         .explain_deleted_commits = explain_deleted_commits,
                                         .connect = kafka_connect,
                                         .disconnect = disconnect,
                                         .count_partitions = kafka_count_partitions,
                                         .describe = describe,
                                         .find_time = find_time,
                                         .read_commits = read_commits,
                                         .commit = commit,
                                         .list_commits = list_commits,
                                         .fingerprint = kafka_fetcher_fingerprint,
                                         .start = kafka_fetcher_start,
                                         .fetch = fetch,
                                         .send = kafka_producer_send};

const struct connection_class kafka_class = LOG_CONNECTION_CLASS("kafka", &driver, append_address, kafka_load_library);
