/* Checks whether a broker is reachable. A TCP handshake is not sufficient, because a proxy, a port forward or a hung
 * process also accepts connections. The probe sends CONNECT with a clean start and a separate client id, so the
 * pipeline's session is not taken over. It does not show whether the broker would authorize the pipeline's own client
 * id.
 *
 * Some brokers never respond to an MQTT 5 CONNECT. A slow or frozen broker is silent too, but in both versions. The
 * probe therefore compares the versions. It falls back only if the broker responds to MQTT 3.1.1, then leaves a new
 * MQTT 5 connection unanswered, and then responds to MQTT 3.1.1 again.
 *
 * With a scratch topic, the probe opens a second connection beside the first, continues with the test in
 * capabilities.h, and then deletes its session.
 *
 * EMQX refuses a client id as busy while it cleans up the previous connection with that id. A probe that needs a login
 * therefore repeats such a CONNECT. */
#include <stdlib.h>

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/catalog/broker_traits.h"
#include "common/net/stream.h"
#include "worker/connectors/mqtt/capabilities.h"
#include "worker/connectors/mqtt/options.h"
#include "worker/connectors/mqtt/shared_ops.h"

/* The timeout is divided into ticks. The comparisons start at the second tick, and after 80% of the ticks. */
#define TICKS 5
/* The first comparison of mqtt_probe_version must end before the connection attempt counts as slow. */
#define VERSION_TICKS 19
#define COMPARISONS 2u
#define VERSION_TIMEOUT_MS 5000u /* Limits the wait of mqtt_probe_version if the connector's timeout is longer. */
#define STEP_TIMEOUT_MS 3000u
#define TEST_TIMEOUT_MS 7500u /* Counts from the start of the probe. */
#define CLEANUP_TIMEOUT_MS 1000u
#define SCRATCH_EXPIRY_S 60u /* Removes the scratch session if the cleanup fails. */
#define SCRATCH_RECEIVE_MAX 100u
#define BUSY_RETRY_MS 100u /* Doubles with each consecutive refusal. */
#define BUSY_RETRIES_MAX 4u

struct mqtt_probe {
    struct probe base;
    enum { PROBE_REACHING, PROBE_PAIRING, PROBE_TESTING, PROBE_CLEANING } phase;
    struct mqtt_options mqtt;
    const struct connector_params *params;
    struct tls_context *tls; /* NULL for plain TCP. */
    struct net_stream *link; /* May be NULL. */
    struct bytes_buffer rx;
    char *client_id;
    bool is_v5; /* The current attempt uses MQTT 5. */
    bool awaits_connack; /* CONNECT was sent. */
    bool must_authenticate;
    char *scratch_topic; /* See probe_request, which also describes the next two fields. */
    struct probe_item *items;
    uint32_t items_count;
    bool *has_suback; /* For each item, on the current connection. */
    bool is_subscribing;
    bool was_dropped; /* The broker has closed a connection while the probe was subscribing. */
    uv_timer_t timer;
    uv_timer_t retry_timer; /* Active between a busy broker's refusal and the next connection. */
    uint32_t busy_retries; /* Since the broker last accepted a connection. */
    int ticks, ticks_max; /* `ticks` is negative before the first attempt. */
    uint64_t started_ms;
    struct probe *other; /* A running probe under another client id, or NULL. */
    uint32_t comparisons; /* The number of other probes that reached the broker with MQTT 3.1.1. */
    bool was_closed, was_other_refused; /* What happened to the two connections of PROBE_PAIRING. */
    struct capabilities capabilities;
    struct text_builder report; /* The storage of probe.capabilities. */
    void (*on_result)(void *self, const char *error); /* NULL once called. */
    void *self;
    struct connection *connection; /* These two are NULL except in mqtt_probe_version. */
    void (*on_ignored)(struct connection *connection);
};

static void probe_connect(struct mqtt_probe *probe);
static struct mqtt_probe *probe_create(const struct probe_request *request);
static void probe_start(struct mqtt_probe *probe, uint32_t timeout_ms);

