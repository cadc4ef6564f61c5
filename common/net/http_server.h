/* HTTP/1.1 server with WebSocket upgrade. It guards everything known to hang or crash the library below (pipelined bodies,
 * unknown Upgrade, h2c, PUT of length 0, chunked requests, floods, descriptor exhaustion, half-open peers) and enforces the
 * limits of limits.h by itself, answering with the error shape of the api: the handler sees only complete, bounded requests. */
#pragma once

#include "common/base/metrics.h"
#include "common/base/text.h"
#include "common/net/loop.h"
#include "common/net/seal.h"
#include "common/net/websocket.h"

struct http_server;
struct http_request;                     /* from on_request until http_respond, http_stream_close or on_gone */

enum http_method { HTTP_GET, HTTP_HEAD, HTTP_POST, HTTP_PUT, HTTP_DELETE, HTTP_OPTIONS, HTTP_PATCH, HTTP_OTHER };

struct http_header {
    const char *name;                    /* lower case */
    const char *value;
};

struct http_handler {                    /* borrowed until the server is closed; every callback runs on the loop */
    void *self;
    /* A whole request. Answer exactly once, now or later, with http_respond, http_stream_begin or http_upgrade. */
    void (*on_request)(void *self, struct http_request *request);
    /* The client left before the answer, or a stream's client left, or the server closes. The request dies after this call.
     * It is not called after http_respond or http_stream_close. May be NULL. */
    void (*on_gone)(void *self, struct http_request *request);
    /* Bound on the body of this request in bytes, which can only raise LIMIT_BODY_BYTES_MAX: called when the headers are there
     * and announce a longer one. NULL: LIMIT_BODY_BYTES_MAX. */
    size_t (*body_bytes_max)(void *self, enum http_method method, struct text path);
    /* The path that may be upgraded to WebSocket; a plain GET on it reaches on_request. NULL: none. */
    const char *websocket_path;
    /* The server itself refuses this request (whose head may be incomplete: then the path is empty and the method HTTP_OTHER):
     * appends lines `name: value\r\n` (request id, node) to its answer. The value of an `x-request-id` line goes into the body
     * too. The request is dead afterwards and was never seen by on_request. May be NULL. */
    void (*on_refuse)(void *self, struct http_request *request, struct text_builder *extra_headers);
    /* The last LIMIT_CONNECTIONS_RESERVED connections are for WebSocket handshakes and what this lets pass (a peer's forwarded
     * request); everything else gets 503 there. Called with the head only. NULL: handshakes only. */
    bool (*may_use_reserve)(void *self, const struct http_request *request);
    /* Keys for sealed calls (seal.h), or NULL. on_request receives the decrypted request, and http_respond encrypts
     * the response. Streams and upgrades cannot be sealed. */
    const struct seal_keys *seal_keys;
};

struct http_server_options {
    const char *bind;                    /* numeric address; "0.0.0.0" is all */
    uint16_t port;                       /* 0: any free one, see http_server_port */
    const char *tls_cert_file;           /* both or neither */
    const char *tls_key_file;
    const char *tls_client_ca_file;      /* makes client certificates mandatory */
};

/* The handler is borrowed until the loop is closed. ERR_IO: address in use or not ours, certificate unusable (why_text, which may
 * be NULL, gets a sentence); ERR_CLOSED: the loop stops. net_loop_stop closes servers: they must not be used after it. */
MUST_CHECK int http_server_open(struct http_server **out, struct net_loop *loop, const struct http_server_options *options,
                                const struct http_handler *handler, struct text_builder *why_text);
uint16_t http_server_port(const struct http_server *server);
uint32_t http_server_connections(const struct http_server *server);
/* Sets its gauges: connections, and when certificates end that this process shows as a server and as a client. For each scrape. */
void http_server_measure(const struct http_server *server, struct metrics *metrics);
/* Refuses new connections and lets requests in flight finish; their further requests get 503 shutting_down. */
void http_server_drain(struct http_server *server);
/* Closes every connection; done runs when the last one is gone and the server is freed. */
void http_server_close(struct http_server *server, void (*done)(void *arg), void *arg);

/* ---- the request; all texts are borrowed until the answer ---- */
enum http_method http_request_method(const struct http_request *request);
const char *http_method_name(enum http_method method);
struct text http_request_path(const struct http_request *request);        /* percent-decoded, without query */
/* The raw target as received (path and query), for forwarding. */
struct text http_request_target(const struct http_request *request);
/* Percent-decoded value of the first parameter of this name; false if it is not there. `name` without "=". */
bool http_request_query(const struct http_request *request, const char *name, struct text *out);
struct text http_request_query_text(const struct http_request *request);  /* as received, without "?" */
/* The decoded name of the next parameter in *rest, which begins as that text; false: there is none. */
bool http_request_query_next(const struct http_request *request, struct text *rest, struct text *name);
/* Value of a header by lower-case name; empty text and false if missing. */
bool http_request_header(const struct http_request *request, const char *name, struct text *out);
struct text http_request_body(const struct http_request *request);
const char *http_request_peer(const struct http_request *request);        /* numeric address of the client, without port */
uint64_t http_request_age_us(const struct http_request *request);         /* since its last byte */
bool http_request_is_upgrade(const struct http_request *request);         /* a WebSocket handshake waits for http_upgrade */
bool http_request_is_sealed(const struct http_request *request);          /* the sender holds one of the seal_keys */
void *http_request_user(const struct http_request *request);
void http_request_set_user(struct http_request *request, void *user);
/* What came (method, target, headers, body) as an object of the caller's own, for who wants to read it after the client has left. `request` is
 * for the answer only from now on, which must be given before http_request_free if it is http_upgrade. */
struct http_request *http_request_take(struct http_request *request);
void http_request_free(struct http_request *taken);                       /* NULL is fine */

/* ---- answering; each of these ends the request's first life ---- */
/* Content-Length, Date and Connection are added. headers may be NULL. body is copied. HEAD: the body is left out by the server.
 * request is dead afterwards. */
void http_respond(struct http_request *request, unsigned status, const struct http_header *headers, size_t headers_count,
                  const char *content_type, struct text body);
/* Starts an endless answer (server-sent events). Ends with http_stream_close or on_gone. */
void http_stream_begin(struct http_request *request, const struct http_header *headers, size_t headers_count, const char *content_type);
void http_stream_send(struct http_request *request, struct text piece);   /* copied */
size_t http_stream_unsent_bytes(const struct http_request *request);
void http_stream_close(struct http_request *request);                     /* after what was sent has left; request is dead */
/* Accepts the handshake (only if http_request_is_upgrade), now or later; http_respond refuses it instead. request is dead;
 * callbacks start with the next turn of the loop. */
struct websocket *http_upgrade(struct http_request *request, const struct websocket_handler *handler);
