/* Reads retained messages through a temporary connection with a clean session.
 *
 * The subscription uses QoS 0, because Mosquitto queues only 1,000 messages at QoS 1. MQTT does not mark the last
 * retained message, so an UNSUBSCRIBE of an unused filter follows the SUBSCRIBE. The load is complete when the broker
 * has acknowledged both and has then sent no retained message for QUIET_MS. If Mosquitto drops messages for a slow
 * reader, it drops the UNSUBACK too, and the load fails. */
#include "common/base/mem.h"
#include "worker/connectors/mqtt/shared_ops.h"

#define TICK_MS 100u /* Time is counted in ticks, so that a stall of this process does not count as silence. */
#define QUIET_MS 500u
#define STALLED_MS 5000u
#define TOTAL_MS 60000u
#define CLOSE_MS 400u

struct mqtt_loader {
    struct loader base;
    enum { LOADER_SUBSCRIBING, LOADER_SUBSCRIBED, LOADER_ENDED } phase;
    struct load_request request;
    struct connector_params params;
    struct source_session session;
    struct connection_stats stats;
    struct connection *connection;
    uv_timer_t timer;
    uint32_t silent_ms, total_ms;
    char *error;
};

/* ---- Ending ---- */

static void on_close_timer(uv_timer_t *timer)
{
    struct mqtt_loader *loader = timer->data;
    loader->connection->class->close(loader->connection,
                                     loader->error == NULL ? CONNECTION_KEEP_SESSION : CONNECTION_ABANDON, CLOSE_MS);
}

/* The timer closes the connection, because this function may run inside one of the connection's callbacks. */
static void end(struct loader *base, const char *error)
{
    struct mqtt_loader *loader = container_of(base, struct mqtt_loader, base);
    if (loader->phase == LOADER_ENDED) return;
    loader->phase = LOADER_ENDED;
    mem_replace(&loader->error, error);
    (void)uv_timer_start(&loader->timer, on_close_timer, 1, 0);
}

static void on_tick(uv_timer_t *timer)
{
    struct mqtt_loader *loader = timer->data;
    loader->silent_ms += TICK_MS;
    loader->total_ms += TICK_MS;
    bool is_live = loader->request.live_ms > 0, is_over = is_live && loader->total_ms > loader->request.live_ms;
    if (is_live && !is_over && loader->phase == LOADER_SUBSCRIBED) return;
    if (is_over)
        end(&loader->base, loader->phase == LOADER_SUBSCRIBED ? NULL : "the broker did not respond in time");
    else if (loader->stats.messages_dropped > 0)
        end(&loader->base, "the client dropped retained messages");
    else if (loader->phase == LOADER_SUBSCRIBED && loader->silent_ms > QUIET_MS)
        end(&loader->base, NULL);
    else if (loader->silent_ms > STALLED_MS)
        end(&loader->base, "the broker sent neither a retained message nor a response for 5 s");
    else if (loader->total_ms > TOTAL_MS)
        end(&loader->base, "the broker was still sending retained messages after 60 s");
}

static void loader_free(struct mqtt_loader *loader)
{
    connector_params_free(&loader->params);
    source_session_free(&loader->session);
    free(loader->error);
    free(loader);
}

static void on_timer_closed(uv_handle_t *handle)
{
    struct mqtt_loader *loader = handle->data;
    loader->request.on_done(loader->request.self, loader->error);
    loader_free(loader);
}

/* ---- Connection callbacks ---- */

static void on_connected(void *self, bool has_session)
{
    struct mqtt_loader *loader = self;
    const struct source_session *session = &loader->session;
    (void)has_session;
    if (loader->phase != LOADER_SUBSCRIBING) return;
    loader->silent_ms = 0;
    loader->connection->class->source->subscribe(
        loader->connection, &(struct connection_filters){.items = session->filters,
                                                         .count = session->filters_count,
                                                         .previous = session->previous_filters,
                                                         .previous_count = session->previous_filters_count});
}

static void on_subscribed(void *self, int result, const char *reason)
{
    struct mqtt_loader *loader = self;
    if (result != 0) end(&loader->base, reason);
    if (loader->phase == LOADER_SUBSCRIBING) loader->phase = LOADER_SUBSCRIBED;
    loader->silent_ms = 0;
}

/* A table load ignores live messages, because the pipeline's own subscription receives them. */
static void on_message(void *self, const struct connection_message *message)
{
    struct mqtt_loader *loader = self;
    if ((!message->is_retained && loader->request.live_ms == 0) || loader->phase == LOADER_ENDED) return;
    loader->silent_ms = 0;
    loader->request.on_message(loader->request.self, message);
}

static void on_ended(void *self, enum connection_end how, const char *reason)
{
    (void)how;
    end(self, reason);
}

static void on_closed(void *self)
{
    struct mqtt_loader *loader = self;
    uv_close((uv_handle_t *)&loader->timer, on_timer_closed);
}

static bool can_take(void *self)
{
    (void)self;
    return true;
}

static void ignore(void *self)
{
    (void)self;
}

static const struct connection_events events = {
    .on_connected = on_connected,
    .on_ended = on_ended,
    .on_subscribed = on_subscribed,
    .can_take = can_take,
    .on_message = on_message,
    .on_batch_end = ignore,
    .on_capacity = ignore,
    .on_closed = on_closed,
};

/* ---- Starting ---- */

static void set_param(struct connector_params *params, const char *name, const char *value)
{
    size_t at = 0;
    while (at < params->count && strcmp(params->items[at].name, name) != 0) at++;
    if (at == params->count) {
        params->items = mem_realloc_array(params->items, ++params->count, sizeof *params->items);
        params->items[at] = (struct connector_param){.name = mem_strdup(name)};
    }
    mem_replace(&params->items[at].value, value);
}

static void plan_session(struct source_session *session, const struct load_request *request)
{
    struct text_builder id = {0};
    text_append_format(&id, "%s-%s",
                       request->session_id != NULL ? request->session_id : request->connection->options.session_id,
                       request->live_ms == UINT32_MAX ? "stats" : "load");
    session->id = text_builder_take(&id);
    for (uint32_t i = 0; i < request->filters_count; i++)
        source_session_add_filter(
            session,
            (struct connection_filter){.filter = mem_strndup(request->filters[i].data, request->filters[i].length)});
    if (request->live_ms == 0) source_session_add_previous_filter(session, "perun/unused");
}

struct loader *mqtt_load(const struct load_request *request, struct text_builder *why)
{
    const struct connection *like = request->connection;
    struct mqtt_loader *loader = mem_zalloc(sizeof *loader);
    *loader = (struct mqtt_loader){
        .base.cancel = end, .request = *request, .params = connector_params_copy(like->options.params)};
    set_param(&loader->params, "clean", "true");
    set_param(&loader->params, "session_expiry", "1");
    set_param(&loader->params, "response_timeout_ms", "120000"); /* on_tick enforces the timeouts. */
    plan_session(&loader->session, request);
    struct connection_options options = {.thread = like->options.thread,
                                         .params = &loader->params,
                                         .session_id = loader->session.id,
                                         .workdir = like->options.workdir,
                                         .needs_headers = like->options.needs_headers,
                                         .stats = &loader->stats,
                                         .events = &events,
                                         .self = loader};
    if (like->class->open(&loader->connection, &options, why) != 0) {
        loader_free(loader);
        return NULL;
    }
    (void)uv_timer_init(&options.thread->loop, &loader->timer);
    loader->timer.data = loader;
    (void)uv_timer_start(&loader->timer, on_tick, TICK_MS, TICK_MS);
    like->class->connect(loader->connection);
    return &loader->base;
}
