/* Connection handling for the HTTP server. Reads requests within size and time limits and passes them to the handler
 * one at a time. Rejecting a request always closes the connection, because the start of the next request is then
 * unknown. */
#include "common/net/http_server.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/net/audit.h"
#include "common/net/http_internal.h"

#define FLUSH_MS 10000u /* Time allowed to flush the last response of a connection. */
#define UNREAD_BODY_MS 60000u /* Replaces FLUSH_MS while the client may still be sending a body that is not read. */
#define CLOSE_FLUSH_MS 500u /* Time allowed to flush responses when the server closes. */
#define BODY_BYTES_PER_MS_MIN 64u /* Each time this many bytes arrive, the body timeout is extended by 1 ms. */
/* An estimate. A handshake takes 50 KiB, and up to 200 KiB if one of its messages claims to be large. */
#define TLS_SESSION_BYTES (96u << 10)
#define GUEST_GRACE_MS 2000u /* Time for a handshake. See choose_victim. */
#define TLS_HANDSHAKE_RECORD 0x16 /* The first byte of a TLS connection. No HTTP request starts with it. */
#define RESPONSE_CONTINUE "HTTP/1.1 100 Continue\r\n\r\n"

static void stop_charging_body(struct http_connection *hc)
{
    if (hc->body_charged_bytes == 0) return;
    hc->server->bodies_bytes -= hc->body_charged_bytes;
    hc->body_charged_bytes = 0;
    list_remove(&hc->body_node);
}

static void finish_within(struct http_connection *hc, uint64_t timeout_ms)
{
    stop_charging_body(hc);
    hc->is_closing = true;
    bytes_buffer_free(&hc->in);
    net_stream_finish(hc->stream, timeout_ms);
}

static uintptr_t count_of_address(const struct net_loop *loop, const char *peer)
{
    return (uintptr_t)map_get_cstr(&loop->accepted_by_ip, peer);
}

static void audit_overload(struct net_loop *loop, const char *peer)
{
    audit_log(loop, &(struct audit_record){.class = AUDIT_REFUSAL,
                                           .action = "connect",
                                           .actor = AUDIT_ANONYMOUS,
                                           .address = peer,
                                           .result = "overloaded"});
}

/* ---- The memory of guests ---- */
static void stop_charging(struct http_connection *hc)
{
    if (hc->standing == HTTP_GUEST) hc->server->guests_bytes -= hc->charged_bytes;
    if (hc->standing == HTTP_EVICTED) hc->server->evicted_bytes -= hc->charged_bytes;
    list_remove(&hc->guest_node);
    hc->standing = HTTP_TRUSTED;
}

void http_request_trust(struct http_request *request)
{
    stop_charging(request->connection);
}

static size_t memory_bytes(const struct http_connection *hc)
{
    size_t sessions = net_stream_tls(hc->stream) == NULL ? 0 : hc->is_keyed && hc->server->tls != NULL ? 2 : 1;
    return hc->in.capacity + net_stream_memory_bytes(hc->stream) + sessions * TLS_SESSION_BYTES +
           (hc->request == NULL ? 0 : 2 * LIMIT_HEADERS_BYTES_MAX);
}

static void evict(struct http_connection *hc)
{
    stop_charging(hc);
    hc->standing = HTTP_EVICTED;
    hc->charged_bytes = memory_bytes(hc);
    hc->server->evicted_bytes += hc->charged_bytes;
    audit_overload(hc->server->loop, hc->peer);
    finish_within(hc, 0);
}

/* Returns the oldest guest that has had time for a handshake, or whose address has over twice as many connections as
 * that of `hc`. Otherwise returns `hc`, so that the retries of many clients do not abort each other's handshakes. */
