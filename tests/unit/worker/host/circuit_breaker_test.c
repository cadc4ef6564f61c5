/* Tests the circuit breaker, which lets only one connection retry while a broker is unreachable. */
#include <stdio.h>

#include "common/base/macros.h"
#include "tests/unit/test.h"
#include "worker/runtime/sessions/circuit_breaker.h"

#define MEMBERS 4

struct test_client {
    struct breaker_member member;
    uint32_t allowed, probes, doublings, liveness_checks;
};
static void on_allowed(struct breaker_member *member)
{
    container_of(member, struct test_client, member)->allowed++;
}
static void on_probe(struct breaker_member *member, uint32_t doublings)
{
    struct test_client *test_client = container_of(member, struct test_client, member);
    test_client->probes++;
    test_client->doublings = doublings;
}
static void on_check_liveness(struct breaker_member *member)
{
    container_of(member, struct test_client, member)->liveness_checks++;
}
static void join(struct list *breakers, struct test_client clients[MEMBERS], const char *address)
{
    for (int i = 0; i < MEMBERS; i++) {
        clients[i] = (struct test_client){
            .member = {.on_allowed = on_allowed, .on_probe = on_probe, .on_check_liveness = on_check_liveness}};
        breaker_join(breakers, &clients[i].member, address);
    }
}
static uint32_t sum(const struct test_client clients[MEMBERS], bool counts_probes)
{
    uint32_t total = 0;
    for (int i = 0; i < MEMBERS; i++) total += counts_probes ? clients[i].probes : clients[i].allowed;
    return total;
}
static void leave(struct test_client clients[MEMBERS])
{
    for (int i = 0; i < MEMBERS; i++) breaker_leave(&clients[i].member);
}

TEST(one_member_probes_at_a_time_and_a_response_closes_the_breaker)
{
    struct list breakers;
    struct test_client v[MEMBERS];
    list_init(&breakers);
    join(&breakers, v, "b1:1883");
    for (int i = 0; i < MEMBERS; i++)
        CHECK(breaker_try_enter(&v[i].member)); /* The breaker is closed until an attempt fails. */
    for (int i = 0; i < MEMBERS; i++) CHECK(breaker_on_unreachable(&v[i].member, "no route"));
    CHECK_INT(sum(v, true), 1);
    CHECK_STR(breaker_reason(&v[2].member), "no route");
    CHECK(!breaker_try_enter(&v[3].member));
    for (uint32_t round = 0; round < 12; round++) {
        uint32_t first = round % MEMBERS; /* A failed probe moves to the end of the queue. */
        CHECK_INT(v[first].probes, 1 + round / MEMBERS);
        CHECK_INT(v[first].doublings, round);
        CHECK(breaker_try_enter(&v[first].member));
        if (round < 11) CHECK(breaker_on_unreachable(&v[first].member, "no route"));
    }
    CHECK_INT(sum(v, true), 12);
    breaker_on_response(&v[3].member, true);
    CHECK_INT(sum(v, false), MEMBERS - 1);
    for (int i = 0; i < MEMBERS; i++) CHECK(breaker_try_enter(&v[i].member));
    leave(v);
    CHECK(list_is_empty(&breakers));
}
TEST(one_failing_connection_does_not_block_the_others)
{
    struct list breakers;
    struct test_client v[MEMBERS];
    list_init(&breakers);
    join(&breakers, v, "b1:1883");
    breaker_on_response(&v[0].member, true);
    /* The breaker stays closed because another member is connected. */
    CHECK(!breaker_on_unreachable(&v[1].member, "closed by the broker"));
    CHECK(breaker_try_enter(&v[2].member));
    breaker_on_disconnect(&v[0].member);
    CHECK(breaker_on_unreachable(&v[1].member, "closed by the broker"));
    CHECK(!breaker_try_enter(&v[2].member));
    CHECK(breaker_try_enter(&v[1].member) && breaker_on_unreachable(&v[1].member, "closed by the broker"));
    CHECK_INT(v[2].probes, 1); /* The next member in the queue becomes the probe. */
    /* Even a refusal closes the breaker, because it shows that the broker is reachable. */
    breaker_on_response(&v[2].member, false);
    CHECK_INT(v[1].allowed, 1);
    leave(v);
    CHECK(list_is_empty(&breakers));
}
TEST(probe_that_leaves_is_replaced)
{
    struct list breakers;
    struct test_client v[MEMBERS], other[MEMBERS];
    list_init(&breakers);
    join(&breakers, v, "b1:1883");
    join(&breakers, other, "b2:1883");
    for (int i = 0; i < MEMBERS; i++) CHECK(breaker_on_unreachable(&v[i].member, "no route"));
    for (int i = 0; i < MEMBERS; i++) CHECK(breaker_try_enter(&other[i].member)); /* Each broker has its own breaker. */
    for (int i = 0; i < MEMBERS; i++) {
        CHECK_INT(v[i].probes, 1);
        breaker_leave(&v[i].member);
    }
    leave(other);
    CHECK(list_is_empty(&breakers));
}
TEST(member_without_an_address_is_never_blocked)
{
    struct list breakers;
    struct test_client v[MEMBERS];
    list_init(&breakers);
    join(&breakers, v, NULL);
    CHECK(!breaker_on_unreachable(&v[0].member, "disk full"));
    breaker_on_response(&v[0].member, false);
    breaker_on_disconnect(&v[0].member);
    CHECK(breaker_try_enter(&v[0].member));
    leave(v);
    CHECK(list_is_empty(&breakers));
}
TEST(timeout_triggers_liveness_checks_on_connected_members)
{
    struct list breakers;
    struct test_client v[MEMBERS], other[MEMBERS];
    list_init(&breakers);
    join(&breakers, v, "b1:1883");
    join(&breakers, other, "b2:1883");
    for (int i = 0; i < 3; i++) breaker_on_response(&v[i].member, true);
    breaker_on_response(&other[0].member, true);
    breaker_on_disconnect(&v[0].member);
    breaker_on_timeout(&v[0].member);
    CHECK(v[0].liveness_checks == 0 && v[1].liveness_checks == 1 && v[2].liveness_checks == 1 &&
          v[3].liveness_checks == 0 && other[0].liveness_checks == 0);
    leave(v);
    leave(other);
    breaker_on_timeout(&v[0].member);
    CHECK(list_is_empty(&breakers));
}
