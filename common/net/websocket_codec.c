/* Runs libwebsockets on one end of a local socket pair, because the library needs a socket and cannot adopt a TLS
 * session. The library has no event loop here. This file writes to the pair, calls lws_service_fd, and reads the
 * result before it returns. The pair is therefore empty between calls, and so is the library's output buffer. Its
 * timers never run. The caller handles all timeouts. */
#include "common/net/websocket_codec.h"

#include <libwebsockets.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "common/base/mem.h"

#define PIECE_BYTES 16384u /* The most that is passed through the pair at once. Far less than its buffer size. */
#define MESSAGES_KEPT_BYTES 4096u /* A larger buffer is freed when it becomes empty. */
#define CLOSE_FRAME 0x88 /* The first byte of a Close frame. */
#define OWN_DESCRIPTORS 8u /* Descriptors that the library opens for itself. */

struct websocket_library {
    struct lws_context *context;
    struct lws_vhost *vhost;
};

struct websocket_codec {
    struct websocket_library *library;
    struct lws *wsi; /* NULL once the library has closed its end of the pair. */
    int fd; /* The other end of the pair. */
    struct websocket_codec_status status;
    const struct websocket_request *request; /* Set while a client writes its handshake. */
    struct bytes_buffer response; /* A client's incomplete handshake response. */
    size_t scanned;
    struct bytes_buffer messages; /* Received messages, each preceded by its length as a size_t. */
    size_t next_at; /* Offset of the first message that has not been returned. */
    size_t complete_bytes; /* The rest of `messages` is an incomplete message. */
    const struct text *outgoing; /* The message that the library is about to write, or NULL. */
};

/* ---- Library callbacks ---- */
static void set_close_reason(struct websocket_codec *c, unsigned code, struct text reason)
{
    if (c->status.code != 0) return;
    c->status.code = code;
    if (reason.length > 0 && text_is_utf8(reason))
        (void)snprintf(c->status.reason, sizeof c->status.reason, "%.*s", TEXT_ARGS(reason));
}

static void request_close(struct websocket_codec *c, unsigned code, const char *reason)
{
    struct text text = text_prefix(text_of(reason), 123); /* A control frame has 125 bytes, including the code. */
    set_close_reason(c, code, text);
    lws_close_reason(c->wsi, (enum lws_close_status)code, (unsigned char *)(uintptr_t)text.data, text.length);
}

static int refuse(struct websocket_codec *c, unsigned code, const char *reason)
{
    request_close(c, code, reason);
    c->status.is_closed = true;
    return -1;
}

static int on_receive(struct websocket_codec *c, const void *data, size_t length)
{
    if (c->status.code != 0) return 0;
    if (lws_frame_is_binary(c->wsi)) return refuse(c, 1003, "only text messages are supported");
    if (c->messages.length == c->complete_bytes) bytes_buffer_append(&c->messages, &length, sizeof length);
    size_t total = c->messages.length - c->complete_bytes - sizeof total + length;
    if (total > LIMIT_WS_MESSAGE_BYTES_MAX || lws_remaining_packet_payload(c->wsi) > LIMIT_WS_MESSAGE_BYTES_MAX - total)
        return refuse(c, 1009, "message is too big");
    if (length > 0) bytes_buffer_append(&c->messages, data, length);
    if (!lws_is_final_fragment(c->wsi) || lws_remaining_packet_payload(c->wsi) > 0) return 0;
    const char *message = (const char *)c->messages.data + c->complete_bytes + sizeof total;
    if (!text_is_utf8(text_slice(message, total))) return refuse(c, 1007, "text is not UTF-8");
    memcpy(c->messages.data + c->complete_bytes, &total, sizeof total);
    c->complete_bytes = c->messages.length;
    return 0;
}

/* Writes the message as one frame. The library needs space for the frame header, masks the payload in place, and
 * buffers the part that exceeds its packet size. */
static int on_writable(struct websocket_codec *c)
{
    if (c->outgoing == NULL) return 0;
    struct text message = *c->outgoing;
    c->outgoing = NULL;
    unsigned char *frame = mem_alloc(LWS_PRE + message.length);
    if (message.length > 0) memcpy(frame + LWS_PRE, message.data, message.length);
    int rc = lws_write(c->wsi, frame + LWS_PRE, message.length, LWS_WRITE_TEXT);
    free(frame);
    return rc < 0 ? -1 : 0;
}

