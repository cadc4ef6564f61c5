/* Parses MQTT connector parameters and describes MQTT reason codes. */
#include "worker/connectors/mqtt/options.h"

#include "common/base/mem.h"
#include "common/base/url.h"
#include "worker/connectors/api/credential_files.h"

/* A broker drops messages when its queue is full, and messages in flight do not count towards that queue. Half of the
 * packet ids remain for queued messages. */
#define INFLIGHT_DEFAULT 32768u
#define SESSION_EXPIRY_MIN_S 3600u /* See mqtt_options.session_expiry_min_s. */
#define WINDOW_DEFAULT 64u /* Larger windows are slower, because Paho searches its lists for each message. */

/* Parses scheme://[user[:password]@]host[:port][/path], where the scheme is mqtt, mqtts, ws or wss. */
static int read_url(struct mqtt_options *o, const char *source, uint16_t *port, struct text_builder *why)
{
    struct url url;
    const char *problem = "";
    int rc = url_parse_with_user(&url, source, URL_MQTT | URL_WEBSOCKET, &problem);
    bool is_websocket = rc == 0 && url.kind == URL_WEBSOCKET,
         has_path = rc == 0 && url.target[0] != '\0' && strcmp(url.target, "/") != 0;
    if (rc == 0 && has_path && !is_websocket) {
        problem = "must not have a path; use the topic parameter to set the topic";
        rc = ERR_INVALID;
    }
    if (rc != 0) {
        text_append_format(why, "parameter url %s", problem);
        return rc;
    }
    o->is_tls = url.is_tls;
    o->host = mem_strdup(url.host);
    if (url.has_port) *port = url.port;
    if (is_websocket) {
        struct text_builder path = {0};
        text_append_format(&path, "%s%s", url.target[0] == '/' ? "" : "/mqtt", url.target);
        o->websocket_path = text_builder_take(&path);
    }
    if (url.has_user) o->url_username = mem_strdup(url.username);
    if (url.has_user && url.password[0] != '\0') o->url_password = mem_strdup(url.password);
    return 0;
}
/* Reads the broker address from `url`, or else from `host`. The host is a name or an IP address, optionally in
 * brackets. */
