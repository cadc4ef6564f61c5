/* Tests the Raft transport on real sockets, including unauthenticated clients and tampered connections. */
#include <arpa/inet.h>
#include <errno.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/mem.h"
#include "raft/message_codec.h"
#include "raft/snapshot_files.h"
#include "raft/transport.h"
#include "tests/unit/common/net/identity.h"
#include "tests/unit/loop_until.h"
#include "tests/unit/test.h"

#define SNAPSHOT_BYTES (24u << 20)

struct endpoint {
    struct transport *transport;
    uv_loop_t *loop;
    raft_id id;
    char address[32];
    unsigned links, gone, messages, entries;
    /* `heartbeat_was_first` is true if a heartbeat arrived before the snapshot. */
    bool is_up, is_closed, has_snapshot, heartbeat_was_first;
    struct raft_message last; /* The last message received. Its payload has been freed. */
    char refusal[160];
};

static const struct tls_key key_a = {"name a", "the key of secret a"}, key_b = {"name b", "the key of secret b"};

static void on_message(void *self, struct raft_message *message)
{
    struct endpoint *endpoint = self;
    endpoint->messages++;
    endpoint->last = *message;
    if (message->type == RAFT_APPEND_ENTRIES) {
        endpoint->entries += message->append_entries.n_entries;
        endpoint->heartbeat_was_first = endpoint->heartbeat_was_first || !endpoint->has_snapshot;
    }
    if (message->type == RAFT_INSTALL_SNAPSHOT) {
        const uint8_t *data = message->install_snapshot.data.base;
        endpoint->has_snapshot =
            message->install_snapshot.data.len == SNAPSHOT_BYTES && data[0] == 1 && data[SNAPSHOT_BYTES - 1] == 9;
    }
    message_free_payload(message);
}

static void on_link(void *self, raft_id peer, bool is_up)
{
    struct endpoint *endpoint = self;
    (void)peer;
    endpoint->links += is_up;
    endpoint->is_up = is_up;
}

static void on_gone(void *self, raft_id peer)
{
    (void)peer;
    ((struct endpoint *)self)->gone++;
}

static void on_refused(void *self, raft_id peer, const char *why)
{
    struct endpoint *endpoint = self;
    (void)peer;
    (void)snprintf(endpoint->refusal, sizeof endpoint->refusal, "%s", why);
}

static void endpoint_open(struct endpoint *endpoint, uv_loop_t *loop, raft_id id, const struct tls_key *key)
{
    struct text_builder why = {0};
    if (endpoint->address[0] == '\0')
        (void)snprintf(endpoint->address, sizeof endpoint->address, "127.0.0.1:%u", test_port());
    endpoint->loop = loop;
    endpoint->id = id;
    endpoint->is_closed = endpoint->is_up = false;
    struct transport_options options = {.loop = loop,
                                        .bind = endpoint->address,
                                        .address = endpoint->address,
                                        .id = id,
                                        .keys = {{*key}, 1},
                                        .idle_timeout_ms = 5000,
                                        .user_timeout_ms = 5000,
                                        .self = endpoint,
                                        .on_message = on_message,
                                        .on_link = on_link,
                                        .on_gone = on_gone,
                                        .on_refused = on_refused};
    endpoint->transport = transport_open(&options);
    INVARIANT(transport_listen(endpoint->transport, &why) == 0);
}

static void on_closed(void *arg)
{
    ((struct endpoint *)arg)->is_closed = true;
}

static bool is_closed(void *arg)
{
    return ((struct endpoint *)arg)->is_closed;
}

static void endpoint_close(struct endpoint *endpoint)
{
    transport_close(endpoint->transport, on_closed, endpoint);
    INVARIANT(loop_until(endpoint->loop, is_closed, endpoint, TEST_TIMEOUT_MS));
}

struct pair {
    uv_loop_t loop;
    struct endpoint a, b;
};

static struct pair *pair_new(const struct tls_key *key_of_b)
{
    struct pair *pair = mem_zalloc(sizeof *pair);
    INVARIANT(uv_loop_init(&pair->loop) == 0);
    endpoint_open(&pair->a, &pair->loop, 1, &key_a);
    endpoint_open(&pair->b, &pair->loop, 2, key_of_b);
    transport_add_peer(pair->a.transport, 2, pair->b.address);
    transport_add_peer(pair->b.transport, 1, pair->a.address);
    return pair;
}

