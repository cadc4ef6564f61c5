/* Detects lost messages from the sequence numbers that a publisher assigns.
 *
 * Each topic has its own sequence, which increases by one per message. Skipped numbers count as missing. A number that
 * does not exceed the highest one seen counts as a duplicate. The exception is 0 or 1 followed by its successor, which
 * counts as a publisher restart.
 *
 * Losses before the first observed number cannot be detected. This module performs no I/O and is not thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/map.h"
#include "common/base/text.h"

#define GAP_MAX UINT64_C(1000000) /* A larger gap counts as a restart of the sequence, not as a loss. */

struct gap_counts {
    uint64_t missing; /* Sequence numbers that were skipped. */
    uint64_t repeated; /* Duplicates, excluding those that the broker marked as redeliveries. */
    uint64_t restarts;
    uint64_t unnumbered; /* Inputs without a valid number, or on topics beyond LIMIT_SEQUENCE_TOPICS_MAX. */
};
struct gap_watch { /* A zeroed struct is ready for use. */
    struct map streams; /* Maps each topic to its struct gap_stream. */
    struct gap_counts counts;
};
/* Records the next sequence number on `topic` and returns how many numbers were skipped before it. Set `is_redelivery`
 * if the broker marked the message as a redelivery. Allocates memory only for a new topic. */
uint64_t gap_watch_record(struct gap_watch *watch, struct text topic, uint64_t number, bool is_redelivery);
void gap_watch_free(struct gap_watch *watch);
