/* An ordered queue of one connection's publications. A publication stays queued until the peer acknowledges it, so it
 * can be resent after a reconnect. Not thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "worker/connectors/api/connector.h"

struct outbox { /* A zeroed struct is empty. */
    uint8_t *data;
    size_t head; /* Offset of the oldest unsettled publication. */
    size_t next; /* Offset of the first unsent publication. */
    size_t end;
    size_t capacity;
    uint64_t base; /* Position of data[0]. */
    uint32_t sent; /* Number of publications in flight. */
    uint32_t waiting; /* Number of unsent publications. */
    uint32_t withheld; /* Held back by the connector. Counted in neither `sent` nor `waiting`. */
    size_t waiting_bytes;
    /* Nonzero during on_message of a redelivered input that keeps its earlier outputs. The position after them. */
    uint64_t kept_end;
    uint64_t settled; /* Number of publications settled so far, up to the first unsettled one. */
    uint64_t settled_number; /* Highest output number among the publications counted in `settled`. */
};
struct outbox_item { /* Valid until the next call on the outbox. */
    uint64_t position; /* Identifies the publication for outbox_done. */
    const char *topic; /* NUL-terminated. */
    struct bytes payload;
    struct text headers;
    uint8_t delivery, reason;
    bool retain;
    bool has_reader; /* See connection_publication.has_reader. */
    bool was_sent; /* Already sent on an earlier connection, so it may arrive twice. */
    uint64_t number; /* See connection_publication.number. */
    uint64_t expires_at_ms; /* See connection_publication.expires_at_ms. */
    struct output_id output_id;
    struct output_traits traits;
    uint32_t tag;
};

/* Appends a copy of the publication, whose topic must not exceed 65,535 bytes. Only the connector interprets `tag`. */
void outbox_append_tagged(struct outbox *outbox, const struct connection_publication *publication, uint32_t tag);
static inline void outbox_append(struct outbox *outbox, const struct connection_publication *publication)
{
    outbox_append_tagged(outbox, publication, 0);
}
/* Gets the next publication to send. Returns false if there is none. */
bool outbox_peek(const struct outbox *outbox, struct outbox_item *out);
/* Gets the publication at `position`, which must be unsettled. */
void outbox_get(const struct outbox *outbox, uint64_t position, struct outbox_item *out);
static inline struct connection_publication outbox_publication(const struct outbox_item *item)
{
    return (struct connection_publication){.topic = text_of(item->topic),
                                           .payload = item->payload,
                                           .headers = item->headers,
                                           .delivery = item->delivery,
                                           .retain = item->retain,
                                           .reason = item->reason,
                                           .traits = item->traits,
                                           .number = item->number,
                                           .expires_at_ms = item->expires_at_ms,
                                           .id = item->output_id};
}
bool outbox_item_is_expired(const struct outbox_item *item); /* Reads the clock only if the item can expire. */
/* Returns the MQTT 5 message expiry interval, which is at least 1 s, or 0 if the item does not expire. */
uint32_t outbox_item_expiry_s(const struct outbox_item *item);
void outbox_sent(struct outbox *outbox); /* Marks the publication from outbox_peek as sent. */
static inline uint64_t outbox_end(const struct outbox *outbox) /* The position of the next publication. */
{
    return outbox->base + outbox->end;
}
/* Returns the lowest output number among the unsettled publications, or 0 if there is none. */
uint64_t outbox_first_number(const struct outbox *outbox);
void outbox_done(struct outbox *outbox, uint64_t position); /* Settles a sent publication. Any order is allowed. */
void outbox_rewind(struct outbox *outbox); /* Marks the publications in flight as unsent after a disconnect. */
static inline bool outbox_is_empty(const struct outbox *outbox)
{
    return outbox->sent == 0 && outbox->waiting == 0;
}
/* outbox_each visits the publications that the peer may not have received, oldest first. It includes those that
 * were received after an unsettled one and need a commit, because a successor must resend them to commit them. */
typedef void (*outbox_visit_fn)(void *arg, const struct connection_publication *publication);
void outbox_each(const struct outbox *outbox, outbox_visit_fn visit, void *arg);
/* Passes each publication that the peer may not have received to on_undelivered, then frees the outbox. */
void outbox_close(struct outbox *outbox, const struct connection_events *events, void *self);
void outbox_free(struct outbox *outbox);
