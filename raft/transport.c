#include "raft/transport.h"

#include <inttypes.h>
#include <netinet/tcp.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/err.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "raft/message_codec.h"
#include "raft/tls_key.h"

#define PROTOCOL "perun-raft/2" /* Version 1 was libraft's own transport. */
#define CHECK_MS 50u /* Interval between deadline checks. */
#define CONNECT_MS 300u /* Timeout for name resolution plus TCP connect. */
/* A peer is presumed dead if a reconnect takes this long. A live host responds sooner on any network that is fast
 * enough for sub-second elections. */
#define SUSPECT_MS 60u
#define HANDSHAKE_MS 1000u
#define PING_MS 100u
#define RETRY_MIN_MS 2u
#define RETRY_MAX_MS 250u
/* Refusals are reported only after this long. Brief ones are normal during restarts and membership changes. */
#define REFUSAL_GRACE_MS 1000u
#define UNAUTHENTICATED_MAX 64u /* Limit on unauthenticated connections. The oldest is closed when it is exceeded. */
#define BACKLOG 128
#define SPLIT_BYTES (1u << 20) /* AppendEntries messages and writes are split at about this size. */
#define CHUNK_BYTES (256u << 10) /* Size of a snapshot chunk. */
#define FRAME_BYTES_MAX (16u << 20) /* Enough for the largest command plus the entries batched with it. */
#define SNAPSHOT_BYTES_MAX (1u << 30)
#define QUEUE_BYTES_MAX (64u << 20) /* Messages are dropped while a peer's write queue exceeds this size. */
#define READ_BYTES (64u << 10)
#define WRITES_PER_KEY (1u << 18) /* Limits each TLS key to 2^24 records (RFC 8446, section 5.5). */

enum frame_kind { FRAME_PING, FRAME_MESSAGE, FRAME_CHUNK, FRAME_LAST_CHUNK, FRAME_RESPONSE, FRAME_REFUSAL };

struct frame {
    uint32_t length; /* Size of the frame body in bytes. */
    uint32_t kind;
};

struct identity { /* Header of the TLS PSK identity. It is followed by the client's address and greeting. */
    char protocol[16];
    uint8_t key_name[8];
    uint64_t from; /* Full Raft id of the client. */
    uint64_t to; /* Node number of the server. */
    uint32_t address_length, greeting_length;
};

enum stage { STAGE_CONNECTING, STAGE_HANDSHAKE, STAGE_RESPONSE, STAGE_OPEN, STAGE_REFUSED };

struct snapshot_sending {
    struct snapshot_sending *next;
    struct raft_io_send *req;
    struct bytes_buffer head;
    struct bytes data; /* Borrowed until req->cb runs. */
    size_t sent; /* Bytes of `data` sent so far, not counting `head`. */
};

struct connection {
    uv_tcp_t tcp;
    uv_connect_t connect;
    uv_getaddrinfo_t lookup;
    struct transport *transport;
    struct peer *peer; /* NULL until an incoming connection is authenticated and accepted. */
    raft_id id; /* The peer's Raft id, once authenticated. */
    struct connection *next;
    enum stage stage;
    bool is_inbound, is_closing, is_looking_up;
    bool is_broken; /* A TLS write failed. The timer closes the connection. */
    uint64_t since_ms, received_ms, sent_ms;
    uint64_t flushes;
    SSL *tls;
    bool uses_certificates; /* Certificates authenticate this connection instead of the pre-shared key. */
    uint8_t key_name[8];
    struct bytes_buffer identity; /* The PSK identity sent or received on this connection. */
    struct bytes_buffer in; /* Decrypted input that has not been processed yet. */
    struct bytes_buffer out; /* Frames queued during this loop iteration. */
    struct bytes_buffer pending_sends; /* Array of raft_io_send pointers to complete when `out` is written. */
    struct snapshot_sending *snapshots; /* Queue of outgoing snapshots. */
    struct bytes_buffer chunks; /* Chunks of the incoming snapshot. */
};

struct peer {
    struct peer *next;
    raft_id id; /* Most recently authenticated Raft id. */
    char *address; /* owned */
    char *advertised_address; /* Owned. The peer's advertised address if it differs from `address`, otherwise NULL. */
    unsigned attempts;
    struct connection *out, *in;
    uint64_t retry_at_ms;
    unsigned pause_ms;
    unsigned key_index; /* Selects the key for outgoing connections. Advances after a failed handshake. */
    bool is_suspect; /* The outgoing connection broke and has not been reestablished. */
    uint64_t refused_since_ms; /* Time at which the peer started rejecting this node, or 0. */
    char *refusal; /* Owned. The last reported reason for a rejection. */
};

struct write { /* An asynchronous write of data that the kernel did not accept immediately. */
    uv_write_t req;
    struct connection *connection;
    BIO *data;
    struct bytes_buffer pending_sends;
};

struct transport {
    struct transport_options options;
    char *bind, *address;
    SSL_CTX *tls;
    uv_tcp_t *listener; /* NULL if not listening. */
    uv_timer_t timer;
    uv_prepare_t before_poll;
    struct peer *peers;
    struct connection *connections;
    struct bytes_buffer sent, unsent; /* Arrays of raft_io_send pointers whose callbacks run before the loop polls. */
    uint64_t due_ms; /* Loop time at which `timer` fires. */
    int family;
    /* Only one DNS lookup runs at a time, so that a slow name server cannot occupy the threads needed for disk
     * writes. */
    bool is_looking_up;
    bool is_closing;
    unsigned open_handles, writes;
    void (*on_closed)(void *arg);
    void *on_closed_arg;
    char buffer[READ_BYTES];
};