static void pair_free(struct pair *pair)
{
    if (!pair->a.is_closed) endpoint_close(&pair->a);
    if (!pair->b.is_closed) endpoint_close(&pair->b);
    (void)uv_run(&pair->loop, UV_RUN_DEFAULT);
    INVARIANT(uv_loop_close(&pair->loop) == 0);
    free(pair);
}

static bool is_linked(void *arg)
{
    return ((struct pair *)arg)->a.is_up && ((struct pair *)arg)->b.is_up;
}

static void send_to_b(struct pair *pair, struct raft_message message)
{
    message.server_id = 2;
    transport_send(pair->a.transport, &message);
}

static struct raft_message heartbeat(void)
{
    return (struct raft_message){
        .type = RAFT_APPEND_ENTRIES,
        .append_entries = {.term = 3, .prev_log_index = 9, .prev_log_term = 2, .leader_commit = 9}};
}

struct count {
    const unsigned *value;
    unsigned wanted;
};

static bool has_count(void *arg)
{
    const struct count *count = arg;
    return *count->value >= count->wanted;
}

static bool wait_for(struct pair *pair, const unsigned *value, unsigned wanted)
{
    return loop_until(&pair->loop, has_count, &(struct count){value, wanted}, TEST_TIMEOUT_MS);
}

TEST(messages_arrive_as_they_were_sent)
{
    struct pair *pair = pair_new(&key_a);
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    send_to_b(pair, (struct raft_message){
                        .type = RAFT_REQUEST_VOTE,
                        .request_vote = {
                            .term = 4, .candidate_id = 1, .last_log_index = 7, .last_log_term = 3, .pre_vote = true}});
    CHECK(wait_for(pair, &pair->b.messages, 1));
    const struct raft_request_vote *vote = &pair->b.last.request_vote;
    CHECK(vote->term == 4 && vote->candidate_id == 1 && vote->last_log_index == 7 && vote->last_log_term == 3 &&
          vote->pre_vote && !vote->disrupt_leader);
    CHECK(pair->b.last.server_id == 1);
    send_to_b(pair, (struct raft_message){.type = RAFT_APPEND_ENTRIES_RESULT,
                                          .append_entries_result = {.term = 4, .rejected = 5, .last_log_index = 6}});
    CHECK(wait_for(pair, &pair->b.messages, 2));
    const struct raft_append_entries_result *result = &pair->b.last.append_entries_result;
    CHECK(result->term == 4 && result->rejected == 5 && result->last_log_index == 6);
    pair_free(pair);
}

/* OpenSSL has one error queue per thread. An unrelated failure, such as a plain HTTP request to the HTTPS port, leaves
 * an entry in it. */
TEST(unrelated_openssl_errors_do_not_close_connections)
{
    struct pair *pair = pair_new(&key_a);
    ERR_raise(ERR_LIB_SSL, ERR_R_INTERNAL_ERROR);
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    for (unsigned i = 1; i <= 3; i++) {
        ERR_raise(ERR_LIB_SSL, ERR_R_INTERNAL_ERROR);
        send_to_b(pair, heartbeat());
        CHECK(wait_for(pair, &pair->b.messages, i));
    }
    CHECK(pair->a.links == 1 && pair->b.links == 1);
    CHECK_STR(pair->a.refusal, "");
    CHECK_STR(pair->b.refusal, "");
    pair_free(pair);
}

TEST(large_append_is_split_and_its_commit_index_is_capped)
{
    struct pair *pair = pair_new(&key_a);
    struct raft_entry entries[8];
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    for (unsigned i = 0; i < ARRAY_COUNT(entries); i++)
        entries[i] = (struct raft_entry){.term = 3, .type = RAFT_COMMAND, .buf = {mem_zalloc(700000), 700000}};
    struct raft_message message = heartbeat();
    message.append_entries.entries = entries;
    message.append_entries.n_entries = ARRAY_COUNT(entries);
    message.append_entries.leader_commit = 100;
    send_to_b(pair, message);
    CHECK(wait_for(pair, &pair->b.entries, ARRAY_COUNT(entries)));
    CHECK_INT(pair->b.messages, 4);
    CHECK_INT(pair->b.last.append_entries.leader_commit, 9 + ARRAY_COUNT(entries));
    for (unsigned i = 0; i < ARRAY_COUNT(entries); i++) free(entries[i].buf.base);
    pair_free(pair);
}