static struct http_connection *choose_victim(struct http_connection *hc)
{
    struct net_loop *loop = hc->server->loop;
    uintptr_t own_count = count_of_address(loop, hc->peer);
    LIST_EACH (node, &hc->server->guests) {
        struct http_connection *guest = container_of(node, struct http_connection, guest_node);
        if (net_loop_now_ms(loop) - guest->accepted_ms >= GUEST_GRACE_MS ||
            count_of_address(loop, guest->peer) > 2 * own_count)
            return guest;
    }
    return hc;
}

/* Charges a guest for its memory and for `more_bytes` that it is about to allocate. Over the budget, guests are
 * evicted. A response that is large by itself may exceed the budget. Returns false if `hc` was evicted. */
static bool charge(struct http_connection *hc, size_t more_bytes)
{
    struct http_server *server = hc->server;
    if (hc->standing != HTTP_GUEST) return true;
    size_t bytes = memory_bytes(hc) + more_bytes;
    bool has_grown = bytes > hc->charged_bytes;
    server->guests_bytes += bytes - hc->charged_bytes;
    hc->charged_bytes = bytes;
    while (has_grown && hc->standing == HTTP_GUEST && server->guests_bytes > HTTP_GUESTS_BYTES_MAX &&
           server->guests_bytes - bytes > HTTP_GUESTS_BYTES_MAX / 2)
        evict(choose_victim(hc));
    return hc->standing == HTTP_GUEST;
}

/* True if guests must not allocate more until the evicted connections have ended. */
static bool is_flooded(const struct http_server *server)
{
    return server->evicted_bytes > HTTP_GUESTS_BYTES_MAX / 2;
}

/* ---- Output and deadlines ---- */
static uint64_t remaining_ms(const struct http_connection *hc, uint64_t since_ms, uint64_t limit_ms)
{
    uint64_t end_ms = since_ms + limit_ms, now_ms = net_loop_now_ms(hc->server->loop);
    return end_ms > now_ms ? end_ms - now_ms : 1;
}

/* Writes the pending output, then sets flow control and the deadline. Responses to pipelined requests are batched. */
static void update(struct http_connection *hc)
{
    if (hc->is_processing) return;
    if (!hc->is_closing) net_stream_flush(hc->stream);
    (void)charge(hc, 0);
    if (hc->is_closing) return;
    bool was_blocked = hc->is_blocked;
    hc->is_blocked = net_stream_unsent_bytes(hc->stream) > 0;
    if (hc->is_blocked || (hc->state >= HTTP_RESPONDING && hc->in.length >= HTTP_INPUT_BYTES_MAX))
        net_stream_pause(hc->stream);
    else
        net_stream_resume(hc->stream);
    if (hc->is_blocked && was_blocked) return; /* The stall timeout starts at the first blocked write. */
    uint64_t after_ms = 0;
    if (hc->is_blocked) {
        hc->stall_mark = net_stream_acked_bytes(hc->stream);
        after_ms = HTTP_STALL_MS;
    } else if (hc->state == HTTP_READING_HEAD) {
        bool has_begun = hc->head_since_ms != 0;
        after_ms =
            has_begun ? remaining_ms(hc, hc->head_since_ms, LIMIT_HEADERS_TIMEOUT_MS) : LIMIT_KEEPALIVE_TIMEOUT_MS;
    } else if (hc->state == HTTP_READING_BODY) {
        uint64_t bonus_ms = hc->request->body.length / BODY_BYTES_PER_MS_MIN;
        after_ms = remaining_ms(hc, hc->body_since_ms, LIMIT_BODY_TIMEOUT_MS + bonus_ms);
    }
    net_stream_set_deadline(hc->stream, after_ms);
}

void http_connection_write(struct http_connection *hc, struct text data)
{
    if (!hc->is_closing) bytes_buffer_append(net_stream_out(hc->stream), data.data, data.length);
    update(hc);
}

void http_connection_finish(struct http_connection *hc)
{
    finish_within(hc, hc->request != NULL && hc->request->has_unread_body ? UNREAD_BODY_MS : FLUSH_MS);
}

