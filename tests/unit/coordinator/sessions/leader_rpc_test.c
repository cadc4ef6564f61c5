/* Tests forwarding commands to a frozen leader, whose kernel accepts connections and data but whose process never
 * responds. */
#include <arpa/inet.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/mem.h"
#include "coordinator/sessions/leader_rpc.h"
#include "coordinator/sessions/peer_health.h"
#include "tests/unit/coordinator/sessions/state.h"
#include "tests/unit/test.h"

#define WAIT_MS 20000u

struct fixture {
    struct state state;
    struct net_loop *loop;
    struct backend backend;
    struct peer_health peer_health;
    struct leader_rpc *leader_rpc;
    int frozen; /* Listening socket of the frozen leader. */
    char url[40];
    uint32_t leader; /* Id of the leader according to this node. */
    uint32_t proposals; /* Number of commands proposed locally. */
    bool is_done;
    int status;
};

static void status(void *self, struct replog_status *out)
{
    uint32_t leader = ((const struct fixture *)self)->leader;
    *out = (struct replog_status){.id = 1, .leader_id = leader, .role = leader == 1 ? REPLOG_LEADER : REPLOG_FOLLOWER};
}

static const char *url_of(void *self, uint32_t node_id)
{
    (void)node_id;
    return ((const struct fixture *)self)->url;
}

static int propose(void *self, const struct command *command, uint32_t timeout_ms, replog_done_fn done, void *arg)
{
    (void)command, (void)timeout_ms, (void)done, (void)arg;
    ((struct fixture *)self)->proposals++;
    return ERR_NOT_LEADER;
}

static const struct control *control_of(void *self)
{
    return ((struct fixture *)self)->state.control;
}

static void on_done(void *arg, int status, int result)
{
    struct fixture *fixture = arg;
    (void)result;
    fixture->status = status;
    fixture->is_done = true;
}

static void set_true(void *arg)
{
    *(bool *)arg = true;
}

static void run_loop(struct fixture *fixture)
{
    for (int i = 0; i < 3; i++) {
        bool is_over = false;
        net_loop_defer(fixture->loop, set_true, &is_over);
        INVARIANT(net_loop_run_until(fixture->loop, &is_over, WAIT_MS) == 0);
    }
}

static void fixture_open(struct fixture *fixture)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    *fixture = (struct fixture){.frozen = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), .leader = 2};
    INVARIANT(bind(fixture->frozen, (struct sockaddr *)&address, length) == 0 && listen(fixture->frozen, 8) == 0);
    INVARIANT(getsockname(fixture->frozen, (struct sockaddr *)&address, &length) == 0);
    snprintf(fixture->url, sizeof fixture->url, "http://127.0.0.1:%u", ntohs(address.sin_port));
    state_init(&fixture->state);
    INVARIANT(net_loop_open(&fixture->loop, NULL) == 0);
    fixture->backend = (struct backend){.self = fixture,
                                        .loop = fixture->loop,
                                        .node_id = 1,
                                        .peer_health = &fixture->peer_health,
                                        .peer_keys = {.count = 1},
                                        .status = status,
                                        .propose = propose,
                                        .address = url_of,
                                        .control = control_of};
    fixture->leader_rpc = leader_rpc_new(&fixture->backend);
}

static void fixture_close(struct fixture *fixture)
{
    leader_rpc_stop(fixture->leader_rpc);
    net_loop_close(fixture->loop);
    leader_rpc_free(fixture->leader_rpc);
    state_free(&fixture->state);
    close(fixture->frozen);
}

static void propose_join_at(struct fixture *fixture, struct text address)
{
    struct command *command = command_new(COMMAND_WORKER_JOINED, 1000, 1);
    command->worker_joined.id = command_text(command, TEXT("w-1"));
    command->worker_joined.address = command_text(command, address);
    leader_rpc_propose(fixture->leader_rpc, command, on_done, fixture);
}

static void propose_join(struct fixture *fixture)
{
    propose_join_at(fixture, TEXT("http://w-1"));
}

/* Runs the event loop until the leader has received `count` connections. */
static void await_requests(struct fixture *fixture, int count)
{
    for (int i = 0; i < count; i++) {
        struct pollfd arrival = {.fd = fixture->frozen, .events = POLLIN};
        while (poll(&arrival, 1, 0) == 0) uv_run(net_loop_uv(fixture->loop), UV_RUN_ONCE);
        close(accept(fixture->frozen, NULL, NULL));
    }
}

/* Checks that a leader change cancels the pending request. ERR_TIMEOUT would mean that the request kept waiting for the
 * frozen leader. */
static void check_canceled_on_leader_change(uint32_t next_leader)
{
    struct fixture fixture;
    fixture_open(&fixture);
    propose_join(&fixture);
    run_loop(&fixture);
    CHECK(!fixture.is_done);
    fixture.leader = 0; /* The request stays pending during an election, because the old leader may win again. */
    leader_rpc_wake(fixture.leader_rpc);
    run_loop(&fixture);
    CHECK(!fixture.is_done);
    fixture.leader = next_leader;
    leader_rpc_wake(fixture.leader_rpc);
    INVARIANT(net_loop_run_until(fixture.loop, &fixture.is_done, WAIT_MS) == 0);
    CHECK_INT(fixture.status, ERR_CANCELED);
    fixture_close(&fixture);
}

TEST(request_to_a_frozen_leader_is_canceled_when_another_node_is_elected)
{
    check_canceled_on_leader_change(3);
}

TEST(request_to_a_frozen_leader_is_canceled_when_this_node_is_elected)
{
    check_canceled_on_leader_change(1);
}

TEST(command_canceled_before_sending_is_not_proposed)
{
    struct fixture fixture;
    fixture_open(&fixture);
    fixture.leader = 1;
    propose_join(&fixture);
    leader_rpc_cancel(fixture.leader_rpc, &fixture);
    run_loop(&fixture);
    CHECK_INT(fixture.proposals, 0);
    CHECK(!fixture.is_done);
    propose_join(&fixture);
    run_loop(&fixture);
    CHECK_INT(fixture.proposals, 1);
    CHECK_INT(fixture.status, ERR_NOT_LEADER);
    fixture_close(&fixture);
}

TEST(large_batch_of_commands_is_split_into_several_requests)
{
    struct fixture fixture;
    fixture_open(&fixture);
    char *address = mem_alloc(LIMIT_FACTS_BYTES / 2 + 1);
    memset(address, 'a', LIMIT_FACTS_BYTES / 2 + 1);
    for (int i = 0; i < 6; i++) propose_join_at(&fixture, text_slice(address, LIMIT_FACTS_BYTES / 2 + 1));
    await_requests(&fixture, 3);
    free(address);
    fixture_close(&fixture);
}
