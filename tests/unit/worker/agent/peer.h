/* Test doubles for the agent tests. `struct peer` is a fake coordinator on a loopback port that records messages and
 * sends scripted responses. `struct pipelines` is a fake pipeline host that completes every command immediately. */
#pragma once

#include "common/base/rng.h"
#include "common/net/http_server.h"
#include "common/net/loop.h"
#include "tests/unit/test.h"
#include "worker/agent/agent.h"

struct peer {
    struct net_loop *loop;
    struct http_server *server;
    struct http_handler handler;
    struct websocket_handler socket_handler;
    struct websocket *socket; /* The most recently accepted socket, or NULL after it closes. */
    struct text_builder received; /* One line per received message, such as "Report p 1 running" or "POST /path". */
    bool refuses_upgrade;
    char url[64];
    char key[64]; /* The x-api-key header of the last request. */
    char address[128]; /* The worker address in the last Identify message. */
    unsigned close_code; /* Close code of the last socket. */
    const char *desired; /* Assignments in JSON, sent after each Identify and in REST heartbeat responses. */
    bool is_waited_for;
    const char *expected;
    bool has_expected; /* True once `received` contains `expected`. */
};

struct peer *peer_new(struct net_loop *loop);
void peer_free(struct peer *peer);
void peer_send(struct peer *peer, const char *message);
/* Runs the loop until peer->received contains `expected`. Fails the test and returns false after TEST_TIMEOUT_MS. */
bool peer_wait(struct peer *peer, const char *expected);

struct pipelines {
    struct net_loop *loop;
    struct agent *agent;
    struct text_builder calls; /* One line per call from the agent, such as "run p 1". */
    char id[64];
    uint64_t epoch;
    enum run_state state;
    bool is_exited;
    int exit_code;
    bool is_closed;
};
struct agent_work pipelines_work(struct pipelines *pipelines);
void pipelines_on_closed(void *pipelines);
