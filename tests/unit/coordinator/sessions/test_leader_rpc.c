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
#include "tests/unit/coordinator/sessions/state.h"
#include "tests/unit/test.h"

#define WAIT_MS 20000u

struct desk {
    struct state state;
    struct net_loop *loop;
    struct backend backend;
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
    uint32_t leader = ((const struct desk *)self)->leader;
    *out = (struct replog_status){ .id = 1, .leader_id = leader, .role = leader == 1 ? REPLOG_LEADER : REPLOG_FOLLOWER };
}

static const char *url_of(void *self, uint32_t node_id)
{
    (void)node_id;
    return ((const struct desk *)self)->url;
}

static int propose(void *self, const struct command *command, uint32_t timeout_ms, replog_done_fn done, void *arg)
{
    (void)command, (void)timeout_ms, (void)done, (void)arg;
    ((struct desk *)self)->proposals++;
    return ERR_NOT_LEADER;
}

static const struct control *control_of(void *self)
{
    return ((struct desk *)self)->state.control;
}

static void on_done(void *arg, int status, int result)
{
    struct desk *desk = arg;
    (void)result;
    desk->status = status;
    desk->is_done = true;
}

static void set_true(void *arg)
{
    *(bool *)arg = true;
}

static void turns(struct desk *desk)
{
    for (int i = 0; i < 3; i++) {
        bool is_over = false;
        net_loop_defer(desk->loop, set_true, &is_over);
        INVARIANT(net_loop_run_until(desk->loop, &is_over, WAIT_MS) == 0);
    }
}

static void desk_open(struct desk *desk)
{
    struct sockaddr_in address = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
    socklen_t length = sizeof address;
    *desk = (struct desk){ .frozen = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), .leader = 2 };
    INVARIANT(bind(desk->frozen, (struct sockaddr *)&address, length) == 0 && listen(desk->frozen, 8) == 0);
    INVARIANT(getsockname(desk->frozen, (struct sockaddr *)&address, &length) == 0);
    snprintf(desk->url, sizeof desk->url, "http://127.0.0.1:%u", ntohs(address.sin_port));
    state_init(&desk->state);
    INVARIANT(net_loop_open(&desk->loop, NULL) == 0);
    desk->backend = (struct backend){ .self = desk, .loop = desk->loop, .node_id = 1, .status = status, .propose = propose, .address = url_of,
                                      .control = control_of };
    desk->leader_rpc = leader_rpc_new(&desk->backend);
}

static void desk_close(struct desk *desk)
{
    leader_rpc_stop(desk->leader_rpc);
    net_loop_close(desk->loop);
    leader_rpc_free(desk->leader_rpc);
    state_free(&desk->state);
    close(desk->frozen);
}

static void propose_join_at(struct desk *desk, struct text address)
{
    struct command *command = command_new(COMMAND_WORKER_JOINED, 1000, 1);
    command->worker_joined.id = command_text(command, TEXT("w-1"));
    command->worker_joined.address = command_text(command, address);
    leader_rpc_propose(desk->leader_rpc, command, on_done, desk);
}

static void propose_join(struct desk *desk)
{
    propose_join_at(desk, TEXT("http://w-1"));
}

/* Runs the event loop until the leader has received `count` connections. */
static void await_requests(struct desk *desk, int count)
{
    for (int i = 0; i < count; i++) {
        struct pollfd arrival = { .fd = desk->frozen, .events = POLLIN };
        while (poll(&arrival, 1, 0) == 0) uv_run(net_loop_uv(desk->loop), UV_RUN_ONCE);
        close(accept(desk->frozen, NULL, NULL));
    }
}

/* Checks that a leader change cancels the pending request. ERR_TIMEOUT would mean that the request kept waiting for the
 * frozen leader. */
static void check_asked_again(uint32_t next_leader)
{
    struct desk desk;
    desk_open(&desk);
    propose_join(&desk);
    turns(&desk);
    CHECK(!desk.is_done);
    desk.leader = 0; /* The request stays pending during an election, because the old leader may win again. */
    leader_rpc_wake(desk.leader_rpc);
    turns(&desk);
    CHECK(!desk.is_done);
    desk.leader = next_leader;
    leader_rpc_wake(desk.leader_rpc);
    INVARIANT(net_loop_run_until(desk.loop, &desk.is_done, WAIT_MS) == 0);
    CHECK_INT(desk.status, ERR_CANCELED);
    desk_close(&desk);
}

TEST(request_to_a_frozen_leader_is_canceled_when_another_node_is_elected)
{
    check_asked_again(3);
}

TEST(request_to_a_frozen_leader_is_canceled_when_this_node_is_elected)
{
    check_asked_again(1);
}

TEST(command_canceled_before_sending_is_not_proposed)
{
    struct desk desk;
    desk_open(&desk);
    desk.leader = 1;
    propose_join(&desk);
    leader_rpc_forget(desk.leader_rpc, &desk);
    turns(&desk);
    CHECK_INT(desk.proposals, 0);
    CHECK(!desk.is_done);
    propose_join(&desk);
    turns(&desk);
    CHECK_INT(desk.proposals, 1);
    CHECK_INT(desk.status, ERR_NOT_LEADER);
    desk_close(&desk);
}

TEST(large_batch_of_commands_is_split_into_several_requests)
{
    struct desk desk;
    desk_open(&desk);
    char *address = mem_alloc(LIMIT_FACTS_BYTES / 2 + 1);
    memset(address, 'a', LIMIT_FACTS_BYTES / 2 + 1);
    for (int i = 0; i < 6; i++) propose_join_at(&desk, text_slice(address, LIMIT_FACTS_BYTES / 2 + 1));
    await_requests(&desk, 3);
    free(address);
    desk_close(&desk);
}
