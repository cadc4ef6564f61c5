/* Tests the circuit breaker, which lets only one connection retry while a broker is unreachable. */
#include <stdio.h>

#include "common/base/macros.h"
#include "tests/unit/test.h"
#include "worker/host/broker_gate.h"

#define TURNS 4

struct visitor {
    struct gate_turn turn;
    uint32_t opened, scouted, doublings, doubted;
};
static void on_open(struct gate_turn *turn)
{
    container_of(turn, struct visitor, turn)->opened++;
}
static void on_scout(struct gate_turn *turn, uint32_t doublings)
{
    struct visitor *visitor = container_of(turn, struct visitor, turn);
    visitor->scouted++;
    visitor->doublings = doublings;
}
static void on_doubt(struct gate_turn *turn)
{
    container_of(turn, struct visitor, turn)->doubted++;
}
static void join(struct list *gates, struct visitor visitors[TURNS], const char *address)
{
    for (int i = 0; i < TURNS; i++) {
        visitors[i] = (struct visitor){ .turn = { .on_open = on_open, .on_scout = on_scout, .on_doubt = on_doubt } };
        gate_join(gates, &visitors[i].turn, address);
    }
}
static uint32_t sum(const struct visitor visitors[TURNS], bool is_scouted)
{
    uint32_t total = 0;
    for (int i = 0; i < TURNS; i++) total += is_scouted ? visitors[i].scouted : visitors[i].opened;
    return total;
}
static void leave(struct visitor visitors[TURNS])
{
    for (int i = 0; i < TURNS; i++) gate_leave(&visitors[i].turn);
}

TEST(one_member_probes_at_a_time_and_a_response_closes_the_breaker)
{
    struct list gates;
    struct visitor v[TURNS];
    list_init(&gates);
    join(&gates, v, "b1:1883");
    for (int i = 0; i < TURNS; i++) CHECK(gate_enter(&v[i].turn)); /* The breaker is closed until an attempt fails. */
    for (int i = 0; i < TURNS; i++) CHECK(gate_unanswered(&v[i].turn, "no route"));
    CHECK_INT(sum(v, true), 1);
    CHECK_STR(gate_reason(&v[2].turn), "no route");
    CHECK(!gate_enter(&v[3].turn));
    for (uint32_t round = 0; round < 12; round++) {
        uint32_t first = round % TURNS; /* A failed probe moves to the end of the queue. */
        CHECK_INT(v[first].scouted, 1 + round / TURNS);
        CHECK_INT(v[first].doublings, round);
        CHECK(gate_enter(&v[first].turn));
        if (round < 11) CHECK(gate_unanswered(&v[first].turn, "no route"));
    }
    CHECK_INT(sum(v, true), 12);
    gate_answered(&v[3].turn, true);
    CHECK_INT(sum(v, false), TURNS - 1);
    for (int i = 0; i < TURNS; i++) CHECK(gate_enter(&v[i].turn));
    leave(v);
    CHECK(list_is_empty(&gates));
}
TEST(one_failing_connection_does_not_block_the_others)
{
    struct list gates;
    struct visitor v[TURNS];
    list_init(&gates);
    join(&gates, v, "b1:1883");
    gate_answered(&v[0].turn, true);
    /* The breaker stays closed because another member is connected. */
    CHECK(!gate_unanswered(&v[1].turn, "closed by the broker"));
    CHECK(gate_enter(&v[2].turn));
    gate_lost(&v[0].turn);
    CHECK(gate_unanswered(&v[1].turn, "closed by the broker"));
    CHECK(!gate_enter(&v[2].turn));
    CHECK(gate_enter(&v[1].turn) && gate_unanswered(&v[1].turn, "closed by the broker"));
    CHECK_INT(v[2].scouted, 1); /* The next member in the queue becomes the probe. */
    /* Even a refusal closes the breaker, because it shows that the broker is reachable. */
    gate_answered(&v[2].turn, false);
    CHECK_INT(v[1].opened, 1);
    leave(v);
    CHECK(list_is_empty(&gates));
}
TEST(probe_that_leaves_is_replaced)
{
    struct list gates;
    struct visitor v[TURNS], other[TURNS];
    list_init(&gates);
    join(&gates, v, "b1:1883");
    join(&gates, other, "b2:1883");
    for (int i = 0; i < TURNS; i++) CHECK(gate_unanswered(&v[i].turn, "no route"));
    for (int i = 0; i < TURNS; i++) CHECK(gate_enter(&other[i].turn)); /* Each broker has its own breaker. */
    for (int i = 0; i < TURNS; i++) {
        CHECK_INT(v[i].scouted, 1);
        gate_leave(&v[i].turn);
    }
    leave(other);
    CHECK(list_is_empty(&gates));
}
TEST(member_without_an_address_is_never_blocked)
{
    struct list gates;
    struct visitor v[TURNS];
    list_init(&gates);
    join(&gates, v, NULL);
    CHECK(!gate_unanswered(&v[0].turn, "disk full"));
    gate_answered(&v[0].turn, false);
    gate_lost(&v[0].turn);
    CHECK(gate_enter(&v[0].turn));
    leave(v);
    CHECK(list_is_empty(&gates));
}
TEST(timeout_triggers_liveness_checks_on_connected_members)
{
    struct list gates;
    struct visitor v[TURNS], other[TURNS];
    list_init(&gates);
    join(&gates, v, "b1:1883");
    join(&gates, other, "b2:1883");
    for (int i = 0; i < 3; i++) gate_answered(&v[i].turn, true);
    gate_answered(&other[0].turn, true);
    gate_lost(&v[0].turn);
    gate_silent(&v[0].turn);
    CHECK(v[0].doubted == 0 && v[1].doubted == 1 && v[2].doubted == 1 && v[3].doubted == 0 && other[0].doubted == 0);
    leave(v);
    leave(other);
    gate_silent(&v[0].turn);
    CHECK(list_is_empty(&gates));
}