static int read_address(struct mqtt_options *o, const struct connector_params *params, uint16_t *port,
                        struct text_builder *why)
{
    struct text host = text_of(connector_param(params, "host", NULL));
    const char *url = connector_param(params, "url", NULL);
    if (url != NULL) return read_url(o, url, port, why);
    if (text_starts_with(host, "[") && text_ends_with(host, "]")) host = text_slice(host.data + 1, host.length - 2);
    if (host.length == 0 || host.length >= URL_HOST_BYTES || memchr(host.data, '/', host.length) != NULL) {
        text_append_cstr(why,
                         host.length == 0 ? "parameter host is missing" : "parameter host must be a name or address");
        return ERR_INVALID;
    }
    o->host = mem_strndup(host.data, host.length);
    return 0;
}
static int read_websocket(struct mqtt_options *o, const struct connector_params *params, struct text_builder *why)
{
    const char *path = connector_param(params, "websocket", NULL);
    if (path != NULL) mem_replace(&o->websocket_path, path);
    if (o->websocket_path == NULL || (o->websocket_path[0] == '/' && strpbrk(o->websocket_path, " \t\r\n") == NULL))
        return 0;
    text_append_cstr(why, "parameter websocket must be a path such as /mqtt");
    return ERR_INVALID;
}
static uint16_t default_port(const struct mqtt_options *o)
{
    if (o->websocket_path != NULL) return o->is_tls ? 443 : 80;
    return o->is_tls ? 8883 : 1883;
}
static int read_port(struct mqtt_options *o, const struct connector_params *params, uint16_t url_port,
                     struct text_builder *why)
{
    uint32_t port = url_port == 0 ? default_port(o) : url_port;
    int rc = connector_param_u32(params, "mqtt", "port", &port, why);
    if (rc == 0) o->port = (uint16_t)port;
    return rc;
}
static int read_version(struct mqtt_options *o, const struct connector_params *params, struct text_builder *why)
{
    const char *version = connector_param_or_default(params, "mqtt", "version");
    o->is_v5 = strcmp(version, "5") == 0 || strcmp(version, "5.0") == 0;
    if (o->is_v5 || strcmp(version, "3.1.1") == 0 || strcmp(version, "4") == 0) return 0;
    text_append_cstr(why, "parameter version must be 5 or 3.1.1");
    return ERR_INVALID;
}
int mqtt_options_read(struct mqtt_options *out, const struct connector_params *params, struct text_builder *why)
{
    struct mqtt_options o = {.ca_file = connector_param(params, "ca_file", connector_param(params, "ca", NULL)),
                             .cert_file = connector_param(params, "cert_file", NULL),
                             .key_file = connector_param(params, "key_file", NULL),
                             .alpn = connector_param(params, "alpn", NULL),
                             .window = WINDOW_DEFAULT,
                             .inflight = INFLIGHT_DEFAULT};
    uint16_t url_port = 0;
    int rc = read_address(&o, params, &url_port, why);
    bool implies_tls = o.is_tls || o.ca_file != NULL || o.cert_file != NULL || o.key_file != NULL || o.alpn != NULL;
    if (rc == 0) rc = connector_param_bool(params, "mqtt", "tls", &o.is_tls, why);
    o.is_tls |= implies_tls; /* An explicit `false` is reported as a conflict below. */
    if (rc == 0) rc = read_websocket(&o, params, why);
    if (rc == 0) rc = read_port(&o, params, url_port, why);
    if (rc == 0) rc = read_version(&o, params, why);
    if (rc == 0) rc = connector_param_bool(params, "mqtt", "clean", &o.is_clean, why);
    if (rc == 0) rc = connector_param_u32(params, "mqtt", "keepalive", &o.keepalive_s, why);
    if (rc == 0) rc = connector_param_u32(params, "mqtt", "silence_ms", &o.silence_ms, why);
    if (rc == 0) rc = connector_param_u32(params, "mqtt", "response_timeout_ms", &o.response_timeout_ms, why);
    if (rc == 0) rc = connector_param_u32(params, "mqtt", "session_expiry", &o.session_expiry_s, why);
    if (rc == 0) rc = connector_param_u32(params, "mqtt", "window", &o.window, why);
    if (rc == 0) rc = connector_param_u32(params, "mqtt", "inflight", &o.inflight, why);
    if (rc == 0) rc = connector_params_check_conflicts(params, "mqtt", why);
    if (rc != 0) {
        mqtt_options_free(&o);
        return rc;
    }
    struct text_builder address = {0};
    text_append_format(&address, "%s%s", o.websocket_path == NULL ? "" : "websocket ", o.is_tls ? "tls " : "");
    url_append_address(&address, o.host, o.port);
    o.address = text_builder_take(&address);
    o.username = connector_param(params, "username", o.url_username);
    o.password = connector_param(params, "password", o.url_password);
    bool has_expiry = connector_param(params, "session_expiry", NULL) != NULL;
    o.session_expiry_min_s = has_expiry ? o.session_expiry_s : SESSION_EXPIRY_MIN_S;
    *out = o;
    return 0;
}
/* A broker may keep assigning messages to the abandoned session of a shared subscription, so it must expire soon. */
int mqtt_options_read_for(struct mqtt_options *out, const struct connection_options *connection,
                          struct text_builder *why)
{
    int rc = mqtt_options_read(out, connection->params, why);
    if (rc == 0 && connection->has_shared_filter) out->session_expiry_s = out->session_expiry_min_s;
    return rc;
}
void mqtt_options_free(struct mqtt_options *options)
{
    free(options->host);
    free(options->address);
    free(options->websocket_path);
    free(options->url_username);
    free(options->url_password);
    options->host = options->address = options->websocket_path = options->url_username = options->url_password = NULL;
}
int mqtt_tls_open(struct tls_context **out, const struct mqtt_options *o, const struct connector_params *params,
                  struct text_builder *why)
{
    OWNED(credential_files) files = {0};
    if (!o->is_tls) return 0;
    int rc = tls_context_open(out, TLS_CLIENT,
                              &(struct tls_files){.ca = o->ca_file, .cert = o->cert_file, .key = o->key_file});
    if (rc == 0 && o->alpn != NULL) tls_context_set_alpn(*out, o->alpn);
    /* The copies are not used. Loading them gives an error that names the parameter of an unusable file. */
    if (rc != 0 && credential_files_load(&files, params, why) == 0)
        text_append_cstr(why, "cannot load ca_file, cert_file or key_file; see the worker log for details");
    return rc;
}
struct net_stream_target mqtt_link_target(const struct mqtt_options *options, struct tls_context *tls)
{
    return (struct net_stream_target){.host = options->host,
                                      .port = options->port,
                                      .tls = tls,
                                      .websocket_path = options->websocket_path,
                                      .websocket_protocol = "mqtt",
                                      .silence_ms = options->silence_ms,
                                      .has_prompt_acks = true};
}
void mqtt_append_broker(struct text_builder *out, const struct mqtt_options *options)
{
    text_append_cstr(out, "broker ");
    url_append_address(out, options->host, options->port);
    text_append_cstr(out, ": ");
}

