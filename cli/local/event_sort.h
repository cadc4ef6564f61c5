/* Sorts events by time in bounded memory. The sort is stable, and an event without a time stays after its predecessor.
 *
 * This is an external merge sort (Knuth, The Art of Computer Programming, section 5.4). Sorted runs go to a temporary
 * file. */
#pragma once

#include "cli/local/event_reader.h"

struct event_sort;

struct event_sort *event_sort_create(void);
/* Copies the events. Returns ERR_IO after printing a message. */
MUST_CHECK int event_sort_add(struct event_sort *sort, const struct event_batch *batch);
/* Ends the input. Returns ERR_IO after printing a message. */
MUST_CHECK int event_sort_finish(struct event_sort *sort);
/* Returns the next events in time order. Returns ERR_NOT_FOUND at the end, or ERR_IO after printing a message. */
MUST_CHECK int event_sort_next(struct event_sort *sort, struct event_batch *batch);
void event_sort_free(struct event_sort *sort); /* Accepts NULL. */
