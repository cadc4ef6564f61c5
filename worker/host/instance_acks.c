/* Decides when an input can be acknowledged. Outputs on the input's own connection precede the acknowledgement in the
 * stream, so they cause no delay. Outputs on other connections must first be acknowledged by their sinks.
 *
 * Inputs are normally acknowledged in arrival order, because out-of-order acknowledgements force the broker to search.
 * While a connection is down, inputs without outputs on that connection may overtake the others.
 *
 * A deferred acknowledgement is a record of 1 + channels_count words. It contains the token and, for each channel, the
 * number of publications that must be settled. */

#include "common/base/mem.h"
#include "worker/host/instance.h"

static bool has_outputs_elsewhere(const struct lane *lane)
{
    const struct instance *instance = lane->instance;
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (i != lane->index && instance->lanes[i].published_for == instance->cause) return true;
    return false;
}
bool instance_is_another_away(const struct instance *instance, const struct lane *lane)
{
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (&instance->lanes[i] != lane && !instance->lanes[i].is_former && instance->lanes[i].phase != LANE_READY) return true;
    return false;
}
/* Defers an acknowledgement. The outputs of a duplicate are unknown, so it waits for all outputs published so far. */
static void lane_keep_ack(struct lane *lane, uint64_t ack, bool is_again)
{
    const struct instance *instance = lane->instance;
    bytes_buffer_append(&lane->waiting_acks, &ack, sizeof ack);
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        bool is_needed = i != lane->index && (is_again || instance->lanes[i].published_for == instance->cause);
        uint64_t needed = is_needed ? instance->lanes[i].published : 0;
        bytes_buffer_append(&lane->waiting_acks, &needed, sizeof needed);
    }
}
void lane_acknowledge(struct lane *lane, uint64_t ack)
{
    bool is_its_turn = lane->waiting_acks.length == 0 || instance_is_another_away(lane->instance, lane);
    if (is_its_turn && !has_outputs_elsewhere(lane)) lane->class->ack(lane->connection, ack);
    else lane_keep_ack(lane, ack, false);
}
void lane_acknowledge_again(struct lane *lane, uint64_t ack)
{
    const struct instance *instance = lane->instance;
    bool is_settled = lane->waiting_acks.length == 0;
    for (uint32_t i = 0; i < instance->lanes_count; i++) is_settled &= i == lane->index || instance->lanes[i].settled == instance->lanes[i].published;
    if (is_settled) lane->class->ack(lane->connection, ack);
    else lane_keep_ack(lane, ack, true);
}

static uint64_t word_at(const uint8_t *words, size_t index)
{
    uint64_t word;
    memcpy(&word, words + index * sizeof word, sizeof word);
    return word;
}
static size_t record_bytes(const struct instance *instance)
{
    return (1 + (size_t)instance->lanes_count) * sizeof(uint64_t);
}
static bool is_settled(const struct instance *instance, const uint8_t *record)
{
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (instance->lanes[i].settled < word_at(record, 1 + i)) return false;
    return true;
}
static void lane_release_acks(struct lane *lane)
{
    const struct instance *instance = lane->instance;
    size_t length = record_bytes(instance), from = 0, kept = 0;
    bool is_in_order = !instance_is_another_away(instance, lane);
    for (; from < lane->waiting_acks.length; from += length) {
        const uint8_t *record = lane->waiting_acks.data + from;
        if (is_settled(instance, record)) {
            lane->class->ack(lane->connection, word_at(record, 0));
            continue;
        }
        if (is_in_order) break;
        memmove(lane->waiting_acks.data + kept, record, length);
        kept += length;
    }
    if (from == kept) return;
    memmove(lane->waiting_acks.data + kept, lane->waiting_acks.data + from, lane->waiting_acks.length - from);
    lane->waiting_acks.length -= from - kept;
    lane->class->flush(lane->connection);
}

void instance_release_acks(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (instance->lanes[i].waiting_acks.length > 0 && instance->lanes[i].connection != NULL) lane_release_acks(&instance->lanes[i]);
}

void instance_release_all_acks(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        struct lane *lane = &instance->lanes[i];
        for (size_t at = 0; lane->connection != NULL && at < lane->waiting_acks.length; at += record_bytes(instance))
            lane->class->ack(lane->connection, word_at(lane->waiting_acks.data + at, 0));
        if (lane->connection != NULL && lane->waiting_acks.length > 0) lane->class->flush(lane->connection);
        lane->waiting_acks.length = 0;
    }
}

void lane_acks_wait_for(const struct lane *refusing, const struct lane *letters)
{
    const struct instance *instance = refusing->instance;
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        struct bytes_buffer *waiting = &instance->lanes[i].waiting_acks;
        for (size_t at = 0; i != letters->index && at < waiting->length; at += record_bytes(instance)) {
            uint8_t *record = waiting->data + at;
            if (word_at(record, 1 + refusing->index) <= refusing->settled) continue;
            memcpy(record + (1 + letters->index) * sizeof(uint64_t), &letters->published, sizeof letters->published);
        }
    }
}

bool instance_has_waiting_acks(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (instance->lanes[i].waiting_acks.length > 0) return true;
    return false;
}

void lane_forget_acks(struct lane *lane)
{
    bytes_buffer_free(&lane->waiting_acks);
}