static uint64_t now_of(const struct transport *t)
{
    return uv_now(t->options.loop);
}

static void free_peer(struct peer *peer)
{
    free(peer->address);
    free(peer->advertised_address);
    free(peer->refusal);
    free(peer);
}

static void finish_close(struct transport *t)
{
    if (!t->is_closing || t->open_handles > 0 || t->writes > 0) return;
    void (*on_closed)(void *arg) = t->on_closed;
    void *arg = t->on_closed_arg;
    while (t->peers != NULL) {
        struct peer *peer = t->peers;
        t->peers = peer->next;
        free_peer(peer);
    }
    SSL_CTX_free(t->tls);
    OPENSSL_cleanse(t->options.keys, sizeof t->options.keys);
    free(t->bind);
    free(t->address);
    free(t);
    if (on_closed != NULL) on_closed(arg);
}

static struct peer *peer_of(struct transport *t, raft_id id)
{
    for (struct peer *peer = t->peers; peer != NULL; peer = peer->next)
        if (transport_number(peer->id) == transport_number(id)) return peer;
    return NULL;
}

/* ---- The pre-shared key ---- */

static int on_use_key(SSL *tls, const EVP_MD *digest, const unsigned char **id, size_t *id_length,
                      SSL_SESSION **session)
{
    struct connection *c = SSL_get_app_data(tls);
    const struct transport_options *o = &c->transport->options;
    (void)digest;
    *id = c->identity.data;
    *id_length = c->identity.length;
    *session = tls_key_session(tls, &o->keys[c->peer->key_index % o->keys_count]);
    return 1;
}

/* Finds the key that the client named. If *session stays NULL, the handshake requires certificates. */
static int on_find_key(SSL *tls, const unsigned char *id, size_t id_length, SSL_SESSION **session)
{
    struct connection *c = SSL_get_app_data(tls);
    const struct transport_options *o = &c->transport->options;
    struct identity head;
    *session = NULL;
    if (id_length < sizeof head || id_length > sizeof head + TRANSPORT_GREETING_BYTES_MAX + URL_HOST_BYTES) return 1;
    memcpy(&head, id, sizeof head);
    if (strncmp(head.protocol, PROTOCOL, sizeof head.protocol) != 0) return 1;
    for (unsigned i = 0; i < o->keys_count; i++) {
        if (memcmp(head.key_name, o->keys[i].name, sizeof head.key_name) != 0) continue;
        c->identity.length = 0;
        bytes_buffer_append(&c->identity, id, id_length);
        memcpy(c->key_name, head.key_name, sizeof c->key_name);
        if (!c->uses_certificates) *session = tls_key_session(tls, &o->keys[i]);
        break;
    }
    return 1;
}

static BIO *new_bio(void)
{
    BIO *bio = BIO_new(BIO_s_mem());
    INVARIANT(bio != NULL);
    return bio;
}

static void use_certificates(struct connection *c)
{
    const struct transport_options *o = &c->transport->options;
    SSL_CTX *certificates = o->certificates == NULL ? NULL : o->certificates(o->certificates_self, c->is_inbound);
    if (certificates == NULL) return;
    c->uses_certificates = true;
    INVARIANT(SSL_set_SSL_CTX(c->tls, certificates) != NULL);
    SSL_set_verify(c->tls, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, NULL);
}

static void begin_tls(struct connection *c)
{
    c->tls = SSL_new(c->transport->tls);
    INVARIANT(c->tls != NULL);
    use_certificates(c);
    SSL_set_app_data(c->tls, c);
    SSL_set_bio(c->tls, new_bio(), new_bio());
    if (c->is_inbound)
        SSL_set_accept_state(c->tls);
    else
        SSL_set_connect_state(c->tls);
    c->stage = STAGE_HANDSHAKE;
    c->since_ms = now_of(c->transport);
}

/* ---- Connections ---- */

static void wake_within(struct transport *t, unsigned delay_ms);

static void move(struct bytes_buffer *to, struct bytes_buffer *from)
{
    bytes_buffer_append(to, from->data, from->length);
    from->length = 0;
}

static struct connection *new_connection(struct transport *t, bool is_inbound)
{
    struct connection *c = mem_zalloc(sizeof *c);
    c->transport = t;
    c->is_inbound = is_inbound;
    c->tcp.data = c->lookup.data = c->connect.data = c;
    c->since_ms = now_of(t);
    c->next = t->connections;
    t->connections = c;
    t->open_handles++;
    (void)uv_tcp_init(t->options.loop, &c->tcp);
    return c;
}

static void free_connection(struct connection *c)
{
    struct transport *t = c->transport;
    if (c->is_looking_up) return; /* on_resolved frees the connection later. */
    SSL_free(c->tls);
    bytes_buffer_free(&c->identity);
    bytes_buffer_free(&c->in);
    bytes_buffer_free(&c->out);
    bytes_buffer_free(&c->pending_sends);
    bytes_buffer_free(&c->chunks);
    free(c);
    t->open_handles--;
    finish_close(t);
}

static void on_connection_closed(uv_handle_t *handle)
{
    struct connection *c = handle->data;
    c->tcp.data = NULL;
    free_connection(c);
}

static void drop_snapshots(struct connection *c)
{
    while (c->snapshots != NULL) {
        struct snapshot_sending *sending = c->snapshots;
        c->snapshots = sending->next;
        bytes_buffer_append(&c->pending_sends, &sending->req, sizeof sending->req);
        bytes_buffer_free(&sending->head);
        free(sending);
    }
}

