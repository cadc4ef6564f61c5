/* The HTTP client. Each call opens its own connection unless it is persistent. All calls end in complete_call, which
 * defers on_done to a loop task so that the caller is never re-entered. */
#include "common/net/http_client.h"

#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/base/utf8.h"
#include "common/net/connection.h"
#include "common/net/http_head.h"
#include "common/net/idle_connection.h"
#include "common/net/tls.h"

#define RESPONSE_BYTES_MAX_DEFAULT (64u << 20)
#define CHUNK_LINE_BYTES_MAX 1024u

enum client_state {
    CLIENT_HEAD,
    CLIENT_LENGTH,
    CLIENT_TO_END,
    CLIENT_CHUNK_SIZE,
    CLIENT_CHUNK_DATA,
    CLIENT_CHUNK_END,
    CLIENT_TRAILER,
    CLIENT_DONE,
};

/* The response that a call waits for. A sealed call passes through all three stages in order. */
enum client_stage { STAGE_GRANT, STAGE_SEALED, STAGE_PLAIN };

struct sealed_call {
    struct seal_client client;
    struct url url;
    struct bytes_buffer request;
    uint64_t deadline_ms;
};

struct http_client_request {
    struct net_loop *loop;
    struct loop_member member;
    struct connection *connection; /* NULL once the call is complete. */
    char *origin; /* Scheme and authority, used as the keep-alive pool key. NULL if the call is not persistent. */
    struct http_call call; /* The url, headers and body fields are invalid after they are serialized into `out`. */
    struct bytes_buffer out;
    struct bytes_buffer in;
    size_t scanned;
    enum client_state state;
    enum client_stage stage;
    struct sealed_call *sealed; /* NULL unless the call is sealed. */
    struct http_head head;
    char *head_copy;
    uint64_t left; /* Bytes remaining in the body or the current chunk. */
    size_t body_bytes;
    struct bytes_buffer body;
    int error;
    const char *error_detail;
    struct loop_task done_task;
};

static void finish_response(struct http_client_request *r);

static void report_done(void *arg)
{
    struct http_client_request *r = arg;
    bool has_status = r->head_copy != NULL;
    struct http_response response = {
        .error = r->error,
        .error_detail = r->error_detail,
        .status = has_status ? r->head.status : 0,
        .headers = r->head.headers,
        .headers_count = has_status ? r->head.headers_count : 0,
        .body = text_slice((const char *)r->body.data, r->body.length),
    };
    if (r->stage != STAGE_PLAIN) { /* Do not expose unauthenticated content to the caller. */
        response.headers_count = 0;
        response.body = TEXT("");
    }
    r->call.on_done(r->call.arg, &response);
    loop_member_remove(&r->member);
    bytes_buffer_free(&r->out);
    bytes_buffer_free(&r->in);
    bytes_buffer_free(&r->body);
    free(r->head_copy);
    free(r->origin);
    if (r->sealed != NULL) {
        bytes_buffer_free(&r->sealed->request);
        explicit_bzero(r->sealed, sizeof *r->sealed);
        free(r->sealed);
    }
    free(r);
}

/* A connection can be reused only if no unread or unsent data is left on it. */
static bool is_reusable(const struct http_client_request *r)
{
    return r->connection != NULL && r->head.keep_alive && r->in.length == 0 &&
           connection_unsent_bytes(r->connection) == 0;
}

static void release_connection(struct http_client_request *r, bool is_complete)
{
    if (is_complete && r->origin != NULL && is_reusable(r)) {
        idle_connection_put(r->connection, r->origin);
    } else if (r->connection != NULL) {
        connection_abort(r->connection);
        connection_detach(r->connection);
    }
    r->connection = NULL;
}

static void complete_call(struct http_client_request *r, int error)
{
    if (r->state == CLIENT_DONE) return;
    r->state = CLIENT_DONE;
    r->error = error;
    release_connection(r, error == 0);
    loop_task_post(r->loop, &r->done_task);
}

/* ---- Body ---- */
static bool deliver_body(struct http_client_request *r, struct text chunk)
{
    r->body_bytes += chunk.length;
    if (r->call.on_chunk != NULL) {
        if (chunk.length > 0) r->call.on_chunk(r->call.arg, chunk); /* The callback may cancel the request. */
        return r->state != CLIENT_DONE;
    }
    size_t bytes_max = r->stage == STAGE_GRANT ? 0 : r->call.response_bytes_max;
    if (r->stage != STAGE_PLAIN) bytes_max += SEAL_OVERHEAD_BYTES_MAX;
    if (r->body_bytes > bytes_max) {
        complete_call(r, ERR_TOO_BIG);
        return false;
    }
    bytes_buffer_append(&r->body, chunk.data, chunk.length);
    return true;
}

