/* Groups the outputs of an outbox into batches. A batch holds the keys of its outputs until it is settled, so parallel
 * requests cannot reorder the outputs of a key. No I/O. */
#pragma once

#include "worker/connectors/api/outbox.h"
#include "worker/connectors/api/refusals.h"

#define BATCHER_NO_KEY 0u /* The key of the outputs that have none and are sent serially. */

enum payload_kind { PAYLOAD_JSON, PAYLOAD_TEXT, PAYLOAD_BINARY }; /* Binary payloads are sent one per request. */

struct batch_member {
    uint64_t position; /* In the outbox. */
    uint64_t rank; /* See struct refusals_output. In a pipeline with a feed, it is the output's number. */
    uint16_t key; /* Below REFUSALS_KEYS. */
    uint8_t kind; /* An enum payload_kind. */
    bool is_ordered; /* If false, the key is arbitrary and the output may be sent at any time. */
    bool ends_part; /* The batch was split after this output. */
};

/* The members share their path, payload kind and series. A zeroed struct is empty. */
struct batch {
    struct batch_member *members;
    uint32_t count, capacity;
    uint32_t from, to; /* The part to send next. The members before it are settled. */
    /* Empty, or a copy of the only member, which is sent as a preview (refusals.h) and stays queued. */
    struct outbox preview;
};

struct batcher {
    struct outbox *outbox; /* Borrowed. Candidates and members count as sent. */
    uint32_t batch_max, parallel;
    uint32_t lookahead; /* Bounds the search for an output whose key is not in flight. */
    uint32_t backlog_lookahead; /* Extends that search to fill batches with few keys. */
    bool allows_any_order; /* Outputs without a key need not be sent serially. */
    struct refusals refusals;
    uint32_t blocked; /* The number of candidates whose key is refused, as of the last batcher_gather. */
    /* The remaining fields are private. */
    struct batch candidates; /* Outputs that are in no batch yet, oldest first. */
    size_t candidate_bytes;
    uint64_t series; /* That of the newest candidate. */
    uint8_t hash_version; /* The trait of the newest candidate. */
    uint64_t last_rank; /* That of the newest candidate. */
    uint64_t series_rank; /* The first output of `series`. */
    uint32_t unordered_count;
    uint16_t candidates_of_key[REFUSALS_KEYS]; /* An overflow only gives a batch more keys than it needs. */
    bool is_held[REFUSALS_KEYS];
};

static inline struct refusals_output batch_output(struct batch_member member)
{
    return (struct refusals_output){member.rank, member.key};
}
static inline bool batch_is_preview(const struct batch *batch)
{
    return !outbox_is_empty(&batch->preview);
}

/* Takes candidates from the outbox. Those of refused keys count against a separate, much higher limit. */
void batcher_gather(struct batcher *batcher);
/* These three fill an empty batch, and return false if they find no output. */
/* Selects the oldest outputs that may be sent now. An output of a refused key is sent alone. */
bool batcher_fill(struct batcher *batcher, struct batch *batch, uint64_t now_ms);
/* Selects one output to test a server that has refused others. Prefers keys that were never refused, then those that
 * were refused longest ago. Skips the keys that were refused after the request number `since`. */
bool batcher_pick(struct batcher *batcher, struct batch *batch, uint64_t since);
/* Selects a preview, if one is due. `newest` is NULL or a result of connection_events.peek_newest. */
bool batcher_preview(struct batcher *batcher, struct batch *batch, const struct connection_publication *newest,
                     bool only_without_key, uint64_t now_ms);
void batcher_on_preview_accepted(struct batcher *batcher, struct batch *batch, uint64_t request); /* Empties it. */
bool batcher_was_previewed(const struct batcher *batcher, struct batch_member member);
void batcher_put_back(struct batcher *batcher, struct batch *batch); /* Its unsettled members become candidates. */
void batcher_free(struct batcher *batcher);
/* Moves on to the batch's next part. After the last part, releases the keys and empties the batch. */
void batcher_finish_part(struct batcher *batcher, struct batch *batch);
void batch_split_part(struct batch *batch); /* Halves the current part, which must have several members. */
void batch_free(struct batch *batch);
