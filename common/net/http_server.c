/* Connection handling for the HTTP server. Reads requests within size and time limits and passes them to the handler
 * one at a time. Rejecting a request always closes the connection, because the start of the next request is then
 * unknown. */
#include "common/net/http_server.h"

#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/net/http_internal.h"
#include "common/net/tls.h"

#define FLUSH_MS 10000u /* Time allowed to flush the last response of a connection. */
#define CLOSE_FLUSH_MS 500u /* Time allowed to flush responses when the server closes. */
#define BODY_BYTES_PER_MS_MIN 64u /* Each time this many bytes arrive, the body timeout is extended by 1 ms. */
#define RESPONSE_CONTINUE "HTTP/1.1 100 Continue\r\n\r\n"

static void process(struct http_connection *hc);

/* ---- Deadlines ---- */
static uint64_t remaining_ms(const struct http_connection *hc, uint64_t since_ms, uint64_t limit_ms)
{
    uint64_t end_ms = since_ms + limit_ms, now_ms = net_loop_now_ms(hc->server->loop);
    return end_ms > now_ms ? end_ms - now_ms : 1;
}

void http_connection_update(struct http_connection *hc)
{
    struct connection *c = hc->connection;
    if (c == NULL || hc->state == HTTP_CLOSING) return;
    connection_set_input(c, hc->state < HTTP_RESPONDING ? connection_unsent_bytes(c) < HTTP_OUTPUT_BYTES_MAX
                                                        : hc->in.length < HTTP_INPUT_BYTES_MAX);
    if (c->is_blocked) {
        hc->stall_mark = c->sent_bytes;
        connection_set_deadline(c, HTTP_STALL_MS);
    } else if (hc->state == HTTP_READING_HEAD) {
        bool has_begun = hc->head_since_ms != 0;
        connection_set_deadline(c, has_begun ? remaining_ms(hc, hc->head_since_ms, LIMIT_HEADERS_TIMEOUT_MS)
                                             : LIMIT_KEEPALIVE_TIMEOUT_MS);
    } else if (hc->state == HTTP_READING_BODY) {
        uint64_t bonus_ms = hc->request->body.length / BODY_BYTES_PER_MS_MIN;
        connection_set_deadline(c, remaining_ms(hc, hc->body_since_ms, LIMIT_BODY_TIMEOUT_MS + bonus_ms));
    } else {
        connection_set_deadline(c, 0);
    }
}

static void on_deadline(void *self)
{
    struct http_connection *hc = self;
    static const struct http_problem timeout = {
        .status = 408, .code = "request_timeout", .text = "the request took too long to arrive"};
    if (hc->connection->is_blocked) {
        if (hc->connection->sent_bytes == hc->stall_mark)
            connection_abort(hc->connection);
        else
            http_connection_update(hc);
    } else if (hc->state == HTTP_READING_BODY || (hc->state == HTTP_READING_HEAD && hc->in.length > 0)) {
        http_refuse(hc, &timeout, 0);
    } else if (hc->state == HTTP_READING_HEAD) {
        hc->state = HTTP_CLOSING;
        connection_finish(hc->connection, FLUSH_MS);
    }
}

/* ---- Reading ---- */
static bool refuse(struct http_connection *hc, unsigned status, const char *code, const char *text)
{
    http_refuse(hc, &(struct http_problem){.status = status, .code = code, .text = text}, 0);
    return false;
}

/* Browsers send Origin with every POST. They are excluded because a cluster without a secret uses a well-known key. */
static bool is_seal_step(const struct http_connection *hc, const char *path)
{
    const struct http_request *request = hc->request;
    return hc->server->handler->seal_keys != NULL && request->head.method == HTTP_POST &&
           text_is(request->path, path) && http_head_value(&request->head, "origin") == NULL;
}