/* Schedules a reconnect with exponential backoff. The first attempt after a disconnect is immediate, to detect quickly
 * whether the peer has exited. */
static void plan_next_dial(struct peer *peer, struct transport *t, bool was_open)
{
    if (was_open) {
        peer->pause_ms = 0;
        peer->is_suspect = true;
    }
    peer->retry_at_ms = now_of(t) + peer->pause_ms;
    wake_within(t, peer->pause_ms);
    peer->pause_ms = peer->pause_ms == 0                 ? RETRY_MIN_MS
                     : peer->pause_ms * 2 > RETRY_MAX_MS ? RETRY_MAX_MS
                                                         : peer->pause_ms * 2;
}

static void drop(struct connection *c)
{
    struct transport *t = c->transport;
    if (c->is_closing) return;
    c->is_closing = true;
    struct connection **at = &t->connections;
    while (*at != c) at = &(*at)->next;
    *at = c->next;
    drop_snapshots(c);
    move(&t->unsent, &c->pending_sends);
    bool was_open = !c->is_inbound && c->stage == STAGE_OPEN;
    struct peer *peer = c->peer;
    if (peer != NULL && peer->in == c) peer->in = NULL;
    if (peer != NULL && peer->out == c) {
        peer->out = NULL;
        if (!t->is_closing) plan_next_dial(peer, t, was_open);
    }
    if (c->is_looking_up) (void)uv_cancel((uv_req_t *)&c->lookup);
    uv_close((uv_handle_t *)&c->tcp, on_connection_closed);
    if (was_open && !t->is_closing) t->options.on_link(t->options.self, c->id, false);
}

/* ---- Writing ---- */

static void pump_snapshot(struct connection *c);

static void complete_sends(struct bytes_buffer *pending_sends, int status)
{
    struct bytes_buffer all = *pending_sends; /* Detach the list first because a callback may send another message. */
    *pending_sends = (struct bytes_buffer){0};
    for (size_t at = 0; at < all.length; at += sizeof(struct raft_io_send *)) {
        struct raft_io_send *req;
        memcpy(&req, all.data + at, sizeof req);
        req->cb(req, status);
    }
    bytes_buffer_free(&all);
}

static void on_written(uv_write_t *req, int status)
{
    struct write *write = container_of(req, struct write, req);
    struct connection *c = write->connection;
    struct transport *t = c->transport;
    if (status == 0 && !c->is_closing) pump_snapshot(c);
    complete_sends(&write->pending_sends, status == 0 ? 0 : RAFT_NOCONNECTION);
    BIO_free(write->data);
    free(write);
    t->writes--;
    finish_close(t);
}

/* Writes the remaining TLS output asynchronously. The write holds a reference to `data`. */
static void write_rest(struct connection *c, BIO *data, uv_buf_t rest)
{
    struct write *write = mem_zalloc(sizeof *write);
    INVARIANT(BIO_up_ref(data) == 1);
    *write = (struct write){.connection = c, .data = data};
    move(&write->pending_sends, &c->pending_sends);
    c->transport->writes++;
    if (uv_write(&write->req, (uv_stream_t *)&c->tcp, &rest, 1, on_written) == 0) return;
    move(&c->transport->unsent, &write->pending_sends);
    bytes_buffer_free(&write->pending_sends);
    BIO_free(data);
    free(write);
    c->transport->writes--;
}

/* Encrypts and writes the queued frames, synchronously if possible. During a snapshot transfer, writes are always
 * asynchronous because each completion triggers the next chunk. */
static void flush(struct connection *c)
{
    size_t written;
    if (c->is_closing || c->is_broken || c->tls == NULL) return;
    if (c->out.length > 0 && ++c->flushes % WRITES_PER_KEY == 0)
        (void)SSL_key_update(c->tls, SSL_KEY_UPDATE_NOT_REQUESTED);
    if (c->out.length > 0 && SSL_write_ex(c->tls, c->out.data, c->out.length, &written) != 1) {
        ERR_clear_error();
        c->is_broken = true;
        wake_within(c->transport, 0);
        return;
    }
    c->out.length = 0;
    if (c->out.capacity > 4 * SPLIT_BYTES) bytes_buffer_free(&c->out);
    BIO *encrypted = SSL_get_wbio(c->tls);
    char *data;
    long length = BIO_get_mem_data(encrypted, &data);
    if (length <= 0) return;
    c->sent_ms = now_of(c->transport);
    uv_buf_t all = uv_buf_init(data, (unsigned)length);
    int taken = c->snapshots == NULL ? uv_try_write((uv_stream_t *)&c->tcp, &all, 1) : 0;
    if (taken < 0) taken = 0; /* uv_write reports the error, if any. */
    if (taken == length)
        move(&c->transport->sent, &c->pending_sends);
    else
        write_rest(c, encrypted, uv_buf_init(data + taken, (unsigned)(length - taken)));
    SSL_set0_wbio(c->tls, new_bio());
}

static void on_before_poll(uv_prepare_t *prepare)
{
    struct transport *t = prepare->data;
    bool has_completed;
    do {
        for (struct connection *c = t->connections; c != NULL; c = c->next)
            if (c->out.length > 0) flush(c);
        has_completed = t->sent.length + t->unsent.length > 0;
        complete_sends(&t->unsent, RAFT_NOCONNECTION);
        complete_sends(&t->sent, 0);
    } while (has_completed);
}

static size_t begin_frame(struct connection *c)
{
    size_t at = c->out.length;
    (void)bytes_buffer_reserve(&c->out, sizeof(struct frame));
    c->out.length += sizeof(struct frame);
    return at;
}

