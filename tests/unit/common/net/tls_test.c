/* Tests TLS connections, certificate verification and certificate reloading. */
#include "common/base/clock.h"
#include "common/net/tls.h"
#include "tests/unit/common/net/fixture.h"
#include "tests/unit/common/net/identity.h"

#include <stdio.h>
#include <unistd.h>

TEST(http_works_over_tls)
{
    struct identity identity;
    struct fixture f;
    struct reply reply;
    identity_make(&identity);
    fixture_open_with(&f, &(struct net_loop_options){.tls_ca_file = identity.cert}, identity_server_options(&identity));
    fixture_call(&f, &reply, HTTP_POST, "/x", TEXT("secret"));
    CHECK_INT(reply.error, 0);
    CHECK_STR(text_builder_cstr(&reply.body), "secret");
    reply_free(&reply);
    fixture_call(&f, &reply, HTTP_GET, "/big", TEXT(""));
    CHECK_INT(reply.body.length, 3 << 20);
    reply_free(&reply);
    fixture_close(&f);
    identity_free(&identity);
}

TEST(client_rejects_an_untrusted_server)
{
    struct identity identity, unrelated;
    struct fixture f;
    struct reply reply;
    identity_make(&identity);
    identity_make(&unrelated);
    fixture_open_with(&f, &(struct net_loop_options){.tls_ca_file = unrelated.cert},
                      identity_server_options(&identity));
    fixture_call(&f, &reply, HTTP_GET, "/", TEXT(""));
    CHECK_INT(reply.error, ERR_UNREACHABLE);
    CHECK_INT(f.requests, 0);
    fixture_close(&f);
    identity_free(&identity);
    identity_free(&unrelated);
}

TEST(a_certificate_for_another_name_is_refused)
{
    struct identity identity;
    struct fixture f;
    struct reply reply;
    identity_make(&identity);
    fixture_open_with(&f, &(struct net_loop_options){.tls_ca_file = identity.cert}, identity_server_options(&identity));
    snprintf(f.base, sizeof f.base, "https://localhost:%u", http_server_port(f.server));
    fixture_call(&f, &reply, HTTP_GET, "/", TEXT(""));
    CHECK_INT(reply.error, ERR_UNREACHABLE);
    CHECK_INT(f.requests, 0);
    fixture_close(&f);
    identity_free(&identity);
}

/* Starts a handshake between a server that presents `identity` and a client that trusts `authority` and expects `host`.
 * Returns the client's error message, or NULL if the client accepts the certificate. */
static const char *handshake_error(const struct identity *identity, const struct identity *authority, const char *host)
{
    struct tls_context *server, *client;
    struct bytes_buffer up = {0}, down = {0}, plain = {0};
    INVARIANT(
        tls_context_open(&server, TLS_SERVER, &(struct tls_files){.cert = identity->cert, .key = identity->key}) == 0);
    INVARIANT(tls_context_open(&client, TLS_CLIENT, &(struct tls_files){.ca = authority->cert}) == 0);
    struct tls *client_tls = tls_connect(client, host), *server_tls = tls_accept(server);
    INVARIANT(tls_receive(client_tls, (struct bytes){0}, &plain, &up) == 0 &&
              tls_receive(server_tls, bytes_buffer_view(&up), &plain, &down) == 0);
    up.length = 0;
    int rc = tls_receive(client_tls, bytes_buffer_view(&down), &plain, &up);
    const char *refusal = tls_auth_error(client_tls);
    INVARIANT(rc == (refusal == NULL ? 0 : ERR_AUTH));
    tls_free(client_tls);
    tls_free(server_tls);
    tls_context_close(client);
    tls_context_close(server);
    bytes_buffer_free(&up);
    bytes_buffer_free(&down);
    bytes_buffer_free(&plain);
    return refusal;
}

TEST(certificate_errors_report_the_cause)
{
    struct identity good, expired, early;
    identity_make(&good);
    identity_make_for(&expired, -60);
    identity_make_between(&early, 3600, 7200);
    CHECK(handshake_error(&good, &good, "127.0.0.1") == NULL);
    CHECK_STR(handshake_error(&expired, &expired, "127.0.0.1"), "the peer's certificate has expired");
    CHECK_STR(handshake_error(&early, &early, "127.0.0.1"),
              "the peer's certificate is not valid yet according to this host's clock");
    CHECK_STR(handshake_error(&good, &good, "127.0.0.2"), "the peer's certificate is for another host");
    CHECK_STR(handshake_error(&good, &good, "node2"), "the peer's certificate is for another host");
    CHECK_STR(handshake_error(&good, &expired, "127.0.0.1"),
              "the peer's certificate is signed by an unknown certificate authority");
    identity_free(&good);
    identity_free(&expired);
    identity_free(&early);
}