TEST(large_snapshot_does_not_delay_heartbeats)
{
    struct pair *pair = pair_new(&key_a);
    uint8_t *data = mem_zalloc(SNAPSHOT_BYTES);
    struct raft_snapshot_metadata metadata = {
        .index = 50, .term = 2, .configuration = configuration_of_one(1, "one:1"), .configuration_index = 1};
    data[0] = 1;
    data[SNAPSHOT_BYTES - 1] = 9;
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    transport_send_snapshot(pair->a.transport, 2, 3,
                            snapshot_files_new(metadata, (struct raft_buffer){data, SNAPSHOT_BYTES}));
    CHECK(transport_is_sending_snapshot(pair->a.transport, 2));
    send_to_b(pair, heartbeat());
    CHECK(wait_for(pair, &pair->b.messages, 2));
    CHECK(pair->b.heartbeat_was_first && pair->b.has_snapshot);
    CHECK(!transport_is_sending_snapshot(pair->a.transport, 2));
    pair_free(pair);
}

TEST(peer_exit_and_restart_are_detected)
{
    struct pair *pair = pair_new(&key_a);
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    endpoint_close(&pair->b);
    CHECK(wait_for(pair, &pair->a.gone, 1));
    CHECK(!pair->a.is_up);
    endpoint_open(&pair->b, &pair->loop, 2, &key_a);
    transport_add_peer(pair->b.transport, 1, pair->a.address);
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    CHECK_INT(pair->a.links, 2);
    pair_free(pair);
}

TEST(peer_announces_its_new_address)
{
    struct pair *pair = pair_new(&key_a);
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    endpoint_close(&pair->b);
    pair->b.address[0] = '\0';
    endpoint_open(&pair->b, &pair->loop, 2, &key_a);
    transport_add_peer(pair->b.transport, 1, pair->a.address);
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    pair_free(pair);
}

static bool has_refusal(void *arg)
{
    return ((struct endpoint *)arg)->refusal[0] != '\0';
}

TEST(secret_mismatch_is_reported_on_both_sides)
{
    struct pair *pair = pair_new(&key_b);
    CHECK(loop_until(&pair->loop, has_refusal, &pair->a, TEST_TIMEOUT_MS));
    CHECK(loop_until(&pair->loop, has_refusal, &pair->b, TEST_TIMEOUT_MS));
    CHECK(strstr(pair->a.refusal, "--cluster-secret-file") != NULL);
    CHECK(!pair->a.is_up && !pair->b.is_up);
    pair_free(pair);
}

TEST(secret_can_be_rotated_without_a_restart)
{
    struct pair *pair = pair_new(&key_a);
    const struct tls_keys new_and_old = {{key_b, key_a}, 2}, only_new = {{key_b}, 1};
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    transport_set_keys(pair->a.transport, &new_and_old);
    CHECK(pair->a.is_up); /* Connections stay open while their secret is still accepted. */
    endpoint_close(&pair->b);
    endpoint_open(&pair->b, &pair->loop, 2, &key_a); /* Node 2 has only the old secret. */
    transport_add_peer(pair->b.transport, 1, pair->a.address);
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    transport_set_keys(pair->b.transport, &new_and_old);
    transport_set_keys(pair->a.transport, &only_new);
    transport_set_keys(pair->b.transport, &only_new);
    CHECK(!pair->a.is_up && !pair->b.is_up); /* Removing the old secret closes the connections that used it. */
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    pair_free(pair);
}

TEST(connection_to_the_wrong_node_is_rejected_with_both_ids)
{
    struct pair *pair = pair_new(&key_a);
    transport_add_peer(pair->a.transport, 3, pair->b.address);
    CHECK(loop_until(&pair->loop, has_refusal, &pair->a, TEST_TIMEOUT_MS));
    CHECK_STR(pair->a.refusal, "this is coordinator 2, not 3");
    pair_free(pair);
}

