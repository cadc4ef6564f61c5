/* The names of the metrics that the host exports for MQTT connectors. */
#include "worker/connectors/mqtt/shared_ops.h"

const struct connection_metrics mqtt_metrics = {
    .connected = {"perun_pipeline_mqtt_connected", "1 while connected and subscribed"},
    .inflight = {"perun_pipeline_mqtt_inflight_messages", "Outputs sent and not acknowledged"},
    .reconnects = {"perun_pipeline_mqtt_reconnects_total", "Successful reconnects to the broker"},
    .takeovers = {"perun_pipeline_mqtt_session_takeovers_total", "Broker sessions taken over by another client"},
    .sessions_lost = {"perun_pipeline_mqtt_sessions_lost_total",
                      "Sessions that were missing at the broker when the pipeline reconnected"},
    .window_exceeded = {"perun_pipeline_mqtt_window_exceeded_total",
                        "Inputs that the broker sent in excess of the client's Receive Maximum"},
};