static size_t body_limit(struct http_connection *hc)
{
    const struct http_handler *handler = hc->server->handler;
    if (is_seal_step(hc, SEAL_CALL_PATH)) return LIMIT_BODY_BATCH_BYTES_MAX + SEAL_OVERHEAD_BYTES_MAX;
    if (hc->request->head.length <= LIMIT_BODY_BYTES_MAX || handler->body_bytes_max == NULL)
        return LIMIT_BODY_BYTES_MAX;
    return handler->body_bytes_max(handler->self, hc->request->head.method, hc->request->path);
}

/* A large body requires an API key. A sealed call is authenticated by its grant instead. */
static bool may_buffer_body(const struct http_connection *hc)
{
    const struct http_handler *handler = hc->server->handler;
    struct text key = TEXT("");
    if (hc->request->head.length <= LIMIT_BODY_BYTES_MAX || handler->has_valid_key == NULL) return true;
    (void)http_request_header(hc->request, "x-api-key", &key);
    return hc->request->is_sealed || is_seal_step(hc, SEAL_CALL_PATH) || handler->has_valid_key(handler->self, key);
}

/* Checks a parsed head against shutdown, overload and the body size limit. Returns false if the request was refused. */
static bool check_head(struct http_connection *hc)
{
    struct http_request *request = hc->request;
    struct http_server *server = hc->server;
    /* A sealed call is refused after decryption, so that its client can trust the refusal. */
    if (server->is_draining && !is_seal_step(hc, SEAL_CALL_PATH))
        return refuse(hc, 503, "shutting_down", "this process is shutting down");
    request->is_upgrade = !request->is_sealed && websocket_is_handshake(request);
    if (hc->is_reserve && !request->is_upgrade &&
        (server->handler->may_use_reserve == NULL || !server->handler->may_use_reserve(server->handler->self, request)))
        return refuse(hc, 503, "overloaded", "too many connections");
    uint64_t limit = body_limit(hc);
    if (request->head.length <= limit)
        return may_buffer_body(hc) || refuse(hc, 401, "invalid_api_key", "a valid API key is required");
    struct http_problem too_large = {
        .status = 413, .code = "body_too_large", .text = "the request body exceeds the size limit"};
    http_refuse(hc, &too_large, limit);
    return false;
}

/* Moves the first `length` bytes of *source into the head of the request. Returns false if the request was refused. */
static bool parse_head(struct http_connection *hc, struct bytes_buffer *source, size_t length)
{
    struct http_problem why;
    struct http_request *request = hc->request;
    char *copy = arena_strndup(&request->arena, (const char *)source->data, length);
    bytes_buffer_consume(source, length);
    if (http_head_read_request(copy, length, &request->head, &why) && http_request_split_target(request, &why))
        return check_head(hc);
    http_refuse(hc, &why, 0);
    return false;
}

static void skip_empty_lines(struct http_connection *hc)
{
    size_t skipped = 0; /* Empty lines before a request line are ignored (RFC 9112, section 2.2). */
    while (hc->in.length - skipped >= 2 && memcmp(hc->in.data + skipped, "\r\n", 2) == 0) skipped += 2;
    if (skipped == 0) return;
    bytes_buffer_consume(&hc->in, skipped);
    hc->scanned = 0; /* An earlier scan may have covered a CR that was just removed. */
}

