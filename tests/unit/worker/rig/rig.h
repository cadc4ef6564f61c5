/* A host on a loop of the test's own, with the reports it made. */
#pragma once

#include <uv.h>

#include "common/base/metrics.h"
#include "tests/unit/worker/rig/broker.h"
#include "worker/host/host.h"

/* What every MQTT client must do: the test runs with each of them. */
#define TEST_EACH_CLIENT(name) \
    static void each_##name(void); \
    TEST(name##_by_paho) { rig_client = "paho"; each_##name(); } \
    TEST(name##_by_native) { rig_client = "native"; each_##name(); } \
    static void each_##name(void)
extern const char *rig_client;           /* of rig_start */

struct rig {
    uv_loop_t loop;
    struct host *host;                   /* NULL after rig_close */
    struct metrics *metrics;
    bool is_closed;
    bool is_in_turn;                     /* the loop runs: only then may reports come */
    bool confirms;                       /* answers needs_confirm as a coordinator would */
    uint32_t reports;
    uint32_t asked;                      /* reports with needs_confirm */
    enum run_state state;               /* of the last report */
    uint64_t epoch;
    bool is_former_running;              /* as said in it */
    char error[512];
    char state_lost[128];                /* of the last report that had it */
    uint64_t sessions_lost;              /* of the last report */
    /* of the last injection */
    bool is_injected;
    uint64_t accepted, failed;
    struct text_builder outputs;         /* "type fields\n" for each */
};
void rig_open(struct rig *rig, enum host_link link);
void rig_open_local(struct rig *rig);
void rig_close(struct rig *rig);
/* Runs the loop until is_done, or patience is over: says what was seen, and false. */
bool rig_until(struct rig *rig, bool (*is_done)(struct rig *rig, void *arg), void *arg);
void rig_turn(struct rig *rig, uv_run_mode mode);
bool rig_until_state(struct rig *rig, enum run_state state);
/* Runs the loop for a while; only to show that something does not happen. */
void rig_run_ms(struct rig *rig, uint64_t ms);

struct rig_start {
    const char *id;                      /* NULL: "p1" */
    uint64_t epoch;
    const char *source;
    const struct broker *broker;         /* its connector is named mq */
    const char *username, *password;     /* NULL: none */
    const struct broker *sink;           /* the connector named sink; NULL: none */
    const char *ca_file;                 /* NULL: no TLS */
    const char *sink_ca_file;            /* the same of `sink` */
    const char *window, *inflight;       /* NULL: the defaults */
    const char *version;                 /* NULL: the default */
    const char *answer_ms, *keepalive;   /* NULL: the defaults */
    bool is_held, must_reach;
    const char *dead_letter_topic;       /* on mq; NULL: none */
    uint32_t replica, replicas;
    const char *partition_key;           /* NULL: none */
    struct run_cut cut;
    const char *former;                  /* source that ran before; NULL: none, or the host knows */
    const struct broker *former_broker;  /* of mq then; NULL: the same */
};
int rig_start(struct rig *rig, const struct rig_start *start);
bool rig_inject(struct rig *rig, const char *id, const char *type, const char *fields);
/* "name value" of a series in /metrics, or -1. */
double rig_metric(struct rig *rig, const char *series);
/* The counts of pipeline p1 once nothing is in flight and `processed` inputs are done, or whatever they are when patience is over. */
struct host_counts rig_counts(struct rig *rig, uint64_t processed);
uint64_t counts_sum(const struct host_counts *counts);       /* of all fates and what is in flight: must equal events_in */
