/* Buffers a pipeline's outputs for readers that poll them. A reader never slows the pipeline down. Outputs beyond its
 * rate or buffer are counted and skipped.
 *
 * A tail also keeps copies of the most recent outputs, with which a new reader can start. They belong to the data
 * thread while a runner is open, so storing them needs no lock.
 *
 * A tail outlives the runners of its pipeline on a worker, so readers miss nothing in an update or a takeover. */
#pragma once

#include <pthread.h>

#include "common/base/map.h"
#include "common/engine/alarms.h"
#include "worker/runtime/inspect/preview.h"

#define TAIL_RECENT_MAX 100u

struct tail_recent {
    struct output_preview preview; /* The payload has its full length, but only a prefix of its data. */
    struct text fields;
    uint64_t loop_ms;
    struct text_builder memory; /* Holds the data of `preview` and `fields`, and is reused for later outputs. */
    bool has_transition; /* The output is the first that a transition of an alarm has caused. */
    struct alarm_record transition;
    struct text_builder transition_memory;
};

struct tail {
    _Atomic bool has_readers; /* The data thread takes the lock only if this is set. */
    pthread_mutex_t lock;
    struct map readers; /* By reader id. */
    uint64_t id; /* A random number. */
    uint32_t replica;
    uint64_t count; /* The number of outputs so far. */
    struct tail_recent *recent; /* A ring of TAIL_RECENT_MAX outputs, or NULL before the first one. */
    struct text_builder scratch;
};

enum tail_format {
    TAIL_PREVIEWS, /* The events `output` and `refused`, which show the messages for the sinks. */
    TAIL_EVENTS, /* One unnamed event per output, with its type, time and fields. */
};

struct tail_request { /* The first request of a reader sets its format, filters and rate. */
    const char *reader;
    enum tail_format format;
    const char *stream, *key; /* Optional filters. See struct inspect_query. */
    uint64_t rate; /* Outputs per second, averaged over 10 s. At least 1. */
    bool wants_recent; /* The reader starts with the recent outputs. Requires TAIL_PREVIEWS. */
};

struct tail_batch {
    struct text_builder events; /* Server-sent events. The caller frees them. */
    uint64_t outputs; /* Number of outputs in `events`. */
    uint64_t skipped; /* Number of matching outputs that are not in `events`. */
    uint64_t polls; /* Number of earlier polls of this reader. */
    bool awaits_recent; /* The caller must call tail_send_recent. */
};

/* ---- Control loop ---- */

struct tail *tail_create(void);
void tail_free(struct tail *tail); /* No open runner may use the tail. Accepts NULL. */
/* Empties the reader's buffer into *out. A reader is dropped after a few seconds without a poll. Returns ERR_FULL if
 * there are too many readers of TAIL_PREVIEWS. The caller limits the number of other readers. */
MUST_CHECK int tail_poll(struct tail *tail, const struct tail_request *request, struct tail_batch *out);
void tail_drop_reader(struct tail *tail, const char *reader); /* Ignores an unknown reader. */
/* Adds the recent outputs to the buffers of the readers that await them, unless a new output does so first. `runner`
 * is the open runner that uses the tail, and must not be closing. It is NULL if there is none. */
void tail_send_recent(struct tail *tail, const struct runner *runner);

/* ---- Data thread ---- */

static inline bool tail_is_active(const struct tail *tail)
{
    return tail != NULL && atomic_load_explicit(&tail->has_readers, memory_order_relaxed);
}
void tail_on_output(const struct runner *runner, const struct pipeline_output *output);
/* Returns the recent output with this number, or NULL if it is not kept. The newest has the number tail->count. */
const struct tail_recent *tail_find_recent(const struct tail *tail, uint64_t number);
void tail_on_refused(const struct channel *channel, const struct connection_publication *publication,
                     const char *response);
