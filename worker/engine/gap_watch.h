/* Gaps in numbered streams: what a source counts and a broker has lost on the way. Each topic is a stream of its own, whose numbers
 * grow by one. Missing are the numbers between the highest seen and a higher one; a number that is not higher is a repetition, as
 * brokers and publishers send messages again. A source that begins anew counts from 0 or 1: two such numbers in a row are a restart.
 * Pure. What was missed before the first number, or while nobody watched, is not known. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/map.h"
#include "common/base/text.h"

#define GAP_MAX UINT64_C(1000000)      /* a longer one is no loss: the source counts otherwise now */

struct gap_counts {
    uint64_t missing;                    /* numbers */
    uint64_t repeated;                   /* inputs whose number was not higher, but for those that the broker says it sends again */
    uint64_t restarts;
    uint64_t unnumbered;                 /* inputs without a readable number, or of streams beyond LIMIT_SEQUENCE_TOPICS_MAX */
};
struct gap_watch {                  /* zeroed is empty */
    struct map streams;                  /* topic -> struct gap_stream */
    struct gap_counts counts;
};
/* Takes the number of the next input of `topic`; is_again: the broker says that it sends it once more. Returns how many numbers are
 * missing in front of it. Allocates only for the first of a topic. */
uint64_t gap_watch_take(struct gap_watch *watch, struct text topic, uint64_t number, bool is_again);
void gap_watch_free(struct gap_watch *watch);