/* Moves up to r->left bytes from the input buffer to the body. */
static bool move_body(struct http_client_request *r)
{
    size_t length = r->in.length < r->left ? r->in.length : (size_t)r->left;
    r->left -= length;
    if (!deliver_body(r, text_slice((const char *)r->in.data, length))) return false;
    bytes_buffer_consume(&r->in, length);
    return true;
}

static bool parse_chunk_size(struct text line, uint64_t *out)
{
    uint64_t size = 0;
    size_t i = 0;
    for (; i < line.length && i < 15; i++) {
        int digit = hex_value(line.data[i]);
        if (digit < 0) break;
        size = size * 16 + (uint64_t)digit;
    }
    *out = size;
    return i > 0 && (i == line.length || line.data[i] == ';' || line.data[i] == ' ');
}

/* Parses one line of chunked encoding. Returns false if the line is incomplete or the call has ended. */
static bool read_chunk_line(struct http_client_request *r)
{
    const char *data = (const char *)r->in.data,
               *line_feed = r->in.length == 0 ? NULL : memchr(data, '\n', r->in.length);
    if (line_feed == NULL || line_feed == data || line_feed[-1] != '\r') {
        if (line_feed != NULL || r->in.length > CHUNK_LINE_BYTES_MAX) complete_call(r, ERR_PROTOCOL);
        return false;
    }
    struct text line = text_slice(data, (size_t)(line_feed - data) - 1);
    if (r->state == CLIENT_CHUNK_SIZE) {
        if (!parse_chunk_size(line, &r->left)) {
            complete_call(r, ERR_PROTOCOL);
            return false;
        }
        r->state = r->left == 0 ? CLIENT_TRAILER : CLIENT_CHUNK_DATA;
    } else if (r->state == CLIENT_CHUNK_END) {
        if (line.length > 0)
            complete_call(r, ERR_PROTOCOL);
        else
            r->state = CLIENT_CHUNK_SIZE;
    }
    bytes_buffer_consume(&r->in, (size_t)(line_feed - data) + 1);
    if (r->state == CLIENT_TRAILER && line.length == 0) finish_response(r);
    return r->state != CLIENT_DONE;
}

/* ---- Status line and headers ---- */
static void choose_framing(struct http_client_request *r)
{
    const struct http_head *head = &r->head;
    bool is_head = r->call.method == HTTP_HEAD && r->stage == STAGE_PLAIN;
    bool is_bodiless = is_head || head->status == 204 || head->status == 304;
    if (r->call.on_chunk != NULL) connection_set_deadline(r->connection, 0);
    if (is_bodiless)
        r->state = CLIENT_LENGTH;
    else if (head->is_chunked)
        r->state = CLIENT_CHUNK_SIZE;
    else
        r->state = head->has_length ? CLIENT_LENGTH : CLIENT_TO_END;
    r->left = is_bodiless ? 0 : r->state == CLIENT_TO_END ? UINT64_MAX : head->length;
}

static bool read_head(struct http_client_request *r)
{
    struct http_problem why;
    struct text bytes = text_slice((const char *)r->in.data, r->in.length);
    size_t length = http_head_end(bytes, &r->scanned);
    if (length == 0 && !http_head_is_over_limit(bytes, &why)) return false;
    bool is_parsed = false;
    if (length != 0 && length != HTTP_HEAD_MALFORMED) {
        free(r->head_copy);
        r->head_copy = mem_strndup(bytes.data, length);
        is_parsed = http_head_read_response(r->head_copy, length, &r->head, &why);
        bytes_buffer_consume(&r->in, length);
        r->scanned = 0;
    }
    if (!is_parsed || r->head.status == 101) {
        mem_free_at(&r->head_copy);
        complete_call(r, ERR_PROTOCOL);
        return false;
    }
    if (r->head.status < 200)
        mem_free_at(&r->head_copy); /* Skip an interim (1xx) response. */
    else
        choose_framing(r);
    return true;
}

static void process(struct http_client_request *r)
{
    bool can_continue = true;
    while (can_continue && r->state != CLIENT_DONE) {
        switch (r->state) {
        case CLIENT_HEAD: can_continue = read_head(r); break;
        case CLIENT_LENGTH:
        case CLIENT_TO_END:
            can_continue = move_body(r) && r->left == 0;
            if (can_continue) finish_response(r);
            break;
        case CLIENT_CHUNK_DATA:
            can_continue = move_body(r) && r->left == 0;
            if (can_continue) r->state = CLIENT_CHUNK_END;
            break;
        case CLIENT_CHUNK_SIZE:
        case CLIENT_CHUNK_END:
        case CLIENT_TRAILER: can_continue = read_chunk_line(r); break;
        case CLIENT_DONE: break;
        }
    }
}