static int on_request_headers(const struct websocket_codec *c, struct lws *wsi, unsigned char **at, size_t capacity)
{
    unsigned char *end = *at + capacity;
    for (size_t i = 0; c->request != NULL && i < c->request->headers_count; i++) {
        const struct http_header *header = &c->request->headers[i];
        OWNED(text_builder) name = {0};
        text_append_format(&name, "%s:", header->name);
        if (lws_add_http_header_by_name(wsi, (const unsigned char *)text_builder_cstr(&name),
                                        (const unsigned char *)header->value, (int)strlen(header->value), at, end) != 0)
            return -1;
    }
    return 0;
}

static int on_event(struct lws *wsi, enum lws_callback_reasons reason, void *user UNUSED, void *in, size_t length)
{
    struct websocket_codec *c = wsi == NULL ? NULL : lws_get_opaque_user_data(wsi);
    if (c == NULL) return 0;
    switch (reason) {
    case LWS_CALLBACK_CLIENT_APPEND_HANDSHAKE_HEADER: return on_request_headers(c, wsi, in, length);
    case LWS_CALLBACK_ESTABLISHED:
    case LWS_CALLBACK_CLIENT_ESTABLISHED: c->status.is_open = true; return 0;
    case LWS_CALLBACK_RECEIVE:
    case LWS_CALLBACK_CLIENT_RECEIVE: return on_receive(c, in, length);
    case LWS_CALLBACK_SERVER_WRITEABLE:
    case LWS_CALLBACK_CLIENT_WRITEABLE: return on_writable(c);
    case LWS_CALLBACK_WS_PEER_INITIATED_CLOSE:
        if (length >= 2) set_close_reason(c, lws_ser_ru16be(in), text_slice((const char *)in + 2, length - 2));
        set_close_reason(c, 1005, TEXT(""));
        c->status.is_closed = true;
        return 0;
    case LWS_CALLBACK_WSI_DESTROY:
        c->wsi = NULL;
        c->status.is_closed = true;
        return 0;
    default: return 0;
    }
}

/* ---- The library ---- */
struct websocket_library *websocket_library_open(uint32_t codecs_max)
{
    static const struct lws_protocols protocols[] = {
        {.name = "perun", .callback = on_event, .rx_buffer_size = PIECE_BYTES, .tx_packet_size = PIECE_BYTES},
        {.name = NULL}};
    struct lws_context_creation_info info = {
        .options = LWS_SERVER_OPTION_EXPLICIT_VHOSTS | LWS_SERVER_OPTION_SKIP_SERVER_CANONICAL_NAME,
        .port = CONTEXT_PORT_NO_LISTEN_SERVER,
        .protocols = protocols,
        .pt_serv_buf_size = 2 * PIECE_BYTES,
        /* The library stores the request's URL and the response's headers here. Its default is 4 KiB. */
        .max_http_header_data = 2 * LIMIT_HEADERS_BYTES_MAX,
        /* By default, the library allocates tables for the whole open file limit. */
        .fd_limit_per_thread = codecs_max + OWN_DESCRIPTORS,
        /* Port 0 disables the proxy, which the library would otherwise take from the environment. */
        .http_proxy_address = "none:0"};
    lws_set_log_level(0, NULL); /* Any peer could fill the log. Failures are reported through the codec's status. */
    struct lws_context *context = lws_create_context(&info);
    struct lws_vhost *vhost = context == NULL ? NULL : lws_create_vhost(context, &info);
    if (vhost == NULL) {
        if (context != NULL) lws_context_destroy(context);
        return NULL;
    }
    struct websocket_library *library = mem_zalloc(sizeof *library);
    *library = (struct websocket_library){.context = context, .vhost = vhost};
    return library;
}

void websocket_library_close(struct websocket_library *library)
{
    if (library == NULL) return;
    lws_context_destroy(library->context);
    free(library);
}

/* ---- The socket pair ---- */
static void service(struct websocket_codec *c, short events)
{
    if (c->wsi == NULL) return;
    struct lws_pollfd ready = {.fd = lws_get_socket_fd(c->wsi), .events = events, .revents = events};
    (void)lws_service_fd(c->library->context, &ready);
}

