/* A probe tests whether a connector's peer is reachable, without taking over the pipeline's session. It may be used
 * only on the thread of its loop. */
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/text.h"
#include "worker/connectors/api/targets.h"

struct connection_class;
struct connector_params;

struct probe_item { /* A filter, a table or a query. The peer can refuse it without failing the probe. */
    const char *filter; /* NULL for a database. */
    struct targets targets;
    /* Why the peer refuses the item, or NULL. Set by the probe, and valid in on_result. It is static for MQTT. */
    const char *refusal;
};

struct probe { /* The first member of each implementation's struct. */
    void (*drop)(struct probe *probe);
    /* The failure is not an outage. The peer rejects the login, or a certificate, file or library is unusable. Valid in
     * on_result. */
    bool is_rejected;
    const char *capabilities; /* A JSON object if probe_request.scratch_topic was used, or NULL. Valid in on_result. */
};

struct probe_request {
    const struct connection_class *class;
    uv_loop_t *loop;
    struct probe_item *items; /* Tried after the login. Borrowed until probe_drop. */
    uint32_t items_count;
    /* An MQTT probe also tests the broker's capabilities with messages on this topic, for up to 8.5 s in total.
     * Borrowed for the call, and may be NULL. */
    const char *scratch_topic;
    const struct connector_params *params; /* Borrowed until probe_drop. */
    const struct targets *targets; /* The probe verifies these. Borrowed for the call, and may be NULL. */
    const char *stored_name; /* See connection_options.stored_name. Borrowed for the call. */
    const char *session_id;
    uint32_t timeout_ms; /* 0 selects the connector's own response timeout. */
    bool must_authenticate; /* A peer that rejects the credentials counts as a failure, although it is reachable. */
    /* Receives the failure reason, or NULL if the peer is reachable. Called once, never inside probe_ops.open. The
     * owner must then call probe_drop. */
    void (*on_result)(void *self, const char *error);
    void *self;
};

struct probe_ops {
    /* Appends a string that identifies the peer. Returns false if the parameters are invalid. */
    bool (*address)(const struct connector_params *params, struct text_builder *out);
    struct probe *(*open)(const struct probe_request *request); /* Returns NULL if the parameters are invalid. */
};

/* Cancels and frees the probe. Accepts NULL. */
static inline void probe_drop(struct probe *probe)
{
    if (probe != NULL) probe->drop(probe);
}