static void on_deadline(void *self)
{
    struct http_connection *hc = self;
    static const struct http_problem timeout = {
        .status = 408, .code = "request_timeout", .text = "the request took too long to arrive"};
    if (hc->is_blocked && net_stream_acked_bytes(hc->stream) == hc->stall_mark) {
        finish_within(hc, 0);
    } else if (hc->is_blocked) {
        hc->is_blocked = false;
        update(hc);
    } else if (hc->state == HTTP_READING_BODY || hc->in.length > 0) {
        http_refuse(hc, &timeout, 0);
    } else {
        http_connection_finish(hc);
    }
}

/* ---- Reading ---- */
static bool refuse(struct http_connection *hc, unsigned status, const char *code, const char *text)
{
    http_refuse(hc, &(struct http_problem){.status = status, .code = code, .text = text}, 0);
    return false;
}

/* Checks the size of the body as far as it is known. Returns false if the request was refused. */
static bool check_body_size(struct http_connection *hc)
{
    static const struct http_problem too_large = {
        .status = 413, .code = "body_too_large", .text = "the request body exceeds the size limit"};
    if (hc->request->body.length + hc->body.left <= hc->request->body_bytes_max) return true;
    http_refuse(hc, &too_large, hc->request->body_bytes_max);
    return false;
}

/* Checks a parsed head against shutdown and overload. Returns false if the request was refused. */
static bool check_head(struct http_connection *hc)
{
    struct http_request *request = hc->request;
    const struct http_handler *handler = hc->server->handler;
    if (hc->server->is_draining) return refuse(hc, 503, "shutting_down", "this process is shutting down");
    request->is_from_peer = hc->is_keyed && tls_uses_key_of(net_stream_tls(hc->stream), handler->peer_keys);
    if (hc->is_keyed && !request->is_from_peer) {
        static const char removed[] = "the key of this connection has been removed";
        audit_log_handshake(hc->server->loop, "tls_handshake", hc->peer, removed);
        return refuse(hc, 401, "invalid_api_key", removed);
    }
    request->is_upgrade = websocket_is_handshake(request);
    if (hc->is_reserve && !request->is_upgrade && !request->is_from_peer)
        return refuse(hc, 503, "overloaded", "too many connections");
    return true;
}

void http_request_budget_body(struct http_request *request, unsigned priority)
{
    request->body_priority = priority;
}

/* Charges the memory of an unfinished body, and refuses bodies while the budget is exceeded. This may include `hc`. */
static void charge_body(struct http_connection *hc)
{
    struct http_server *server = hc->server;
    if (hc->request->body_priority == 0) return;
    size_t bytes = sizeof *hc->request + hc->request->body.capacity + hc->in.capacity;
    if (hc->body_charged_bytes == 0) list_append(&server->bodies, &hc->body_node);
    server->bodies_bytes += bytes - hc->body_charged_bytes;
    hc->body_charged_bytes = bytes;
    while (server->bodies_bytes > HTTP_BODIES_BYTES_MAX) {
        struct http_connection *victim = NULL;
        LIST_EACH (node, &server->bodies) {
            struct http_connection *other = container_of(node, struct http_connection, body_node);
            if (victim == NULL || other->request->body_priority < victim->request->body_priority) victim = other;
        }
        INVARIANT(victim != NULL);
        (void)refuse(victim, 503, "overloaded", "too many unfinished request bodies; send the request again");
    }
}

static void dispatch(struct http_connection *hc)
{
    stop_charging_body(hc);
    hc->request->received_ns = clock_monotonic_ns();
    hc->state = HTTP_RESPONDING;
    hc->server->handler->on_request(hc->server->handler->self, hc->request);
}

