/* Works around a bug in nats-server 2.9, where a purge by subject makes consumers jump over records that still exist.
 * The stream shows no trace of that, so a reader subscribes to the purge requests. After one, the stream's leader
 * verifies each gap between the records of a filtered consumer. Results follow the rules of client.h. */
#pragma once

#include "worker/connectors/nats/consumer.h"

#define PURGE_WATCH_GAPS 256u

struct sequence_gap { /* The sequences from `start` up to, but not including, `end`. */
    uint64_t start, end;
};

struct purge_watch { /* A zeroed struct trusts every gap. */
    struct consumer *consumer;
    natsSubscription *requests;
    uint64_t purged_ms; /* The monotonic time of the latest purge that may have moved the consumer, or 0. */
    uint64_t widest_gap;
    struct sequence_gap unverified[PURGE_WATCH_GAPS]; /* A ring of the latest gaps that were trusted. */
    uint64_t unverified_count;
};

bool purge_watch_open(struct jetstream *js, struct purge_watch *watch, struct consumer *consumer);
/* Receives purge requests. One can arrive just after the records that follow its jump. The skipped records can then no
 * longer be processed in order, and are added to *missed. */
bool purge_watch_poll(struct jetstream *js, struct purge_watch *watch, uint64_t *missed);
/* Sets *is_empty to false if the consumer has jumped over a record in the gap. */
bool purge_watch_check_gap(struct jetstream *js, struct purge_watch *watch, struct sequence_gap gap, bool *is_empty);
/* Ends the verification once the purge is over, by dropping the consumer. Requires that all its gaps were checked. */
void purge_watch_renew_consumer(struct purge_watch *watch);
void purge_watch_close(struct purge_watch *watch);