static void end_frame(struct connection *c, size_t at, enum frame_kind kind, struct raft_io_send *req)
{
    struct frame frame = {.length = (uint32_t)(c->out.length - at - sizeof frame), .kind = kind};
    memcpy(c->out.data + at, &frame, sizeof frame);
    if (req != NULL) bytes_buffer_append(&c->pending_sends, &req, sizeof req);
    if (c->out.length > SPLIT_BYTES) flush(c);
}

static void write_frame(struct connection *c, enum frame_kind kind, struct bytes content)
{
    size_t at = begin_frame(c);
    bytes_buffer_append(&c->out, content.data, content.length);
    end_frame(c, at, kind, NULL);
}

/* Queues the next snapshot chunk once the write queue is empty, so other messages wait for at most one chunk. */
static void pump_snapshot(struct connection *c)
{
    struct snapshot_sending *sending = c->snapshots;
    if (sending == NULL || c->out.length > CHUNK_BYTES || uv_stream_get_write_queue_size((uv_stream_t *)&c->tcp) > 0)
        return;
    size_t at = begin_frame(c), left = sending->data.length - sending->sent,
           length = left < CHUNK_BYTES ? left : CHUNK_BYTES;
    if (sending->sent == 0) bytes_buffer_append(&c->out, sending->head.data, sending->head.length);
    if (length > 0) bytes_buffer_append(&c->out, sending->data.data + sending->sent, length);
    sending->sent += length;
    if (length < left) {
        end_frame(c, at, FRAME_CHUNK, NULL);
        return;
    }
    c->snapshots = sending->next;
    end_frame(c, at, FRAME_LAST_CHUNK, sending->req);
    bytes_buffer_free(&sending->head);
    free(sending);
}

static void send_snapshot(struct connection *c, struct raft_io_send *req, const struct raft_install_snapshot *snapshot)
{
    struct snapshot_sending *sending = mem_zalloc(sizeof *sending), **end = &c->snapshots;
    sending->req = req;
    sending->data = bytes_of(snapshot->data.base, snapshot->data.len);
    message_encode_snapshot_head(&sending->head, snapshot);
    while (*end != NULL) end = &(*end)->next;
    *end = sending;
    pump_snapshot(c);
}

/* Queues a message. A large AppendEntries message is split into several smaller ones, which arrive in order. */
static void send_message(struct connection *c, struct raft_io_send *req, const struct raft_message *message)
{
    unsigned count = message->type == RAFT_IO_APPEND_ENTRIES ? message->append_entries.n_entries : 0, from = 0;
    do {
        unsigned to = from;
        for (size_t bytes = 0; to < count && bytes < SPLIT_BYTES; to++)
            bytes += message->append_entries.entries[to].buf.len + 16;
        size_t at = begin_frame(c);
        message_encode(&c->out, message, from, to);
        end_frame(c, at, FRAME_MESSAGE, to == count ? req : NULL);
        from = to;
    } while (from < count);
}

void transport_send(struct transport *t, struct raft_io_send *req, const struct raft_message *message)
{
    struct peer *peer = peer_of(t, message->server_id);
    if (req->cb == NULL) req = NULL; /* A request without a callback may be freed before the write completes. */
    bool is_writable = peer != NULL && peer->out != NULL && peer->out->stage == STAGE_OPEN &&
                       peer->out->id == message->server_id &&
                       uv_stream_get_write_queue_size((uv_stream_t *)&peer->out->tcp) < QUEUE_BYTES_MAX;
    if (t->is_closing || !is_writable) {
        if (req != NULL) bytes_buffer_append(&t->unsent, &req, sizeof req);
    } else if (message->type == RAFT_IO_INSTALL_SNAPSHOT) {
        send_snapshot(peer->out, req, &message->install_snapshot);
    } else {
        send_message(peer->out, req, message);
    }
}

bool transport_is_sending_snapshot(const struct transport *t, raft_id id)
{
    const struct peer *peer = peer_of((struct transport *)(uintptr_t)t, id);
    return peer != NULL && peer->out != NULL && peer->out->snapshots != NULL;
}

/* ---- Reading ---- */

static void report_refusal(struct transport *t, struct peer *peer, const char *why)
{
    if (peer->refused_since_ms == 0) peer->refused_since_ms = now_of(t);
    if (now_of(t) - peer->refused_since_ms < REFUSAL_GRACE_MS) return;
    if (peer->refusal != NULL && strcmp(peer->refusal, why) == 0) return;
    mem_replace(&peer->refusal, why);
    t->options.on_refused(t->options.self, peer->id, why);
}

/* Decides whether to accept an incoming connection. Appends the owner's response or the reason for rejection to
 * `response`. */
static bool accepts(struct connection *c, const struct identity *identity, struct text address, struct bytes greeting,
                    struct bytes_buffer *response)
{
    const struct transport_options *o = &c->transport->options;
    struct peer *peer = peer_of(c->transport, identity->from);
    struct text_builder why = {0};
    bool is_duplicate =
        peer != NULL && peer->out != NULL && peer->out->stage == STAGE_OPEN && peer->out->id != identity->from;
    if (identity->to != transport_number(o->id))
        text_append_format(&why, "this is coordinator %u, not %" PRIu64, transport_number(o->id), identity->to);
    else if (transport_number(identity->from) == transport_number(o->id) || is_duplicate)
        text_append_format(&why,
                           "another process is already coordinator %u; start this one with a unique --raft-node-id",
                           transport_number(identity->from));
    bytes_buffer_append(response, why.data, why.length);
    bool is_good = why.length == 0;
    text_builder_free(&why);
    if (is_good && o->on_greeting != NULL) {
        char *copy = mem_strndup(address.data == NULL ? "" : address.data, address.length);
        is_good = o->on_greeting(o->self, identity->from, copy, greeting, response);
        free(copy);
    }
    return is_good;
}

