/* Reads retained messages through a temporary connection with a clean session.
 *
 * The subscription uses QoS 0, because Mosquitto queues only 1,000 messages at QoS 1. An UNSUBSCRIBE of an unused
 * filter follows the SUBSCRIBE. If Mosquitto drops messages for a slow reader, it drops the UNSUBACK too, and the load
 * fails.
 *
 * MQTT does not mark the last retained message, and some brokers send them in batches. The first batch ends after
 * QUIET_MS without one, and the load after LOAD_PAUSE_MS_MAX. Another UNSUBSCRIBE then proves that the connection still
 * works.
 *
 * Loads with the same client id share the connection. A load that joins after the SUBSCRIBE restarts it, so the others
 * receive their messages again. */
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "worker/connectors/mqtt/options.h"
#include "worker/connectors/mqtt/shared_ops.h"

#define TICK_MS 50u /* Time is counted in ticks, so that a stall of this process does not count as silence. */
#define SLOW_TICK_MS 500u /* Applies once no load is waiting for its first batch. */
#define QUIET_MS 500u
#define STALLED_MS 5000u
#define FIRST_BATCH_MS_MAX 60000u
#define CLOSE_MS 400u

enum loader_phase {
    LOADER_GATHERING, /* Waits one tick for more loads. */
    LOADER_CONNECTING,
    LOADER_SUBSCRIBING,
    LOADER_SUBSCRIBED,
    LOADER_CONFIRMING, /* Waits for the last UNSUBACK. */
    LOADER_RESTARTING,
    LOADER_ENDED,
};

struct mqtt_loader {
    struct list node; /* In data_thread.loaders while other loads can join. */
    struct list loads;
    enum loader_phase phase;
    uint32_t live_ms;
    bool is_background; /* See load_request. */
    struct connector_params params;
    struct source_session session;
    struct connection_stats stats;
    struct connection *connection;
    uv_timer_t timer;
    uint32_t tick_ms, silent_ms, total_ms;
    char *error;
};

struct mqtt_load {
    struct loader base;
    struct list node;
    struct mqtt_loader *loader;
    struct load_request request;
    struct source_session wanted; /* Has only filters. */
    bool has_paused, is_cancelled;
    char *reason; /* Why the load was cancelled, or NULL. */
};

static void on_tick(uv_timer_t *timer);

static void start_ticks(struct mqtt_loader *loader, uint32_t tick_ms)
{
    loader->tick_ms = tick_ms;
    (void)uv_timer_start(&loader->timer, on_tick, tick_ms, tick_ms);
}

/* ---- Ending ---- */

static void finish_load(struct mqtt_load *load)
{
    list_remove(&load->node);
    load->request.on_done(load->request.self, load->is_cancelled ? load->reason : load->loader->error);
    source_session_free(&load->wanted);
    free(load->reason);
    free(load);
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
    LIST_EACH (node, &loader->loads) finish_load(container_of(node, struct mqtt_load, node));
    loader_free(loader);
}

static void on_close_timer(uv_timer_t *timer)
{
    struct mqtt_loader *loader = timer->data;
    loader->connection->class->close(loader->connection,
                                     loader->error == NULL ? CONNECTION_KEEP_SESSION : CONNECTION_ABANDON, CLOSE_MS);
}

/* The timer closes the connection, because this function may run inside one of the connection's callbacks. */
static void end(struct mqtt_loader *loader, const char *error)
{
    if (loader->phase == LOADER_ENDED) return;
    loader->phase = LOADER_ENDED;
    list_remove(&loader->node);
    mem_replace(&loader->error, error);
    (void)uv_timer_start(&loader->timer, on_close_timer, 1, 0);
}

static void on_cancel_timer(uv_timer_t *timer)
{
    struct mqtt_loader *loader = timer->data;
    start_ticks(loader, TICK_MS);
    LIST_EACH (node, &loader->loads) {
        struct mqtt_load *load = container_of(node, struct mqtt_load, node);
        if (load->is_cancelled && loader->phase != LOADER_ENDED) finish_load(load);
    }
}

/* The last load ends only after the connection has closed, because its owner may then stop the thread. */
static void cancel(struct loader *base, const char *reason)
{
    struct mqtt_load *load = container_of(base, struct mqtt_load, base);
    struct mqtt_loader *loader = load->loader;
    bool is_needed = false;
    if (load->is_cancelled || loader->phase == LOADER_ENDED) return;
    load->is_cancelled = true;
    mem_replace(&load->reason, reason);
    LIST_EACH (node, &loader->loads) is_needed |= !container_of(node, struct mqtt_load, node)->is_cancelled;
    loader->tick_ms = TICK_MS; /* Prevents mqtt_load from replacing the timer's callback. */
    if (is_needed)
        (void)uv_timer_start(&loader->timer, on_cancel_timer, 1, 0);
    else
        end(loader, loader->phase == LOADER_SUBSCRIBED ? NULL : reason);
}

