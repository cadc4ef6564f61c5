/* What http_server.c (connections, reading) and http_request.c (accessors, answering) share. Private to common/net. */
#pragma once

#include "common/base/arena.h"
#include "common/base/bytes.h"
#include "common/net/connection.h"
#include "common/net/http_head.h"
#include "common/net/http_server.h"
#include "common/net/listener.h"

#define HTTP_STALL_MS 10000u             /* a peer that takes nothing of what we owe it for so long is cut */
#define HTTP_INPUT_BYTES_MAX 65536u      /* read ahead while a request is being answered */
#define HTTP_OUTPUT_BYTES_MAX 65536u     /* unsent answers above this stop the next pipelined request */

struct http_server {
    struct net_loop *loop;
    struct loop_member member;
    const struct http_handler *handler;
    struct listener *listener;
    struct tls_context *tls;             /* NULL: plain */
    uint16_t port;
    bool is_draining;
    bool is_closing;
    struct list connections;             /* struct http_connection */
    struct list sockets;                 /* struct websocket, by its server_node */
    uint32_t count;                      /* of both */
    void (*done)(void *arg);
    void *done_arg;
    struct loop_task done_task;
    struct seal_server seal;
};

enum http_state {
    HTTP_READING_HEAD,
    HTTP_READING_BODY,
    HTTP_ANSWERING,                      /* the handler has the request */
    HTTP_STREAMING,
    HTTP_ENDING,                         /* nothing is read any more */
};

struct http_connection {
    struct list node;
    struct http_server *server;
    struct connection *connection;       /* NULL once it became a WebSocket */
    struct http_request *request;
    enum http_state state;
    struct bytes_buffer in;
    size_t scanned;                      /* of `in`, for the end of the head */
    uint64_t body_left;
    uint64_t stall_mark;                 /* sent bytes when the stall deadline was set */
    uint64_t head_since_ms;              /* when the first byte of this head came, 0 before */
    uint64_t body_since_ms;
    bool is_reserve;
    bool is_processing;
    struct loop_task process_task;
};

struct http_request {
    struct http_connection *connection;
    struct arena arena;
    struct http_head head;
    struct text path;                    /* decoded */
    struct text query;                   /* raw, without "?" */
    struct bytes_buffer body;
    uint64_t received_ns;
    bool is_upgrade;
    bool is_chunked;                     /* stream with chunked framing */
    bool is_stream_muted;                /* answer to HEAD */
    bool is_sealed;
    uint8_t response_key[SEAL_KEY_BYTES];
    void *user;
};

/* The request is answered: frees it and goes on with the next one, or ends the connection. */
void http_connection_next(struct http_connection *hc, bool keep_alive);
/* Output may be blocked now: sets the deadlines that fit the state. */
void http_connection_update(struct http_connection *hc);
/* Gives the connection away (upgrade): it has no deadline any more. *leftover are bytes behind the handshake, owned by the caller. */
struct connection *http_connection_release(struct http_connection *hc, const struct connection_events *events, void *self, struct bytes_buffer *leftover);
void http_server_socket_added(struct http_server *server, struct list *node);
void http_server_socket_gone(struct http_server *server, struct list *node);
/* An answer of the server itself; ends the connection. */
void http_refuse(struct http_connection *hc, const struct http_problem *problem, uint64_t limit_bytes);
/* Fills path and query from the target. False: 400. */
bool http_request_split_target(struct http_request *request, struct http_problem *why);
/* websocket.c */
struct websocket *websocket_accept(struct http_server *server, struct http_connection *hc, const struct websocket_handler *handler);
bool websocket_is_handshake(const struct http_request *request);
void websocket_close_by_server(struct list *server_node);
