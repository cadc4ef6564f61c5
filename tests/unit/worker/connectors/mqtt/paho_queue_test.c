/* Tests the queue from Paho's threads to the data thread. */
#include <stdlib.h>
#include <uv.h>

#include "tests/unit/test.h"
#include "worker/connectors/paho/paho_queue.h"

static void push(struct paho_queue *queue, uint64_t number, size_t length)
{
    uint8_t *at = paho_queue_push_begin(queue, sizeof number + length);
    memcpy(at, &number, sizeof number);
    memset(at + sizeof number, (int)(number & 0xFF), length);
    paho_queue_push_end(queue);
}
TEST(records_are_dequeued_intact_and_in_order)
{
    struct paho_queue queue;
    struct bytes record;
    paho_queue_init(&queue);
    CHECK(!paho_queue_peek(&queue, &record));
    for (uint64_t i = 0; i < 5000; i++) push(&queue, i, (size_t)(i % 300));
    for (uint64_t i = 0; i < 5000; i++) {
        uint64_t number;
        CHECK(paho_queue_peek(&queue, &record));
        memcpy(&number, record.data, sizeof number);
        CHECK_INT(number, i);
        CHECK_INT(record.length, sizeof number + i % 300);
        for (size_t k = sizeof number; k < record.length; k++) CHECK_INT(record.data[k], i & 0xFF);
        paho_queue_pop(&queue);
    }
    CHECK(!paho_queue_peek(&queue, &record));
    CHECK_INT(paho_queue_waiting_bytes(&queue), 0);
    paho_queue_free(&queue);
}
TEST(a_record_larger_than_a_chunk_fits)
{
    struct paho_queue queue;
    struct bytes record;
    paho_queue_init(&queue);
    push(&queue, 1, 3);
    push(&queue, 2, 1u << 20);
    push(&queue, 3, 0);
    CHECK(paho_queue_peek(&queue, &record));
    paho_queue_pop(&queue);
    CHECK(paho_queue_peek(&queue, &record));
    CHECK_INT(record.length, (1u << 20) + 8);
    paho_queue_pop(&queue);
    CHECK(paho_queue_peek(&queue, &record));
    CHECK_INT(record.length, 8);
    paho_queue_free(&queue); /* Freeing the queue also frees the remaining record. */
}

#define RECORD_COUNT 200000u
static void produce(void *arg)
{
    for (uint64_t i = 0; i < RECORD_COUNT; i++) push(arg, i, (size_t)(i % 64));
}
TEST(queue_works_with_concurrent_producer_and_consumer)
{
    struct paho_queue queue;
    uv_thread_t producer;
    uint64_t expected = 0, wrong = 0;
    paho_queue_init(&queue);
    CHECK_INT(uv_thread_create(&producer, produce, &queue), 0);
    while (expected < RECORD_COUNT) {
        struct bytes record;
        uint64_t number;
        if (!paho_queue_peek(&queue, &record)) continue;
        memcpy(&number, record.data, sizeof number);
        if (number != expected || record.length != sizeof number + expected % 64) wrong++;
        paho_queue_pop(&queue);
        expected++;
    }
    CHECK_INT(uv_thread_join(&producer), 0);
    CHECK_INT(wrong, 0);
    CHECK_INT(paho_queue_waiting_bytes(&queue), 0);
    paho_queue_free(&queue);
}
