/* An ephemeral pull consumer that needs no acknowledgements. The server removes it once it is abandoned. */
#pragma once

#include "worker/connectors/nats/client.h"

#define CONSUMER_RECORDS 4096u /* The largest pull request. */
#define CONSUMER_BYTES (1u << 20) /* Per request, in addition to the size of the largest possible message. */

struct consumer {
    const char *stream;
    const char *filter; /* NULL selects all subjects. */
    uint32_t index; /* Of the partition. */
    char name[48]; /* Empty if the consumer does not exist or must be replaced. */
    uint64_t received; /* The consumer sequence of the latest record. */
    uint64_t pending; /* The number of undelivered records, as last reported by the server. */
    uint32_t batch_max; /* The records per request that the server allows, at most CONSUMER_RECORDS. */
    uint64_t renewals; /* Identifies the latest full request. */
    uint32_t outstanding; /* A lower bound for the records that the open requests may still deliver. */
    uint64_t renewed_ms, heard_ms;
};

struct consumer_reply { /* A record or a status. */
    uint64_t index;
    struct text consumer;
    uint64_t serial; /* The consumer sequence of a record, or `renewals` at the request of a status. */
    uint64_t sequence, pending; /* `sequence` is 0 for a status. */
    int64_t time_ms;
    natsMsg *message;
};

/* Requires the first three fields. Starts at the time if it is positive, and otherwise at the sequence. */
bool consumer_create(struct jetstream *js, struct consumer *consumer, uint64_t sequence, int64_t time_ms);
bool consumer_count_pending(struct jetstream *js, struct consumer *consumer);
/* Lowers *found to the consumer's first record from a sequence on. The stream's leader responds, whereas the consumer
 * may run on a replica that lags. */
bool consumer_query_next(struct jetstream *js, const struct consumer *consumer, uint64_t from, uint64_t *found);
/* Keeps up to `records` requested. Requests overlap, so that the server can always deliver at once. */
bool consumer_request(struct jetstream *js, struct consumer *consumer, uint32_t records, uint64_t now_ms);
bool consumer_has_request(const struct consumer *consumer, uint64_t now_ms);
bool consumer_is_overdue(const struct consumer *consumer, uint64_t now_ms);

struct consumer_reply consumer_parse_reply(natsMsg *message);
/* Fails if the reply is a status that refuses a pull request. */
bool consumer_check_reply(const struct jetstream *js, const struct consumer_reply *reply);
/* Returns true if the reply is the consumer's next record. A consumer that has missed a record is dropped. */
bool consumer_accept(struct consumer *consumer, const struct consumer_reply *reply, uint64_t now_ms);

static inline bool consumer_exists(const struct consumer *consumer)
{
    return consumer->name[0] != '\0';
}

static inline void consumer_drop(struct consumer *consumer)
{
    consumer->name[0] = '\0';
}