/* ---- Reason codes (MQTT 3.1.1 section 3.2.2.3, MQTT 5 section 2.4) ---- */
static const struct reason {
    int code;
    enum mqtt_reason_class class;
    bool blames_outputs; /* The client's publications, or their rate, can be the cause. */
    const char *text;
} reasons[] = {
    {0x00, MQTT_SUCCESS, false, "normal disconnection"},
    {0x01, MQTT_SUCCESS, false, "granted QoS 1"},
    {0x02, MQTT_SUCCESS, false, "granted QoS 2"},
    {0x04, MQTT_SUCCESS, false, "disconnect with will message"},
    {0x10, MQTT_SUCCESS, false, "no matching subscribers"},
    {0x11, MQTT_SUCCESS, false, "no subscription existed"},
    {0x18, MQTT_SUCCESS, false, "continue authentication"},
    {0x19, MQTT_SUCCESS, false, "re-authenticate"},
    {0x80, MQTT_EITHER, false, "unspecified error"},
    {0x81, MQTT_PERMANENT, true, "malformed packet"},
    {0x82, MQTT_PERMANENT, true, "protocol error"},
    {0x83, MQTT_EITHER, false, "implementation-specific error"},
    {0x84, MQTT_PERMANENT, false, "protocol version not accepted"},
    {0x85, MQTT_PERMANENT, false, "client id rejected"},
    {0x86, MQTT_PERMANENT, false, "bad user name or password"},
    {0x87, MQTT_PERMANENT, true, "not authorized"},
    {0x88, MQTT_TEMPORARY, false, "broker unavailable"},
    {0x89, MQTT_TEMPORARY, true, "broker busy"},
    {0x8A, MQTT_PERMANENT, false, "banned"},
    {0x8B, MQTT_TEMPORARY, false, "broker is shutting down"},
    {0x8C, MQTT_PERMANENT, false, "bad authentication method"},
    {0x8D, MQTT_TEMPORARY, false, "keep-alive timeout"},
    {0x8E, MQTT_TEMPORARY, false, "session taken over by another client"},
    {0x8F, MQTT_PERMANENT, false, "topic filter not accepted"},
    {0x90, MQTT_PERMANENT, true, "topic not accepted"},
    {0x91, MQTT_TEMPORARY, false, "packet id in use"},
    {0x92, MQTT_TEMPORARY, false, "packet id not found"},
    {0x93, MQTT_TEMPORARY, true, "receive maximum exceeded"},
    {0x94, MQTT_PERMANENT, false, "topic alias not accepted"},
    {0x95, MQTT_PERMANENT, true, "packet too large"},
    {0x96, MQTT_TEMPORARY, true, "message rate too high"},
    {0x97, MQTT_TEMPORARY, true, "quota exceeded"},
    {0x98, MQTT_TEMPORARY, false, "disconnected by the broker's administrator"},
    {0x99, MQTT_PERMANENT, true, "payload format not accepted"},
    {0x9A, MQTT_PERMANENT, true, "retained messages not supported"},
    {0x9B, MQTT_PERMANENT, true, "QoS not supported"},
    {0x9C, MQTT_TEMPORARY, false, "use another broker"},
    {0x9D, MQTT_PERMANENT, false, "broker has moved"},
    {0x9E, MQTT_PERMANENT, false, "shared subscriptions not supported"},
    {0x9F, MQTT_TEMPORARY, true, "connection rate exceeded"},
    {0xA0, MQTT_TEMPORARY, false, "maximum connect time reached"},
    {0xA1, MQTT_PERMANENT, false, "subscription identifiers not supported"},
    {0xA2, MQTT_PERMANENT, false, "wildcard subscriptions not supported"},
};
static struct reason reason_of(int code)
{
    for (size_t i = 0; i < ARRAY_COUNT(reasons); i++)
        if (reasons[i].code == code) return reasons[i];
    return (struct reason){code, MQTT_EITHER, false, "refused for an unknown reason"};
}
const char *mqtt_reason_text(int code)
{
    return reason_of(code).text;
}
enum mqtt_reason_class mqtt_reason_class(int code)
{
    return reason_of(code).class;
}
static struct reason connack_reason(int code)
{
    static const uint8_t of_version_3[] = {0, 0x84, 0x85, 0x88, 0x86, 0x87};
    return reason_of((size_t)code < sizeof of_version_3 ? of_version_3[code] : code);
}
const char *mqtt_connack_text(int code)
{
    return connack_reason(code).text;
}
enum connection_end mqtt_connack_end(int code)
{
    enum mqtt_reason_class class = connack_reason(code).class;
    return class == MQTT_TEMPORARY || class == MQTT_EITHER ? CONNECTION_BUSY : CONNECTION_REFUSED;
}
bool mqtt_is_overload(int code)
{
    return reason_of(code).class == MQTT_TEMPORARY && reason_of(code).blames_outputs;
}
bool mqtt_is_permanent_refusal(int code)
{
    return reason_of(code).class == MQTT_PERMANENT && reason_of(code).blames_outputs;
}
bool mqtt_is_version_refusal(int code)
{
    return code == 1 || code == 0x84;
}