/* ---- Timing ---- */

static void subscribe(struct mqtt_loader *loader, enum loader_phase phase)
{
    const struct source_session *session = &loader->session;
    loader->phase = phase;
    loader->connection->class->source->subscribe(
        loader->connection,
        &(struct connection_filters){.items = session->filters,
                                     .count = phase == LOADER_CONFIRMING ? 0 : session->filters_count,
                                     .previous = session->previous_filters,
                                     .previous_count = session->previous_filters_count});
}

static void start_connecting(struct mqtt_loader *loader)
{
    loader->phase = LOADER_CONNECTING;
    loader->silent_ms = loader->total_ms = 0;
    loader->connection->class->connect(loader->connection);
}

static void report_pause(struct mqtt_loader *loader)
{
    start_ticks(loader, SLOW_TICK_MS);
    LIST_EACH (node, &loader->loads) {
        struct mqtt_load *load = container_of(node, struct mqtt_load, node);
        if (load->has_paused || load->is_cancelled) continue;
        load->has_paused = true;
        load->request.on_pause(load->request.self);
    }
}

static const char *timeout_reason(const struct mqtt_loader *loader, const char *if_connected)
{
    const struct connection_class *class = loader->connection->class;
    if (loader->phase != LOADER_CONNECTING) return if_connected;
    if (class->is_resolving == NULL) return "the broker or a name server did not respond in time";
    return class->is_resolving(loader->connection) ? err_text(ERR_LOOKUP_TIMEOUT)
                                                   : "the broker did not respond in time";
}

static void check_progress(struct mqtt_loader *loader)
{
    bool is_subscribed = loader->phase == LOADER_SUBSCRIBED;
    bool may_pause =
        loader->phase == LOADER_CONFIRMING || (loader->phase == LOADER_SUBSCRIBING && loader->is_background);
    uint32_t stalled_ms = STALLED_MS + (may_pause ? LOAD_PAUSE_MS_MAX : 0);
    if (loader->phase == LOADER_CONNECTING)
        stalled_ms = LIMIT_CONNECT_TIMEOUT_MS + loader->connection->class->connect_delay_ms;
    if (loader->live_ms > 0 && loader->total_ms > loader->live_ms)
        end(loader, is_subscribed ? NULL : timeout_reason(loader, "the broker did not respond in time"));
    else if (loader->live_ms == UINT32_MAX && is_subscribed)
        (void)uv_timer_stop(&loader->timer); /* Nothing can time out any more. */
    else if (loader->live_ms > 0 && is_subscribed)
        return;
    else if (loader->stats.messages_dropped > 0)
        end(loader, "the client dropped retained messages");
    else if (!is_subscribed && loader->silent_ms > stalled_ms)
        end(loader, timeout_reason(loader, "the broker sent neither a retained message nor a response for 5 s"));
    else if (is_subscribed && loader->silent_ms > LOAD_PAUSE_MS_MAX)
        subscribe(loader, LOADER_CONFIRMING);
    else if ((is_subscribed && loader->silent_ms > QUIET_MS) || loader->total_ms > FIRST_BATCH_MS_MAX)
        report_pause(loader);
}

static void on_tick(uv_timer_t *timer)
{
    struct mqtt_loader *loader = timer->data;
    loader->silent_ms += loader->tick_ms;
    loader->total_ms += loader->tick_ms;
    if (loader->phase == LOADER_RESTARTING) {
        loader->phase = LOADER_GATHERING;
        loader->connection->class->disconnect(loader->connection);
    } else if (loader->phase == LOADER_GATHERING) {
        start_connecting(loader);
    } else {
        check_progress(loader);
    }
}

/* ---- Connection callbacks ---- */

static void add_filter(struct source_session *session, struct text filter)
{
    for (uint32_t i = 0; i < session->filters_count; i++)
        if (text_is(filter, session->filters[i].filter)) return;
    source_session_add_filter(session, (struct connection_filter){.filter = mem_strndup(filter.data, filter.length)});
}

static void on_connected(void *self, bool has_session UNUSED)
{
    struct mqtt_loader *loader = self;
    struct source_session *session = &loader->session;
    if (loader->phase != LOADER_CONNECTING) return;
    while (session->filters_count > 0) free(session->filters[--session->filters_count].filter);
    LIST_EACH (node, &loader->loads) {
        const struct source_session *wanted = &container_of(node, struct mqtt_load, node)->wanted;
        for (uint32_t i = 0; i < wanted->filters_count; i++) add_filter(session, text_of(wanted->filters[i].filter));
    }
    loader->silent_ms = 0;
    subscribe(loader, LOADER_SUBSCRIBING);
}