static void probe_finish(struct mqtt_probe *probe, const char *error)
{
    struct text_builder why = {0};
    void (*on_result)(void *self, const char *error) = probe->on_result;
    probe->on_result = NULL;
    if (on_result == NULL) return;
    if (error != NULL) mqtt_append_broker(&why, &probe->mqtt);
    text_append_cstr(&why, error == NULL ? "" : error);
    on_result(probe->self, error == NULL ? NULL : text_builder_cstr(&why));
    text_builder_free(&why); /* The callback may have dropped the probe. */
}
static void probe_reject(struct mqtt_probe *probe, const char *error)
{
    probe->base.is_rejected = true;
    probe_finish(probe, error);
}
static void probe_disconnect(const struct mqtt_probe *probe)
{
    mqtt_disconnect_write(net_stream_out(probe->link), probe->is_v5, true);
    net_stream_flush(probe->link);
}
static void drop_other(struct mqtt_probe *probe)
{
    probe_drop(probe->other);
    probe->other = NULL;
}
static void start_other(struct mqtt_probe *probe, bool is_v5, uint32_t timeout_ms,
                        void (*on_result)(void *self, const char *error))
{
    struct mqtt_probe *other = probe_create(&(struct probe_request){.loop = probe->timer.loop,
                                                                    .params = probe->params,
                                                                    .session_id = probe->client_id,
                                                                    .must_authenticate = probe->phase == PROBE_PAIRING,
                                                                    .on_result = on_result,
                                                                    .self = probe});
    drop_other(probe);
    if (other == NULL) return;
    other->is_v5 = is_v5;
    probe->other = &other->base;
    probe_start(other, timeout_ms);
}

/* ---- The capability test ---- */
static void on_cleanup_timeout(uv_timer_t *timer)
{
    probe_finish(container_of(timer, struct mqtt_probe, timer), NULL);
}
/* A connection with a clean start deletes the session in both MQTT versions. */
static void end_test(struct mqtt_probe *probe, const char *problem)
{
    capabilities_write(&probe->capabilities, problem, &probe->report);
    probe->base.capabilities = text_builder_cstr(&probe->report);
    probe->phase = PROBE_CLEANING;
    drop_other(probe);
    probe_connect(probe);
    (void)uv_timer_start(&probe->timer, on_cleanup_timeout, CLEANUP_TIMEOUT_MS, 0);
}
static void on_step_timeout(uv_timer_t *timer);

static void on_test_timeout(uv_timer_t *timer)
{
    end_test(container_of(timer, struct mqtt_probe, timer), "the broker is too slow");
}
static uint64_t time_left_ms(const struct mqtt_probe *probe)
{
    return timer_wait_ms(probe->started_ms + TEST_TIMEOUT_MS, uv_now(probe->timer.loop));
}
static void continue_test(struct mqtt_probe *probe, enum capabilities_action action, bool has_progressed)
{
    uint64_t left_ms = time_left_ms(probe);
    net_stream_flush(probe->link);
    if (action == CAPABILITIES_RECONNECT) probe_connect(probe);
    if (action == CAPABILITIES_DONE)
        end_test(probe, probe->capabilities.problem);
    else if (left_ms < STEP_TIMEOUT_MS && has_progressed)
        (void)uv_timer_start(&probe->timer, on_test_timeout, left_ms, 0);
    else if (has_progressed)
        (void)uv_timer_start(&probe->timer, on_step_timeout, STEP_TIMEOUT_MS, 0);
}
static void on_step_timeout(uv_timer_t *timer)
{
    struct mqtt_probe *probe = container_of(timer, struct mqtt_probe, timer);
    continue_test(probe, capabilities_on_timeout(&probe->capabilities, net_stream_out(probe->link)), true);
}
/* A broker that allows one connection per user either refuses the second or closes the first. An outage does both. */
static void end_pairing(struct mqtt_probe *probe)
{
    if (probe->was_closed && probe->was_other_refused) {
        end_test(probe, "the broker closed the connection");
        return;
    }
    if (probe->was_closed || probe->was_other_refused) probe->capabilities.traits |= BROKER_ONE_CONNECTION;
    if (!probe->was_closed) probe_disconnect(probe);
    probe->phase = PROBE_TESTING;
    probe_connect(probe);
    continue_test(probe, CAPABILITIES_WAIT, true);
}
/* The response to the ping shows that the first connection has outlived the start of the second. */
static void on_paired(void *self, const char *error)
{
    struct mqtt_probe *probe = self;
    probe->was_other_refused = error != NULL;
    drop_other(probe);
    if (probe->was_closed) {
        end_pairing(probe);
        return;
    }
    mqtt_pingreq_write(net_stream_out(probe->link));
    net_stream_flush(probe->link);
}
static void start_test(struct mqtt_probe *probe)
{
    probe->phase = PROBE_PAIRING;
    probe->capabilities =
        (struct capabilities){.topic = probe->scratch_topic,
                              .run = text_hash(BYTES_HASH_SEED, text_of(probe->client_id)),
                              .is_v5 = probe->is_v5,
                              .session_expiry_s = probe->mqtt.session_expiry_min_s,
                              .traits = probe->comparisons == COMPARISONS ? BROKER_IGNORES_MQTT_5 : 0};
    start_other(probe, probe->is_v5, 2 * TEST_TIMEOUT_MS, on_paired); /* Silence must not count as a refusal. */
    (void)uv_timer_start(&probe->timer, on_test_timeout, time_left_ms(probe), 0);
}