/* Lets the handler decide whether the body is read. */
static void admit(struct http_connection *hc)
{
    const struct http_handler *handler = hc->server->handler;
    struct http_request *request = hc->request;
    request->has_unread_body = request->head.is_chunked || request->head.length > 0;
    hc->state = HTTP_RESPONDING;
    if (request->is_from_peer || handler->on_head == NULL) http_request_trust(request);
    size_t bytes_max = handler->on_head == NULL ? LIMIT_BODY_BYTES_MAX : handler->on_head(handler->self, request);
    if (hc->request == NULL) return; /* The handler has responded. */
    if (bytes_max == 0) {
        dispatch(hc);
        return;
    }
    request->body_bytes_max = bytes_max;
    hc->body = http_body_of(&request->head);
    hc->body_since_ms = net_loop_now_ms(hc->server->loop);
    hc->state = HTTP_READING_BODY;
    bool is_incomplete = request->head.is_chunked ? hc->in.length == 0 : hc->in.length < request->head.length;
    if (check_body_size(hc) && is_incomplete && http_head_has_token(&request->head, "expect", "100-continue"))
        http_connection_write(hc, TEXT(RESPONSE_CONTINUE));
}

/* Moves the first `length` bytes of the input into the head of the request. Returns false if it was refused. */
static bool parse_head(struct http_connection *hc, size_t length)
{
    struct http_problem why;
    struct http_request *request = hc->request;
    char *copy = arena_strndup(&request->arena, (const char *)hc->in.data, length);
    bytes_buffer_consume(&hc->in, length);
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
    if (!parse_head(hc, length)) return false;
    hc->head_since_ms = 0;
    admit(hc);
    return true;
}

/* Passes a complete request to the handler. Returns false if more data is needed or the request was refused. */
static bool read_body(struct http_connection *hc)
{
    struct http_request *request = hc->request;
    enum http_body_result result = http_body_read(&hc->body, &hc->in, &request->body);
    if (result == HTTP_BODY_INVALID) return refuse(hc, 400, "invalid_request", "the chunked encoding is invalid");
    if (request->head.is_chunked && !check_body_size(hc)) return false;
    if (result == HTTP_BODY_INCOMPLETE) {
        charge_body(hc);
        return false;
    }
    request->has_unread_body = false;
    dispatch(hc);
    return true;
}

/* ---- Connection limits ---- */
static void set_count_of_address(struct net_loop *loop, const char *peer, uintptr_t count)
{
    if (count > 0)
        map_put_cstr(&loop->accepted_by_ip, peer, (void *)count);
    else
        map_remove_cstr(&loop->accepted_by_ip, peer);
}

static void add_to(struct http_server *server, struct list *list, struct list *node)
{
    list_append(list, node);
    server->count++;
    server->loop->accepted_count++;
}

void http_server_socket_added(struct http_server *server, struct list *node)
{
    add_to(server, &server->sockets, node);
}

void http_server_socket_removed(struct http_server *server, struct list *node)
{
    list_remove(node);
    server->count--;
    server->loop->accepted_count--;
    if (server->is_closing && server->count == 0) loop_task_post(server->loop, &server->done_task);
}

/* Sends a best-effort 503 without reading the request. If the client has already sent data, the kernel resets the
 * connection and the response may be lost. The stream is dropped at once, because one loop iteration may accept more
 * connections than there are free descriptors. */
static void refuse_connection(const struct http_server *server, struct net_stream *stream, const char *peer,
                              const char *text)
{
    static const struct net_stream_events no_events = {0};
    OWNED(text_builder) body = {0}, response = {0};
    text_append_format(&body, "{\"error\":\"%s\",\"code\":\"overloaded\",\"request_id\":\"-\"}", text);
    text_append_format(&response,
                       "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/json\r\n"
                       "content-length: %zu\r\nretry-after: 1\r\nconnection: close\r\n\r\n%s",
                       body.length, text_builder_cstr(&body));
    if (server->tls == NULL) bytes_buffer_append(net_stream_out(stream), response.data, response.length);
    net_stream_set_owner(stream, &no_events, NULL);
    net_stream_finish(stream, 0);
    net_stream_drop(stream);
    audit_overload(server->loop, peer);
}

