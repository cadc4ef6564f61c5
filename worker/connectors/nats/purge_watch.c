/* Observes the purge requests of a stream, and verifies the gaps around them. */
#include "worker/connectors/nats/purge_watch.h"

#include "common/base/clock.h"
#include "common/catalog/nats_syntax.h"

#define PURGE_MS 5000u /* A replicated stream applies a purge some time after its request. */

bool purge_watch_open(struct jetstream *js, struct purge_watch *watch, struct consumer *consumer)
{
    OWNED(text_builder) subject = {0};
    text_append_format(&subject, "$JS.API.STREAM.PURGE.%s", consumer->stream);
    watch->consumer = consumer;
    return jetstream_check(js, libnats.natsConnection_SubscribeSync(&watch->requests, js->connection, subject.data));
}

static bool selects_subjects_of(const natsMsg *message, const struct consumer *consumer)
{
    struct json *request;
    struct json_error why;
    if (json_parse(&request, jetstream_payload(message), &why) != 0) return false;
    struct text filter = text_of(json_text_or(request, "filter", ""));
    bool overlaps = filter.length > 0 && subjects_overlap(filter, text_of(consumer->filter));
    json_free(request);
    return overlaps;
}

static bool count_records(struct jetstream *js, const struct consumer *consumer, struct sequence_gap gap,
                          uint64_t *count)
{
    while (gap.start < gap.end) {
        uint64_t found = gap.end;
        if (!consumer_query_next(js, consumer, gap.start, &found)) return false;
        *count += found < gap.end;
        gap.start = found + 1;
    }
    return true;
}

bool purge_watch_poll(struct jetstream *js, struct purge_watch *watch, uint64_t *missed)
{
    natsMsg *message;
    while (watch->requests != NULL && libnats.natsSubscription_NextMsg(&message, watch->requests, 0) == NATS_OK) {
        if (selects_subjects_of(message, watch->consumer)) watch->purged_ms = clock_monotonic_ms();
        libnats.natsMsg_Destroy(message);
    }
    if (watch->purged_ms == 0) return true;
    for (uint64_t i = 0; i < watch->unverified_count && i < PURGE_WATCH_GAPS; i++)
        if (!count_records(js, watch->consumer, watch->unverified[i], missed)) return false;
    watch->unverified_count = 0;
    return true;
}

/* The widest gap so far is always verified, because requests in another JetStream domain are not visible. */
bool purge_watch_check_gap(struct jetstream *js, struct purge_watch *watch, struct sequence_gap gap, bool *is_empty)
{
    *is_empty = true;
    if (watch->requests == NULL || gap.start >= gap.end) return true;
    uint64_t found = gap.end, width = gap.end - gap.start;
    if (watch->purged_ms == 0 && width <= watch->widest_gap) {
        watch->unverified[watch->unverified_count++ % PURGE_WATCH_GAPS] = gap;
        return true;
    }
    if (!consumer_query_next(js, watch->consumer, gap.start, &found)) return false;
    *is_empty = found == gap.end;
    if (*is_empty && width > watch->widest_gap) watch->widest_gap = width;
    return true;
}

void purge_watch_renew_consumer(struct purge_watch *watch)
{
    if (watch->purged_ms == 0 || clock_monotonic_ms() < watch->purged_ms + PURGE_MS) return;
    watch->purged_ms = 0;
    consumer_drop(watch->consumer);
}

void purge_watch_close(struct purge_watch *watch)
{
    libnats.natsSubscription_Destroy(watch->requests);
}