/* ---- Handshake ---- */
static void on_open(void *self)
{
    struct mqtt_probe *probe = self;
    bool is_testing = probe->phase == PROBE_TESTING;
    uint32_t expiry_s = probe->capabilities.connections == 0 ? probe->mqtt.session_expiry_min_s : SCRATCH_EXPIRY_S;
    mqtt_connect_write(net_stream_out(probe->link),
                       &(struct mqtt_connect){.client_id = probe->client_id,
                                              .username = probe->mqtt.username,
                                              .password = probe->mqtt.password,
                                              .keepalive_s = (uint16_t)probe->mqtt.keepalive_s,
                                              .is_v5 = probe->is_v5,
                                              .is_clean = !is_testing,
                                              .session_expiry_s = expiry_s,
                                              .receive_max = is_testing ? SCRATCH_RECEIVE_MAX : 1});
    probe->awaits_connack = true;
    net_stream_flush(probe->link);
}
/* An MQTT 3.1.1 broker may close the socket in response to an MQTT 5 CONNECT. Retry with 3.1.1 in that case.
 * Some brokers also close the socket instead of refusing a filter. A second attempt tells that from a shutdown. */
static void on_end(void *self, const char *reason)
{
    struct mqtt_probe *probe = self;
    if (probe->on_result == NULL || uv_is_active((uv_handle_t *)&probe->retry_timer)) return;
    if (probe->phase == PROBE_TESTING) {
        capabilities_on_close(&probe->capabilities, reason);
        end_test(probe, probe->capabilities.problem);
    } else if (probe->phase == PROBE_PAIRING) {
        probe->was_closed = true;
        if (probe->other == NULL) end_pairing(probe);
    } else if (probe->phase == PROBE_REACHING && probe->awaits_connack && probe->is_v5) {
        probe->is_v5 = false;
        probe_connect(probe);
    } else if (probe->is_subscribing && !probe->was_dropped) {
        probe->was_dropped = true;
        probe_connect(probe);
    } else if (probe->is_subscribing) {
        const char *refusal = "the broker closes the connection when a new filter is subscribed";
        if (probe->items_count == 1) probe->items[0].refusal = refusal;
        probe_reject(probe, refusal);
    } else if (probe->phase == PROBE_REACHING && net_stream_error(probe->link) == ERR_AUTH) {
        probe_reject(probe, reason);
    } else {
        probe_finish(probe, probe->phase == PROBE_CLEANING ? NULL : reason);
    }
}
static void probe_on_suback(struct mqtt_probe *probe, struct bytes body)
{
    struct mqtt_suback suback;
    if (mqtt_suback_read(body, probe->is_v5, &suback) != 0 || suback.codes.length != 1) {
        probe_finish(probe, "protocol error");
        return;
    }
    if (suback.id > probe->items_count) return;
    probe->has_suback[suback.id - 1] = true;
    const char *refusal = suback.codes.data[0] < 0x80 ? NULL : mqtt_reason_text(suback.codes.data[0]);
    bool is_temporary = mqtt_reason_class(suback.codes.data[0]) == MQTT_TEMPORARY;
    probe->items[suback.id - 1].refusal = is_temporary ? NULL : refusal;
    if (!is_temporary && memchr(probe->has_suback, false, probe->items_count) != NULL) return;
    probe_disconnect(probe);
    probe_finish(probe, is_temporary ? refusal : NULL);
}
/* Each filter has its own packet, because some brokers limit the filters in one. */
static void probe_subscribe(struct mqtt_probe *probe)
{
    for (uint32_t i = 0; i < probe->items_count; i++) {
        struct mqtt_filter filter = {.filter = probe->items[i].filter, .has_read_retained = true};
        mqtt_subscribe_write(net_stream_out(probe->link),
                             &(struct mqtt_subscribe){.id = (uint16_t)(i + 1), .filters = &filter, .count = 1},
                             probe->is_v5);
    }
    net_stream_flush(probe->link);
    probe->awaits_connack = false;
    probe->is_subscribing = true;
}
/* A refusal also proves that the broker is reachable, unless the broker is busy or shutting down. */
static void probe_on_connack(struct mqtt_probe *probe, struct bytes body)
{
    struct mqtt_connack connack;
    if (mqtt_connack_read(body, probe->is_v5, &connack) != 0) {
        probe_finish(probe, "protocol error");
        return;
    }
    if (connack.code == 0 && probe->items_count > 0) {
        probe_subscribe(probe);
        return;
    }
    if (connack.code == 0 && probe->scratch_topic == NULL) probe_disconnect(probe);
    bool is_ok = connack.code == 0 || (!probe->must_authenticate && mqtt_connack_end(connack.code) != CONNECTION_BUSY);
    if (connack.code == 0 && probe->scratch_topic != NULL)
        start_test(probe);
    else if (!is_ok && mqtt_is_version_refusal(connack.code) && probe->is_v5)
        on_end(probe, mqtt_connack_text(connack.code));
    else if (!is_ok && mqtt_connack_end(connack.code) == CONNECTION_REFUSED)
        probe_reject(probe, mqtt_connack_text(connack.code));
    else
        probe_finish(probe, is_ok ? NULL : mqtt_connack_text(connack.code));
}
/* Unless its reason is temporary, a DISCONNECT after a SUBSCRIBE is left to on_end, which may blame the filter. */
static void probe_on_disconnect(struct mqtt_probe *probe, struct bytes body)
{
    uint8_t code;
    if (mqtt_disconnect_read(body, &code) != 0)
        probe_finish(probe, "protocol error");
    else if (!probe->is_subscribing || mqtt_reason_class(code) == MQTT_TEMPORARY)
        probe_finish(probe, mqtt_reason_text(code));
}
static void on_retry(uv_timer_t *timer)
{
    probe_connect(container_of(timer, struct mqtt_probe, retry_timer));
}
/* Returns true if the CONNACK is a temporary refusal, and another connection will follow. */
static bool retry_if_busy(struct mqtt_probe *probe, struct bytes body)
{
    struct mqtt_connack connack;
    bool needs_login = probe->must_authenticate || probe->items_count > 0 || probe->scratch_topic != NULL;
    if (!needs_login || mqtt_connack_read(body, probe->is_v5, &connack) != 0) return false;
    if (connack.code == 0) probe->busy_retries = 0;
    if (mqtt_connack_end(connack.code) != CONNECTION_BUSY || probe->busy_retries == BUSY_RETRIES_MAX) return false;
    probe->awaits_connack = false;
    (void)uv_timer_start(&probe->retry_timer, on_retry, BUSY_RETRY_MS << probe->busy_retries++, 0);
    return true;
}
static void probe_on_packet(struct mqtt_probe *probe, const struct mqtt_frame *frame, struct bytes body)
{
    if (uv_is_active((uv_handle_t *)&probe->retry_timer)) return;
    if (mqtt_frame_type(frame) == MQTT_CONNACK && retry_if_busy(probe, body)) return;
    if (probe->phase == PROBE_TESTING) {
        uint32_t progress = probe->capabilities.progress;
        enum capabilities_action action =
            capabilities_on_packet(&probe->capabilities, frame, body, net_stream_out(probe->link));
        continue_test(probe, action, probe->capabilities.progress != progress);
    } else if (probe->phase == PROBE_PAIRING) {
        if (mqtt_frame_type(frame) == MQTT_PINGRESP && probe->other == NULL) end_pairing(probe);
    } else if (probe->phase == PROBE_CLEANING) {
        probe_disconnect(probe); /* The broker then closes the socket. */
    } else if (mqtt_frame_type(frame) == MQTT_CONNACK) {
        probe_on_connack(probe, body);
    } else if (mqtt_frame_type(frame) == MQTT_SUBACK) {
        probe_on_suback(probe, body);
    } else if (mqtt_frame_type(frame) == MQTT_DISCONNECT) {
        probe_on_disconnect(probe, body);
    }
}
/* Returns false if the first packet is incomplete or invalid. */
static bool read_packet(struct mqtt_probe *probe)
{
    struct mqtt_frame frame;
    OWNED(bytes_buffer) body = {0};
    struct bytes all = bytes_buffer_view(&probe->rx);
    int rc = mqtt_frame_read(all, &frame);
    if (rc == ERR_BUSY) return false;
    bool is_testing = probe->phase == PROBE_PAIRING || probe->phase == PROBE_TESTING;
    if (is_testing && (rc != 0 || frame.body_bytes > LIMIT_PAYLOAD_BYTES_MAX)) {
        end_test(probe, "protocol error");
        return false;
    }
    bool is_expected =
        rc == 0 && (mqtt_frame_type(&frame) == MQTT_CONNACK || mqtt_frame_type(&frame) == MQTT_DISCONNECT);
    if (rc != 0 || (!is_testing && !is_expected && !probe->is_subscribing)) {
        probe_finish(probe, "protocol error");
        return false;
    }
    if (all.length < frame.head_bytes + frame.body_bytes) return false;
    bytes_buffer_append(&body, all.data + frame.head_bytes, frame.body_bytes);
    bytes_buffer_consume(&probe->rx, frame.head_bytes + frame.body_bytes);
    probe_on_packet(probe, &frame, bytes_buffer_view(&body));
    return true;
}
static void on_bytes(void *self, struct bytes bytes)
{
    struct mqtt_probe *probe = self;
    if (probe->on_result != NULL) bytes_buffer_append(&probe->rx, bytes.data, bytes.length);
    while (probe->on_result != NULL && read_packet(probe)) continue;
}
static void probe_connect(struct mqtt_probe *probe)
{
    static const struct net_stream_events events = {.on_open = on_open, .on_bytes = on_bytes, .on_end = on_end};
    (void)uv_timer_stop(&probe->retry_timer);
    net_stream_drop(probe->link);
    probe->awaits_connack = probe->is_subscribing = false;
    memset(probe->has_suback, false, probe->items_count);
    probe->rx.length = 0;
    struct net_stream_target target = mqtt_link_target(&probe->mqtt, probe->tls);
    probe->link = net_stream_open(probe->timer.loop, &target, &events, probe);
}