TEST(client_certificates_can_be_made_mandatory)
{
    struct identity identity;
    struct reply reply;
    identity_make(&identity);
    struct http_server_options options = identity_server_options(&identity);
    options.tls_client_ca_file = identity.cert;
    for (int has_certificate = 0; has_certificate < 2; has_certificate++) {
        struct fixture f;
        struct net_loop_options loop_options = {.tls_ca_file = identity.cert};
        if (has_certificate) {
            loop_options.tls_cert_file = identity.cert;
            loop_options.tls_key_file = identity.key;
        }
        fixture_open_with(&f, &loop_options, options);
        fixture_call(&f, &reply, HTTP_GET, "/", TEXT(""));
        CHECK_INT(reply.status, has_certificate ? 200 : 0);
        CHECK_INT(f.requests, has_certificate);
        if (!has_certificate) {
            CHECK_INT(reply.error, ERR_UNREACHABLE);
            CHECK_STR(reply.refusal, "the peer requires a client certificate");
        }
        fixture_close(&f);
    }
    identity_free(&identity);
}

static int error_of_call(struct fixture *f)
{
    struct reply reply;
    fixture_call(f, &reply, HTTP_GET, "/", TEXT(""));
    return reply.error;
}

TEST(renewed_certificate_is_reloaded_and_corrupt_files_are_ignored)
{
    struct identity identity, renewed;
    struct fixture f;
    identity_make(&identity);
    identity_make(&renewed);
    fixture_open_with(&f, &(struct net_loop_options){.tls_ca_file = renewed.cert}, identity_server_options(&identity));
    CHECK_INT(error_of_call(&f), ERR_UNREACHABLE);
    identity_replace(&identity, &renewed);
    CHECK_INT(error_of_call(&f), 0);
    FILE *file = fopen(identity.key, "w");
    CHECK(file != NULL && fputs("broken", file) > 0 && fclose(file) == 0);
    CHECK_INT(error_of_call(&f), 0);
    fixture_close(&f);
    identity_free(&identity);
    identity_free(&renewed);
}

TEST(expired_or_mismatched_certificate_is_not_reloaded)
{
    struct identity identity, expired, unrelated;
    struct tls_context *context;
    identity_make(&identity);
    identity_make_for(&expired, -60);
    identity_make(&unrelated);
    struct tls_files files = {.cert = identity.cert, .key = identity.key};
    CHECK_INT(tls_context_open(&context, TLS_SERVER, &files), 0);
    uint64_t expires_ms = tls_context_expires_ms(context);
    CHECK(expires_ms > clock_wall_ms());
    identity_replace(&identity, &expired);
    CHECK_INT((int64_t)tls_context_expires_ms(context), (int64_t)expires_ms);
    /* Install a certificate that does not match the key. */
    INVARIANT(unlink(identity.cert) == 0 && link(unrelated.cert, identity.cert) == 0);
    CHECK_INT((int64_t)tls_context_expires_ms(context), (int64_t)expires_ms);
    tls_context_close(context);
    identity_free(&identity);
    identity_free(&expired);
    identity_free(&unrelated);
}

struct peer {
    bool is_open, is_closed;
    unsigned code;
};

static void on_open(void *self, struct websocket *socket)
{
    ((struct peer *)self)->is_open = websocket_send(socket, TEXT("close 4002")) == 0;
}

static void on_message(void *self, struct websocket *socket, struct text message)
{
    (void)self;
    (void)socket;
    (void)message;
}

static void on_close(void *self, struct websocket *socket, unsigned code, unsigned http_status, const char *reason)
{
    struct peer *peer = self;
    (void)socket;
    (void)http_status;
    (void)reason;
    peer->is_closed = true;
    peer->code = code;
}

TEST(websockets_work_over_tls)
{
    struct identity identity;
    struct fixture f;
    struct peer peer = {0};
    struct websocket *socket;
    struct websocket_handler handler = {
        .self = &peer, .on_open = on_open, .on_message = on_message, .on_close = on_close};
    identity_make(&identity);
    fixture_open_with(&f, &(struct net_loop_options){.tls_ca_file = identity.cert}, identity_server_options(&identity));
    char url[FIXTURE_TEXT_BYTES];
    snprintf(url, sizeof url, "wss%.59s/ws", f.base + 5);
    CHECK_INT(websocket_connect(&socket, f.loop, url, NULL, 0, TEST_TIMEOUT_MS / 2, &handler), 0);
    CHECK(fixture_wait(&f, &peer.is_closed));
    CHECK_INT(peer.code, 4002);
    CHECK(fixture_wait(&f, &f.is_closed));
    CHECK_INT(f.messages, 1);
    fixture_close(&f);
    identity_free(&identity);
}

