/* Writes and verifies the messages of the WebSocket opening handshake. */
#include "common/net/websocket_handshake.h"

#include <openssl/evp.h>
#include <openssl/sha.h>
#include <stdio.h>

#include "common/base/base64.h"

#define KEY_BYTES 25 /* 16 bytes in base64, plus the terminator. */
#define HANDSHAKE_GUID "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"

bool websocket_is_key(const char *key)
{
    OWNED(bytes_buffer) bytes = {0};
    return key != NULL && strlen(key) == KEY_BYTES - 1 && base64_read(text_of(key), &bytes) == 0 && bytes.length == 16;
}

void websocket_make_accept(const char *key, char out[WEBSOCKET_ACCEPT_BYTES])
{
    char joined[KEY_BYTES + sizeof HANDSHAKE_GUID];
    unsigned char digest[20];
    int length = snprintf(joined, sizeof joined, "%s" HANDSHAKE_GUID, key);
    SHA1((const unsigned char *)joined, (size_t)length, digest);
    EVP_EncodeBlock((unsigned char *)out, digest, sizeof digest);
}

void websocket_request_write(struct bytes_buffer *out, const struct websocket_request *request, struct rng *rng,
                             char accept[WEBSOCKET_ACCEPT_BYTES])
{
    uint64_t random[2] = {rng_next(rng), rng_next(rng)};
    char key[KEY_BYTES];
    EVP_EncodeBlock((unsigned char *)key, (const unsigned char *)random, sizeof random);
    websocket_make_accept(key, accept);
    OWNED(text_builder) head = {0};
    text_append_format(
        &head,
        "GET %s%s HTTP/1.1\r\nhost: %s\r\nupgrade: websocket\r\nconnection: Upgrade\r\nsec-websocket-version: 13\r\n"
        "sec-websocket-key: %s\r\n",
        request->target[0] == '/' ? "" : "/", request->target, request->authority, key);
    for (size_t i = 0; i < request->headers_count; i++)
        text_append_format(&head, "%s: %s\r\n", request->headers[i].name, request->headers[i].value);
    text_append_cstr(&head, "\r\n");
    bytes_buffer_append(out, head.data, head.length);
}

const char *websocket_response_problem(const struct http_head *head, const char *accept)
{
    if (head->status == 0) return "the handshake response is not valid HTTP";
    if (head->status != 101) return "handshake refused";
    if (accept == NULL || !text_is(text_of(http_head_value(head, "sec-websocket-accept")), accept) ||
        !http_head_has_token(head, "upgrade", "websocket"))
        return "the peer does not support WebSocket";
    return NULL;
}
