/* Test fixture that runs an HTTP server and its clients on one event loop, over loopback sockets. The request path
 * selects the server's behaviour. */
#pragma once

#include "common/net/http_client.h"
#include "common/net/http_server.h"
#include "common/net/loop.h"
#include "common/net/websocket.h"
#include "tests/unit/test.h"

#define FIXTURE_TEXT_BYTES 256

struct fixture {
    struct net_loop *loop;
    struct http_server *server;
    struct http_handler handler;
    struct http_request *pending; /* The open request to /hold or /stream, which the test must complete. */
    int requests, disconnects, refused;
    char last_path[FIXTURE_TEXT_BYTES];
    char base[64]; /* Base URL, such as http://127.0.0.1:PORT. */
    struct websocket_handler socket_handler;
    struct websocket *socket; /* The most recently accepted WebSocket. */
    int messages, closes;
    unsigned close_code;
    bool has_pending, is_disconnected, has_message, is_closed;
    bool is_persistent; /* If true, fixture_start() uses persistent connections. */
    struct tls_keys server_keys, client_keys; /* fixture_start() uses the client keys, if there are any. */
    int peer_requests;
};

/* The result of a client request. */
struct reply {
    bool is_done, is_key_refused;
    int calls, error, chunks;
    const char *refusal;
    unsigned status;
    char echo[FIXTURE_TEXT_BYTES]; /* Value of the x-echo response header. */
    struct text_builder body;
};

void fixture_open(struct fixture *f);
/* Opens the fixture with custom options. The server uses HTTPS if server_options specifies a certificate. */
void fixture_open_with(struct fixture *f, const struct net_loop_options *loop_options,
                       struct http_server_options server_options);
void fixture_close(struct fixture *f);
/* Runs the loop until *is_done is true. Returns false after TEST_TIMEOUT_MS. */
bool fixture_wait(struct fixture *f, const bool *is_done);
struct http_client_request *fixture_start(struct fixture *f, struct reply *reply, enum http_method method,
                                          const char *path, struct text body);
void fixture_call(struct fixture *f, struct reply *reply, enum http_method method, const char *path, struct text body);
void reply_free(struct reply *reply);

/* While lookups are paused, each name lookup blocks its thread. */
void fixture_pause_lookups(bool is_paused);
unsigned fixture_paused_lookups(void); /* Returns the number of blocked lookups. */
pid_t fixture_lookup_thread(void); /* Returns the id of the thread that started the latest lookup. */
