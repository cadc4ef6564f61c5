/* Checks whether a broker is reachable. A TCP handshake is not sufficient, because a proxy, a port forward or a hung
 * process also accepts connections. The probe sends CONNECT with a clean start and a separate client id, so the
 * pipeline's session is not taken over. It does not show whether the broker would authorize the pipeline's own client
 * id.
 *
 * A probe may be used only on the thread of its loop. */
#pragma once

#include <stdint.h>
#include <uv.h>

#include "worker/connectors/mqtt/options.h"

struct mqtt_probe;
struct mqtt_probe_target {
    /* The probe takes ownership. Borrowed strings must stay valid until mqtt_probe_drop. */
    struct mqtt_options broker;
    bool is_http; /* The target is an HTTP server. Only test that it accepts connections. */
    const char *client_id; /* The pipeline's client id, to which the probe appends "-probe". */
    uint32_t timeout_ms;
};
/* Receives the failure reason, or NULL if the broker is reachable. Called once, never inside mqtt_probe_open. The owner
 * must then call mqtt_probe_drop. */
typedef void (*mqtt_probe_fn)(void *self, const char *error);
struct mqtt_probe *mqtt_probe_open(uv_loop_t *loop, const struct mqtt_probe_target *target, mqtt_probe_fn on_result,
                                   void *self);
void mqtt_probe_drop(struct mqtt_probe *probe); /* Cancels and frees the probe. Accepts NULL. */
