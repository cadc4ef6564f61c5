/* Checks whether a broker is reachable. A TCP handshake is not sufficient, because a proxy, a port forward or a hung
 * process also accepts connections. The probe sends CONNECT with a clean start and a separate client id, so the
 * pipeline's session is not taken over. It does not show whether the broker would authorize the pipeline's own client
 * id. */
#include <stdio.h>
#include <stdlib.h>

#include "common/base/mem.h"
#include "common/net/stream.h"
#include "worker/connectors/mqtt/codec.h"
#include "worker/connectors/mqtt/options.h"
#include "worker/connectors/mqtt/shared_ops.h"

struct mqtt_probe {
    struct probe base;
    struct mqtt_options mqtt;
    struct tls_context *tls; /* NULL for plain TCP. */
    struct net_stream *link; /* May be NULL. */
    struct bytes_buffer rx;
    char client_id[320];
    bool is_v5; /* The current attempt uses MQTT 5. */
    bool has_sent_connect;
    bool must_authenticate;
    char *filter; /* See probe_request.filter. */
    const char *error; /* The setup error that prevented connecting, or NULL. */
    uv_timer_t timer;
    void (*on_result)(void *self, const char *error); /* NULL once called. */
    void *self;
};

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
static void on_timer(uv_timer_t *timer)
{
    struct mqtt_probe *probe = container_of(timer, struct mqtt_probe, timer);
    probe_finish(probe, probe->error != NULL ? probe->error : "no response");
}

/* ---- Handshake ---- */
static void on_open(void *self)
{
    struct mqtt_probe *probe = self;
    mqtt_connect_write(net_stream_out(probe->link),
                       &(struct mqtt_connect){.client_id = probe->client_id,
                                              .username = probe->mqtt.username,
                                              .password = probe->mqtt.password,
                                              .keepalive_s = (uint16_t)probe->mqtt.keepalive_s,
                                              .is_v5 = probe->is_v5,
                                              .is_clean = true,
                                              .receive_max = 1});
    probe->has_sent_connect = true;
    net_stream_flush(probe->link);
}
static void on_end(void *self, const char *reason);

static void probe_disconnect(const struct mqtt_probe *probe)
{
    mqtt_disconnect_write(net_stream_out(probe->link), probe->is_v5, true);
    net_stream_flush(probe->link);
}
static void probe_on_suback(struct mqtt_probe *probe, struct bytes body)
{
    struct mqtt_suback suback;
    if (mqtt_suback_read(body, probe->is_v5, &suback) != 0 || suback.codes.length != 1) {
        probe_finish(probe, "protocol error");
        return;
    }
    const char *refusal = suback.codes.data[0] < 0x80 ? NULL : mqtt_reason_text(suback.codes.data[0]);
    bool is_temporary = mqtt_is_overload(suback.codes.data[0]);
    probe->base.refusal = is_temporary ? NULL : refusal;
    probe_disconnect(probe);
    probe_finish(probe, is_temporary ? refusal : NULL);
}
/* A refusal also proves that the broker is reachable, unless the broker is busy or shutting down. */
static void probe_on_connack(struct mqtt_probe *probe, struct bytes body)
{
    struct mqtt_connack connack;
    if (mqtt_connack_read(body, probe->is_v5, &connack) != 0) {
        probe_finish(probe, "protocol error");
        return;
    }
    if (connack.code == 0 && probe->filter != NULL) {
        struct mqtt_filter filter = {.filter = probe->filter, .has_read_retained = true};
        mqtt_subscribe_write(net_stream_out(probe->link),
                             &(struct mqtt_subscribe){.id = 1, .filters = &filter, .count = 1}, probe->is_v5);
        net_stream_flush(probe->link);
        return;
    }
    if (connack.code == 0) probe_disconnect(probe);
    bool is_ok = connack.code == 0 || (!probe->must_authenticate && mqtt_connack_end(connack.code) != CONNECTION_BUSY);
    if (!is_ok && mqtt_is_version_refusal(connack.code))
        on_end(probe, mqtt_reason_text(connack.code));
    else
        probe_finish(probe, is_ok ? NULL : mqtt_reason_text(connack.code));
}
/* Returns false if the first packet is incomplete or ends the probe with an error. */
static bool read_packet(struct mqtt_probe *probe)
{
    struct mqtt_frame frame;
    OWNED(bytes_buffer) body = {0};
    struct bytes all = bytes_buffer_view(&probe->rx);
    int rc = mqtt_frame_read(all, &frame);
    if (rc == ERR_BUSY) return false;
    if (rc != 0 || (mqtt_frame_type(&frame) != MQTT_CONNACK && probe->filter == NULL)) {
        probe_finish(probe, "protocol error");
        return false;
    }
    if (all.length < frame.head_bytes + frame.body_bytes) return false;
    bytes_buffer_append(&body, all.data + frame.head_bytes, frame.body_bytes);
    bytes_buffer_consume(&probe->rx, frame.head_bytes + frame.body_bytes);
    if (mqtt_frame_type(&frame) == MQTT_CONNACK) probe_on_connack(probe, bytes_buffer_view(&body));
    if (mqtt_frame_type(&frame) == MQTT_SUBACK) probe_on_suback(probe, bytes_buffer_view(&body));
    return true;
}
static void on_bytes(void *self, struct bytes bytes)
{
    struct mqtt_probe *probe = self;
    if (probe->on_result != NULL) bytes_buffer_append(&probe->rx, bytes.data, bytes.length);
    while (probe->on_result != NULL && read_packet(probe)) continue;
}
static void on_drained(void *self)
{
    (void)self;
}
static void probe_connect(struct mqtt_probe *probe);

