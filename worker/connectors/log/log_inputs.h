/* Passes the batches of a reader to the pipeline, and tracks the acknowledged prefix of each partition. Data thread
 * only. */
#pragma once

#include "worker/connectors/log/log_reader.h"

#define LOG_INFLIGHT_MAX 8192u

struct log_inputs { /* A zeroed struct is empty. */
    struct log_batch batch;
    struct log_positions acked; /* All earlier records are acknowledged. */
    /* The remaining fields are private. */
    struct log_positions taken, after_batch;
    bool is_announced; /* The state has this connection's list of partitions, with the fingerprints in `taken`. */
    bool is_pending; /* The batch or the positions after it are not passed on yet. */
    struct bytes_buffer partitions; /* One struct partition_status per partition. */
    uint64_t checked_ms, observed_ms; /* The reader's last check, and the time that the next report covers. */
    struct bytes_buffer flights; /* One struct flight per token from `base` on. */
    uint64_t base, oldest, next; /* Tokens. Those from `oldest` to `next` are in flight. */
};

/* Discards the batch and invalidates all tokens. Keeps `acked`. */
void log_inputs_reset(struct log_inputs *inputs);
void log_inputs_start(struct log_inputs *inputs, const struct log_reader *reader); /* Requires a reset. */
/* Takes the batch of an idle reader. Returns false if the previous batch is still pending. */
bool log_inputs_refill(struct log_inputs *inputs, struct log_reader *reader);
/* Delivers as much as the owner can take. Returns true if that completed a pending batch. */
bool log_inputs_deliver(struct log_inputs *inputs, const struct connection_options *owner);
void log_inputs_ack(struct log_inputs *inputs, uint64_t token);
static inline uint64_t log_inputs_in_flight(const struct log_inputs *inputs)
{
    return inputs->next - inputs->oldest;
}
void log_inputs_free(struct log_inputs *inputs);