static void attach_inbound(struct connection *c, raft_id from, struct text address)
{
    struct transport *t = c->transport;
    struct peer *peer = peer_of(t, from);
    if (peer->in != NULL) drop(peer->in);
    c->peer = peer;
    c->id = peer->id = from;
    peer->in = c;
    peer->pause_ms = RETRY_MIN_MS; /* The peer is up, so connect back immediately. */
    peer->retry_at_ms = 0;
    wake_within(t, 0);
    mem_free_at(&peer->advertised_address);
    if (address.length > 0 && !text_is(address, peer->address))
        peer->advertised_address = mem_strndup(address.data, address.length);
}

/* Accepts or rejects the greeting of an authenticated client. */
static void respond_to_greeting(struct connection *c)
{
    struct transport *t = c->transport;
    struct bytes left = bytes_buffer_view(&c->identity), address = {0}, greeting = {0};
    struct bytes_buffer response = {0};
    struct identity identity;
    bool is_readable = bytes_take(&left, &identity, sizeof identity) &&
                       bytes_cut(&left, identity.address_length, &address) &&
                       bytes_cut(&left, identity.greeting_length, &greeting) && left.length == 0;
    struct text peer_address = text_slice((const char *)address.data, address.length);
    bytes_buffer_append(&response, &t->options.id, sizeof t->options.id);
    bool is_accepted =
        is_readable && accepts(c, &identity, peer_address, greeting, &response) && peer_of(t, identity.from) != NULL;
    if (!is_accepted) bytes_buffer_consume(&response, sizeof t->options.id);
    write_frame(c, is_accepted ? FRAME_RESPONSE : FRAME_REFUSAL, bytes_buffer_view(&response));
    bytes_buffer_free(&response);
    c->stage = is_accepted ? STAGE_OPEN : STAGE_REFUSED;
    c->since_ms = now_of(t);
    if (is_accepted) attach_inbound(c, identity.from, peer_address);
}

static int on_greeting_response(struct connection *c, struct bytes response)
{
    struct transport *t = c->transport;
    struct peer *peer = c->peer;
    if (!bytes_take(&response, &c->id, sizeof c->id) || transport_number(c->id) != transport_number(peer->id))
        return ERR_PROTOCOL;
    const char *why = t->options.on_response == NULL ? NULL : t->options.on_response(t->options.self, c->id, response);
    if (why != NULL) {
        report_refusal(t, peer, why);
        return ERR_REFUSED;
    }
    c->stage = STAGE_OPEN;
    peer->id = c->id;
    peer->pause_ms = RETRY_MIN_MS;
    peer->is_suspect = false;
    peer->refused_since_ms = 0;
    mem_free_at(&peer->refusal);
    t->options.on_link(t->options.self, c->id, true);
    return 0;
}

static void on_refusal(struct connection *c, struct bytes response)
{
    struct text_builder why = {0};
    text_append(&why, text_slice((const char *)response.data, response.length));
    report_refusal(c->transport, c->peer, text_builder_cstr(&why));
    text_builder_free(&why);
    drop(c);
}

static int on_frame_message(struct connection *c, struct bytes body)
{
    struct raft_message message = {.server_id = c->id, .server_address = c->peer->address};
    int rc = message_decode(&message, body);
    if (rc == 0) c->transport->options.on_message(c->transport->options.self, &message);
    return rc;
}

static int on_chunk(struct connection *c, struct bytes body, bool is_last)
{
    if (c->chunks.length + body.length > SNAPSHOT_BYTES_MAX) return ERR_PROTOCOL;
    bytes_buffer_append(&c->chunks, body.data, body.length);
    if (!is_last) return 0;
    struct bytes_buffer whole = c->chunks;
    c->chunks = (struct bytes_buffer){0};
    int rc = on_frame_message(c, bytes_buffer_view(&whole));
    bytes_buffer_free(&whole);
    return rc;
}

static int on_frame(struct connection *c, uint32_t kind, struct bytes body)
{
    if (!c->is_inbound && c->stage == STAGE_RESPONSE && kind == FRAME_RESPONSE) return on_greeting_response(c, body);
    if (!c->is_inbound && c->stage == STAGE_RESPONSE && kind == FRAME_REFUSAL)
        on_refusal(c, body);
    else if (!c->is_inbound || c->stage != STAGE_OPEN)
        return ERR_PROTOCOL;
    else if (kind == FRAME_MESSAGE)
        return on_frame_message(c, body);
    else if (kind == FRAME_CHUNK || kind == FRAME_LAST_CHUNK)
        return on_chunk(c, body, kind == FRAME_LAST_CHUNK);
    else if (kind != FRAME_PING)
        return ERR_PROTOCOL;
    return 0;
}

/* Processes all complete frames. A callback may drop the connection, but its memory stays valid until the handle is
 * closed. */
static void process_frames(struct connection *c)
{
    struct bytes left = bytes_buffer_view(&c->in), body;
    struct frame frame;
    int rc = 0;
    for (;;) {
        struct bytes rest = left;
        if (!bytes_take(&rest, &frame, sizeof frame)) break;
        if (frame.length > FRAME_BYTES_MAX) rc = ERR_PROTOCOL;
        if (rc != 0 || !bytes_cut(&rest, frame.length, &body)) break;
        left = rest;
        rc = on_frame(c, frame.kind, body);
        if (rc != 0 || c->is_closing) break;
    }
    if (rc != 0)
        drop(c);
    else if (left.length < c->in.length)
        bytes_buffer_consume(&c->in, c->in.length - left.length);
}

