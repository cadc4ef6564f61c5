/* Upgrades an HTTP connection to a bidirectional byte stream for a perun protocol (RFC 9110, section 7.8). The socket
 * is removed from the loop so that another thread can serve it. The client sends first, after it has received the 101
 * response. */
#pragma once

#include "common/net/http_server.h"
#include "common/net/tls.h"

#define HTTP_TUNNEL_RESPONSE(protocol) \
    "HTTP/1.1 101 Switching Protocols\r\nupgrade: " protocol "\r\nconnection: Upgrade\r\n\r\n"

struct http_tunnel { /* Owns all members. */
    int fd; /* -1 if the descriptor could not be duplicated. */
    struct tls *tls; /* NULL without TLS. */
    /* Output that must be written to the socket first, such as TLS session tickets. It is already encrypted. */
    struct bytes_buffer unsent;
};

/* True if the request asks for an upgrade to `protocol`. The handler may then open a tunnel or respond normally. */
bool http_tunnel_is_requested(const struct http_request *request, const char *protocol);
/* Detaches the socket and frees the request. `done` is called once, later, on the loop's thread. It takes ownership of
 * the tunnel and must send HTTP_TUNNEL_RESPONSE. */
void http_tunnel_open(struct http_request *request, void (*done)(void *self, struct http_tunnel tunnel), void *self);
void http_tunnel_close(struct http_tunnel tunnel);