/* ---- Connection callbacks ---- */
static void on_open(void *self)
{
    struct http_client_request *r = self;
    connection_write(r->connection, r->out.data, r->out.length);
    bytes_buffer_free(&r->out);
}

static void on_data(void *self, struct bytes data)
{
    struct http_client_request *r = self;
    bytes_buffer_append(&r->in, data.data, data.length);
    process(r);
}

static void on_deadline(void *self)
{
    struct http_client_request *r = self;
    complete_call(r, r->connection->was_open ? ERR_TIMEOUT : ERR_UNREACHABLE);
}

static void on_closed(void *self)
{
    struct http_client_request *r = self;
    r->error_detail = r->connection->tls == NULL ? NULL : tls_auth_error(r->connection->tls);
    /* The server may reject the client certificate after the request was written. The server has not read the request
     * in that case, so it counts as not sent. */
    bool was_open = r->connection->was_open && r->error_detail == NULL, is_complete = r->state == CLIENT_TO_END;
    r->connection = NULL;
    if (is_complete)
        finish_response(r);
    else
        complete_call(r, was_open ? ERR_CLOSED : ERR_UNREACHABLE);
}

static const struct connection_events client_events = {
    .on_open = on_open,
    .on_data = on_data,
    .on_deadline = on_deadline,
    .on_closed = on_closed,
};

static void on_loop_stop(struct loop_member *member)
{
    complete_call(container_of(member, struct http_client_request, member), ERR_CANCELED);
}

/* ---- Sending the request ---- */
static void append_request(struct bytes_buffer *out, const struct http_call *call, const struct url *url)
{
    OWNED(text_builder) head = {0};
    text_append_format(&head, "%s %s%s HTTP/1.1\r\nhost: %s\r\n", http_method_name(call->method),
                       url->target[0] == '/' ? "" : "/", url->target, url->authority);
    if (!call->is_persistent) text_append_cstr(&head, "connection: close\r\n");
    if (call->content_type != NULL) text_append_format(&head, "content-type: %s\r\n", call->content_type);
    bool has_body =
        call->body.length > 0 || call->method == HTTP_POST || call->method == HTTP_PUT || call->method == HTTP_PATCH;
    if (has_body) text_append_format(&head, "content-length: %zu\r\n", call->body.length);
    for (size_t i = 0; i < call->headers_count; i++)
        text_append_format(&head, "%s: %s\r\n", call->headers[i].name, call->headers[i].value);
    text_append_cstr(&head, "\r\n");
    bytes_buffer_append(out, head.data, head.length);
    bytes_buffer_append(out, call->body.data, call->body.length);
}

/* A line break in a header value would allow header injection and request splitting. */
static bool has_line_break(const struct http_call *call)
{
    for (size_t i = 0; i < call->headers_count; i++)
        if (strpbrk(call->headers[i].value, "\r\n") != NULL) return true;
    return false;
}

static void connect_to(struct http_client_request *r, const struct url *url)
{
    if (r->call.is_persistent) {
        INVARIANT(r->call.tls == NULL);
        struct text_builder origin = {0};
        text_append_format(&origin, "%s://%s", url->is_tls ? "https" : "http", url->authority);
        free(r->origin);
        r->origin = text_builder_take(&origin);
        r->connection = idle_connection_take(r->loop, r->origin, &client_events, r);
    }
    bool is_open = r->connection != NULL;
    if (!is_open) r->connection = connection_new(r->loop, &client_events, r);
    connection_set_deadline(r->connection, r->call.timeout_ms);
    if (url->is_tls && r->call.tls != NULL) r->connection->tls = tls_connect(r->call.tls, url->host);
    if (is_open)
        on_open(r);
    else
        connection_dial(r->connection, url->host, url->port, url->is_tls);
}

/* ---- Sealed calls ---- */
static void append_seal_step(struct http_client_request *r, const char *path, const struct bytes_buffer *body)
{
    struct http_call post = {.method = HTTP_POST,
                             .content_type = SEAL_CONTENT_TYPE,
                             .body = text_slice((const char *)body->data, body->length),
                             .is_persistent = r->stage == STAGE_GRANT || r->call.is_persistent};
    r->sealed->url.target = path;
    append_request(&r->out, &post, &r->sealed->url);
}