/* ---- A broker that is silent ---- */
static bool is_v5_unanswered(const struct mqtt_probe *probe)
{
    return probe->on_result != NULL && probe->phase == PROBE_REACHING && probe->is_v5 && probe->awaits_connack;
}
static void on_compared(void *self, const char *error)
{
    struct mqtt_probe *probe = self;
    drop_other(probe);
    if (error != NULL || !is_v5_unanswered(probe)) return;
    probe->is_v5 = ++probe->comparisons < COMPARISONS;
    if (probe->connection != NULL) probe->connection->is_negotiating = true;
    if (probe->connection != NULL && !probe->is_v5)
        probe->on_ignored(probe->connection);
    else
        probe_connect(probe);
}
static void on_tick(uv_timer_t *timer)
{
    struct mqtt_probe *probe = container_of(timer, struct mqtt_probe, timer);
    uint32_t tick_ms = (uint32_t)uv_timer_get_repeat(timer);
    OWNED(text_builder) why = {0};
    /* A slow lookup extends a short timeout. If the broker counted as unreachable, that would explain a disconnect, and
     * an isolated worker would reclaim a session that its successor has taken over. */
    uint64_t end_ms = uv_now(timer->loop) + (uint64_t)(probe->ticks_max - probe->ticks) * tick_ms;
    if (net_stream_is_resolving(probe->link) && end_ms < probe->started_ms + LIMIT_CONNECT_TIMEOUT_MS) return;
    if (++probe->ticks == 0 && mqtt_tls_open(&probe->tls, &probe->mqtt, probe->params, &why) != 0)
        probe_reject(probe, text_builder_cstr(&why));
    else if (probe->ticks == 0)
        probe_connect(probe);
    else if (probe->ticks == probe->ticks_max)
        probe_finish(probe, net_stream_timeout_reason(probe->link, "no response"));
    else if ((probe->ticks == 2 || probe->ticks == probe->ticks_max * 4 / 5) && is_v5_unanswered(probe) &&
             probe->other == NULL)
        start_other(probe, false, tick_ms * (uint32_t)probe->ticks_max / TICKS, on_compared);
}