/* ---- Requests of a connection ---- */
static void free_connection(struct http_connection *hc)
{
    struct net_loop *loop = hc->server->loop;
    set_count_of_address(loop, hc->peer, count_of_address(loop, hc->peer) - 1);
    http_server_socket_removed(hc->server, &hc->node);
    stop_charging(hc);
    stop_charging_body(hc);
    loop_task_cancel(&hc->process_task);
    bytes_buffer_free(&hc->in);
    free(hc);
}

static bool has_output_capacity(struct http_connection *hc)
{
    if (net_stream_unsent_bytes(hc->stream) >= HTTP_OUTPUT_BYTES_MAX) net_stream_flush(hc->stream);
    return net_stream_unsent_bytes(hc->stream) < HTTP_OUTPUT_BYTES_MAX;
}

static void process(void *self)
{
    struct http_connection *hc = self;
    hc->is_processing = true;
    bool can_continue = true;
    while (can_continue && hc->stream != NULL && !hc->is_closing && has_output_capacity(hc)) {
        if (hc->state == HTTP_READING_HEAD && hc->in.length > 0)
            can_continue = read_head(hc);
        else if (hc->state == HTTP_READING_BODY)
            can_continue = read_body(hc);
        else
            can_continue = false;
    }
    hc->is_processing = false;
    if (hc->stream == NULL)
        free_connection(hc);
    else
        update(hc);
}

bool http_connection_keep_alive(struct http_connection *hc)
{
    struct http_request *request = hc->request;
    if (request->has_unread_body && !request->head.is_chunked && request->head.length <= hc->in.length) {
        bytes_buffer_consume(&hc->in, (size_t)request->head.length);
        request->has_unread_body = false;
    }
    if (hc->standing != HTTP_TRUSTED && hc->in.length > 0) return false;
    return request->head.keep_alive && !request->has_unread_body && !hc->server->is_draining;
}

void http_connection_next(struct http_connection *hc, bool keep_alive)
{
    if (!keep_alive) http_connection_finish(hc);
    http_request_free(hc->request);
    hc->request = NULL;
    hc->state = HTTP_READING_HEAD;
    update(hc);
    if (hc->in.length > 0 && !hc->is_processing) loop_task_post(hc->server->loop, &hc->process_task);
}

struct net_stream *http_connection_release(struct http_connection *hc, struct bytes_buffer *leftover)
{
    struct net_stream *stream = hc->stream;
    stop_charging(hc);
    *leftover = hc->in;
    hc->in = (struct bytes_buffer){0};
    hc->stream = NULL;
    http_request_free(hc->request);
    hc->request = NULL;
    if (!hc->is_processing) free_connection(hc);
    return stream;
}

/* ---- Stream callbacks ---- */
static void on_bytes(void *self, struct bytes bytes)
{
    struct http_connection *hc = self;
    const struct tls_keys *keys = hc->server->handler->peer_keys;
    bool starts_tls = !hc->has_input && bytes.data[0] == TLS_HANDSHAKE_RECORD && keys != NULL;
    hc->has_input = true;
    if (hc->standing == HTTP_GUEST && is_flooded(hc->server)) {
        evict(hc);
        return;
    }
    if (starts_tls) {
        if (!charge(hc, TLS_SESSION_BYTES)) return;
        hc->is_keyed = true;
        net_stream_start_tls(hc->stream, tls_accept_with_keys(HTTP_KEYED_PROTOCOL, keys, NULL), bytes);
        return;
    }
    bytes_buffer_append(&hc->in, bytes.data, bytes.length);
    process(hc);
}

/* The handshake's own output can drain before the first request, which must not extend the deadline. */
static void on_drained(void *self)
{
    const struct http_connection *hc = self;
    if (hc->is_blocked) process(self);
}