/* Sets the serialized request aside and queues the hello in its place. */
static void begin_sealed_call(struct http_client_request *r, const struct url *url)
{
    OWNED(bytes_buffer) hello = {0};
    INVARIANT(r->call.on_chunk == NULL && r->call.timeout_ms > 0);
    r->sealed = mem_zalloc(sizeof *r->sealed);
    r->sealed->url = *url;
    r->sealed->request = r->out;
    r->sealed->deadline_ms = net_loop_now_ms(r->loop) + r->call.timeout_ms;
    r->out = (struct bytes_buffer){0};
    r->stage = STAGE_GRANT;
    seal_hello(&r->sealed->client, r->call.seal_keys, &hello);
    append_seal_step(r, SEAL_HELLO_PATH, &hello);
}

static void expect_response(struct http_client_request *r, enum client_stage stage)
{
    r->stage = stage;
    r->state = CLIENT_HEAD;
    r->body_bytes = 0;
    mem_free_at(&r->head_copy);
    bytes_buffer_free(&r->in);
}

static void send_sealed_request(struct http_client_request *r)
{
    struct sealed_call *sealed = r->sealed;
    if (!seal_request(&sealed->client, bytes_buffer_view(&r->body), &sealed->request)) {
        r->error_detail =
            r->head.status >= 500 ? "the server is unavailable" : "the server does not hold the shared key";
        complete_call(r, ERR_UNREACHABLE);
        return;
    }
    if (!is_reusable(r)) release_connection(r, false);
    expect_response(r, STAGE_SEALED);
    bytes_buffer_free(&r->body);
    append_seal_step(r, SEAL_CALL_PATH, &sealed->request);
    bytes_buffer_free(&sealed->request);
    uint64_t now_ms = net_loop_now_ms(r->loop);
    r->call.timeout_ms = sealed->deadline_ms > now_ms ? (uint32_t)(sealed->deadline_ms - now_ms) : 1;
    if (r->connection != NULL)
        on_open(r);
    else
        connect_to(r, &sealed->url);
}

/* An unauthenticated refusal leaves the outcome unknown. Retrying on it would let a relay duplicate a write. */
static void open_sealed_response(struct http_client_request *r)
{
    if (seal_open_response(&r->sealed->client, &r->body)) {
        release_connection(r, true);
        expect_response(r, STAGE_PLAIN);
        r->in = r->body;
        r->body = (struct bytes_buffer){0};
        process(r);
    } else {
        r->error_detail = "the response is not authenticated";
    }
    if (r->state != CLIENT_DONE) complete_call(r, ERR_PROTOCOL);
}

static void finish_response(struct http_client_request *r)
{
    switch (r->stage) {
    case STAGE_GRANT: send_sealed_request(r); return;
    case STAGE_SEALED: open_sealed_response(r); return;
    case STAGE_PLAIN: complete_call(r, 0); return;
    }
}

/* ---- Calls ---- */
struct http_client_request *http_client_start(struct net_loop *loop, const struct http_call *call)
{
    struct http_client_request *r = mem_zalloc(sizeof *r);
    r->loop = loop;
    r->call = *call;
    r->stage = STAGE_PLAIN;
    if (r->call.response_bytes_max == 0) r->call.response_bytes_max = RESPONSE_BYTES_MAX_DEFAULT;
    loop_task_init(&r->done_task, report_done, r);
    loop_member_add(loop, &r->member, on_loop_stop);
    struct url url;
    if (loop->is_stopping) {
        complete_call(r, ERR_CANCELED);
        return r;
    }
    if (has_line_break(call)) r->error_detail = "the API key or another header contains a line break";
    if (r->error_detail != NULL || call->method == HTTP_OTHER || url_parse(&url, call->url, URL_HTTP, NULL) != 0) {
        complete_call(r, ERR_INVALID);
        return r;
    }
    append_request(&r->out, call, &url);
    if (call->seal_keys != NULL) begin_sealed_call(r, &url);
    r->call.seal_keys = NULL;
    r->call.url = NULL;
    r->call.headers = NULL;
    r->call.body = TEXT("");
    connect_to(r, &url);
    return r;
}

void http_client_cancel(struct http_client_request *request)
{
    complete_call(request, ERR_CANCELED);
}

const char *http_response_header(const struct http_response *response, const char *name)
{
    for (size_t i = 0; i < response->headers_count; i++)
        if (strcmp(response->headers[i].name, name) == 0) return response->headers[i].value;
    return NULL;
}