static void on_subscribed(void *self, int result, const char *reason)
{
    struct mqtt_loader *loader = self;
    if (loader->phase != LOADER_SUBSCRIBING && loader->phase != LOADER_CONFIRMING) return;
    if (result != 0) {
        end(loader, reason);
    } else if (loader->phase == LOADER_CONFIRMING && loader->silent_ms > LOAD_PAUSE_MS_MAX) {
        end(loader, NULL);
    } else {
        loader->phase = LOADER_SUBSCRIBED;
        loader->silent_ms = 0;
    }
}

static bool wants(const struct mqtt_load *load, struct text topic)
{
    for (uint32_t i = 0; !load->is_cancelled && i < load->wanted.filters_count; i++)
        if (topic_matches(text_of(load->wanted.filters[i].filter), topic)) return true;
    return false;
}

/* A load of retained messages ignores live ones, because the pipeline's own subscription receives them. */
static void on_message(void *self, const struct connection_message *message)
{
    struct mqtt_loader *loader = self;
    if ((!message->is_retained && loader->live_ms == 0) || loader->phase >= LOADER_RESTARTING) return;
    loader->silent_ms = 0;
    LIST_EACH (node, &loader->loads) {
        const struct mqtt_load *load = container_of(node, struct mqtt_load, node);
        if (wants(load, message->topic)) load->request.on_message(load->request.self, message);
    }
}

static void on_ended(void *self, enum connection_end how UNUSED, const char *reason)
{
    end(self, reason);
}

static void on_closed(void *self)
{
    struct mqtt_loader *loader = self;
    uv_close((uv_handle_t *)&loader->timer, on_timer_closed);
}

static bool can_take(void *self UNUSED)
{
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

static struct mqtt_loader *find_loader(const struct connection *like, const char *id)
{
    static const char *const replaced[] = {"clean", "session_expiry", "response_timeout_ms", NULL};
    LIST_EACH (node, &like->options.thread->loaders) {
        struct mqtt_loader *loader = container_of(node, struct mqtt_loader, node);
        if (strcmp(loader->session.id, id) == 0 &&
            loader->connection->options.needs_headers == like->options.needs_headers &&
            connector_params_equal(&loader->params, like->options.params, replaced))
            return loader;
    }
    return NULL;
}

static struct mqtt_loader *open_loader(const struct load_request *request, const char *id, struct text_builder *why)
{
    const struct connection *like = request->connection;
    struct mqtt_loader *loader = mem_alloc(sizeof *loader);
    *loader = (struct mqtt_loader){.live_ms = request->live_ms,
                                   .params = connector_params_copy(like->options.params),
                                   .session.id = mem_strdup(id)};
    set_param(&loader->params, "clean", "true");
    set_param(&loader->params, "session_expiry", "1");
    set_param(&loader->params, "response_timeout_ms", "120000"); /* check_progress enforces the timeouts. */
    struct connection_options options = {.thread = like->options.thread,
                                         .params = &loader->params,
                                         .session_id = loader->session.id,
                                         .needs_headers = like->options.needs_headers,
                                         .stats = &loader->stats,
                                         .events = &events,
                                         .self = loader};
    if (like->class->open(&loader->connection, &options, why) != 0) {
        loader_free(loader);
        return NULL;
    }
    list_init(&loader->loads);
    list_init(&loader->node);
    (void)uv_timer_init(&options.thread->loop, &loader->timer);
    loader->timer.data = loader;
    start_ticks(loader, TICK_MS);
    if (request->live_ms > 0) {
        start_connecting(loader);
    } else {
        source_session_add_previous_filter(&loader->session, MQTT_UNUSED_FILTER);
        list_append(&options.thread->loaders, &loader->node);
    }
    return loader;
}

struct loader *mqtt_load(const struct load_request *request, struct text_builder *why)
{
    OWNED(text_builder) id = {0};
    text_append_format(&id, "%s-%s", request->connection->options.session_id,
                       request->live_ms == UINT32_MAX ? "stats" : "load");
    struct mqtt_loader *loader = request->live_ms == 0 ? find_loader(request->connection, id.data) : NULL;
    if (loader == NULL) loader = open_loader(request, id.data, why);
    if (loader == NULL) return NULL;
    if (loader->phase > LOADER_CONNECTING) loader->phase = LOADER_RESTARTING;
    if (loader->tick_ms != TICK_MS) start_ticks(loader, TICK_MS);
    loader->is_background |= request->is_background;
    struct mqtt_load *load = mem_alloc(sizeof *load);
    *load = (struct mqtt_load){.base.cancel = cancel, .loader = loader, .request = *request};
    for (uint32_t i = 0; i < request->filters_count; i++) add_filter(&load->wanted, request->filters[i]);
    list_append(&loader->loads, &load->node);
    return &load->base;
}
