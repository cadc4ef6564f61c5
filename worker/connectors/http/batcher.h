/* Groups the outputs of an outbox into batches. A batch holds the keys of its outputs until it is settled, so parallel
 * requests cannot reorder the outputs of a key. No I/O. */
#pragma once

#include "worker/connectors/api/outbox.h"

#define BATCHER_KEYS 4096u /* Keys with equal hashes modulo this number are ordered like a single key. */

enum payload_kind { PAYLOAD_JSON, PAYLOAD_TEXT, PAYLOAD_BINARY }; /* Binary payloads are sent one per request. */

struct batch_member {
    uint64_t position; /* In the outbox. */
    uint16_t key; /* Below BATCHER_KEYS. 0 if the output may be sent in any order. */
    uint8_t kind; /* An enum payload_kind. */
    bool ends_part; /* The batch was split after this output. */
};

/* The members share their path, payload kind and series. A zeroed struct is empty. */
struct batch {
    struct batch_member *members;
    uint32_t count, capacity;
    uint32_t from, to; /* The part to send next. The members before it are settled. */
};

struct batcher {
    struct outbox *outbox; /* Borrowed. Candidates and members count as sent. */
    uint32_t batch_max, parallel;
    struct batch candidates; /* Outputs that are in no batch yet, oldest first. */
    size_t candidate_bytes;
    bool is_held[BATCHER_KEYS];
};

/* Fills an empty batch with the oldest outputs that may be sent now. Returns false if there are none. */
bool batcher_fill(struct batcher *batcher, struct batch *batch);
/* Moves on to the batch's next part. After the last part, releases the keys and empties the batch. */
void batcher_finish_part(struct batcher *batcher, struct batch *batch);
void batch_split_part(struct batch *batch); /* Halves the current part, which must have several members. */
void batch_free(struct batch *batch);
