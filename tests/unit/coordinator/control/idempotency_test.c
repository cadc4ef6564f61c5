/* Tests the storage, expiry and size limits of idempotency keys. */
#include <stdio.h>
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/state/idempotency.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static struct command *connector_of(struct world *w, const char *actor, const char *key, const char *name)
{
    struct command *cmd = world_command(w, COMMAND_CONNECTOR_PUT);
    cmd->actor = command_text(cmd, text_of(actor));
    cmd->connector_put.name = command_text(cmd, text_of(name));
    cmd->connector_put.connector_type = command_text(cmd, TEXT("console"));
    cmd->claim = (struct command_claim){
        .key = command_text(cmd, text_of(key)), .hash = UINT64_MAX - 7, .subject = command_text(cmd, text_of(name))};
    return cmd;
}

static int store_response(struct world *w, const char *key, uint64_t hash, uint32_t status, struct text body)
{
    struct command *cmd = world_command(w, COMMAND_REQUEST_RECORDED);
    cmd->actor = command_text(cmd, TEXT("ci"));
    cmd->request_recorded = (struct command_request_recorded){.key = command_text(cmd, text_of(key)),
                                                              .hash = hash,
                                                              .status = status,
                                                              .body = command_text(cmd, body),
                                                              .etag = command_text(cmd, TEXT("\"1\""))};
    return world_apply(w, cmd);
}

static const struct idempotency_record *find_record(const struct world *w, const char *actor, const char *key)
{
    return control_request(w->control, actor, key, w->wall_ms);
}

static bool survives_a_snapshot(const struct world *w)
{
    struct bytes_buffer bytes = {0};
    struct control *copy = control_new();
    control_snapshot(w->control, &bytes);
    bool is_same = control_restore(copy, bytes_buffer_view(&bytes)) == 0 &&
                   control_hash(copy) == control_hash(w->control) && copy->requests_bytes == w->control->requests_bytes;
    is_same = is_same && control_restore(copy, bytes_buffer_view(&bytes)) == 0 &&
              control_hash(copy) == control_hash(w->control);
    control_free(copy);
    bytes_buffer_free(&bytes);
    return is_same;
}

TEST(command_and_its_key_are_applied_atomically_and_only_once)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_apply(&w, connector_of(&w, "ci", "k", "a")), 0);
    CHECK(find_record(&w, "ci", "k")->hash == UINT64_MAX - 7);
    CHECK_STR(find_record(&w, "ci", "k")->subject, "a");
    CHECK_INT(find_record(&w, "ci", "k")->status, 0);
    CHECK_INT(world_apply(&w, connector_of(&w, "ci", "k", "b")), ERR_REPEATED);
    CHECK(control_connector(w.control, "b") == NULL);
    CHECK_INT(world_apply(&w, connector_of(&w, "other", "k", "b")), 0);
    CHECK(find_record(&w, "absent", "k") == NULL);
    world_free(&w);
}

TEST(rejected_command_stores_no_key)
{
    struct world w;
    world_init(&w);
    struct command *cmd = world_command(&w, COMMAND_CONNECTOR_DELETED);
    cmd->connector_deleted.name = command_text(cmd, TEXT("none"));
    cmd->claim.key = command_text(cmd, TEXT("k"));
    CHECK_INT(world_apply(&w, cmd), ERR_NOT_FOUND);
    CHECK(find_record(&w, "system", "k") == NULL);
    world_free(&w);
}