/* Lets the library write a pending frame, and moves its output to *wire. */
static void collect_output(struct websocket_codec *c, struct bytes_buffer *wire)
{
    uint8_t output[2 * PIECE_BYTES];
    size_t start = wire->length;
    ssize_t count;
    do {
        if (c->status.is_open) service(c, LWS_POLLOUT);
        count = recv(c->fd, output, sizeof output, MSG_DONTWAIT);
        if (count > 0) bytes_buffer_append(wire, output, (size_t)count);
    } while (count > 0 && c->wsi != NULL && lws_partial_buffered(c->wsi));
    /* After a protocol violation, the library sends a Close frame and waits for the peer, without any callback. */
    if (wire->length > start && wire->data[start] == CLOSE_FRAME && c->status.code == 0) c->status.is_closed = true;
}

static int unread_bytes(const struct websocket_codec *c)
{
    int count = 0;
    return c->wsi != NULL && ioctl(lws_get_socket_fd(c->wsi), FIONREAD, &count) == 0 ? count : 0;
}

/* The library may need several calls to read a piece. A library that stops reading has failed. */
static void pass_piece(struct websocket_codec *c, struct bytes piece, struct bytes_buffer *wire)
{
    int left = (int)piece.length;
    if (send(c->fd, piece.data, piece.length, MSG_DONTWAIT | MSG_NOSIGNAL) != left) c->status.is_closed = true;
    while (left > 0 && !c->status.is_closed) {
        int before = left;
        service(c, LWS_POLLIN);
        collect_output(c, wire);
        left = unread_bytes(c);
        if (left == before) c->status.is_closed = true;
    }
}

static void pass_input(struct websocket_codec *c, struct bytes data, struct bytes_buffer *wire)
{
    struct bytes piece;
    while (data.length > 0 && !c->status.is_closed &&
           bytes_cut(&data, data.length < PIECE_BYTES ? data.length : PIECE_BYTES, &piece))
        pass_piece(c, piece, wire);
}

/* ---- Opening and freeing ---- */
static struct websocket_codec *codec_new(struct websocket_library *library)
{
    struct websocket_codec *c = mem_zalloc(sizeof *c);
    c->library = library;
    c->fd = -1;
    return c;
}

void websocket_codec_free(struct websocket_codec *c)
{
    if (c == NULL) return;
    service(c, LWS_POLLHUP);
    INVARIANT(c->wsi == NULL);
    if (c->fd >= 0) (void)close(c->fd);
    bytes_buffer_free(&c->response);
    bytes_buffer_free(&c->messages);
    free(c);
}

/* The library gets a minimal request instead of the client's, so that its HTTP parser never sees foreign input. */
struct websocket_codec *websocket_codec_accept(struct websocket_library *library, const char *key,
                                               struct bytes_buffer *wire)
{
    int pair[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair) != 0) return NULL;
    struct websocket_codec *c = codec_new(library);
    c->fd = pair[0];
    c->wsi = lws_adopt_descriptor_vhost_via_info(&(lws_adopt_desc_t){
        .vh = library->vhost, .type = LWS_ADOPT_SOCKET | LWS_ADOPT_HTTP, .fd.sockfd = pair[1], .opaque = c});
    OWNED(text_builder) request = {0};
    text_append_format(&request,
                       "GET / HTTP/1.1\r\nhost: perun\r\nupgrade: websocket\r\nconnection: Upgrade\r\n"
                       "sec-websocket-version: 13\r\nsec-websocket-key: %s\r\n\r\n",
                       key);
    pass_input(c, bytes_of(request.data, request.length), wire);
    if (c->status.is_open) return c;
    websocket_codec_free(c);
    return NULL;
}

/* Listens on an unused abstract address (see unix(7)), and writes it in the library's notation. */
static int listen_locally(char address[16])
{
    struct sockaddr_un name = {.sun_family = AF_UNIX};
    socklen_t length = sizeof name;
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) return -1;
    if (bind(fd, (struct sockaddr *)&name, sizeof name.sun_family) != 0 || listen(fd, 1) != 0 ||
        getsockname(fd, (struct sockaddr *)&name, &length) != 0) {
        (void)close(fd);
        return -1;
    }
    (void)snprintf(address, 16, "+@%.12s", name.sun_path + 1);
    return fd;
}

