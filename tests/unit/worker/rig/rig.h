/* Test fixture that runs a host on its own event loop and records the host's status reports. */
#pragma once

#include <uv.h>

#include "common/base/metrics.h"
#include "tests/unit/worker/rig/broker.h"
#include "worker/connectors/registry.h"
#include "worker/host/host.h"

#define TEST_VARIANT(name, label, client, is_websocket, is_enabled) \
    static void name##_by_##label(void) \
    { \
        rig_client = client; \
        broker_uses_websocket = is_websocket; \
        each_##name(); \
        rig_client = "native"; \
        broker_uses_websocket = false; \
    } \
    __attribute__((constructor)) static void register_##name##_by_##label(void) \
    { \
        if ((is_enabled) && connector_class_find(TEXT("mqtt"), client) != NULL) \
            test_register(#name "_by_" #label, __FILE__, name##_by_##label); \
    }
#define TEST_CLIENTS(name, has_paho, has_websocket) \
    static void each_##name(void); \
    TEST_VARIANT(name, native, "native", false, true) \
    TEST_VARIANT(name, paho, "paho", false, has_paho) \
    TEST_VARIANT(name, websocket, "native", true, has_websocket) \
    static void each_##name(void)
/* Defines a test that runs with the native client over TCP and over WebSocket, and with Paho. */
#define TEST_EACH_CLIENT_ALWAYS(name) TEST_CLIENTS(name, true, true)
/* Like TEST_EACH_CLIENT_ALWAYS, but the last two variants run only with PERUN_ALL_CLIENTS=1, because they are slow. */
#define TEST_EACH_CLIENT(name) \
    TEST_CLIENTS(name, test_setting("PERUN_ALL_CLIENTS", 0), test_setting("PERUN_ALL_CLIENTS", 0))
extern const char *rig_client; /* The MQTT client that rig_start() uses, either "paho" or "native". */

struct rig {
    uv_loop_t loop;
    struct host *host; /* NULL after rig_close(). */
    struct metrics *metrics;
    bool is_closed;
    bool is_loop_running; /* True while the loop runs. The host may send reports only during that time. */
    bool confirms; /* If true, the rig confirms ownership on request, as a coordinator would. */
    bool grants_claims; /* If true, the rig makes the host the primary of any state that it claims. */
    struct run_origin origin; /* The granted claim of pipeline p1. */
    uint32_t reports;
    uint32_t confirm_requests; /* Number of reports with needs_confirm set. */
    enum run_state state; /* Run state in the last report. */
    uint64_t epoch;
    char error[512];
    char *sessions; /* The session list of pipeline p1, as the coordinators would store it. */
    char state_lost[128]; /* The most recently reported reason for a state loss. */
    uint64_t sessions_lost; /* Number of lost broker sessions in the last report. */
    /* Result of the last injection. */
    bool is_injected;
    uint64_t accepted, failed;
    struct text_builder outputs; /* One line per output, containing the event type and fields. */
};
void rig_open(struct rig *rig, enum host_link link);
/* Opens a host whose coordinator confirms its ownership and grants its claims. */
void rig_open_owner(struct rig *rig);
void rig_close(struct rig *rig);
/* Runs the loop until is_done() returns true. After TEST_TIMEOUT_MS, prints the last report and returns false. */
bool rig_until(struct rig *rig, bool (*is_done)(struct rig *rig, void *arg), void *arg);
void rig_run_loop(struct rig *rig, uv_run_mode mode);
bool rig_until_state(struct rig *rig, enum run_state state);
/* Runs the loop until the reported error contains `text`. RUN_STARTING can be reported before a connection fails. */
bool rig_until_error(struct rig *rig, const char *text);
/* Runs the loop for `ms` milliseconds. Use this to check that something does not happen. */
void rig_run_ms(struct rig *rig, uint64_t ms);

/* Options for rig_start(). A NULL string omits the parameter or selects its default. */
struct rig_start {
    const char *id; /* Pipeline id. Defaults to "p1". */
    uint64_t epoch;
    const char *source;
    const struct broker *broker; /* Broker of the connector `mq`. */
    const char *username, *password;
    const struct broker *sink; /* Broker of the optional connector `sink`. */
    const char *ca_file; /* If set, `mq` uses TLS. */
    const char *sink_ca_file; /* If set, `sink` uses TLS. */
    const char *window, *inflight;
    const char *version; /* MQTT protocol version. */
    const char *response_timeout_ms, *keepalive;
    bool is_paused, must_reach;
    const char *dead_letter_topic; /* Dead letters are published through `mq`. */
    uint32_t replica, replicas;
    const char *partition_key;
    bool has_run;
    const char *cluster_id; /* If set, a new version waits until an assignment lists its session record. */
};
int rig_start(struct rig *rig, const struct rig_start *start);
bool rig_inject(struct rig *rig, const char *id, const char *type, const char *fields);
/* Returns the value of the metric series with the given name and labels, or -1 if it does not exist. */
double rig_metric(struct rig *rig, const char *series);
/* Waits until pipeline p1 has processed at least `processed` inputs and has none in flight, then returns its counters.
 * Returns the current counters on timeout. */
struct host_counts rig_counts(struct rig *rig, uint64_t processed);
/* Returns the sum of all outcome counters and the events in flight, which must equal events_in. */
uint64_t counts_sum(const struct host_counts *counts);
