/* Fetches the stored messages of a source or the result of a query. The caller of fetch_open owns the fetch until
 * fetch_close. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

struct fetch {
    enum { FETCH_FIRST_BATCH, FETCH_TRAILING, FETCH_ENDED } phase;
    const struct channel *channel; /* NULL after fetch_close. */
    struct runner *runner;
    struct source_session wanted; /* Has only filters. */
    struct loader *loader; /* Set during an attempt. */
    struct bytes_buffer records; /* The messages since the last fetch_take, as INPUT_ROWS records. */
    uint64_t hash; /* Identifies the result of a query. */
    uint32_t failures;
    uint64_t retry_at_ms; /* Loop time. */
    uint64_t reconnects; /* The upstream channel's reconnect count at the latest poll. */
    bool has_paused, is_too_large;
    bool is_interrupted; /* The channel was down during the current attempt. */
    char *error; /* Why messages are missing, or NULL. */
};

struct fetch *fetch_open(const struct channel *channel, const struct text *filters, uint32_t count); /* Copies them. */
void fetch_poll(struct fetch *fetch); /* Starts an attempt if one is due and the channel is ready. Call regularly. */
/* True while the fetch waits for its next attempt, and no attempt has completed a batch. */
static inline bool fetch_is_refused(const struct fetch *fetch)
{
    return fetch->loader == NULL && fetch->error != NULL && !fetch->has_paused && fetch->records.length == 0;
}
struct bytes_buffer fetch_take(struct fetch *fetch); /* Returns fetch.records, which the caller then owns. */
void fetch_close(struct fetch **owner); /* Cancels and frees *owner, which may be NULL, and sets it to NULL. */