TEST(missing_tls_files_fail_at_startup)
{
    struct net_loop *loop;
    CHECK_INT(net_loop_open(&loop, &(struct net_loop_options){.tls_ca_file = "/nowhere/ca.pem"}), ERR_INVALID);
    CHECK_INT(net_loop_open(&loop, NULL), 0);
    struct http_handler handler = {0};
    struct http_server *server;
    struct text_builder why = {0};
    struct http_server_options options = {
        .bind = "127.0.0.1", .tls_cert_file = "/nowhere/cert.pem", .tls_key_file = "/nowhere/key.pem"};
    CHECK_INT(http_server_open(&server, loop, &options, &handler, &why), ERR_IO);
    CHECK_STR(text_builder_cstr(&why), "cannot use certificate /nowhere/cert.pem or its key");
    text_builder_free(&why);
    net_loop_close(loop);
}

/* Loading the system CA certificates takes 1 MB and 27 ms. Doing this for every context would slow down the start of
 * each pipeline that uses TLS. */
TEST(contexts_share_the_system_ca_store)
{
    static const struct tls_files none = {0};
    struct tls_context *contexts[11];
    CHECK_INT(tls_context_open(&contexts[0], TLS_CLIENT, &none), 0);
    size_t before = test_heap_bytes();
    for (size_t i = 1; i < ARRAY_COUNT(contexts); i++) CHECK_INT(tls_context_open(&contexts[i], TLS_CLIENT, &none), 0);
    CHECK(test_heap_bytes() - before < 10 * 50000);
    for (size_t i = 0; i < ARRAY_COUNT(contexts); i++) tls_context_close(contexts[i]);
}

/* ---- Pre-shared keys ---- */

/* Derives one key from each letter of `secrets`. */
static struct tls_keys keys_of(const char *secrets)
{
    struct tls_keys keys = {0};
    for (; *secrets != '\0'; secrets++) tls_keys_add(&keys, text_slice(secrets, 1), "test");
    return keys;
}

static struct reply call_with_keys(struct fixture *f, const char *client_secrets, const char *server_secrets)
{
    struct reply reply;
    f->client_keys = keys_of(client_secrets);
    f->server_keys = keys_of(server_secrets);
    fixture_call(f, &reply, HTTP_GET, "/big", TEXT(""));
    INVARIANT(reply.status != 200 || reply.body.length == 3 << 20);
    reply_free(&reply);
    return reply;
}

TEST(one_port_serves_calls_with_any_shared_key_and_without_a_key)
{
    struct identity identity;
    identity_make(&identity);
    for (int is_https = 0; is_https < 2; is_https++) {
        struct fixture f;
        fixture_open_with(&f, &(struct net_loop_options){.tls_ca_file = identity.cert},
                          is_https ? identity_server_options(&identity) : (struct http_server_options){0});
        CHECK_INT(call_with_keys(&f, "", "a").status, 200);
        CHECK_INT(f.peer_requests, 0);
        CHECK_INT(call_with_keys(&f, "a", "ba").status, 200);
        CHECK_INT(call_with_keys(&f, "cba", "a").status, 200);
        struct reply refused = call_with_keys(&f, "bc", "a");
        CHECK(refused.error == ERR_UNREACHABLE && refused.is_key_refused);
        CHECK(call_with_keys(&f, "a", "").is_key_refused);
        CHECK(f.requests == 3 && f.peer_requests == 2);
        fixture_close(&f);
    }
    identity_free(&identity);
}

TEST(the_public_name_of_a_key_is_not_enough)
{
    struct fixture f;
    struct reply reply;
    fixture_open(&f);
    f.client_keys = f.server_keys = keys_of("a");
    f.client_keys.items[0].key[0] ^= 1;
    fixture_call(&f, &reply, HTTP_GET, "/", TEXT(""));
    CHECK(reply.is_key_refused && f.requests == 0);
    fixture_close(&f);
}

TEST(a_removed_key_stops_working_on_an_open_connection)
{
    struct fixture f;
    fixture_open(&f);
    f.is_persistent = true;
    CHECK_INT(call_with_keys(&f, "a", "ba").status, 200);
    CHECK_INT(call_with_keys(&f, "a", "b").status, 401);
    CHECK_INT(call_with_keys(&f, "a", "a").status, 200);
    CHECK(call_with_keys(&f, "b", "a").is_key_refused);
    CHECK_INT(f.requests, 2);
    fixture_close(&f);
}

TEST(a_shared_key_does_not_replace_certificates)
{
    struct identity identity;
    struct fixture f;
    identity_make(&identity);
    struct http_server_options options = identity_server_options(&identity);
    options.tls_client_ca_file = identity.cert;
    fixture_open_with(&f, &(struct net_loop_options){.tls_ca_file = identity.cert}, options);
    CHECK_STR(call_with_keys(&f, "a", "a").refusal, "the peer requires a client certificate");
    (void)snprintf(f.base, sizeof f.base, "http://127.0.0.1:%u", http_server_port(f.server));
    CHECK(strstr(call_with_keys(&f, "a", "a").refusal, "https://") != NULL);
    CHECK_INT(f.requests, 0);
    fixture_close(&f);
    identity_free(&identity);
}
