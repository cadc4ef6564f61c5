/* Finds the filters that a resumed session has but its owner does not list, and the extra copies that they deliver.
 * They remain when the broker or perun returns with an older state. MQTT cannot list the filters of a session.
 *
 * The subscription identifier of a filter encodes the positions of its wildcards. A message's topic and identifier
 * therefore give the filter that delivered it. Without an identifier, every filter that matches the topic is a suspect.
 *
 * A message from a stale filter can be the only copy, because the session may have lacked the wanted filter. A copy is
 * therefore discarded only if it repeats the previous message under another identifier, and both filters existed
 * together. That is certain once the broker's queue has ended. Before that, the reason code of the UNSUBACK decides.
 *
 * A position counts the PUBLISH packets from 1, in the order of their arrival. Not thread-safe. */
#pragma once

#include "common/base/map.h"
#include "worker/connectors/api/source.h"
#include "worker/connectors/mqtt/codec.h"

struct stale_filters { /* A zeroed struct is valid. */
    bool has_ids; /* Set by the owner if it subscribes with stale_filters_id. */
    bool is_passive; /* Set by the owner to prevent requests. */
    bool is_past_queue; /* See stale_filters_on_queue_end. */
    struct watched_filter {
        char *filter; /* Owned. */
        uint32_t topic_at, id; /* See connection_filter.topic_at. */
        /* The position of a wanted filter's first message, or of the last message before a suspect's UNSUBACK.
         * UINT64_MAX until then. */
        uint64_t position;
        bool has_existed; /* The UNSUBACK has shown that the session had this suspect. */
    } * filters; /* The wanted filters, followed by the suspects in the order in which they are unsubscribed. */
    uint32_t wanted, answered, sent, count; /* Ascending indexes into `filters`. */
    struct map names; /* The names of `filters` and of the owner's previous filters. */
    struct map swept; /* The topics for which all matching filters are suspects. */
    size_t swept_bytes; /* An estimate of the memory for those filters. */
    struct latest_message {
        uint64_t hash, at_ms;
        uint64_t checked_ids; /* A bit for the hash of each identifier that was checked at `at_ms`. */
        uint64_t equal_since; /* The position from which all messages have had this topic and payload. */
        uint32_t ids[8], ids_count; /* The identifiers of its copies. */
    } latest;
};

/* Returns the subscription identifier of a filter, or 0 if it has more than 17 levels. See connection_filter.topic_at.
 * Brokers store identifiers in their sessions, so the encoding must not change. */
uint32_t stale_filters_id(const char *name, uint32_t topic_at);
/* Starts again for a new request, and copies its filters. The owner unsubscribes from filters->previous itself. */
void stale_filters_expect(struct stale_filters *stale, const struct connection_filters *filters);
/* Call when all messages have been inspected that the broker had before it completed the latest request. */
void stale_filters_on_queue_end(struct stale_filters *stale);

enum copy_verdict {
    COPY_KEEP,
    COPY_DISCARD, /* Only a stale filter has caused this copy. */
    COPY_WAIT, /* Process no later message, and inspect this one again after the next UNSUBACK. */
};
enum copy_verdict stale_filters_inspect(struct stale_filters *stale, const struct mqtt_publish *publish,
                                        uint64_t position, uint64_t now_ms);

static inline bool stale_filters_has_request(const struct stale_filters *stale)
{
    return stale->sent < stale->count && !stale->is_passive;
}
/* Stores up to MQTT_FILTERS_PER_REQUEST borrowed filters for the next UNSUBSCRIBE, and returns their number. Call it
 * only while the session has the wanted filters, and after the response to the previous request. */
size_t stale_filters_next_request(struct stale_filters *stale, const char **filters);
/* Appends the packet for stale_filters_next_request. */
void stale_filters_write_request(struct stale_filters *stale, struct bytes_buffer *out, uint16_t id, bool is_v5);
/* `codes` are the reason codes of the UNSUBACK, of which MQTT 3.1.1 has none. `position` is that of the last message
 * before it, which may not have been inspected yet. Logs the filters that the session had. */
void stale_filters_on_response(struct stale_filters *stale, struct bytes codes, uint64_t position,
                               const char *client_id);
void stale_filters_free(struct stale_filters *stale); /* Leaves a zeroed struct. */
