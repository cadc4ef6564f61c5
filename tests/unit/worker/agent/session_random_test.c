/* Checks the session's invariants under random sequences of events. A failure prints the seed that reproduces it. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "common/base/rng.h"
#include "worker/agent/session.h"
#include "tests/unit/test.h"

#define STEPS 400
#define PIPELINES 4

struct world {
    struct session *session;
    struct session_effects effects;
    struct rng rng;
    uint64_t now_ms;
    uint64_t seed;
    uint32_t links[64]; /* Ids of the connections that are connecting or open. */
    uint32_t links_count;
    uint64_t index;
    uint64_t epochs[PIPELINES]; /* Highest epoch started for each pipeline. */
    bool has_call;
    bool is_ended;
    bool is_broken;
};

static const char *const ids[PIPELINES] = {"p0", "p1", "p2", "p3"};

static void report_violation(struct world *w, const char *message)
{
    if (!w->is_broken)
        test_fail(__FILE__, __LINE__, "seed %llu at %llu ms: %s", (unsigned long long)w->seed,
                  (unsigned long long)w->now_ms, message);
    w->is_broken = true;
}

static void remove_link(struct world *w, uint32_t link)
{
    for (uint32_t i = 0; i < w->links_count; i++)
        if (w->links[i] == link) w->links[i] = w->links[--w->links_count];
}

static void check_run(struct world *w, const struct run_assignment *assignment)
{
    for (int i = 0; i < PIPELINES; i++) {
        if (strcmp(ids[i], assignment->pipeline_id) != 0) continue;
        if (assignment->epoch <= w->epochs[i])
            report_violation(w, "a pipeline was started with a repeated or lower epoch");
        w->epochs[i] = assignment->epoch;
    }
}

static void check_effect(struct world *w, const struct session_effect *effect)
{
    if (w->is_ended) report_violation(w, "the session produced an effect after exiting");
    switch (effect->kind) {
    case SESSION_EFFECT_DIAL:
        w->links[w->links_count++] = effect->link;
        if (w->links_count > 2) report_violation(w, "more than two sockets are open");
        return;
    case SESSION_EFFECT_CLOSE: remove_link(w, effect->link); return;
    case SESSION_EFFECT_RUN: check_run(w, effect->assignment); return;
    case SESSION_EFFECT_REGISTER:
    case SESSION_EFFECT_HEARTBEAT:
        if (w->has_call) report_violation(w, "more than one REST request is in flight");
        w->has_call = true;
        return;
    case SESSION_EFFECT_EXIT: w->is_ended = true; return;
    default: return;
    }
}

static void step(struct world *w, struct session_event event)
{
    event.now_ms = w->now_ms;
    session_step(w->session, &event, &w->effects);
    for (uint32_t i = 0; i < w->effects.count; i++) check_effect(w, &w->effects.items[i]);
}

static bool chance(struct world *w, uint64_t percent)
{
    return rng_below(&w->rng, 100) < percent;
}

static struct run_assignment assignment(struct world *w)
{
    size_t i = rng_below(&w->rng, PIPELINES);
    return (struct run_assignment){.pipeline_id = ids[i],
                                   .group = "g",
                                   .name = ids[i],
                                   .epoch = 1 + rng_below(&w->rng, 20),
                                   .replicas = 1,
                                   .source = ""};
}

static void send_command(struct world *w, uint32_t link)
{
    struct run_assignment assignments[2] = {assignment(w), assignment(w)};
    struct ws_frame frame = {.kind = WS_FRAME_DESIRED};
    w->index += rng_below(&w->rng, 3);
    uint64_t index = chance(w, 10) ? w->index / 2 : w->index;
    if (chance(w, 50)) {
        frame.desired = (struct wire_desired){.index = index,
                                              .has_more = chance(w, 20),
                                              .assignments = assignments,
                                              .assignments_count = (uint32_t)rng_below(&w->rng, 3)};
    } else if (chance(w, 50)) {
        frame.kind = WS_FRAME_ASSIGN;
        frame.assign = (struct ws_assign){.index = index, .assignment = assignments[0]};
    } else {
        frame.kind = WS_FRAME_REVOKE;
        frame.revoke = (struct ws_revoke){
            .index = index, .pipeline_id = assignments[0].pipeline_id, .epoch = assignments[0].epoch};
    }
    step(w, (struct session_event){.kind = SESSION_FRAME, .link = link, .frame = &frame});
}

static void send_other(struct world *w, uint32_t link)
{
    static const char *const urls[] = {"http://c1", "http://c3"};
    struct ws_frame frame = {.kind = chance(w, 50) ? WS_FRAME_PING : WS_FRAME_PONG};
    if (chance(w, 60)) {
        frame.kind = WS_FRAME_IDENTIFY_ACK;
        frame.identify_ack = (struct wire_welcome){.heartbeat_interval_ms = 500,
                                                   .coordinators = urls,
                                                   .coordinators_count = 2,
                                                   .desired_index = w->index,
                                                   .cluster_id = "k"};
    } else if (chance(w, 5)) {
        frame.kind = WS_FRAME_BYE;
        frame.bye = (struct ws_bye){.code = chance(w, 50) ? 1001 : 4001, .message = "bye"};
    } else if (chance(w, 1)) {
        frame.kind = WS_FRAME_ERROR;
        frame.error = (struct ws_error){.message = "old", .code = "stale_incarnation", .incarnation = 1000};
    }
    step(w, (struct session_event){.kind = SESSION_FRAME, .link = link, .frame = &frame});
}

