/* The queue's linked list of chunks. The producer stores `written` with release ordering, and the consumer loads it
 * with acquire ordering. `next` is set only after a chunk's last record. The consumer may therefore free a chunk if it
 * sees `next` and then finds no unread record. */
#include "worker/connectors/paho/paho_queue.h"

#include "common/base/mem.h"

#define CHUNK_BYTES_MIN 1024u /* Keeps the memory use of an idle pipeline low. */
#define CHUNK_BYTES_MAX 16384u /* About 100 messages per allocation. */

struct paho_queue_chunk {
    _Atomic(struct paho_queue_chunk *) next;
    _Atomic size_t written;
    size_t filling; /* End offset of the record being pushed. Producer only. */
    size_t read; /* Consumer only. */
    size_t capacity;
    _Alignas(8) uint8_t data[];
};

static struct paho_queue_chunk *chunk_new(size_t capacity)
{
    struct paho_queue_chunk *chunk = mem_alloc(sizeof *chunk + capacity);
    atomic_init(&chunk->next, NULL);
    atomic_init(&chunk->written, 0);
    chunk->filling = 0;
    chunk->read = 0;
    chunk->capacity = capacity;
    return chunk;
}
void paho_queue_init(struct paho_queue *queue)
{
    queue->head = queue->tail = chunk_new(0);
    atomic_init(&queue->bytes_in, 0);
    atomic_init(&queue->bytes_out, 0);
}
void paho_queue_free(struct paho_queue *queue)
{
    while (queue->head != NULL) {
        struct paho_queue_chunk *next = atomic_load_explicit(&queue->head->next, memory_order_acquire);
        free(queue->head);
        queue->head = next;
    }
    queue->tail = NULL;
}
static size_t record_bytes(size_t length)
{
    return sizeof(uint64_t) + ((length + 7u) & ~(size_t)7u);
}
uint8_t *paho_queue_push_begin(struct paho_queue *queue, size_t length)
{
    size_t needed = record_bytes(length);
    struct paho_queue_chunk *chunk = queue->tail;
    size_t written = atomic_load_explicit(&chunk->written, memory_order_relaxed);
    if (chunk->capacity - written < needed) {
        size_t capacity = chunk->capacity * 2;
        if (capacity < CHUNK_BYTES_MIN) capacity = CHUNK_BYTES_MIN;
        if (capacity > CHUNK_BYTES_MAX) capacity = CHUNK_BYTES_MAX;
        if (capacity < needed) capacity = needed;
        struct paho_queue_chunk *next = chunk_new(capacity);
        atomic_store_explicit(&chunk->next, next, memory_order_release);
        queue->tail = chunk = next;
        written = 0;
    }
    uint64_t stored = length;
    memcpy(chunk->data + written, &stored, sizeof stored);
    chunk->filling = written + needed;
    return chunk->data + written + sizeof stored;
}
void paho_queue_push_end(struct paho_queue *queue)
{
    struct paho_queue_chunk *chunk = queue->tail;
    size_t written = atomic_load_explicit(&chunk->written, memory_order_relaxed);
    atomic_fetch_add_explicit(&queue->bytes_in, chunk->filling - written, memory_order_relaxed);
    atomic_store_explicit(&chunk->written, chunk->filling, memory_order_release);
}
bool paho_queue_peek(struct paho_queue *queue, struct bytes *record)
{
    struct paho_queue_chunk *chunk = queue->head;
    while (chunk->read == atomic_load_explicit(&chunk->written, memory_order_acquire)) {
        struct paho_queue_chunk *next = atomic_load_explicit(&chunk->next, memory_order_acquire);
        if (next == NULL) return false;
        /* The producer added a record before it set `next`. */
        if (chunk->read != atomic_load_explicit(&chunk->written, memory_order_acquire)) break;
        free(chunk);
        queue->head = chunk = next;
    }
    uint64_t length;
    memcpy(&length, chunk->data + chunk->read, sizeof length);
    *record = bytes_of(chunk->data + chunk->read + sizeof length, (size_t)length);
    return true;
}
void paho_queue_pop(struct paho_queue *queue)
{
    struct paho_queue_chunk *chunk = queue->head;
    uint64_t length;
    memcpy(&length, chunk->data + chunk->read, sizeof length);
    size_t taken = record_bytes((size_t)length);
    chunk->read += taken;
    INVARIANT(chunk->read <= atomic_load_explicit(&chunk->written, memory_order_relaxed));
    atomic_fetch_add_explicit(&queue->bytes_out, taken, memory_order_relaxed);
}
uint64_t paho_queue_waiting_bytes(const struct paho_queue *queue)
{
    uint64_t out = atomic_load_explicit(&queue->bytes_out, memory_order_relaxed);
    uint64_t in = atomic_load_explicit(&queue->bytes_in, memory_order_relaxed);
    return in > out ? in - out : 0;
}
