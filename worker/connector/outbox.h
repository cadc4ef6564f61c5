/* An ordered queue of one connection's publications. A publication stays queued until the peer acknowledges it, so it
 * can be resent after a reconnect. Not thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "worker/connector/connector.h"

struct outbox { /* A zeroed struct is empty. */
    uint8_t *data;
    size_t head; /* Offset of the oldest unsettled publication. */
    size_t next; /* Offset of the first unsent publication. */
    size_t end;
    size_t capacity;
    uint64_t base; /* Position of data[0]. */
    uint32_t sent; /* Number of publications in flight. */
    uint32_t waiting; /* Number of unsent publications. */
    uint32_t withheld; /* Counted in neither `sent` nor `waiting`. See outbox_withhold. */
    size_t waiting_bytes;
    uint64_t settled; /* Number of publications settled so far, up to the first unsettled one. */
    uint64_t settled_number; /* Highest output number among the publications counted in `settled`. */
};
struct outbox_item { /* Valid until the next call on the outbox. */
    uint64_t position; /* Identifies the publication for outbox_done. */
    const char *topic; /* NUL-terminated. */
    struct bytes payload;
    uint8_t qos;
    bool retain;
    bool was_sent; /* Already sent on an earlier connection, so it may arrive twice. */
    uint64_t number; /* See connection_publication.number. */
    struct output_id output_id;
    uint16_t input; /* Packet id of the input, as passed to outbox_add. */
    uint16_t id; /* QoS 2 packet id, or 0 if not yet assigned. */
};

/* Appends a copy of the publication. `input` is the packet id of the unacknowledged input that caused it, or 0. `id` is
 * its own fixed packet id, or 0 to assign one in outbox_sent.
 *
 * Returns ERR_TOO_BIG for an oversized payload. Returns ERR_INVALID if the topic is empty, exceeds 65,535 bytes, is not
 * UTF-8, or contains NUL or a wildcard. */
MUST_CHECK int outbox_add(struct outbox *outbox, const struct connection_publication *publication, uint16_t input,
                          uint16_t id);
/* Like outbox_add, for a sink without topics or packet ids. The topic must be empty. The payload is not checked. */
void outbox_append(struct outbox *outbox, const struct connection_publication *publication);
/* Gets the next publication to send. Returns false if there is none. */
bool outbox_peek(const struct outbox *outbox, struct outbox_item *out);
/* Gets the publication at `position`, which must be unsettled. */
void outbox_get(const struct outbox *outbox, uint64_t position, struct outbox_item *out);
static inline struct connection_publication outbox_publication(const struct outbox_item *item)
{
    return (struct connection_publication){.topic = text_of(item->topic),
                                           .payload = item->payload,
                                           .delivery = item->qos,
                                           .retain = item->retain,
                                           .number = item->number,
                                           .id = item->output_id};
}
/* Marks the publication from outbox_peek as sent. A nonzero `id` is reused as its packet id after a reconnect. */
void outbox_sent(struct outbox *outbox, uint16_t id);
/* Records that PUBREL was sent for a QoS 2 publication. The publication is not resent unless the broker loses the
 * session. */
void outbox_released(struct outbox *outbox, uint64_t position);
/* Requeues released publications after the session was lost. Call directly after outbox_rewind. */
void outbox_requeue_released(struct outbox *outbox);
/* Iterates over the packet ids of publications that are neither settled nor released. Gets the first id at or after
 * *position and advances *position. Returns false at the end. */
bool outbox_next_id(const struct outbox *outbox, uint64_t *position, uint16_t *id);
/* Returns the lowest output number among the unsettled publications, or 0 if there is none. */
uint64_t outbox_first_number(const struct outbox *outbox);
void outbox_done(struct outbox *outbox, uint64_t position); /* Settles a sent publication. Any order is allowed. */
void outbox_rewind(struct outbox *outbox); /* Marks the publications in flight as unsent after a disconnect. */
/* Withholds the outputs of unacknowledged inputs. Call directly after outbox_rewind if the session was resumed. The
 * broker normally redelivers those inputs, so resending their outputs would create duplicates. A broker that crashed
 * may have lost the inputs, however, so the outputs cannot be dropped yet. */
void outbox_withhold(struct outbox *outbox);
/* Drops the withheld outputs of a redelivered input and returns their count. */
uint32_t outbox_drop_withheld(struct outbox *outbox, uint16_t input);
/* Moves all withheld outputs to the end of the queue and returns their count. Call when redelivery has finished. */
uint32_t outbox_requeue_withheld(struct outbox *outbox);
static inline bool outbox_is_empty(const struct outbox *outbox)
{
    return outbox->sent == 0 && outbox->waiting == 0;
}
/* outbox_each visits the publications that the peer may not have received, oldest first. */
typedef void (*outbox_visit_fn)(void *arg, const struct connection_publication *publication);
void outbox_each(const struct outbox *outbox, outbox_visit_fn visit, void *arg);
/* Passes each publication that is neither settled nor released to on_undelivered, then frees the outbox. */
void outbox_close(struct outbox *outbox, const struct connection_events *events, void *self);
void outbox_free(struct outbox *outbox);
