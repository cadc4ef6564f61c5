/* A lock-free single-producer, single-consumer queue of variable-size records. Records are stored in a linked list of
 * chunks to avoid an allocation per record. The producer fills the last chunk, and the consumer reads and frees the
 * first. */
#pragma once

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/base/bytes.h"

struct paho_queue_chunk;
struct paho_queue {
    struct paho_queue_chunk *tail; /* Producer only. */
    struct paho_queue_chunk *head; /* Consumer only. */
    _Atomic uint64_t bytes_in; /* Total bytes pushed. Written by the producer. */
    _Atomic uint64_t bytes_out; /* Total bytes popped. Written by the consumer. */
};

void paho_queue_init(struct paho_queue *queue);
/* Consumer only. The producer must have stopped. */
void paho_queue_free(struct paho_queue *queue);
/* Reserves an 8-byte-aligned record of `length` bytes, which paho_queue_push_end makes visible. Producer only. */
uint8_t *paho_queue_push_begin(struct paho_queue *queue, size_t length);
void paho_queue_push_end(struct paho_queue *queue);
/* Gets the oldest record, which stays valid until paho_queue_pop. Returns false if the queue is empty. Consumer
 * only. */
bool paho_queue_peek(struct paho_queue *queue, struct bytes *record);
void paho_queue_pop(struct paho_queue *queue);
/* Returns the number of queued bytes. Either thread may call this. The result is approximate while the other thread is
 * active. */
uint64_t paho_queue_waiting_bytes(const struct paho_queue *queue);