/* Parses the next request head. Returns false if more data is needed or the request was refused. */
static bool read_head(struct http_connection *hc)
{
    struct http_problem why;
    skip_empty_lines(hc);
    struct text bytes = text_slice((const char *)hc->in.data, hc->in.length);
    if (hc->in.length > 0 && hc->head_since_ms == 0) hc->head_since_ms = net_loop_now_ms(hc->server->loop);
    size_t length = http_head_end(bytes, &hc->scanned);
    if (length == HTTP_HEAD_MALFORMED) return refuse(hc, 400, "invalid_request", "a line does not end with CR LF");
    if (length == 0) {
        if (http_head_is_over_limit(bytes, &why)) http_refuse(hc, &why, 0);
        return false;
    }
    struct http_request *request = mem_zalloc(sizeof *request);
    request->connection = hc;
    hc->request = request;
    hc->scanned = 0;
    if (!parse_head(hc, &hc->in, length)) return false;
    hc->body_left = request->head.length;
    hc->body_since_ms = net_loop_now_ms(hc->server->loop);
    hc->head_since_ms = 0;
    hc->state = HTTP_READING_BODY;
    if (hc->body_left > hc->in.length && http_head_has_token(&request->head, "expect", "100-continue"))
        connection_write(hc->connection, RESPONSE_CONTINUE, sizeof RESPONSE_CONTINUE - 1);
    return true;
}

static bool respond_to_hello(struct http_connection *hc)
{
    OWNED(bytes_buffer) grant = {0};
    struct bytes hello = bytes_buffer_view(&hc->request->body);
    if (!seal_grant(&hc->server->seal, hc->server->handler->seal_keys, hello, clock_monotonic_ms(), &grant))
        return refuse(hc, 401, "invalid_api_key", "the caller and this process have no secret in common");
    http_respond(hc->request, 200, NULL, 0, SEAL_CONTENT_TYPE, text_slice((const char *)grant.data, grant.length));
    return true;
}

/* Replaces the request with the request that is encrypted in its body. Returns false if the request was refused. */
static bool unseal(struct http_connection *hc)
{
    struct http_request *request = hc->request;
    bool keep_alive = request->head.keep_alive;
    request->is_sealed = seal_open_request(&hc->server->seal, hc->server->handler->seal_keys, clock_monotonic_ms(),
                                           &request->body, request->response_key);
    if (!request->is_sealed) return refuse(hc, 401, "invalid_api_key", "the call is forged, expired or replayed");
    size_t scanned = 0, length = http_head_end(http_request_body(request), &scanned);
    if (length == 0 || length == HTTP_HEAD_MALFORMED) return refuse(hc, 400, "invalid_request", "the call is not HTTP");
    request->head = (struct http_head){0};
    if (!parse_head(hc, &request->body, length)) return false;
    request->head.keep_alive = keep_alive;
    return request->head.length == request->body.length || refuse(hc, 400, "invalid_request", "wrong content-length");
}

static bool read_body(struct http_connection *hc)
{
    struct http_request *request = hc->request;
    size_t length = hc->in.length < hc->body_left ? hc->in.length : (size_t)hc->body_left;
    if (length > 0) {
        bytes_buffer_append(&request->body, hc->in.data, length);
        bytes_buffer_consume(&hc->in, length);
        hc->body_left -= length;
    }
    if (hc->body_left > 0 && is_seal_step(hc, SEAL_CALL_PATH) &&
        !seal_may_continue(&hc->server->seal, hc->server->handler->seal_keys, clock_monotonic_ms(),
                           bytes_buffer_view(&request->body)))
        return refuse(hc, 401, "invalid_api_key", "the call is forged, expired or replayed");
    if (hc->body_left > 0) return false;
    request->received_ns = clock_monotonic_ns();
    hc->state = HTTP_RESPONDING;
    if (is_seal_step(hc, SEAL_HELLO_PATH)) return respond_to_hello(hc);
    if (is_seal_step(hc, SEAL_CALL_PATH) && !unseal(hc)) return false;
    hc->server->handler->on_request(hc->server->handler->self, request);
    return true;
}

static void free_connection(struct http_connection *hc)
{
    struct http_server *server = hc->server;
    loop_task_cancel(&hc->process_task);
    list_remove(&hc->node);
    server->count--;
    bytes_buffer_free(&hc->in);
    free(hc);
    if (server->is_closing && server->count == 0) loop_task_post(server->loop, &server->done_task);
}

