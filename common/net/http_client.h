/* HTTP/1.1 client: whole answers with a deadline, or a stream of pieces. Many requests at once on one loop. */
#pragma once

#include "common/base/text.h"
#include "common/net/http_server.h"
#include "common/net/loop.h"

struct http_client_request;              /* opaque, freed by the library after on_done */

struct http_response {                   /* borrowed for the call */
    int error;                           /* 0; ERR_UNREACHABLE: nothing was sent; ERR_TIMEOUT, ERR_CLOSED: outcome unknown;
                                            ERR_CANCELED; ERR_TOO_BIG: answer above answer_bytes_max;
                                            ERR_PROTOCOL: not HTTP, outcome unknown; ERR_INVALID: the url */
    const char *refusal;                 /* with an error: what is wrong, e.g. with whose certificate (static), or NULL */
    unsigned status;                     /* HTTP status, 0 if there was none */
    const struct http_header *headers;   /* lower-case names */
    size_t headers_count;
    struct text body;
};

typedef void (*http_done_fn)(void *arg, const struct http_response *response);
typedef void (*http_piece_fn)(void *arg, struct text piece);

struct http_call {                       /* copied by http_client_start, strings too */
    enum http_method method;
    const char *url;                     /* http://host:port/path?query */
    const struct http_header *headers;
    size_t headers_count;
    const char *content_type;            /* NULL without a body */
    struct text body;
    struct tls_context *tls;             /* borrowed until on_done; NULL: that of the loop */
    bool is_persistent;                  /* may use the connection of an earlier such call (RFC 9112, section 9.3); only without `tls`.
                                            If the server closes that just then: ERR_CLOSED, and nothing is repeated */
    /* Makes this a sealed call (seal.h); not for streams. If the server proves none of the keys, the call fails with
     * ERR_UNREACHABLE and the status of the server's reply. */
    const struct seal_keys *seal_keys;
    uint32_t timeout_ms;                 /* whole call; streams: until the headers */
    size_t answer_bytes_max;             /* 0: 64 MiB */
    http_piece_fn on_piece;              /* not NULL: the body arrives here in pieces and response.body stays empty */
    http_done_fn on_done;                /* always called once, never inside http_client_start */
    void *arg;
};

struct http_client_request *http_client_start(struct net_loop *loop, const struct http_call *call);
/* on_done follows with ERR_CANCELED, never inside this call. */
void http_client_cancel(struct http_client_request *request);
/* Value of a response header by lower-case name, or NULL. */
const char *http_response_header(const struct http_response *response, const char *name);
