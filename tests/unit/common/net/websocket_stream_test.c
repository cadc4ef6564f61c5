/* Tests the byte stream over WebSocket with handwritten server responses. */
#include "common/net/websocket_stream.h"

#include "common/net/websocket_handshake.h"
#include "tests/unit/test.h"

struct outcome {
    int rc;
    char data[64], error[160];
    uint8_t reply[64];
    size_t reply_bytes;
};

/* Feeds `head` and `frames` to a new stream in chunks. A NULL head accepts the handshake. */
static struct outcome receive(const char *head, struct text frames, size_t chunk)
{
    OWNED(bytes_buffer) none = {0}, wire = {0};
    OWNED(text_builder) in = {0};
    struct outcome out = {0};
    char key[25] = "", accept[WEBSOCKET_ACCEPT_BYTES];
    struct websocket_stream *stream = websocket_stream_create("broker", "/mqtt", "mqtt");
    websocket_stream_write(stream, &none, &wire);
    memcpy(key, (const char *)memmem(wire.data, wire.length, "key: ", 5) + 5, sizeof key - 1);
    websocket_make_accept(key, accept);
    if (head == NULL)
        text_append_format(&in, "HTTP/1.1 101 OK\r\nUpgrade: WebSocket\r\nSec-WebSocket-Accept: %s\r\n\r\n", accept);
    text_append(&in, text_of(head));
    text_append(&in, frames);
    for (size_t at = 0; at < in.length; at += chunk) {
        struct bytes data;
        out.rc = websocket_stream_receive(
            stream, bytes_of(in.data + at, in.length - at < chunk ? in.length - at : chunk), &data);
        if (data.length > 0) memcpy(out.data + strlen(out.data), data.data, data.length);
    }
    wire.length = 0;
    websocket_stream_write(stream, &none, &wire);
    memcpy(out.reply, wire.data, out.reply_bytes = wire.length);
    (void)snprintf(out.error, sizeof out.error, "%s", websocket_stream_error(stream));
    websocket_stream_free(stream);
    return out;
}

TEST(stream_ignores_message_boundaries_and_responds_to_the_last_ping)
{
    for (size_t chunk = 1; chunk < 130; chunk++) {
        struct outcome out =
            receive(NULL, TEXT("\x02\x02mq\x89\x01x\x80\x01t\x82\x00\x89\x01y\x82\x7e\x01\x00t\xff"), chunk);
        CHECK_INT(out.rc, 0);
        CHECK_STR(out.data, "mqtt\xff");
        CHECK(out.reply_bytes == 7 && out.reply[0] == 0x8a && (out.reply[2] ^ out.reply[6]) == 'y');
    }
}

TEST(stream_delivers_the_data_before_a_close_or_an_invalid_frame)
{
    struct outcome out = receive(NULL, TEXT("\x82\x02ok\x88\x02\x03\xe9\x82\x02no"), 1000);
    CHECK(out.rc == ERR_CLOSED && out.reply[0] == 0x88 && strstr(out.error, "1001") != NULL);
    CHECK_STR(out.data, "ok");
    out = receive(NULL, TEXT("\x82\x02ok\x81\x02no"), 1000);
    CHECK(out.rc == ERR_PROTOCOL && out.reply[0] == 0x88 && strstr(out.error, "only binary") != NULL);
    CHECK_STR(out.data, "ok");
}

TEST(stream_explains_a_failed_handshake)
{
    static const char *const cases[][2] = {
        {"HTTP/1.1 404 Not Found\r\n\r\n", "handshake refused (HTTP 404)"},
        {"HTTP/1.1 101 OK\r\nupgrade: websocket\r\nsec-websocket-accept: x\r\n\r\n", "does not support WebSocket"},
        {"SSH-2.0\n", "not valid HTTP"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct outcome out = receive(cases[i][0], TEXT("\x82\x02no"), 7);
        CHECK(out.rc == ERR_PROTOCOL && out.data[0] == '\0' && strstr(out.error, cases[i][1]) != NULL);
    }
}