TEST(only_the_first_response_is_stored)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_apply(&w, connector_of(&w, "ci", "k", "a")), 0);
    CHECK_INT(store_response(&w, "k", 5, 201, TEXT("{}")), ERR_REPEATED); /* The hash belongs to a different request. */
    CHECK_INT(store_response(&w, "k", UINT64_MAX - 7, 201, TEXT("{\"a\":\"\\u0000 \xc3\xa4\"}")), 0);
    CHECK_INT(store_response(&w, "k", UINT64_MAX - 7, 200, TEXT("{}")), ERR_REPEATED);
    CHECK_INT(find_record(&w, "ci", "k")->status, 201);
    CHECK_STR(find_record(&w, "ci", "k")->body, "{\"a\":\"\\u0000 \xc3\xa4\"}");
    CHECK_STR(find_record(&w, "ci", "k")->etag, "\"1\"");
    /* A response can be stored for a request that changed nothing. */
    CHECK_INT(store_response(&w, "refused", 9, 404, TEXT("{\"code\":\"x\"}")), 0);
    CHECK(survives_a_snapshot(&w));
    world_free(&w);
}

TEST(keys_expire_after_a_day)
{
    struct world w;
    world_init(&w);
    CHECK_INT(store_response(&w, "k", 1, 201, TEXT("{}")), 0);
    world_advance(&w, LIMIT_IDEMPOTENCY_RETENTION_MS - 1);
    CHECK_INT(store_response(&w, "k", 1, 201, TEXT("{}")), ERR_REPEATED);
    world_advance(&w, 1);
    CHECK(find_record(&w, "ci", "k") == NULL);
    CHECK_INT(store_response(&w, "k", 2, 200, TEXT("{}")), 0);
    CHECK_INT(w.control->requests.count, 1);
    CHECK_INT(w.control->requests_bytes, 2);
    world_free(&w);
}

TEST(oldest_keys_are_evicted_at_the_limit)
{
    struct world w;
    char key[16];
    world_init(&w);
    for (uint32_t i = 0; i < LIMIT_IDEMPOTENCY_KEYS_MAX + 3; i++) {
        (void)snprintf(key, sizeof key, "k%u", i);
        CHECK_INT(store_response(&w, key, i, 200, TEXT("{}")), 0);
    }
    CHECK_INT(w.control->requests.count, LIMIT_IDEMPOTENCY_KEYS_MAX);
    CHECK(find_record(&w, "ci", "k2") == NULL);
    CHECK(find_record(&w, "ci", "k3") != NULL);
    CHECK(survives_a_snapshot(&w));
    world_free(&w);
}

TEST(old_response_bodies_are_evicted_but_their_keys_remain)
{
    struct world w;
    char key[16], *body = mem_zalloc(LIMIT_IDEMPOTENCY_BODY_BYTES_MAX + 1);
    uint32_t fit = LIMIT_IDEMPOTENCY_BYTES_MAX / LIMIT_IDEMPOTENCY_BODY_BYTES_MAX;
    world_init(&w);
    memset(body, 'x', LIMIT_IDEMPOTENCY_BODY_BYTES_MAX);
    for (uint32_t i = 0; i < fit + 2; i++) {
        (void)snprintf(key, sizeof key, "k%u", i);
        CHECK_INT(store_response(&w, key, i, 200, text_of(body)), 0);
    }
    CHECK_INT(w.control->requests_bytes, LIMIT_IDEMPOTENCY_BYTES_MAX);
    CHECK(find_record(&w, "ci", "k1")->body == NULL && find_record(&w, "ci", "k1")->status == 200);
    CHECK(find_record(&w, "ci", "k2")->body != NULL);
    CHECK(survives_a_snapshot(&w));
    struct command *cmd = world_command(&w, COMMAND_REQUEST_RECORDED);
    cmd->request_recorded.key = command_text(cmd, TEXT("big"));
    cmd->request_recorded.body = command_items(cmd, LIMIT_IDEMPOTENCY_BODY_BYTES_MAX + 2, 1);
    memset(cmd->request_recorded.body, 'y', LIMIT_IDEMPOTENCY_BODY_BYTES_MAX + 1);
    /* An oversized body is accepted because the proposer may have a higher limit. */
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK(w.control->requests_bytes <= LIMIT_IDEMPOTENCY_BYTES_MAX);
    free(body);
    world_free(&w);
}
