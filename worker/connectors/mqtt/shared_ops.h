/* The operations that do not depend on a connection, which both MQTT clients use. */
#pragma once

#include "worker/connectors/api/connector.h"

extern const struct session_ops mqtt_session_ops;
extern const struct progress_ops mqtt_progress_ops;
extern const struct probe_ops mqtt_probe_ops;
extern const struct connection_metrics mqtt_metrics;
struct loader *mqtt_load(const struct load_request *request,
                         struct text_builder *why); /* Implements source_ops.load. */

#define MQTT_DROPS_TOPIC "$SYS/broker/publish/messages/dropped"
#define MQTT_DROPPED_FIX \
    "publish and subscribe with QoS 1 and use the native client, so that the broker queues the inputs"
#define MQTT_DOWNGRADED_FIX "enable the feature at the broker, or lower qos or disable retain in .to"
