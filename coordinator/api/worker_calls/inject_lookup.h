/* Finds the earlier attempts of an injection that has an idempotency key. Each pipeline stores the keys of its own
 * events. Another body or a changed route can lead to other instances, so all of the group's instances with a feed are
 * queried before any event is sent. An instance that is unavailable is skipped. */
#pragma once

#include "coordinator/api/request.h"

#define INJECT_NO_EVENTS "{\"events\":[]}" /* A worker responds to this batch with its result for the key. */

struct inject_attempt { /* The part of the request that one instance has processed. */
    const char *pipeline_id, *name;
    uint64_t events_count;
    uint64_t part; /* See inject_part_hash. */
};

struct inject_lookup { /* The request's arena owns its data. */
    bool is_started;
    bool is_incomplete; /* An instance was skipped. */
    struct inject_attempt *attempts; /* A part that several shards have inherited is listed once. */
    uint32_t count;
    /* The remaining fields are private. */
    void (*done)(struct request *req);
    uint32_t pending;
    bool is_mismatch;
};

/* Initializes the lookup and calls `done`, possibly at once. Responds instead if the group is gone or paused, or if the
 * key belongs to another request. */
void inject_lookup_start(struct request *req, struct inject_lookup *lookup, void (*done)(struct request *req));
