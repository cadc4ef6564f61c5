/* A request that becomes a stream of bytes in both directions (RFC 9110, section 7.8), for a protocol of our own. Its socket leaves the loop, so
 * that another thread can serve it. The other end speaks first, once it has the answer. */
#pragma once

#include "common/net/http_server.h"
#include "common/net/tls.h"

#define HTTP_TUNNEL_ANSWER(protocol) "HTTP/1.1 101 Switching Protocols\r\nupgrade: " protocol "\r\nconnection: Upgrade\r\n\r\n"

struct http_tunnel {                     /* owns both */
    int fd;                              /* -1: the system had none left */
    struct tls *tls;                     /* NULL: plain */
};

/* Does the request ask for that? Then it may be opened, or answered otherwise. */
bool http_tunnel_is_wanted(const struct http_request *request, const char *protocol);
/* request is dead after it. done runs once, never inside this call, and takes the tunnel: it has to send HTTP_TUNNEL_ANSWER. */
void http_tunnel_open(struct http_request *request, void (*done)(void *self, struct http_tunnel tunnel), void *self);
void http_tunnel_close(struct http_tunnel tunnel);
