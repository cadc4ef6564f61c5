/* MQTT connector parameters and reason codes, shared by both MQTT clients. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "worker/connectors/api/connector.h"
#include "common/net/stream.h"

/* No session has this filter, so an UNSUBSCRIBE of it only causes a response. Users allow it in their access rules. */
#define MQTT_UNUSED_FILTER "perun/unused"
#define MQTT_FILTERS_PER_REQUEST 8u /* The limit of AWS IoT Core for one SUBSCRIBE or UNSUBSCRIBE. */
static inline size_t mqtt_request_size(size_t filters_left)
{
    return filters_left < MQTT_FILTERS_PER_REQUEST ? filters_left : MQTT_FILTERS_PER_REQUEST;
}

/* The connector's `client` parameter selects one of these classes. */
extern const struct connection_class mqtt_native_class;
extern const struct connection_class mqtt_paho_class;

struct mqtt_options { /* Strings are borrowed from the connector parameters unless marked as owned. */
    char *host; /* Owned. */
    char *address; /* For example "host:port" or "tls host:port". Owned. */
    char *websocket_path; /* For example "/mqtt", or NULL if WebSocket is not used. Owned. */
    char *url_username, *url_password; /* Credentials from the `url` parameter. Owned. */
    uint16_t port;
    const char *username; /* May be NULL. */
    const char *password;
    const char *ca_file; /* NULL selects the system trust store. */
    const char *cert_file;
    const char *key_file;
    const char *alpn; /* May be NULL. */
    bool is_tls;
    bool is_clean;
    bool is_v5;
    uint32_t keepalive_s;
    uint32_t silence_ms; /* Timeout for TCP acknowledgements. 0 uses the kernel default. */
    uint32_t response_timeout_ms; /* Timeout for the broker's response to an MQTT request. */
    uint32_t session_expiry_s; /* How long the broker keeps a disconnected session. MQTT 5 only. */
    uint32_t session_expiry_min_s; /* The stated session_expiry, or one hour. A broker that grants less is reported. */
    uint32_t window; /* Maximum number of unacknowledged outputs. */
    uint32_t inflight; /* Maximum number of unacknowledged inputs. */
};
/* Parses the parameters. Returns ERR_INVALID with a message in *why. On success, free *out with mqtt_options_free. */
MUST_CHECK int mqtt_options_read(struct mqtt_options *out, const struct connector_params *params,
                                 struct text_builder *why);
/* Like mqtt_options_read, but with the defaults that depend on the connection's subscriptions. */
MUST_CHECK int mqtt_options_read_for(struct mqtt_options *out, const struct connection_options *connection,
                                     struct text_builder *why);
void mqtt_options_free(struct mqtt_options *options);
/* Creates the TLS context, or leaves *out unchanged without TLS. Returns ERR_INVALID if a file is unusable. */
MUST_CHECK int mqtt_tls_open(struct tls_context **out, const struct mqtt_options *options,
                             const struct connector_params *params, struct text_builder *why);
/* Returns the address of the broker. The result borrows both arguments. `tls` is NULL without TLS. */
struct net_stream_target mqtt_link_target(const struct mqtt_options *options, struct tls_context *tls);
/* Appends an error prefix such as "broker c1:1883: ". */
void mqtt_append_broker(struct text_builder *out, const struct mqtt_options *options);

enum mqtt_reason_class {
    MQTT_SUCCESS,
    MQTT_TEMPORARY, /* The same request can succeed later. */
    MQTT_PERMANENT, /* The request or the broker's configuration must change. */
    MQTT_EITHER, /* The code does not show which. This includes unknown codes. */
};
enum mqtt_reason_class mqtt_reason_class(int code);
const char *mqtt_reason_text(int code); /* Returns the static name of an MQTT 5 reason code. */
const char *mqtt_connack_text(int code); /* Also accepts the CONNACK codes of MQTT 3.1.1, which are 1 to 5. */
enum connection_end mqtt_connack_end(int code); /* Classifies a CONNACK failure as temporary or permanent. */
bool mqtt_is_overload(int code); /* True if the reason is a rate limit, a quota or a busy broker. */
bool mqtt_is_version_refusal(int code);
/* True if a reason in PUBACK, PUBREC or DISCONNECT means that the broker will never accept a publication. */
bool mqtt_is_permanent_refusal(int code);