static void process(struct http_connection *hc)
{
    if (hc->is_processing) return;
    hc->is_processing = true;
    bool can_continue = true;
    while (can_continue && hc->connection != NULL && connection_unsent_bytes(hc->connection) < HTTP_OUTPUT_BYTES_MAX) {
        if (hc->state == HTTP_READING_HEAD && hc->in.length > 0)
            can_continue = read_head(hc);
        else if (hc->state == HTTP_READING_BODY)
            can_continue = read_body(hc);
        else
            can_continue = false;
    }
    hc->is_processing = false;
    if (hc->connection == NULL)
        free_connection(hc);
    else
        http_connection_update(hc);
}

static void process_later(void *arg)
{
    process(arg);
}

void http_connection_next(struct http_connection *hc, bool keep_alive)
{
    http_request_free(hc->request);
    hc->request = NULL;
    if (!keep_alive || hc->server->is_closing) {
        hc->state = HTTP_CLOSING;
        connection_finish(hc->connection, FLUSH_MS);
        return;
    }
    hc->state = HTTP_READING_HEAD;
    if (hc->is_processing) return;
    http_connection_update(hc);
    if (hc->in.length > 0) loop_task_post(hc->server->loop, &hc->process_task);
}

struct connection *http_connection_release(struct http_connection *hc, const struct connection_events *events,
                                           void *self, struct bytes_buffer *leftover)
{
    struct connection *c = hc->connection;
    *leftover = hc->in;
    hc->in = (struct bytes_buffer){0};
    hc->connection = NULL;
    http_request_free(hc->request);
    hc->request = NULL;
    if (!hc->is_processing) free_connection(hc);
    c->events = events;
    c->self = self;
    connection_release_ip(c);
    connection_set_deadline(c, 0);
    connection_set_input(c, true);
    return c;
}

/* ---- Connection callbacks ---- */
static void on_data(void *self, struct bytes data)
{
    struct http_connection *hc = self;
    if (hc->state == HTTP_CLOSING) return;
    bytes_buffer_append(&hc->in, data.data, data.length);
    process(hc);
}

static void on_drained(void *self)
{
    process(self);
}

static void on_closed(void *self)
{
    struct http_connection *hc = self;
    const struct http_handler *handler = hc->server->handler;
    if (hc->request != NULL) {
        if (hc->state >= HTTP_RESPONDING && handler->on_gone != NULL) handler->on_gone(handler->self, hc->request);
        http_request_free(hc->request);
    }
    free_connection(hc);
}

static const struct connection_events connection_events = {
    .on_data = on_data,
    .on_drained = on_drained,
    .on_deadline = on_deadline,
    .on_closed = on_closed,
};

static void on_accept(void *self, int fd, const char *peer, bool is_reserve)
{
    struct http_server *server = self;
    struct http_connection *hc = mem_zalloc(sizeof *hc);
    hc->server = server;
    hc->is_reserve = is_reserve;
    loop_task_init(&hc->process_task, process_later, hc);
    list_append(&server->connections, &hc->node);
    server->count++;
    struct connection *c = connection_new(server->loop, &connection_events, hc);
    hc->connection = c;
    snprintf(c->peer, sizeof c->peer, "%s", peer);
    c->is_accepted = c->counts_for_ip = true;
    server->loop->accepted_count++;
    uintptr_t count = (uintptr_t)map_get_cstr(&server->loop->accepted_by_ip, peer);
    map_put_cstr(&server->loop->accepted_by_ip, peer, (void *)(count + 1));
    if (server->tls != NULL) c->tls = tls_accept(server->tls);
    if (connection_adopt(c, fd) != 0) {
        connection_discard(c);
        free_connection(hc);
        return;
    }
    connection_set_deadline(c, LIMIT_HEADERS_TIMEOUT_MS);
}

