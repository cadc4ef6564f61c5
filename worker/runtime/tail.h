/* Buffers a pipeline's outputs for readers that poll them. A reader never slows the pipeline down. Outputs beyond its
 * rate or buffer are counted and skipped.
 *
 * A tail outlives the instances of its pipeline on a worker, so readers miss nothing in an update or a takeover. */
#pragma once

#include <pthread.h>

#include "common/base/map.h"
#include "common/json/value.h"
#include "worker/runtime/instance.h"

struct tail {
    _Atomic bool has_readers; /* The data thread takes the lock only if this is set. */
    pthread_mutex_t lock;
    struct map readers; /* By reader id. */
};

struct tail_request { /* The first request of a reader sets its filters and rate. */
    const char *reader;
    const char *stream, *key; /* Optional filters. See struct inspect_query. */
    uint64_t rate; /* Outputs per second, averaged over 10 s. At least 1. */
};

/* ---- Control loop ---- */

struct tail *tail_create(void);
void tail_free(struct tail *tail); /* No open instance may use the tail. Accepts NULL. */
/* Empties the reader's buffer into these fields of the open JSON object:
 * - events: the server-sent events `output` and `refused`, as one string.
 * - skipped: the number of matching outputs that are not in `events`.
 * - polls: the number of earlier polls of this reader. A reader is dropped after a few seconds without a poll.
 * Returns ERR_FULL if there are too many readers. */
MUST_CHECK int tail_poll(struct tail *tail, const struct tail_request *request, struct json_writer *w);

/* ---- Data thread ---- */

static inline bool tail_is_active(const struct tail *tail)
{
    return tail != NULL && atomic_load_explicit(&tail->has_readers, memory_order_relaxed);
}
void tail_on_output(const struct instance *instance, const struct pipeline_output *output);
void tail_on_refused(const struct channel *channel, const struct connection_publication *publication,
                     const char *response);