/* ---- Unauthenticated peers ---- */

static int dial(const struct endpoint *endpoint)
{
    struct sockaddr_in to = {.sin_family = AF_INET,
                             .sin_port = htons((uint16_t)strtoul(strchr(endpoint->address, ':') + 1, NULL, 10))};
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    INVARIANT(inet_pton(AF_INET, "127.0.0.1", &to.sin_addr) == 1 && fd >= 0 &&
              connect(fd, (struct sockaddr *)&to, sizeof to) == 0);
    return fd;
}

static bool is_closed_by_peer(void *arg)
{
    char bytes[64];
    ssize_t got = recv(*(const int *)arg, bytes, sizeof bytes, MSG_DONTWAIT);
    return got == 0 || (got < 0 && errno == ECONNRESET);
}

TEST(unauthenticated_clients_are_disconnected_without_affecting_peers)
{
    struct pair *pair = pair_new(&key_a);
    /* A message in libraft's native wire format with an enormous entry count. */
    uint64_t libraft_message[] = {1, 1, 24, 0, 0, 0, 1, 40, UINT64_MAX, 0, 0, 0, 0};
    uint8_t noise[3000];
    int silent[100];
    for (size_t i = 0; i < sizeof noise; i++) noise[i] = (uint8_t)(i * 31 + 7);
    CHECK(loop_until(&pair->loop, is_linked, pair, TEST_TIMEOUT_MS));
    for (unsigned i = 0; i < ARRAY_COUNT(silent); i++) silent[i] = dial(&pair->b);
    for (unsigned i = 0; i < 50; i++) {
        int fd = dial(&pair->b);
        const void *bytes = i % 2 == 0 ? (const void *)libraft_message : noise;
        CHECK(send(fd, bytes, i % 2 == 0 ? sizeof libraft_message : sizeof noise - i * 50, MSG_NOSIGNAL) > 0);
        CHECK(loop_until(&pair->loop, is_closed_by_peer, &fd, TEST_TIMEOUT_MS));
        (void)close(fd);
    }
    for (unsigned i = 0; i < ARRAY_COUNT(silent); i++) {
        CHECK(loop_until(&pair->loop, is_closed_by_peer, &silent[i], TEST_TIMEOUT_MS));
        (void)close(silent[i]);
    }
    CHECK(pair->a.links == 1 && pair->b.links == 1 && is_linked(pair));
    CHECK_INT(pair->b.messages, 0);
    send_to_b(pair, heartbeat());
    CHECK(wait_for(pair, &pair->b.messages, 1));
    pair_free(pair);
}

static int listen_at(char address[32])
{
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_port = htons(test_port())};
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    INVARIANT(inet_pton(AF_INET, "127.0.0.1", &at.sin_addr) == 1 && bind(fd, (struct sockaddr *)&at, sizeof at) == 0 &&
              listen(fd, 8) == 0);
    (void)snprintf(address, 32, "127.0.0.1:%u", ntohs(at.sin_port));
    return fd;
}

/* Runs a TLS server that lacks the cluster secret. It ignores the offered pre-shared key, presents its own certificate
 * and claims to be coordinator 2. */
static void *impostor_run(void *arg)
{
    /* The frame length, the response frame type and the 64-bit node id. */
    static const uint32_t response[] = {8, 4, 2, 0};
    struct identity identity;
    identity_make(&identity);
    SSL_CTX *context = SSL_CTX_new(TLS_server_method());
    INVARIANT(SSL_CTX_use_certificate_chain_file(context, identity.cert) == 1 &&
              SSL_CTX_use_PrivateKey_file(context, identity.key, SSL_FILETYPE_PEM) == 1);
    identity_free(&identity);
    for (int client; (client = accept(*(const int *)arg, NULL, NULL)) >= 0; (void)close(client)) {
        char bytes[256];
        SSL *tls = SSL_new(context);
        bool is_accepted =
            SSL_set_fd(tls, client) == 1 && SSL_accept(tls) == 1 && SSL_write(tls, response, sizeof response) > 0;
        while (is_accepted && SSL_read(tls, bytes, sizeof bytes) > 0) continue;
        SSL_free(tls);
    }
    SSL_CTX_free(context);
    return NULL;
}