static void on_end(void *self, const char *reason UNUSED)
{
    struct http_connection *hc = self;
    const struct http_handler *handler = hc->server->handler;
    hc->is_closing = true;
    if (net_stream_has_failed_handshake(hc->stream))
        audit_log_handshake(hc->server->loop, "tls_handshake", hc->peer,
                            hc->is_keyed ? "the client has no valid shared key"
                                         : tls_auth_error(net_stream_tls(hc->stream)));
    if (hc->request != NULL) {
        if (handler->on_gone != NULL) handler->on_gone(handler->self, hc->request);
        http_request_free(hc->request);
    }
    net_stream_drop(hc->stream);
    free_connection(hc);
}

static void serve(struct http_server *server, struct net_stream *stream, const char *peer)
{
    static const struct net_stream_events events = {
        .on_bytes = on_bytes, .on_drained = on_drained, .on_deadline = on_deadline, .on_end = on_end};
    struct net_loop *loop = server->loop;
    uint32_t reserved =
        loop->accepted_max >= 4 * LIMIT_CONNECTIONS_RESERVED ? LIMIT_CONNECTIONS_RESERVED : loop->accepted_max / 4;
    struct http_connection *hc = mem_zalloc(sizeof *hc);
    *hc = (struct http_connection){
        .server = server, .stream = stream, .is_reserve = loop->accepted_count >= loop->accepted_max - reserved};
    snprintf(hc->peer, sizeof hc->peer, "%s", peer);
    loop_task_init(&hc->process_task, process, hc);
    add_to(server, &server->connections, &hc->node);
    hc->accepted_ms = net_loop_now_ms(loop);
    list_append(&server->guests, &hc->guest_node);
    set_count_of_address(loop, peer, count_of_address(loop, peer) + 1);
    net_stream_set_owner(stream, &events, hc);
    net_stream_set_user_timeout(stream, NET_USER_TIMEOUT_MS);
    net_stream_set_deadline(stream, LIMIT_HEADERS_TIMEOUT_MS);
    if (server->tls != NULL && charge(hc, TLS_SESSION_BYTES))
        net_stream_start_tls(stream, tls_accept(server->tls), bytes_of("", 0));
}

static void on_accept(void *self, struct net_stream *stream)
{
    struct http_server *server = self;
    char peer[NET_ADDRESS_BYTES];
    net_stream_peer_address(stream, peer);
    if (server->loop->accepted_count >= server->loop->accepted_max || is_flooded(server))
        refuse_connection(server, stream, peer, "too many connections");
    else if (count_of_address(server->loop, peer) >= LIMIT_CONNECTIONS_PER_IP_MAX)
        refuse_connection(server, stream, peer, "too many connections from this address");
    else
        serve(server, stream, peer);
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
    list_init(&server->guests);
    list_init(&server->bodies);
    loop_task_init(&server->done_task, finish_close, server);
    int rc = net_listener_open(&server->listener, &loop->uv, options->bind, options->port, on_accept, server, why_text);
    if (rc != 0) {
        tls_context_close(tls);
        free(server);
        return rc;
    }
    server->port = net_listener_port(server->listener);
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

uint64_t http_server_certificate_expires_ms(const struct http_server *server)
{
    uint64_t own_ms = tls_context_expires_ms(server->tls),
             client_ms = tls_context_expires_ms(server->loop->tls_clients);
    return own_ms == 0 || (client_ms != 0 && client_ms < own_ms) ? client_ms : own_ms;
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
    net_listener_close(server->listener);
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
        finish_within(hc, hc->is_closing || net_stream_unsent_bytes(hc->stream) > 0 ? CLOSE_FLUSH_MS : 0);
    }
    LIST_EACH (socket_node, &server->sockets) websocket_close_by_server(socket_node);
    if (server->count == 0) loop_task_post(server->loop, &server->done_task);
}