/* ---- Server lifecycle ---- */
static void finish_close(void *arg)
{
    struct http_server *server = arg;
    void (*done)(void *) = server->done;
    void *done_arg = server->done_arg;
    tls_context_close(server->tls);
    free(server);
    if (done != NULL) done(done_arg);
}

static void on_loop_stop(struct loop_member *member)
{
    http_server_close(container_of(member, struct http_server, member), NULL, NULL);
}

int http_server_open(struct http_server **out, struct net_loop *loop, const struct http_server_options *options,
                     const struct http_handler *handler, struct text_builder *why_text)
{
    if (loop->is_stopping) return ERR_CLOSED;
    struct tls_context *tls = NULL;
    struct tls_files files = {
        .ca = options->tls_client_ca_file, .cert = options->tls_cert_file, .key = options->tls_key_file};
    if (files.cert != NULL && tls_context_open(&tls, TLS_SERVER, &files) != 0) {
        if (why_text != NULL)
            text_append_format(why_text, "cannot use certificate %s or its key", options->tls_cert_file);
        return ERR_IO;
    }
    struct http_server *server = mem_zalloc(sizeof *server);
    server->loop = loop;
    server->handler = handler;
    server->tls = tls;
    list_init(&server->connections);
    list_init(&server->sockets);
    loop_task_init(&server->done_task, finish_close, server);
    int rc =
        listener_open(&server->listener, loop, options->bind, options->port, tls == NULL, on_accept, server, why_text);
    if (rc != 0) {
        tls_context_close(tls);
        free(server);
        return rc;
    }
    server->port = listener_port(server->listener);
    loop_member_add(loop, &server->member, on_loop_stop);
    *out = server;
    return 0;
}

uint16_t http_server_port(const struct http_server *server)
{
    return server->port;
}

uint32_t http_server_connections(const struct http_server *server)
{
    return server->count;
}

static void set_expiry_gauge(struct metrics *metrics, struct tls_context *context, const char *labels)
{
    uint64_t expires_ms = tls_context_expires_ms(context);
    if (expires_ms == 0) return;
    metric_set(metrics_gauge(metrics, "perun_certificate_expiry_timestamp_seconds",
                             "Unix time at which the certificate in use expires", labels),
               (double)expires_ms / 1000);
}

void http_server_update_metrics(const struct http_server *server, struct metrics *metrics)
{
    metric_set(metrics_gauge(metrics, "perun_http_connections",
                             "Number of open HTTP and WebSocket connections to this process", ""),
               server->count);
    set_expiry_gauge(metrics, server->tls, "use=\"server\"");
    set_expiry_gauge(metrics, server->loop->tls_clients, "use=\"client\"");
}

void http_server_drain(struct http_server *server)
{
    server->is_draining = true;
    listener_close(server->listener);
    server->listener = NULL;
}

void http_server_close(struct http_server *server, void (*done)(void *arg), void *arg)
{
    if (done != NULL) {
        server->done = done;
        server->done_arg = arg;
    }
    if (server->is_closing) return;
    server->is_closing = true;
    http_server_drain(server);
    loop_member_remove(&server->member);
    LIST_EACH (node, &server->connections) {
        struct http_connection *hc = container_of(node, struct http_connection, node);
        bool has_unsent = connection_unsent_bytes(hc->connection) > 0;
        if (hc->state != HTTP_CLOSING && !has_unsent)
            connection_abort(hc->connection);
        else
            connection_finish(hc->connection, CLOSE_FLUSH_MS);
    }
    LIST_EACH (socket_node, &server->sockets) websocket_close_by_server(socket_node);
    if (server->count == 0) loop_task_post(server->loop, &server->done_task);
}

void http_server_socket_added(struct http_server *server, struct list *node)
{
    list_append(&server->sockets, node);
    server->count++;
}

void http_server_socket_removed(struct http_server *server, struct list *node)
{
    list_remove(node);
    server->count--;
    if (server->is_closing && server->count == 0) loop_task_post(server->loop, &server->done_task);
}