static bool is_linked_or_refused(void *arg)
{
    return has_refusal(arg) || ((struct endpoint *)arg)->links > 0;
}

TEST(impostor_without_the_secret_is_not_accepted_as_a_peer)
{
    struct pair *pair = mem_zalloc(sizeof *pair);
    pthread_t thread;
    int listener = listen_at(pair->b.address);
    CHECK(uv_loop_init(&pair->loop) == 0 && pthread_create(&thread, NULL, impostor_run, &listener) == 0);
    pair->b.is_closed = true;
    endpoint_open(&pair->a, &pair->loop, 1, &key_a);
    transport_add_peer(pair->a.transport, 2, pair->b.address);
    CHECK(loop_until(&pair->loop, is_linked_or_refused, &pair->a, TEST_TIMEOUT_MS));
    CHECK_INT(pair->a.links, 0);
    (void)shutdown(listener, SHUT_RDWR);
    pair_free(pair);
    CHECK_INT(pthread_join(thread, NULL), 0);
    (void)close(listener);
}

/* ---- Tampering in transit ---- */

struct relay { /* A TCP proxy that corrupts one byte per connection and direction. */
    int listener;
    const struct endpoint *to;
    _Atomic unsigned connections;
};

static bool forward(int from, int to, size_t *passed, size_t changed)
{
    uint8_t bytes[4096];
    ssize_t got = recv(from, bytes, sizeof bytes, 0);
    if (got <= 0) return false;
    if (changed >= *passed && changed < *passed + (size_t)got) bytes[changed - *passed] ^= 1;
    *passed += (size_t)got;
    return send(to, bytes, (size_t)got, MSG_NOSIGNAL) == got;
}

static void *relay_run(void *arg)
{
    struct relay *relay = arg;
    for (int client; (client = accept(relay->listener, NULL, NULL)) >= 0; relay->connections++) {
        int server = dial(relay->to);
        struct pollfd ends[] = {{.fd = client, .events = POLLIN}, {.fd = server, .events = POLLIN}};
        /* Each connection is corrupted at a later offset, to cover the handshake, the response and the messages. */
        size_t passed[2] = {0}, changed = 40u * relay->connections + 50;
        bool is_open = true;
        /* Close the connection eventually, because TLS ignores changes to some handshake bytes. */
        while (is_open && passed[0] < changed + 1000 && poll(ends, 2, -1) > 0)
            for (unsigned i = 0; i < 2 && is_open; i++)
                if (ends[i].revents != 0) is_open = forward(ends[i].fd, ends[1 - i].fd, &passed[i], changed);
        (void)close(client);
        (void)close(server);
    }
    return NULL;
}

TEST(corrupted_byte_closes_only_the_affected_connection)
{
    struct pair *pair = mem_zalloc(sizeof *pair);
    char address[32];
    struct relay relay = {.listener = listen_at(address), .to = &pair->b};
    pthread_t thread;
    CHECK_INT(uv_loop_init(&pair->loop), 0);
    endpoint_open(&pair->a, &pair->loop, 1, &key_a);
    endpoint_open(&pair->b, &pair->loop, 2, &key_a);
    CHECK_INT(pthread_create(&thread, NULL, relay_run, &relay), 0);
    transport_add_peer(pair->b.transport, 1, "");
    transport_add_peer(pair->a.transport, 2, address);
    while (!is_linked(pair)) { /* The nodes eventually exchange their real addresses and bypass the relay. */
        send_to_b(pair, heartbeat());
        (void)loop_until(&pair->loop, NULL, NULL, 2);
    }
    CHECK(relay.connections >= 5);
    while (pair->b.messages == 0) { /* Retry, because the latest connection may still use the relay. */
        send_to_b(pair, heartbeat());
        (void)loop_until(&pair->loop, NULL, NULL, 5);
    }
    CHECK(pair->b.last.append_entries.prev_log_index == 9);
    (void)shutdown(relay.listener, SHUT_RDWR);
    pair_free(pair);
    CHECK_INT(pthread_join(thread, NULL), 0);
    (void)close(relay.listener);
}
