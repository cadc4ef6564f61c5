/* Tests the validation of worker registrations. */
#include "coordinator/sessions/ws_join.h"

#include "common/base/mem.h"
#include "tests/unit/coordinator/sessions/state.h"
#include "tests/unit/test.h"

#define DAY_MS UINT64_C(86400000)
#define NOW_MS (UINT64_C(20000) * DAY_MS)

TEST(worker_identity_is_converted_to_a_join_command)
{
    struct named_text labels[] = {{"zone", "a"}};
    struct wire_identity identity = {.worker_id = "w-7",
                                     .api_key = "key",
                                     .address = "http://x",
                                     .incarnation = 5,
                                     .has_labels = true,
                                     .labels = labels,
                                     .labels_count = 1,
                                     .has_capacity = true,
                                     .capacity = {.cpu_cores = 2, .max_pipelines = 7}};
    struct command *command =
        join_command(&identity, &(struct join){.node = 2, .wall_ms = 9, .session = 42, .transport = TRANSPORT_WS});
    CHECK_STR(command->actor, "worker:w-7");
    CHECK_STR(command->worker_joined.api_key, "key");
    CHECK_STR(command->worker_joined.labels.items[0].value, "a");
    CHECK_INT(command->worker_joined.max_pipelines, 7);
    CHECK_INT(command->worker_joined.session, 42);
    CHECK_INT(command->worker_joined.coordinator, 2);
    command_free(command);
}

struct fixture { /* A cluster without API keys. */
    struct state state;
    struct auth_keys keys;
    struct liveness liveness;
    struct text_builder why;
};

static void fixture_init(struct fixture *fixture)
{
    *fixture = (struct fixture){0};
    state_init(&fixture->state);
    liveness_init(
        &fixture->liveness,
        &(struct liveness_options){.self = 1, .silence_ms = 1000, .heartbeat_timeout_ms = 15000, .grace_ms = 3000});
}

static void fixture_free(struct fixture *fixture)
{
    liveness_free(&fixture->liveness);
    state_free(&fixture->state);
    text_builder_free(&fixture->why);
}

/* Returns "" if the worker may join, and the error code otherwise. */
static const char *try_join(struct fixture *fixture, const struct wire_identity *identity, uint64_t now_ms)
{
    struct join_context context = {.keys = &fixture->keys,
                                   .control = fixture->state.control,
                                   .liveness = &fixture->liveness,
                                   .wall_ms = NOW_MS,
                                   .now_ms = now_ms};
    text_builder_clear(&fixture->why);
    const char *code = join_refusal(identity, &context, &fixture->why);
    INVARIANT((code == NULL) == (fixture->why.length == 0));
    return code == NULL ? "" : code;
}

TEST(names_and_labels_have_limits)
{
    struct fixture fixture;
    fixture_init(&fixture);
    struct wire_identity identity = {.worker_id = "w", .api_key = "", .labels_count = LIMIT_LABELS_MAX};
    CHECK_STR(try_join(&fixture, &identity, 0), "");
    identity.labels_count++;
    CHECK_STR(try_join(&fixture, &identity, 0), "invalid_request");
    CHECK_STR(try_join(&fixture, &(struct wire_identity){.worker_id = "-w", .api_key = ""}, 0), "invalid_request");
    fixture_free(&fixture);
}

TEST(incarnation_over_a_day_ahead_is_rejected_unless_it_follows_the_previous_one)
{
    struct fixture fixture;
    fixture_init(&fixture);
    struct wire_identity identity = {
        .worker_id = "w-1", .api_key = "", .address = "http://w-1", .incarnation = NOW_MS + DAY_MS};
    CHECK_STR(try_join(&fixture, &identity, 0), "");
    identity.incarnation++;
    CHECK_STR(try_join(&fixture, &identity, 0), "invalid_request");
    CHECK_STR(text_builder_cstr(&fixture.why), "the start time (incarnation) of worker w-1 is 24 hours ahead of the "
                                               "coordinator's clock. Synchronize the clocks");
    /* A stored incarnation can be in the future if the coordinator's clock was set back. */
    state_join(&fixture.state, "w-1", NOW_MS + 9 * DAY_MS);
    identity.incarnation = NOW_MS + 9 * DAY_MS + 1;
    CHECK_STR(try_join(&fixture, &identity, 0), "");
    identity.incarnation++;
    CHECK_STR(try_join(&fixture, &identity, 0), "invalid_request");
    fixture_free(&fixture);
}

TEST(worker_id_in_use_is_granted_only_to_a_successor_process)
{
    struct fixture fixture;
    fixture_init(&fixture);
    state_join(&fixture.state, "w-1", 5);
    struct worker *worker = control_worker(fixture.state.control, "w-1");
    mem_replace(&worker->address, "http://a:9000");
    liveness_opened(&fixture.liveness, "w-1", worker->session, 1, TRANSPORT_WS, 100);
    struct wire_identity other = {.worker_id = "w-1", .api_key = "", .incarnation = 6, .address = "http://b:9000"};
    CHECK_STR(try_join(&fixture, &other, 200), "worker_in_use");
    /* The same address implies a restart, because two processes cannot listen on it. */
    other.address = "http://a:9000";
    CHECK_STR(try_join(&fixture, &other, 200), "");
    other = (struct wire_identity){.worker_id = "w-1", .api_key = "", .incarnation = 5, .address = "http://b:9000"};
    CHECK_STR(try_join(&fixture, &other, 200), ""); /* The same process is switching to another coordinator. */
    other.incarnation = 6;
    CHECK_STR(try_join(&fixture, &other, 1099), "worker_in_use");
    /* The old process has timed out, so its machine may have failed. */
    CHECK_STR(try_join(&fixture, &other, 1100), "");
    liveness_closed(&fixture.liveness, "w-1", worker->session, 1, WORKER_REASON_CLOSED, 300);
    CHECK_STR(try_join(&fixture, &other, 300), "");
    fixture_free(&fixture);
}
