/* Watches the number of messages that a broker has dropped. One channel per broker and data thread reads the counter
 * through a separate connection, which keeps working when the channel's own queue at the broker is full. */
#include "worker/runtime/health/drops.h"

#include "common/json/value.h"
#include "worker/runtime/health/conditions.h"
#include "worker/runtime/health/health.h"
#include "worker/runtime/loading/tables.h"
#include "worker/runtime/phases.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"
#include "worker/runtime/sessions/circuit_breaker.h"

/* Mosquitto retains its version permanently, but the counter for only a minute after a change. */
#define VERSION_TOPIC "$SYS/broker/version"
#define RETRY_MS 2000u
#define RETRY_UNSUPPORTED_MS 600000u /* The broker ended the watch without ever sending the counter. */
#define QUEUE_INPUTS 1000u /* The default queue limit of mosquitto. */
#define BURST_INPUTS 90u /* Per check. It covers brokers with a smaller limit. */
#define BUSY_MS 30000u /* Covers the interval at which a broker publishes its statistics. */
#define EVIDENCE_CHECKS 3u /* A full queue shows in a channel's inputs within this many checks. */

/* ---- Reading the counter ---- */

static void on_message(void *self, const struct connection_message *message)
{
    const struct channel *channel = self;
    struct peer_drops *drops = breaker_drops(&channel->data->breaker);
    uint64_t reading;
    struct text payload = text_slice((const char *)message->payload.data, message->payload.length);
    bool is_version = text_is(message->topic, VERSION_TOPIC);
    if (is_version) drops->is_mosquitto = text_starts_with(payload, "mosquitto ");
    if (is_version || text_parse_u64(payload, JSON_INTEGER_MAX, &reading) != 0) return;
    if (reading < drops->reading) drops->reading = 0; /* The broker has restarted. */
    if (drops->has_reading)
        drops->total += reading - drops->reading;
    else
        drops->began_with_change = !message->is_retained;
    drops->reading = reading;
    drops->has_reading = true;
}

static void on_done(void *self, const char *error)
{
    const struct channel *channel = self;
    struct health *health = &channel->runner->data->health;
    struct peer_drops *drops = breaker_drops(&channel->data->breaker);
    (void)error;
    channel->data->health.drops_watch = NULL;
    if (drops != NULL) {
        bool is_supported = drops->has_reading || drops->is_mosquitto;
        bool is_cancelled = drops->watch_at_ms == 0;
        drops->watch_at_ms =
            uv_now(health->timer.loop) + (is_supported || !drops->omits_version ? RETRY_MS : RETRY_UNSUPPORTED_MS);
        drops->omits_version |= !is_supported && !is_cancelled;
    }
    if (--health->drops_watches == 0 && health->on_closed != NULL)
        uv_close((uv_handle_t *)&health->timer, health->on_closed);
}

