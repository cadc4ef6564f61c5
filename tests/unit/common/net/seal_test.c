/* Tests sealed (encrypted and authenticated) requests: forgery, replay, expiry and key rotation. */
#include "common/net/seal.h"
#include "tests/unit/test.h"

struct exchange {
    struct seal_keys keys;
    struct seal_client client;
    struct seal_server server;
    struct bytes_buffer hello, grant, message;
};

/* Seals a request at time 0. The server has only the second of the client's two keys. */
static bool exchange_begin(struct exchange *e, const char *called_worker)
{
    struct seal_keys keys = {0};
    seal_keys_add(&keys, TEXT("new"), called_worker);
    seal_keys_add(&keys, TEXT("old"), called_worker);
    seal_keys_add(&e->keys, TEXT("old"), "w1");
    seal_hello(&e->client, &keys, &e->hello);
    bytes_buffer_append(&e->message, "request", 7);
    return seal_grant(&e->server, &e->keys, bytes_buffer_view(&e->hello), 0, &e->grant) &&
           seal_request(&e->client, bytes_buffer_view(&e->grant), &e->message);
}

static void exchange_free(struct exchange *e)
{
    bytes_buffer_free(&e->hello);
    bytes_buffer_free(&e->grant);
    bytes_buffer_free(&e->message);
}

static bool is_accepted(struct exchange *e, size_t length, uint64_t now_ms)
{
    OWNED(bytes_buffer) copy = {0};
    uint8_t key[SEAL_KEY_BYTES];
    bytes_buffer_append(&copy, e->message.data, length);
    return seal_open_request(&e->server, &e->keys, now_ms, &copy, key);
}

TEST(modified_expired_and_replayed_sealed_requests_are_rejected)
{
    OWNED(exchange) e = {0};
    CHECK(exchange_begin(&e, "w1"));
    for (size_t i = 0; i < e.message.length; i++) {
        CHECK(!is_accepted(&e, i, 0));
        e.message.data[i] ^= 1;
        CHECK(!is_accepted(&e, e.message.length, 0));
        e.message.data[i] ^= 1;
    }
    CHECK(!is_accepted(&e, e.message.length, SEAL_GRANT_LIFETIME_MS + 1));
    CHECK(is_accepted(&e, e.message.length, SEAL_GRANT_LIFETIME_MS));
    CHECK(!is_accepted(&e, e.message.length, 0));
}

TEST(a_sealed_request_is_refused_after_the_window_wraps_or_the_server_restarts)
{
    for (uint64_t count = 0; count <= SEAL_WINDOW_GRANTS; count += SEAL_WINDOW_GRANTS) {
        OWNED(exchange) e = {0};
        CHECK(exchange_begin(&e, "w1"));
        e.server.grants_count = count;
        CHECK(seal_grant(&e.server, &e.keys, bytes_buffer_view(&e.hello), 0, &e.grant));
        CHECK(!is_accepted(&e, e.message.length, 0));
    }
}

TEST(sealing_fails_for_the_wrong_worker_or_a_replayed_grant)
{
    OWNED(exchange) e = {0}, other = {0};
    CHECK(!exchange_begin(&other, "w2"));
    CHECK(exchange_begin(&e, "w1"));
    seal_hello(&e.client, &e.keys, &e.hello);
    CHECK(!seal_request(&e.client, bytes_buffer_view(&e.grant), &e.message));
}
