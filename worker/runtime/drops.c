/* Watches the number of messages that a broker has dropped. One channel per broker and data thread reads the counter
 * through a separate connection, which keeps working when the channel's own queue at the broker is full. */
#include "worker/runtime/runtime.h"

#define RETRY_MS 2000u
#define RETRY_UNSUPPORTED_MS 600000u /* The broker ended the watch without ever sending the counter. */

static void on_message(void *self, const struct connection_message *message)
{
    const struct channel *channel = self;
    struct peer_drops *drops = breaker_drops(&channel->data->breaker);
    uint64_t reading;
    struct bytes payload = message->payload;
    if (text_parse_u64(text_slice((const char *)payload.data, payload.length), INT64_MAX, &reading) != 0) return;
    if (drops->has_reading && reading > drops->reading) drops->total += reading - drops->reading;
    drops->reading = reading;
    drops->has_reading = true;
}

static void on_done(void *self, const char *error)
{
    const struct channel *channel = self;
    struct health *health = &channel->instance->data->health;
    struct peer_drops *drops = breaker_drops(&channel->data->breaker);
    (void)error;
    channel->data->health.drops_watch = NULL;
    if (drops != NULL)
        drops->watch_at_ms = uv_now(health->timer.loop) + (drops->has_reading ? RETRY_MS : RETRY_UNSUPPORTED_MS);
    if (--health->drops_watches == 0 && health->on_closed != NULL)
        uv_close((uv_handle_t *)&health->timer, health->on_closed);
}

void drops_watch(struct channel *channel)
{
    struct instance *instance = channel->instance;
    struct channel_data *data = channel->data;
    struct peer_drops *drops = breaker_drops(&data->breaker);
    if (!instance->thread->watches_drops || !channel->has_inputs || channel->is_retired || drops == NULL) return;
    if (channel->class->source->drops_topic == NULL || uv_now(&instance->thread->loop) < drops->watch_at_ms) return;
    /* Lookup tables go first, in case the broker limits the number of connections. */
    if (data->phase != CHANNEL_READY || data->load.phase != LOAD_IDLE || data->load.error != NULL) return;
    OWNED(text_builder) why = {0};
    struct text topic = text_of(channel->class->source->drops_topic);
    struct load_request request = {.connection = data->connection,
                                   .filters = &topic,
                                   .filters_count = 1,
                                   .live_ms = UINT32_MAX,
                                   .on_message = on_message,
                                   .on_done = on_done,
                                   .self = channel};
    data->health.drops_watch = channel->class->source->load(&request, &why);
    instance->data->health.drops_watches += data->health.drops_watch != NULL;
    drops->watch_at_ms = UINT64_MAX;
}

void drops_unwatch(const struct channel *channel)
{
    struct loader *watch = channel->data->health.drops_watch;
    if (watch == NULL) return;
    watch->cancel(watch, "the pipeline stopped");
    breaker_drops(&channel->data->breaker)->watch_at_ms = 0;
}

uint64_t drops_total(const struct channel *channel)
{
    const struct peer_drops *drops = breaker_drops(&channel->data->breaker);
    return drops == NULL ? 0 : drops->total;
}