/* An MQTT 3.1.1 broker may close the socket in response to an MQTT 5 CONNECT. Retry with 3.1.1 in that case. */
static void on_end(void *self, const char *reason)
{
    struct mqtt_probe *probe = self;
    if (!probe->has_sent_connect || !probe->is_v5 || probe->on_result == NULL) {
        probe_finish(probe, reason);
        return;
    }
    net_stream_drop(probe->link);
    probe->is_v5 = false;
    probe_connect(probe);
}
static void probe_connect(struct mqtt_probe *probe)
{
    static const struct net_stream_events events = {
        .on_open = on_open, .on_bytes = on_bytes, .on_drained = on_drained, .on_end = on_end};
    probe->has_sent_connect = false;
    probe->rx.length = 0;
    struct net_stream_target target = mqtt_link_target(&probe->mqtt, probe->tls);
    probe->link = net_stream_open(probe->timer.loop, &target, &events, probe);
}

/* ---- Lifecycle ---- */
static void on_timer_closed(uv_handle_t *handle)
{
    struct mqtt_probe *probe = container_of((uv_timer_t *)(void *)handle, struct mqtt_probe, timer);
    bytes_buffer_free(&probe->rx);
    mqtt_options_free(&probe->mqtt);
    tls_context_close(probe->tls);
    free(probe->filter);
    free(probe);
}

static void drop(struct probe *base)
{
    struct mqtt_probe *probe = container_of(base, struct mqtt_probe, base);
    probe->on_result = NULL;
    net_stream_drop(probe->link);
    probe->link = NULL;
    uv_close((uv_handle_t *)&probe->timer, on_timer_closed);
}

static struct probe *probe_open(const struct probe_request *request)
{
    OWNED(text_builder) why = {0};
    struct mqtt_options options;
    if (mqtt_options_read(&options, request->params, &why) != 0) return NULL;
    struct mqtt_probe *probe = mem_zalloc(sizeof *probe);
    *probe = (struct mqtt_probe){.base.drop = drop,
                                 .mqtt = options,
                                 .is_v5 = options.is_v5,
                                 .must_authenticate = request->must_authenticate,
                                 .on_result = request->on_result,
                                 .self = request->self};
    const struct mqtt_options *o = &probe->mqtt;
    mem_replace(&probe->filter, request->filter);
    uint32_t timeout_ms = request->timeout_ms == 0 ? o->response_timeout_ms : request->timeout_ms;
    (void)snprintf(probe->client_id, sizeof probe->client_id, "%s-probe", request->session_id);
    (void)uv_timer_init(request->loop, &probe->timer);
    bool has_error = o->is_tls && tls_context_open(&probe->tls, TLS_CLIENT,
                                                   &(struct tls_files){o->ca_file, o->cert_file, o->key_file}) != 0;
    if (has_error)
        probe->error = "cannot load the TLS certificate or key files";
    else
        probe_connect(probe);
    (void)uv_timer_start(&probe->timer, on_timer, has_error ? 0 : timeout_ms, 0);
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