static void report_mismatch(struct connection *c)
{
    report_refusal(
        c->transport, c->peer,
        c->uses_certificates
            ? "mTLS with the peer failed; give all coordinators certificates of the same --tls-ca-cert, "
              "or the same --cluster-secret-file"
            : "the peer has a different cluster secret; give all coordinators the same --cluster-secret-file");
}

/* Sends the TLS alert and closes the connection. If a peer has rejected all keys, reports the mismatch. */
static void on_handshake_failed(struct connection *c)
{
    struct transport *t = c->transport;
    ERR_clear_error();
    flush(c);
    if (!c->is_inbound && ++c->peer->key_index % t->options.keys_count == 0) report_mismatch(c);
    drop(c);
}

static void continue_handshake(struct connection *c)
{
    ERR_clear_error(); /* Errors left by HTTPS connections on this thread would be attributed to this connection. */
    int rc = SSL_do_handshake(c->tls);
    /* A server could ignore the pre-shared key and present any certificate, which OpenSSL would accept. Require a
     * session that was created from the key. With certificates, the key proves nothing, so require the opposite. */
    bool has_used_key = SSL_session_reused(c->tls) == 1;
    if (rc == 1 ? has_used_key == c->uses_certificates : SSL_get_error(c->tls, rc) != SSL_ERROR_WANT_READ) {
        on_handshake_failed(c);
        return;
    }
    flush(c);
    if (rc != 1) return;
    c->stage = STAGE_RESPONSE;
    if (c->is_inbound) respond_to_greeting(c);
}

static void read_decrypted(struct connection *c)
{
    size_t got;
    int rc;
    ERR_clear_error();
    while ((rc = SSL_read_ex(c->tls, bytes_buffer_reserve(&c->in, READ_BYTES), READ_BYTES, &got)) == 1)
        c->in.length += got;
    bool is_intact = SSL_get_error(c->tls, rc) == SSL_ERROR_WANT_READ;
    if (c->in.length > 0) process_frames(c);
    /* In TLS 1.3, the server rejects a certificate only after the client has completed its handshake. */
    if (!is_intact && c->uses_certificates && !c->is_inbound && !c->is_closing && c->stage == STAGE_RESPONSE)
        report_mismatch(c);
    if (!is_intact) drop(c); /* TLS reported an error, for example because data was modified in transit. */
}

static void on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *buffer)
{
    (void)suggested;
    struct transport *t = ((struct connection *)handle->data)->transport;
    *buffer = uv_buf_init(t->buffer, sizeof t->buffer);
}

/* Handles a connection closed by the peer. During the handshake, this indicates an older version or a different kind of
 * server. */
static void on_end(struct connection *c)
{
    struct transport *t = c->transport;
    if (!c->is_inbound && c->stage == STAGE_HANDSHAKE)
        report_refusal(t, c->peer,
                       "the peer is not a coordinator of a compatible version; upgrade it, or correct --raft-peers");
    drop(c);
}

static void on_read(uv_stream_t *stream, ssize_t got, const uv_buf_t *buffer)
{
    struct connection *c = stream->data;
    if (got == 0 || c->is_closing) return;
    if (got < 0) {
        on_end(c);
        return;
    }
    c->received_ms = now_of(c->transport);
    INVARIANT(BIO_write(SSL_get_rbio(c->tls), buffer->base, (int)got) == got);
    if (c->stage == STAGE_HANDSHAKE) continue_handshake(c);
    if (!c->is_closing && c->stage != STAGE_HANDSHAKE) read_decrypted(c);
}

/* ---- Outgoing connections ---- */

static void build_identity(struct connection *c)
{
    const struct transport_options *o = &c->transport->options;
    const struct replog_key *key = &o->keys[c->peer->key_index % o->keys_count];
    struct bytes_buffer greeting = {0};
    if (o->greet != NULL) o->greet(o->self, &greeting);
    INVARIANT(greeting.length <= TRANSPORT_GREETING_BYTES_MAX);
    struct identity identity = {.protocol = PROTOCOL,
                                .from = o->id,
                                .to = transport_number(c->peer->id),
                                .address_length = (uint32_t)strlen(c->transport->address),
                                .greeting_length = (uint32_t)greeting.length};
    memcpy(identity.key_name, key->name, sizeof identity.key_name);
    memcpy(c->key_name, key->name, sizeof c->key_name);
    bytes_buffer_append(&c->identity, &identity, sizeof identity);
    bytes_buffer_append(&c->identity, c->transport->address, identity.address_length);
    bytes_buffer_append(&c->identity, greeting.data, greeting.length);
    bytes_buffer_free(&greeting);
}

static void on_connected(uv_connect_t *connect, int status)
{
    struct connection *c = connect->data;
    struct transport *t = c->transport;
    struct peer *peer = c->peer;
    if (c->is_closing) return;
    if (status != 0) {
        drop(c);
        if (status == UV_ECONNREFUSED) t->options.on_gone(t->options.self, peer->id);
        return;
    }
    (void)uv_tcp_nodelay(&c->tcp, 1);
    begin_tls(c);
    build_identity(c);
    if (uv_read_start((uv_stream_t *)&c->tcp, on_alloc, on_read) == 0)
        continue_handshake(c);
    else
        drop(c);
}

/* Connects with TCP_USER_TIMEOUT set. Without it, TCP's exponential backoff would delay recovery by about as long as
 * the network outage lasted. */