void drops_watch(struct channel *channel)
{
    struct runner *runner = channel->runner;
    struct channel_data *data = channel->data;
    struct peer_drops *drops = breaker_drops(&data->breaker);
    if (!runner->thread->watches_drops || !channel->has_inputs || channel->is_retired || drops == NULL) return;
    if (channel->class->source->drops_topic == NULL || uv_now(&runner->thread->loop) < drops->watch_at_ms) return;
    /* Lookup tables go first, in case the broker limits the number of connections. */
    if (data->phase != CHANNEL_READY || data->load.phase > LOAD_TRAILING || data->load.error != NULL) return;
    OWNED(text_builder) why = {0};
    struct text topics[] = {text_of(channel->class->source->drops_topic), TEXT(VERSION_TOPIC)};
    struct load_request request = {.connection = data->connection,
                                   .filters = topics,
                                   .filters_count = drops->omits_version ? 1 : 2,
                                   .live_ms = UINT32_MAX,
                                   .on_message = on_message,
                                   .on_done = on_done,
                                   .self = channel};
    data->health.drops_watch = channel->class->source->load(&request, &why);
    runner->data->health.drops_watches += data->health.drops_watch != NULL;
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

/* ---- Attributing drops. The counter covers all clients of the broker. ---- */

/* A full queue arrives as lag or a burst. Steady traffic at a moderate rate rules it out. */
static bool was_busy(const struct channel *channel, bool has_lag)
{
    struct channel_drops *seen = &channel->data->health.drops;
    uint64_t now_ms = uv_now(&channel->runner->thread->loop);
    uint64_t inputs = channel->shared.stats.messages_received - seen->received;
    bool has_burst_ended = seen->previous_inputs > BURST_INPUTS + 2 * inputs;
    if (has_lag || has_burst_ended || inputs + seen->previous_inputs >= QUEUE_INPUTS)
        seen->busy_until_ms = now_ms + BUSY_MS;
    seen->received += inputs;
    seen->previous_inputs = inputs;
    return now_ms < seen->busy_until_ms;
}

static bool is_first_source(const struct channel *channel)
{
    for (uint32_t i = 0; i < channel->index; i++) {
        const struct channel *other = channel->runner->channels[i];
        if (other->has_inputs && !other->is_retired && other->class->source->drops_topic != NULL) return false;
    }
    return true;
}

static void describe(const struct channel *channel)
{
    condition_observe(channel->runner, CONDITION_BROKER_DROPS, NULL, "connector %s: %s", channel->name,
                      channel->data->connection->address);
}

static void report_reading(const struct channel *channel, uint64_t reading)
{
    struct condition *condition = &channel->runner->data->health.conditions[CONDITION_BROKER_DROPS];
    if (condition->drops.latest == reading || !is_first_source(channel)) return;
    condition->drops.latest = reading;
    describe(channel);
    condition->is_changed = true;
}

/* The dashboard omits information whose cause contains "; this is harmless". */
static void check_detection(const struct channel *channel, const struct peer_drops *drops)
{
    const char *topic = channel->class->source->drops_topic;
    if (topic == NULL || channel->is_retired || (drops != NULL && (drops->has_reading || drops->is_mosquitto))) return;
    if (channel->runner->thread->watches_drops)
        condition_observe(channel->runner, CONDITION_LOSS_UNDETECTABLE, NULL,
                          "connector %s: %s has not arrived; this is harmless on Mosquitto, which publishes it when "
                          "it changes, if the worker may read it",
                          channel->name, topic);
    else
        condition_observe(channel->runner, CONDITION_LOSS_UNDETECTABLE, NULL,
                          "connector %s: the worker runs with --no-broker-stats", channel->name);
}

void drops_check(struct channel *channel, bool has_lag)
{
    struct channel_drops *seen = &channel->data->health.drops;
    const struct peer_drops *drops = breaker_drops(&channel->data->breaker);
    bool is_busy = was_busy(channel, has_lag);
    drops_watch(channel);
    if (channel->data->phase != CHANNEL_READY) return;
    check_detection(channel, drops);
    seen->lacked_reading |= drops != NULL && !drops->has_reading;
    if (drops == NULL || !drops->has_reading) return;
    seen->undecided += drops->total - seen->total;
    seen->total = drops->total;
    /* Mosquitto retains the counter for only a minute. If the first reading is a change, it contains new drops. */
    bool counts_first_reading = seen->is_resumed || (seen->lacked_reading && drops->began_with_change);
    if (counts_first_reading && seen->ready_checks < EVIDENCE_CHECKS) {
        if (!is_busy && ++seen->ready_checks < EVIDENCE_CHECKS) return;
        if (is_busy && is_first_source(channel) && drops->reading > seen->undecided)
            channel->runner->data->health.conditions[CONDITION_BROKER_DROPS].drops.first =
                drops->reading - seen->undecided;
    }
    seen->ready_checks = EVIDENCE_CHECKS;
    if (!is_busy && seen->undecided > 0 && ++seen->undecided_checks < EVIDENCE_CHECKS) return;
    if (is_busy && condition_count(channel->runner, CONDITION_BROKER_DROPS, seen->undecided)) describe(channel);
    seen->undecided = seen->undecided_checks = 0;
    report_reading(channel, drops->reading);
}
