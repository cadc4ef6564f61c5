#include "raft/failover.h"

#include "common/base/macros.h"
#include "raft/core_rules.h"
#include "raft/log_io.h"

#define GRACE_MS 4u /* Time for all nodes at one site to detect the leader's exit. */
#define RANK_DELAY_MS_MIN 8u /* A vote takes two synced writes on each of two disks. */
/* After this many attempts the delay doubles each time, to allow for slow disks and CPUs. */
#define ATTEMPTS_BEFORE_BACKOFF 4u
#define ATTEMPTS_MAX 10u

static uint64_t loop_ms(const struct failover *f)
{
    return uv_now(f->timer.loop);
}

/* True if `id` exited recently. The result expires because the node may restart and become leader again. */
static bool is_gone(const struct failover *f, raft_id id)
{
    return id != 0 && id == f->gone_id && loop_ms(f) - f->gone_ms < 2 * (uint64_t)f->raft->election_timeout;
}

/* libraft clears the current leader only when it becomes a candidate. A non-voter never does, so it would refuse to
 * vote forever. Clear the leader directly in that case, because other nodes may already count this node as a voter. */
static void clear_leader(struct failover *f)
{
    log_io_expire(f->io, true);
    if (f->raft->state != RAFT_FOLLOWER || !log_io_may_elect(f->io)) return;
    f->raft->follower_state.current_leader.id = 0;
    raft_free(f->raft->follower_state.current_leader.address);
    f->raft->follower_state.current_leader.address = NULL;
}

/* Returns this node's position among the surviving voters in id order, starting at 0. */
static unsigned rank(const struct failover *f, unsigned *survivors)
{
    unsigned lower = 0;
    *survivors = 0;
    for (unsigned i = 0; i < f->raft->configuration.n; i++) {
        const struct raft_server *server = &f->raft->configuration.servers[i];
        if (server->role != RAFT_VOTER || server->id == f->gone_id) continue;
        *survivors += 1;
        lower += server->id < f->raft->id;
    }
    return lower;
}

static void on_attempt_timer(uv_timer_t *timer);

static void schedule(struct failover *f, unsigned delay_ms)
{
    (void)uv_timer_start(&f->timer, on_attempt_timer, delay_ms, 0);
}

/* Returns the delay before the next attempt. The backoff depends on the rank because equal delays would repeat a split
 * vote. */
static unsigned retry_delay_ms(const struct failover *f)
{
    unsigned survivors, before = rank(f, &survivors);
    if (f->attempts < ATTEMPTS_BEFORE_BACKOFF) return 2 * survivors * f->rank_delay_ms;
    return (2 * survivors + before) * f->rank_delay_ms << (f->attempts - ATTEMPTS_BEFORE_BACKOFF + 1);
}

static void on_attempt_timer(uv_timer_t *timer)
{
    struct failover *f = container_of(timer, struct failover, timer);
    raft_id leader = core_rules_leader(f->raft);
    if (f->raft->state == RAFT_LEADER || f->raft->state == RAFT_UNAVAILABLE) return;
    if (leader != 0 && leader != f->gone_id) return; /* A new leader was elected. */
    bool has_just_voted = f->raft->state == RAFT_FOLLOWER && leader == 0 && f->attempts == 0;
    if (!has_just_voted) log_io_expire(f->io, false);
    if (++f->attempts < ATTEMPTS_MAX) schedule(f, retry_delay_ms(f));
    log_io_step(f->io);
}

bool failover_peer_gone(struct failover *f, raft_id peer)
{
    if (f->raft->state != RAFT_FOLLOWER || core_rules_leader(f->raft) != peer) return false;
    unsigned survivors, half_tick_ms = f->raft->heartbeat_timeout / 2;
    f->gone_id = peer;
    f->gone_ms = loop_ms(f);
    f->attempts = 0;
    f->rank_delay_ms = half_tick_ms < RANK_DELAY_MS_MIN ? RANK_DELAY_MS_MIN : half_tick_ms;
    clear_leader(f);
    schedule(f, GRACE_MS + rank(f, &survivors) * f->rank_delay_ms);
    return true;
}

void failover_peer_back(struct failover *f, raft_id peer)
{
    if (f->gone_id == peer) f->gone_id = 0;
}

void failover_on_message(struct failover *f, const struct raft_message *message)
{
    if (message->type != RAFT_IO_REQUEST_VOTE || !message->request_vote.pre_vote) return;
    raft_id leader = core_rules_leader(f->raft);
    if (leader == 0 || leader == message->server_id) return;
    uint64_t silent_ms = f->raft->io->time(f->raft->io) - f->raft->election_timer_start;
    bool is_silent = silent_ms >= f->raft->election_timeout && !log_io_is_late(f->io);
    if (is_silent || is_gone(f, leader)) clear_leader(f);
}

void failover_init(struct failover *f, uv_loop_t *loop, struct raft *raft, struct log_io *io)
{
    *f = (struct failover){.raft = raft, .io = io};
    (void)uv_timer_init(loop, &f->timer);
}