static int connect_to(struct connection *c, const struct sockaddr *address)
{
    unsigned timeout_ms = c->transport->options.idle_timeout_ms;
    int fd = socket(address->sa_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0) return ERR_IO;
    (void)setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &timeout_ms, sizeof timeout_ms);
    int rc = uv_tcp_open(&c->tcp, fd);
    if (rc != 0) (void)close(fd);
    return rc == 0 ? uv_tcp_connect(&c->connect, &c->tcp, address, on_connected) : rc;
}

static void on_resolved(uv_getaddrinfo_t *lookup, int status, struct addrinfo *found)
{
    struct connection *c = lookup->data;
    c->is_looking_up = c->transport->is_looking_up = false;
    if (c->tcp.data == NULL)
        free_connection(c); /* The connection may have been closed during the lookup. */
    else if (!c->is_closing && (status != 0 || connect_to(c, found->ai_addr) != 0))
        drop(c);
    uv_freeaddrinfo(found);
}

static int resolve_host(struct connection *c, const char *host, uint16_t port)
{
    struct transport *t = c->transport;
    struct addrinfo hints = {.ai_family = t->family == AF_INET6 ? AF_UNSPEC : AF_INET, .ai_socktype = SOCK_STREAM};
    char service[8];
    (void)snprintf(service, sizeof service, "%u", port);
    if (t->is_looking_up || uv_getaddrinfo(t->options.loop, &c->lookup, on_resolved, host, service, &hints) != 0)
        return ERR_BUSY;
    c->is_looking_up = t->is_looking_up = true;
    return 0;
}

/* Returns false if `host` is not a numeric IP address. */
static bool parse_numeric(const char *host, uint16_t port, struct sockaddr_storage *out)
{
    return uv_ip4_addr(host, port, (struct sockaddr_in *)out) == 0 ||
           uv_ip6_addr(host, port, (struct sockaddr_in6 *)out) == 0;
}

/* Connects to a peer, alternating between its configured and advertised addresses if they differ. */
static void dial(struct transport *t, struct peer *peer)
{
    char host[URL_HOST_BYTES];
    uint16_t port;
    struct sockaddr_storage address;
    bool use_advertised = peer->advertised_address != NULL && (peer->address[0] == '\0' || peer->attempts++ % 2 == 1);
    if (url_split_address(use_advertised ? peer->advertised_address : peer->address, host, &port) != 0) {
        peer->retry_at_ms = UINT64_MAX; /* There is no usable address. Wait for the peer to connect. */
        return;
    }
    struct connection *c = new_connection(t, false);
    c->peer = peer;
    peer->out = c;
    bool is_numeric = parse_numeric(host, port, &address);
    if ((is_numeric ? connect_to(c, (const struct sockaddr *)&address) : resolve_host(c, host, port)) != 0) drop(c);
}

/* ---- Incoming connections ---- */

static void on_accept(uv_stream_t *listener, int status)
{
    struct transport *t = listener->data;
    if (status != 0 || t->is_closing) return;
    struct connection *c = new_connection(t, true), *oldest = NULL;
    unsigned unauthenticated = 0;
    for (struct connection *other = t->connections; other != NULL; other = other->next) {
        if (other->peer != NULL) continue;
        unauthenticated++;
        oldest = other; /* The list is ordered newest first. */
    }
    if (unauthenticated > UNAUTHENTICATED_MAX) drop(oldest);
    begin_tls(c);
    if (uv_accept(listener, (uv_stream_t *)&c->tcp) != 0 ||
        uv_read_start((uv_stream_t *)&c->tcp, on_alloc, on_read) != 0)
        drop(c);
    else
        (void)uv_tcp_nodelay(&c->tcp, 1);
}

/* ---- Timeouts ---- */

static void check(struct transport *t, struct connection *c, uint64_t now)
{
    if (c->is_broken) {
        drop(c);
        return;
    }
    if (c->stage == STAGE_OPEN) {
        if (c->is_inbound && now - c->received_ms > t->options.idle_timeout_ms)
            drop(c);
        else if (!c->is_inbound && now - c->sent_ms >= PING_MS)
            write_frame(c, FRAME_PING, (struct bytes){0});
        return;
    }
    if (now - c->since_ms > (c->stage == STAGE_CONNECTING ? CONNECT_MS : HANDSHAKE_MS)) {
        drop(c);
    } else if (c->stage == STAGE_CONNECTING && c->peer->is_suspect && now - c->since_ms >= SUSPECT_MS) {
        c->peer->is_suspect = false; /* Report the peer only once. */
        t->options.on_gone(t->options.self, c->peer->id);
    }
}

/* Checks timeouts and reconnects. Timeouts are skipped if the loop stalled, because unread data may be waiting. */
static void on_timer(uv_timer_t *timer)
{
    struct transport *t = timer->data;
    uint64_t now = now_of(t);
    bool is_late = now > t->due_ms + 2 * CHECK_MS;
    t->due_ms = UINT64_MAX;
    for (struct connection *c = t->connections, *next; c != NULL && !is_late; c = next) {
        next = c->next;
        check(t, c, now);
    }
    unsigned pause_ms = CHECK_MS;
    for (struct peer *peer = t->peers; peer != NULL; peer = peer->next) {
        if (peer->out == NULL && now >= peer->retry_at_ms)
            dial(t, peer);
        else if (peer->out == NULL && peer->retry_at_ms - now < pause_ms)
            pause_ms = (unsigned)(peer->retry_at_ms - now);
        if (peer->out != NULL && peer->is_suspect && pause_ms > SUSPECT_MS / 2) pause_ms = SUSPECT_MS / 2;
    }
    wake_within(t, pause_ms);
}