static void random_link_event(struct world *w)
{
    static const unsigned statuses[] = {0, 0, 401, 404, 503};
    if (w->links_count == 0) return;
    uint32_t link = w->links[rng_below(&w->rng, w->links_count)];
    if (chance(w, 25)) {
        step(w, (struct session_event){.kind = SESSION_LINK_OPENED, .link = link});
    } else if (chance(w, 15)) {
        remove_link(w, link);
        step(w, (struct session_event){.kind = SESSION_LINK_CLOSED,
                                       .link = link,
                                       .code = chance(w, 5) ? 4001 : 1006,
                                       .http_status = statuses[rng_below(&w->rng, ARRAY_COUNT(statuses))]});
    } else if (chance(w, 60)) {
        send_command(w, link);
    } else {
        send_other(w, link);
    }
}

static void complete_request(struct world *w)
{
    static const unsigned statuses[] = {0, 200, 200, 201, 201, 404, 409, 500};
    static const char *const urls[] = {"http://c1"};
    struct wire_welcome welcome = {
        .heartbeat_interval_ms = 500, .coordinators = urls, .coordinators_count = 1, .cluster_id = "k"};
    struct wire_heartbeat_response response = {.desired_index = w->index};
    unsigned status = statuses[rng_below(&w->rng, ARRAY_COUNT(statuses))];
    if (!w->has_call) return;
    w->has_call = false;
    step(w, (struct session_event){
                .kind = SESSION_REGISTERED, .http_status = status, .welcome = status == 201 ? &welcome : NULL});
    step(w, (struct session_event){.kind = SESSION_HEARTBEAT_ANSWERED,
                                   .http_status = status,
                                   .response = status == 200 ? &response : NULL});
}

static void random_instance_event(struct world *w)
{
    size_t i = rng_below(&w->rng, PIPELINES);
    struct run_report report = {
        .pipeline_id = ids[i], .epoch = w->epochs[i], .state = (enum run_state)rng_below(&w->rng, RUN_STATES_COUNT)};
    step(w, (struct session_event){.kind = SESSION_INSTANCE, .report = &report, .needs_confirm = chance(w, 20)});
}

static void advance_time(struct world *w)
{
    uint64_t until_ms = w->now_ms + rng_below(&w->rng, 400);
    for (unsigned ticks = 0; session_wakeup_ms(w->session) <= until_ms; ticks++) {
        uint64_t wakeup_ms = session_wakeup_ms(w->session);
        if (wakeup_ms > w->now_ms) w->now_ms = wakeup_ms;
        step(w, (struct session_event){.kind = SESSION_TICK});
        if (ticks > 100) {
            report_violation(w, "the wake-up time does not advance");
            return;
        }
    }
    w->now_ms = until_ms;
}

static void check_not_stuck(struct world *w)
{
    bool is_alive = w->links_count > 0 || w->has_call || session_wakeup_ms(w->session) != UINT64_MAX;
    if (!w->is_ended && !is_alive) report_violation(w, "the session is stuck with no connection, request or timer");
}

static bool run_seed(uint64_t seed)
{
    static const char *const urls[] = {"http://c1", "http://c2"};
    struct world w = {.seed = seed};
    rng_init(&w.rng, seed);
    w.session = session_new(&(struct session_options){.worker_id = "w",
                                                      .incarnation = 7,
                                                      .urls = urls,
                                                      .urls_count = 2,
                                                      .ping_interval_ms = 250,
                                                      .ping_misses = 4,
                                                      .seed = seed});
    step(&w, (struct session_event){.kind = SESSION_START});
    for (int i = 0; i < STEPS && !w.is_broken; i++) {
        uint64_t choice = rng_below(&w.rng, 100);
        if (choice < 60)
            random_link_event(&w);
        else if (choice < 70)
            complete_request(&w);
        else if (choice < 80)
            random_instance_event(&w);
        else if (choice < 82)
            step(&w, (struct session_event){.kind = SESSION_PROBED, .http_status = chance(&w, 50) ? 200 : 0});
        else
            advance_time(&w);
        check_not_stuck(&w);
    }
    if (!w.is_ended) step(&w, (struct session_event){.kind = SESSION_STOP});
    w.now_ms += 3000;
    if (!w.is_ended) step(&w, (struct session_event){.kind = SESSION_TICK});
    if (!w.is_ended) report_violation(&w, "shutdown did not finish before its deadline");
    session_free(w.session);
    session_effects_free(&w.effects);
    return !w.is_broken;
}

TEST(session_invariants_hold_for_random_event_sequences)
{
    for (uint64_t seed = 1; seed <= 500; seed++)
        if (!run_seed(seed)) return;
}