/* ---- Lifecycle ---- */
static void on_timer_closed(uv_handle_t *handle)
{
    struct mqtt_probe *probe = container_of((uv_timer_t *)(void *)handle, struct mqtt_probe, timer);
    bytes_buffer_free(&probe->rx);
    text_builder_free(&probe->report);
    mqtt_options_free(&probe->mqtt);
    tls_context_close(probe->tls);
    free(probe->client_id);
    free(probe->scratch_topic);
    free(probe->has_suback);
    free(probe);
}

static void on_retry_timer_closed(uv_handle_t *handle)
{
    struct mqtt_probe *probe = container_of((uv_timer_t *)(void *)handle, struct mqtt_probe, retry_timer);
    uv_close((uv_handle_t *)&probe->timer, on_timer_closed);
}

static void drop(struct probe *base)
{
    struct mqtt_probe *probe = container_of(base, struct mqtt_probe, base);
    probe->on_result = NULL;
    if (probe->connection != NULL) probe->connection->is_negotiating = false;
    drop_other(probe);
    net_stream_drop(probe->link);
    probe->link = NULL;
    (void)uv_timer_stop(&probe->timer);
    uv_close((uv_handle_t *)&probe->retry_timer, on_retry_timer_closed);
}

static struct mqtt_probe *probe_create(const struct probe_request *request)
{
    OWNED(text_builder) why = {0};
    struct mqtt_options options;
    if (mqtt_options_read(&options, request->params, &why) != 0) return NULL;
    struct mqtt_probe *probe = mem_zalloc(sizeof *probe);
    *probe = (struct mqtt_probe){.base.drop = drop,
                                 .mqtt = options,
                                 .params = request->params,
                                 .is_v5 = options.is_v5,
                                 .must_authenticate = request->must_authenticate,
                                 .items = request->items,
                                 .items_count = request->items_count < UINT16_MAX ? request->items_count : UINT16_MAX,
                                 .ticks = -1,
                                 .ticks_max = TICKS,
                                 .started_ms = uv_now(request->loop),
                                 .on_result = request->on_result,
                                 .self = request->self};
    probe->has_suback = mem_zalloc_array(probe->items_count + 1, sizeof *probe->has_suback);
    mem_replace(&probe->scratch_topic, request->scratch_topic);
    struct text_builder id = {0};
    text_append_format(&id, "%s-probe", request->session_id);
    probe->client_id = text_builder_take(&id);
    (void)uv_timer_init(request->loop, &probe->timer);
    (void)uv_timer_init(request->loop, &probe->retry_timer);
    return probe;
}