static void wake_within(struct transport *t, unsigned delay_ms)
{
    uint64_t due_ms = now_of(t) + delay_ms;
    if (t->is_closing || due_ms >= t->due_ms) return;
    t->due_ms = due_ms;
    (void)uv_timer_start(&t->timer, on_timer, delay_ms, 0);
}

/* ---- Peers, keys, opening and closing ---- */

void transport_add_peer(struct transport *t, raft_id id, const char *address)
{
    struct peer *peer = peer_of(t, id);
    if (peer == NULL) {
        peer = mem_zalloc(sizeof *peer);
        *peer = (struct peer){.next = t->peers, .id = id, .pause_ms = RETRY_MIN_MS};
        t->peers = peer;
    }
    if (peer->in == NULL && peer->out == NULL && id != transport_number(id)) peer->id = id;
    mem_replace(&peer->address, address == NULL ? "" : address);
    peer->retry_at_ms = 0;
    wake_within(t, 0);
}

void transport_remove_peer(struct transport *t, raft_id id)
{
    struct peer **at = &t->peers, *peer;
    while (*at != NULL && transport_number((*at)->id) != transport_number(id)) at = &(*at)->next;
    if ((peer = *at) == NULL) return;
    if (peer->in != NULL) drop(peer->in);
    if (peer->out != NULL) drop(peer->out);
    *at = peer->next;
    free_peer(peer);
}

bool transport_has_peer(const struct transport *t, raft_id id)
{
    return peer_of((struct transport *)(uintptr_t)t, id) != NULL;
}

const char *transport_address(const struct transport *t, raft_id id)
{
    const struct peer *peer = peer_of((struct transport *)(uintptr_t)t, id);
    return peer == NULL ? "" : peer->advertised_address != NULL ? peer->advertised_address : peer->address;
}

void transport_set_keys(struct transport *t, const struct replog_key *keys, unsigned count)
{
    INVARIANT(count > 0 && count <= REPLOG_KEYS_MAX);
    memcpy(t->options.keys, keys, count * sizeof *keys);
    t->options.keys_count = count;
    for (struct connection *c = t->connections, *next; c != NULL; c = next) {
        next = c->next;
        bool is_known = false;
        for (unsigned i = 0; i < count; i++)
            is_known = is_known || memcmp(c->key_name, keys[i].name, sizeof c->key_name) == 0;
        if (!is_known) drop(c);
    }
}

static void on_listener_closed(uv_handle_t *handle)
{
    struct transport *t = handle->data;
    free(handle);
    t->open_handles--;
    finish_close(t);
}

static void stop_listening(struct transport *t)
{
    if (t->listener != NULL) uv_close((uv_handle_t *)t->listener, on_listener_closed);
    t->listener = NULL;
}

int transport_listen(struct transport *t, struct text_builder *why)
{
    char host[URL_HOST_BYTES];
    uint16_t port;
    struct sockaddr_storage address;
    if (t->listener != NULL) return 0;
    if (t->bind == NULL) {
        text_append_cstr(why, "this node has no Raft port: start it with --raft-bind");
        return ERR_INVALID;
    }
    if (url_split_address(t->bind, host, &port) != 0 || !parse_numeric(host, port, &address)) {
        text_append_format(why, "the Raft address to listen on must be an IP address and a port, not %s", t->bind);
        return ERR_INVALID;
    }
    t->family = address.ss_family;
    t->listener = mem_zalloc(sizeof *t->listener);
    (void)uv_tcp_init(t->options.loop, t->listener);
    t->listener->data = t;
    t->open_handles++;
    int rc = uv_tcp_bind(t->listener, (const struct sockaddr *)&address, 0);
    if (rc == 0) rc = uv_listen((uv_stream_t *)t->listener, BACKLOG, on_accept);
    if (rc == 0) return 0;
    text_append_format(why, "cannot listen on %s: %s", t->bind, uv_strerror(rc));
    stop_listening(t);
    return ERR_IO;
}

static void on_handle_closed(uv_handle_t *handle)
{
    struct transport *t = handle->data;
    t->open_handles--;
    finish_close(t);
}

struct transport *transport_open(const struct transport_options *options)
{
    struct transport *t = mem_zalloc(sizeof *t);
    /* libuv writes without MSG_NOSIGNAL, so a closed connection would otherwise kill this process. */
    (void)signal(SIGPIPE, SIG_IGN);
    t->options = *options;
    t->options.bind = t->options.address = NULL;
    mem_replace(&t->bind, options->bind);
    mem_replace(&t->address, options->address == NULL ? "" : options->address);
    t->tls = tls_key_context(on_use_key, on_find_key);
    t->due_ms = UINT64_MAX;
    (void)uv_timer_init(options->loop, &t->timer);
    (void)uv_prepare_init(options->loop, &t->before_poll);
    t->timer.data = t->before_poll.data = t;
    t->open_handles = 2;
    (void)uv_prepare_start(&t->before_poll, on_before_poll);
    return t;
}

void transport_close(struct transport *t, void (*on_closed)(void *arg), void *arg)
{
    t->on_closed = on_closed;
    t->on_closed_arg = arg;
    t->is_closing = true;
    while (t->connections != NULL) drop(t->connections);
    complete_sends(&t->unsent, RAFT_NOCONNECTION);
    complete_sends(&t->sent, 0);
    stop_listening(t);
    uv_close((uv_handle_t *)&t->timer, on_handle_closed);
    uv_close((uv_handle_t *)&t->before_poll, on_handle_closed);
}
