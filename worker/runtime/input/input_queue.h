/* The inputs that wait for an engine. The feed owns the queue, and only the feed's thread may use it. */
#pragma once

#include "worker/buffer/queue.h"
#include "worker/runtime/runner.h"

#define INPUT_QUEUE_INDEX UINT16_MAX /* Selects the input queue in an INPUT_DISCARD record. */
#define DAMAGED_QUEUE_FIX "check the disk of the worker's state directory, and do not delete files in it"

struct input_queue {
    struct queue records;
    uint64_t last; /* The sequence number of the newest input. Consecutive numbers reveal a gap. */
    struct bytes_buffer scratch;
};

/* Counts the messages for one pipeline in the input queue, which also has clock readings and the messages of other
 * members. New messages are counted as they arrive, and older ones by input_queue_count_messages. */
struct message_count {
    bool is_valid;
    uint64_t processed, filters_hash; /* The count restarts if these members of struct member change. */
    uint64_t messages;
    uint64_t next, end; /* The records that are not counted yet, as offsets from the cursor. */
};

/* Returns the number of messages that wait for the member. Records that were not examined yet count as messages. */
uint64_t input_queue_count_messages(struct member *member);
void input_queue_append(struct feed *feed, const struct input_record *record);
void input_queue_remove(struct feed *feed, struct queue_range range); /* Adjusts the cursors. */
/* Reads an input, with the index of its channel in the runner. `runner` may be NULL. The errors are those of
 * queue_read. */
MUST_CHECK int input_queue_read(struct feed *feed, const struct runner *runner, uint64_t index,
                                struct input_record *out, uint64_t *sequence);
/* Returns the member's filter that matches the topic, or NULL. */
const struct connection_filter *runner_match(const struct runner *runner, struct text topic);
/* True for a message that the member subscribes to. A member without a runner reads every message. */
bool member_reads(const struct member *member, const struct input_record *record);
void input_queue_write(const struct feed *feed, struct bytes_buffer *out); /* Includes the cursor of member 0. */
bool input_queue_load(struct feed *feed, struct bytes in); /* Returns false if the bytes are malformed. */

/* Logs and counts a discard from the input queue. `fix` must be static. */
void input_queue_discard(struct feed *feed, struct queue_range range, const char *cause, const char *fix);
