/* A first-in, first-out queue of opaque records, whose segments belong to a buffer. Records are addressed by their
 * index, where 0 is the oldest. Not thread-safe. */
#pragma once

#include "worker/buffer/buffer.h"

struct queue_span { /* Consecutive records of one segment. */
    struct segment *segment;
    uint32_t first, count; /* `first` is an index within the segment. */
    uint64_t time_ms; /* The time of the record that was first when the span was created. */
};

struct queue { /* Zero all fields except `buffer` to create an empty queue. */
    struct buffer *buffer;
    uint64_t count;
    uint64_t removed; /* The number of records removed so far. It is not part of a snapshot. */
    /* The remaining fields are private. */
    struct queue_span *spans; /* Only the last span can be empty. */
    uint32_t spans_count;
    bool is_open; /* The last span ends at the end of its segment, which is in memory. */
    struct queue_reader {
        struct segment *segment; /* NULL if the reader is unused. */
        struct bytes_buffer file; /* The content of `segment` if it is on disk. */
        uint32_t index, offset; /* The position of a record within the segment. */
    } reader;
};

struct queue_record { /* Valid until the next call on the queue. */
    uint64_t time_ms;
    struct bytes content;
};

/* Appends a record, and returns its uninitialized content. The caller fills it before the next call on the queue. */
uint8_t *queue_append(struct queue *queue, uint64_t time_ms, uint32_t length);
/* Reads the record at `index`, which must exist. Ascending indexes are fastest. Returns ERR_CORRUPT if its segment is
 * missing or damaged. Returns ERR_IO and sets errno if a later attempt may succeed. */
MUST_CHECK int queue_read(struct queue *queue, uint64_t index, struct queue_record *out);
/* Removes `count` records from `index` on. They must exist. */
void queue_remove(struct queue *queue, uint64_t index, uint64_t count);
/* Moves all records of `from` to the end of `queue`. Both must have the same buffer. */
void queue_concatenate(struct queue *queue, struct queue *from);
void queue_free(struct queue *queue); /* Leaves the queue empty. */

struct queue_range {
    uint64_t index, count;
};
/* Call after queue_read if a replay of the journal will read that record again. Its file is then never emptied. */
void queue_keep_for_replay(struct queue *queue);
void queue_keep_all_for_replay(struct queue *queue);
/* Returns the records that share a span with the record at `index`, starting with that record. */
struct queue_range queue_rest_of_span(const struct queue *queue, uint64_t index);
/* Returns the records from `index` to the end of the span in which their segments add up to `bytes`, or to the end. */
struct queue_range queue_range_of_bytes(const struct queue *queue, uint64_t index, uint64_t bytes);
enum queue_filter { QUEUE_IN_MEMORY = 1, QUEUE_LARGE_RECORDS = 2 }; /* A record is large above 32 KiB. */
/* Returns the oldest complete span at or after `index` that passes all `filters`. The count is 0 if there is none. */
struct queue_range queue_find_evictable(const struct queue *queue, uint64_t index, unsigned filters);
uint64_t queue_large_record_bytes(const struct queue *queue);

uint64_t queue_bytes(const struct queue *queue); /* The size of its segments. Linear in their number. */
/* Like queue_bytes, but without the estimated size of the records that were removed from the oldest segment. */
uint64_t queue_record_bytes(const struct queue *queue);
/* Returns the time of the oldest record, or 0 if the queue is empty. It needs no I/O, so for a record on disk it may
 * return the time of an earlier record of that segment. */
uint64_t queue_oldest_ms(const struct queue *queue);

/* Appends the records that are in memory, and references to the files. May run in a forked child. */
void queue_write(const struct queue *queue, struct bytes_buffer *out);
/* Appends the records of a result of queue_write. Returns false if it is malformed, after adding some of them. */
MUST_CHECK bool queue_load(struct queue *queue, struct bytes in);