static void probe_start(struct mqtt_probe *probe, uint32_t timeout_ms)
{
    (void)uv_timer_start(&probe->timer, on_tick, 0, (timeout_ms + TICKS - 1) / TICKS);
}

static struct probe *probe_open(const struct probe_request *request)
{
    struct mqtt_probe *probe = probe_create(request);
    if (probe == NULL) return NULL;
    probe_start(probe, request->timeout_ms == 0 ? probe->mqtt.response_timeout_ms : request->timeout_ms);
    return &probe->base;
}

static void ignore_result(void *self UNUSED, const char *error UNUSED)
{
}

/* The probe starts one tick late, and still ends before the connection's own timeout. */
struct probe *mqtt_probe_version(struct connection *connection, void (*on_ignored)(struct connection *connection))
{
    const struct connection_options *options = &connection->options;
    if ((connection->probed_traits & (BROKER_VERIFIED | BROKER_IGNORES_MQTT_5)) == BROKER_VERIFIED) return NULL;
    struct mqtt_probe *probe = probe_create(&(struct probe_request){.loop = &options->thread->loop,
                                                                    .params = options->params,
                                                                    .session_id = options->session_id,
                                                                    .on_result = ignore_result});
    if (probe == NULL) return NULL;
    uint32_t timeout_ms = probe->mqtt.response_timeout_ms;
    uint32_t tick_ms = (timeout_ms < VERSION_TIMEOUT_MS ? timeout_ms : VERSION_TIMEOUT_MS) / (VERSION_TICKS + 1);
    probe->ticks_max = VERSION_TICKS;
    probe->connection = connection;
    probe->on_ignored = on_ignored;
    (void)uv_timer_start(&probe->timer, on_tick, tick_ms, tick_ms);
    return &probe->base;
}

static bool address(const struct connector_params *params, struct text_builder *out)
{
    OWNED(text_builder) why = {0};
    OWNED(mqtt_options) options = {0};
    if (mqtt_options_read(&options, params, &why) != 0) return false;
    text_append_cstr(out, options.address);
    return true;
}

const struct probe_ops mqtt_probe_ops = {.address = address, .open = probe_open};
