#include "raft/failover.h"

#include "common/base/macros.h"

#define GRACE_MS 4u /* Time for all nodes at one site to detect the leader's exit. */
#define RANK_DELAY_MS_MIN 8u /* A vote takes a synced write on each of two disks. */
/* After this many attempts the delay doubles each time, to allow for slow disks and CPUs. */
#define ATTEMPTS_BEFORE_BACKOFF 4u
#define ATTEMPTS_MAX 10u
/* The attempts also end after this many terms. Each further term would queue another write on a slow disk. */
#define TERMS_MAX 3u
/* The election timeout must cover this many synced writes. The candidate and a voter need one each. The rest is a
 * margin for competing candidates. */
#define ELECTION_WRITES 8u
#define CAMPAIGNS_BEFORE_BACKOFF 2u /* Healthy disks can need a second term after a split vote. */
#define ELECTION_MS_MAX 10000u

unsigned failover_election_timeout_ms(unsigned configured_ms, uint64_t vote_write_ms, unsigned campaigns)
{
    uint64_t timeout_ms = configured_ms;
    for (unsigned i = CAMPAIGNS_BEFORE_BACKOFF; i < campaigns && timeout_ms < ELECTION_MS_MAX; i++) timeout_ms *= 2;
    if (timeout_ms < ELECTION_WRITES * vote_write_ms) timeout_ms = ELECTION_WRITES * vote_write_ms;
    if (timeout_ms > ELECTION_MS_MAX) timeout_ms = ELECTION_MS_MAX;
    return timeout_ms > configured_ms ? (unsigned)timeout_ms : configured_ms;
}

static uint64_t loop_ms(const struct failover *f)
{
    return uv_now(f->timer.loop);
}

/* True if `id` exited recently. The result expires because the node may restart and become leader again. */
static bool is_gone(const struct failover *f, raft_id id)
{
    return id != 0 && id == f->gone_id && loop_ms(f) - f->gone_ms < 2 * (uint64_t)f->core->options.election_ms;
}

/* Returns this node's position among the surviving voters in id order, starting at 0. */
static unsigned rank(const struct failover *f, unsigned *survivors)
{
    unsigned lower = 0;
    *survivors = 0;
    for (unsigned i = 0; i < f->core->members.n; i++) {
        const struct raft_server *server = &f->core->members.servers[i];
        if (server->role != RAFT_VOTER || server->id == f->gone_id) continue;
        *survivors += 1;
        lower += server->id < f->core->options.id;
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
    const struct core *core = f->core;
    if (core->state == RAFT_LEADER || (core->leader != 0 && core->leader != f->gone_id)) return; /* A new leader. */
    if (core->term >= f->gone_term + TERMS_MAX) return;
    bool has_just_voted = core->term > f->gone_term && f->attempts == 0;
    if (!has_just_voted) core_campaign(f->core);
    if (++f->attempts < ATTEMPTS_MAX) schedule(f, retry_delay_ms(f));
    f->on_step(f);
}

bool failover_peer_gone(struct failover *f, raft_id peer)
{
    if (f->core->leader != peer) return false;
    unsigned survivors, half_tick_ms = f->core->options.heartbeat_ms / 2;
    f->gone_id = peer;
    f->gone_ms = loop_ms(f);
    f->gone_term = f->core->term;
    f->attempts = 0;
    f->rank_delay_ms = half_tick_ms < RANK_DELAY_MS_MIN ? RANK_DELAY_MS_MIN : half_tick_ms;
    core_dismiss_leader(f->core);
    schedule(f, GRACE_MS + rank(f, &survivors) * f->rank_delay_ms);
    return true;
}

void failover_peer_back(struct failover *f, raft_id peer)
{
    if (f->gone_id == peer) f->gone_id = 0;
}

void failover_on_message(struct failover *f, const struct raft_message *message, bool has_stalled)
{
    if (message->type != RAFT_REQUEST_VOTE || !message->request_vote.pre_vote) return;
    raft_id leader = f->core->leader;
    if (leader == 0) return;
    bool is_silent = loop_ms(f) - f->core->leader_heard_ms >= f->core->options.election_ms && !has_stalled;
    if (is_silent || is_gone(f, leader)) core_dismiss_leader(f->core);
}

void failover_init(struct failover *f, uv_loop_t *loop, struct core *core, void (*on_step)(struct failover *failover))
{
    *f = (struct failover){.core = core, .on_step = on_step};
    (void)uv_timer_init(loop, &f->timer);
}
