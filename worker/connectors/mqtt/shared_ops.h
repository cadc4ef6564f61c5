/* The operations that do not depend on a connection, which both MQTT clients use. */
#pragma once

#include "worker/connectors/api/connector.h"
#include "worker/connectors/mqtt/codec.h"

extern const struct session_ops mqtt_session_ops;
extern const struct progress_ops mqtt_progress_ops;
extern const struct probe_ops mqtt_probe_ops;
extern const struct connection_metrics mqtt_metrics;
struct loader *mqtt_load(const struct load_request *request,
                         struct text_builder *why); /* Implements source_ops.load. */
bool mqtt_progress_has_recent(const struct progress *progress,
                              const struct mqtt_publish *publish); /* See dedup_window.h. */
/* Call when `connection` sends an MQTT 5 CONNECT, and drop the result when the attempt ends. Unless that happens soon,
 * the probe compares both versions under other client ids. It calls `on_ignored` only if the broker ignores MQTT 5.
 * Returns NULL if an earlier probe has shown that the broker responds. */
struct probe *mqtt_probe_version(struct connection *connection, void (*on_ignored)(struct connection *connection));

#define MQTT_PROBE_PREFIX "{\"event_type\":\"PerunProbe\","
static inline bool mqtt_is_probe_message(struct bytes payload)
{
    return payload.length >= sizeof MQTT_PROBE_PREFIX &&
           memcmp(payload.data, MQTT_PROBE_PREFIX, sizeof MQTT_PROBE_PREFIX - 1) == 0;
}

#define MQTT_DROPS_TOPIC "$SYS/broker/publish/messages/dropped"
#define MQTT_DROPPED_FIX \
    "publish and subscribe with QoS 1 and use the native client, so that the broker queues the inputs"
#define MQTT_DOWNGRADED_FIX "enable the feature at the broker, or lower qos or disable retain in .to"
