/* The data path from a log to its pipeline. */
#include "worker/connectors/log/log_inputs.h"

#include "common/base/clock.h"

/* A longer time between two reports includes a pause or a stall, which must not make a partition idle. */
#define OBSERVED_MS_MAX (LOG_CHECK_MS * 3 / 2)

struct flight {
    uint64_t next;
    uint32_t partition;
    bool is_acked;
};

static struct flight *flight_of(const struct log_inputs *inputs, uint64_t token)
{
    return (struct flight *)(void *)inputs->flights.data + (token - inputs->base);
}

static uint64_t add_flight(struct log_inputs *inputs, uint32_t partition, uint64_t next)
{
    inputs->taken.items[partition].mark.next = next;
    bytes_buffer_append(&inputs->flights, &(struct flight){next, partition, false}, sizeof(struct flight));
    return inputs->next++;
}

void log_inputs_ack(struct log_inputs *inputs, uint64_t token)
{
    if (token < inputs->oldest || token >= inputs->next) return;
    flight_of(inputs, token)->is_acked = true;
    for (; inputs->oldest < inputs->next && flight_of(inputs, inputs->oldest)->is_acked; inputs->oldest++) {
        const struct flight *flight = flight_of(inputs, inputs->oldest);
        inputs->acked.items[flight->partition].mark.next = flight->next;
    }
    if (inputs->oldest - inputs->base < log_inputs_in_flight(inputs)) return;
    bytes_buffer_consume(&inputs->flights, (inputs->oldest - inputs->base) * sizeof(struct flight));
    inputs->base = inputs->oldest;
}

void log_inputs_reset(struct log_inputs *inputs)
{
    bytes_buffer_free(&inputs->batch.records);
    inputs->batch = (struct log_batch){0};
    inputs->flights.length = 0;
    inputs->base = inputs->oldest = inputs->next;
    inputs->is_pending = inputs->is_announced = false;
}

static void describe_partitions(struct log_inputs *inputs, const struct log_reader *reader)
{
    inputs->partitions.length = 0;
    for (uint32_t i = 0; i < reader->seek.partitions.count; i++) {
        const struct log_partition *partition = &reader->seek.partitions.items[i];
        struct partition_status item = {.topic_hash = text_hash(BYTES_HASH_SEED, text_of(partition->filter)),
                                        .number = partition->number,
                                        .has_lag = inputs->taken.items[i].mark.next < partition->previous_end};
        bytes_buffer_append(&inputs->partitions, &item, sizeof item);
    }
    if (inputs->checked_ms != 0) inputs->observed_ms += reader->checked_ms - inputs->checked_ms;
    if (inputs->observed_ms > OBSERVED_MS_MAX) inputs->observed_ms = OBSERVED_MS_MAX;
    inputs->checked_ms = reader->checked_ms;
}

void log_inputs_start(struct log_inputs *inputs, const struct log_reader *reader)
{
    log_positions_assign(&inputs->acked, &reader->seek.positions);
    log_positions_assign(&inputs->taken, &reader->seek.positions);
    log_positions_assign(&inputs->after_batch, &reader->seek.positions);
    inputs->is_pending = true;
    inputs->checked_ms = inputs->observed_ms = 0;
    describe_partitions(inputs, reader);
}

/* New fingerprints cost a record in the input log, so they replace older ones only once per check. */
static void update_fingerprint(struct log_inputs *inputs, uint32_t index, struct log_fingerprint latest)
{
    struct log_fingerprint *saved = &inputs->taken.items[index].fingerprint;
    if (memcmp(saved, &latest, sizeof latest) == 0 || (saved->next > 0 && inputs->observed_ms == 0)) return;
    *saved = inputs->acked.items[index].fingerprint = latest;
    inputs->is_announced = false;
    inputs->is_pending = true;
}

bool log_inputs_refill(struct log_inputs *inputs, struct log_reader *reader)
{
    describe_partitions(inputs, reader);
    if (inputs->is_pending) return false;
    inputs->is_pending = inputs->observed_ms > 0;
    struct log_batch empty = inputs->batch;
    inputs->batch = reader->batch;
    reader->batch = empty;
    for (uint32_t i = 0; i < inputs->taken.count; i++) {
        inputs->after_batch.items[i].mark = reader->seek.positions.items[i].mark;
        inputs->is_pending |= inputs->after_batch.items[i].mark.next != inputs->taken.items[i].mark.next;
        update_fingerprint(inputs, i, reader->seek.positions.items[i].fingerprint);
    }
    return true;
}

/* Positions also advance past offsets without a record for this reader. Otherwise retention would seem to overtake an
 * idle partition. */
static void finish_batch(struct log_inputs *inputs, const struct connection_options *owner)
{
    OWNED(bytes_buffer) saved = {0};
    bool has_changed = !inputs->is_announced;
    for (uint32_t i = 0; i < inputs->taken.count; i++) {
        uint64_t next = inputs->after_batch.items[i].mark.next;
        if (next == inputs->taken.items[i].mark.next) continue;
        log_inputs_ack(inputs, add_flight(inputs, i, next));
        has_changed = true;
    }
    inputs->is_announced = true;
    inputs->is_pending = false;
    if (!has_changed) return;
    /* A direct pipeline stores no positions, because a later version with a feed would resume at outdated ones. */
    if (owner->has_feed) log_positions_save(&inputs->taken, &saved);
    owner->events->on_progress(owner->self, bytes_buffer_view(&saved));
}

static bool can_deliver(const struct log_inputs *inputs, const struct connection_options *owner)
{
    return inputs->is_pending && log_inputs_in_flight(inputs) < LOG_INFLIGHT_MAX &&
           owner->events->can_take(owner->self);
}

bool log_inputs_deliver(struct log_inputs *inputs, const struct connection_options *owner)
{
    if (!can_deliver(inputs, owner)) return false;
    owner->events->on_partitions(
        owner->self, (struct partition_report){bytes_buffer_view(&inputs->partitions), inputs->observed_ms});
    inputs->observed_ms = 0;
    struct connection_message message = {.received_ns = clock_monotonic_ns(), .is_durable = true};
    uint32_t delivered = 0;
    for (; inputs->batch.count > 0 && can_deliver(inputs, owner); delivered++) {
        log_batch_take(&inputs->batch, &message);
        message.ack = add_flight(inputs, message.position.partition, message.position.offset + 1);
        owner->events->on_message(owner->self, &message);
    }
    if (inputs->batch.count == 0 && can_deliver(inputs, owner)) finish_batch(inputs, owner);
    owner->stats->messages_received += delivered;
    owner->events->on_batch_end(owner->self);
    return !inputs->is_pending;
}

void log_inputs_free(struct log_inputs *inputs)
{
    bytes_buffer_free(&inputs->batch.records);
    bytes_buffer_free(&inputs->partitions);
    bytes_buffer_free(&inputs->flights);
    log_positions_free(&inputs->acked);
    log_positions_free(&inputs->taken);
    log_positions_free(&inputs->after_batch);
}