/* Another process could connect to the address first. */
static bool is_own_socket(int fd)
{
    struct ucred peer;
    socklen_t length = sizeof peer;
    return getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &length) == 0 && peer.pid == getpid();
}

/* The library's client cannot adopt a socket, so it connects to a listener that exists only during this call. */
struct websocket_codec *websocket_codec_connect(struct websocket_library *library,
                                                const struct websocket_request *request, struct bytes_buffer *wire)
{
    char address[16];
    int listener = listen_locally(address);
    if (listener < 0) return NULL;
    struct websocket_codec *c = codec_new(library);
    c->request = request;
    c->wsi = lws_client_connect_via_info(&(struct lws_client_connect_info){.context = library->context,
                                                                           .vhost = library->vhost,
                                                                           .address = address,
                                                                           .host = request->authority,
                                                                           .path = request->target,
                                                                           .opaque_user_data = c});
    c->request = NULL;
    c->fd = accept4(listener, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
    (void)close(listener);
    if (c->wsi == NULL || !is_own_socket(c->fd)) {
        websocket_codec_free(c);
        return NULL;
    }
    collect_output(c, wire);
    return c;
}

const struct websocket_codec_status *websocket_codec_status(const struct websocket_codec *c)
{
    return &c->status;
}

/* ---- Receiving ---- */
/* Passes only a well-formed 101 response to the library, which would otherwise follow redirects. Frames are passed
 * separately, because the library would buffer them until its next poll. */
static void receive_response(struct websocket_codec *c, struct bytes data, struct bytes_buffer *wire)
{
    struct http_head head;
    size_t length;
    bytes_buffer_append(&c->response, data.data, data.length);
    OWNED(bytes_buffer) parsed = {0}; /* The parser modifies its input. */
    bytes_buffer_append(&parsed, c->response.data, c->response.length);
    if (!http_head_try_read_response(&parsed, &c->scanned, &head, &length)) return;
    if (head.status == 101) pass_input(c, bytes_of(c->response.data, length), wire);
    if (c->status.is_open) {
        pass_input(c, bytes_of(c->response.data + length, c->response.length - length), wire);
    } else {
        c->status.is_closed = true;
        c->status.http_status = head.status;
        set_close_reason(c, 1006, text_of(websocket_response_problem(&head, NULL)));
    }
    bytes_buffer_free(&c->response);
}

void websocket_codec_receive(struct websocket_codec *c, struct bytes data, struct bytes_buffer *wire)
{
    if (c->status.is_closed) return;
    if (c->status.is_open)
        pass_input(c, data, wire);
    else
        receive_response(c, data, wire);
    if (c->status.is_closed) set_close_reason(c, 1002, TEXT("protocol error"));
}

bool websocket_codec_next(struct websocket_codec *c, struct text *message)
{
    size_t length;
    if (c->next_at < c->complete_bytes) {
        memcpy(&length, c->messages.data + c->next_at, sizeof length);
        *message = text_slice((const char *)c->messages.data + c->next_at + sizeof length, length);
        c->next_at += sizeof length + length;
        return true;
    }
    if (c->complete_bytes > 0) bytes_buffer_consume(&c->messages, c->complete_bytes);
    c->next_at = c->complete_bytes = 0;
    if (c->messages.length == 0 && c->messages.capacity > MESSAGES_KEPT_BYTES) bytes_buffer_free(&c->messages);
    return false;
}

/* ---- Sending ---- */
static bool can_send(const struct websocket_codec *c)
{
    return c->status.code == 0 && !c->status.is_closed;
}

void websocket_codec_send(struct websocket_codec *c, struct text message, struct bytes_buffer *wire)
{
    c->outgoing = &message;
    while (c->outgoing != NULL && can_send(c)) {
        size_t before = wire->length;
        (void)lws_callback_on_writable(c->wsi);
        collect_output(c, wire);
        if (wire->length == before) c->status.is_closed = true;
    }
    c->outgoing = NULL;
}

void websocket_codec_close(struct websocket_codec *c, unsigned code, const char *reason, struct bytes_buffer *wire)
{
    if (!can_send(c)) return;
    request_close(c, code, reason);
    lws_set_timeout(c->wsi, PENDING_TIMEOUT_USER_OK, LWS_TO_KILL_SYNC); /* Starts the closing handshake. */
    collect_output(c, wire);
}
