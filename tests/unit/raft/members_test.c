/* Tests bootstrap, membership changes and the recovery of members that lost their disk. */
#include <stdlib.h>
#include <unistd.h>

#include "common/base/mem.h"
#include "raft/member_change.h"
#include "raft/transport.h"
#include "tests/unit/raft/cluster.h"
#include "tests/unit/test.h"

static unsigned voters_of(const struct node *node)
{
    struct replog_status status;
    replog_status(node->log, &status);
    return status.voters_count;
}

struct wanted_voters {
    struct cluster *cluster;
    unsigned count;
};

static bool have_voters(void *arg)
{
    const struct wanted_voters *wanted = arg;
    for (unsigned i = 0; i < wanted->cluster->count; i++) {
        const struct node *node = &wanted->cluster->nodes[i];
        if (node->log != NULL && voters_of(node) != wanted->count) return false;
    }
    return cluster_leader(wanted->cluster) != NULL;
}

static bool wait_voters(struct cluster *cluster, unsigned count)
{
    return cluster_wait(cluster, have_voters, &(struct wanted_voters){cluster, count});
}

static void set_desired_members(struct cluster *cluster, unsigned count, unsigned removed)
{
    struct replog_member members[NODES_MAX];
    for (unsigned i = 0; i < count; i++)
        members[i] =
            (struct replog_member){.id = i + 1, .address = cluster->nodes[i].name, .is_removed = i + 1 == removed};
    for (unsigned i = 0; i < cluster->count; i++)
        if (cluster->nodes[i].log != NULL) replog_set_desired_members(cluster->nodes[i].log, members, count);
}

TEST(new_cluster_bootstraps_when_all_members_are_up)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    CHECK_INT(node_open(&cluster.nodes[2], NULL), 0);
    CHECK_INT(node_open(&cluster.nodes[0], NULL), 0);
    cluster_run_ms(&cluster, 300);
    CHECK(cluster_leader(&cluster) == NULL);
    CHECK_INT(node_open(&cluster.nodes[1], NULL), 0);
    CHECK(wait_voters(&cluster, 3));
    CHECK(cluster_leader(&cluster) == &cluster.nodes[0]);
    cluster_free(&cluster);
}

TEST(wiped_member_rejoins_automatically)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    struct node *leader = cluster_bootstrap(&cluster);
    for (unsigned i = 0; i < 50; i++) CHECK_INT(node_propose(leader, &i, sizeof i, NULL), 0);
    /* Wipe each node in turn. Node 1 must rejoin instead of bootstrapping a new cluster. */
    for (unsigned i = 0; i < 3; i++) {
        node_close(&cluster.nodes[i]);
        node_wipe(&cluster.nodes[i]);
        (void)cluster_wait_leader(&cluster);
        CHECK_INT(node_open(&cluster.nodes[i], NULL), 0);
        CHECK(wait_voters(&cluster, 3) && cluster_wait_equal(&cluster));
        CHECK_INT(cluster.nodes[i].commands, 50);
    }
    cluster_free(&cluster);
}

TEST(wiped_member_does_not_help_elect_an_outdated_leader)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    cluster_open_all(&cluster);
    CHECK(wait_voters(&cluster, 3));
    node_close(&cluster.nodes[2]);
    struct node *leader = cluster_wait_leader(&cluster);
    for (unsigned i = 0; i < 20; i++) CHECK_INT(node_propose(leader, &i, sizeof i, NULL), 0);
    node_close(&cluster.nodes[0]);
    node_close(&cluster.nodes[1]);
    node_wipe(&cluster.nodes[0]);
    CHECK_INT(node_open(&cluster.nodes[0], NULL), 0);
    CHECK_INT(node_open(&cluster.nodes[2], NULL), 0);
    cluster_run_ms(&cluster, 3 * cluster.election_ms);
    CHECK(cluster_leader(&cluster) == NULL);
    CHECK_INT(node_open(&cluster.nodes[1], NULL), 0);
    CHECK(wait_voters(&cluster, 3) && cluster_wait_equal(&cluster));
    for (unsigned i = 0; i < 3; i++) CHECK_INT(cluster.nodes[i].commands, 20);
    cluster_free(&cluster);
}

/* Returns true once another node leads a Raft cluster of the remaining four voters. */
static bool has_left(void *node)
{
    struct node *leader = cluster_leader(((struct node *)node)->cluster);
    return leader != NULL && leader != node && voters_of(leader) == 4;
}

TEST(cluster_grows_from_one_to_five_members_and_removes_the_first)
{
    struct cluster cluster;
    uint32_t number = 0;
    cluster_init(&cluster, 5);
    cluster.initial_members = 1;
    CHECK_INT(node_open(&cluster.nodes[0], NULL), 0);
    struct node *first = cluster_wait_leader(&cluster);
    for (; number < 10; number++) CHECK_INT(node_propose(first, &number, sizeof number, NULL), 0);
    struct text_builder why = {0};
    CHECK_INT(replog_listen(first->log, &why), 0);
    for (unsigned count = 2; count <= 5; count++) {
        CHECK_INT(node_open(&cluster.nodes[count - 1], NULL), 0);
        set_desired_members(&cluster, count, 0);
        for (unsigned i = 0; i < 10; i++, number++) CHECK_INT(node_propose(first, &number, sizeof number, NULL), 0);
        CHECK(wait_voters(&cluster, count));
    }
    /* Node 1 is the leader, so it must transfer leadership before it is removed. */
    set_desired_members(&cluster, 5, 1);
    CHECK(cluster_wait(&cluster, has_left, first));
    node_close(first); /* A removed node is not notified. It only logs that its connections are rejected. */
    CHECK(wait_voters(&cluster, 4));
    struct node *leader = cluster_wait_leader(&cluster);
    CHECK_INT(node_propose(leader, &number, sizeof number, NULL), 0);
    CHECK(cluster_wait_equal(&cluster));
    CHECK_INT(leader->commands, number + 1);
    cluster_free(&cluster);
}

TEST(second_process_with_a_member_id_is_rejected)
{
    struct cluster cluster;
    struct text_builder directory = {0};
    cluster_init(&cluster, 4);
    cluster.count = 3;
    cluster_open_all(&cluster);
    CHECK(wait_voters(&cluster, 3));
    struct node *leader = cluster_wait_leader(&cluster), *second = &cluster.nodes[3],
                *other = cluster_follower(&cluster);
    text_append_format(&directory, "%s/other", cluster.root);
    free(second->directory);
    second->directory = text_builder_take(&directory);
    second->id = other->id;
    CHECK_INT(node_open(second, NULL), 0);
    cluster_run_ms(&cluster, 500);
    CHECK_INT(node_propose(leader, "x", 1, NULL), 0);
    CHECK(voters_of(leader) == 3 && voters_of(second) == 0 && other->commands + leader->commands > 0);
    node_close(second);
    free(second->directory);
    cluster_free(&cluster);
}

/* ---- Choosing the next membership change ---- */

#define VIEWS 5

static void check_step(struct member_view views[VIEWS], enum member_step step, uint32_t number)
{
    uint32_t got;
    CHECK_INT(member_change_next(views, VIEWS, 1, &got), step);
    CHECK_INT(got, number);
}

TEST(membership_changes_run_one_at_a_time_in_priority_order)
{
    struct member_view views[VIEWS] = {
        [1] = {.id = 1, .role = RAFT_VOTER, .is_wanted = true}, [2] = {.is_wanted = true}};
    check_step(views, MEMBER_STEP_NONE, 0); /* Node 2 is not connected. */
    views[2].connected_id = 2;
    check_step(views, MEMBER_STEP_NONE, 0); /* Node 2 has the log of another cluster. */
    views[2].is_blank = true;
    check_step(views, MEMBER_STEP_ADD, 2);
    views[2].id = 2;
    views[2].role = RAFT_SPARE;
    views[3] = (struct member_view){.is_wanted = true, .connected_id = 3, .is_blank = true};
    check_step(views, MEMBER_STEP_REPLICATE, 2);
    views[2].role = RAFT_STANDBY;
    check_step(views, MEMBER_STEP_ADD, 3);
    views[2].is_caught_up = views[2].is_spare = true;
    check_step(views, MEMBER_STEP_ADD, 3); /* A spare is not promoted until an operator requests it. */
    views[2].is_spare = false;
    check_step(views, MEMBER_STEP_PROMOTE, 2);
    views[2].role = RAFT_VOTER;
    views[2].connected_id = 1 << 16 | 2; /* Node 2 has reconnected with a new disk, and therefore a new Raft id. */
    check_step(views, MEMBER_STEP_REMOVE, 2);
    views[2].is_blank = false;
    views[1].is_removed = true;
    check_step(views, MEMBER_STEP_TRANSFER, 1);
}

/* ---- A coordinator of another release, which accepts any greeting ---- */
struct old_peer {
    struct bytes greeting;
    unsigned greetings, links;
    bool is_refused, is_closed;
};

static void old_greet(void *self, struct bytes_buffer *greeting)
{
    const struct old_peer *old = self;
    bytes_buffer_append(greeting, old->greeting.data, old->greeting.length);
}

static bool old_on_greeting(void *self, raft_id peer UNUSED, const char *address UNUSED, struct bytes greeting UNUSED,
                            struct bytes_buffer *response)
{
    ((struct old_peer *)self)->greetings++;
    old_greet(self, response);
    return true;
}

static void old_on_link(void *self, raft_id peer UNUSED, bool is_up)
{
    ((struct old_peer *)self)->links += is_up;
}

static void old_on_gone(void *self UNUSED, raft_id peer UNUSED)
{
}

static void old_on_refused(void *self, raft_id peer UNUSED, const char *why)
{
    ((struct old_peer *)self)->is_refused = strstr(why, "incompatible versions") != NULL;
}

static void old_on_closed(void *self)
{
    ((struct old_peer *)self)->is_closed = true;
}

static bool is_set(void *flag)
{
    return *(bool *)flag;
}

static bool has_exchanged_greetings(void *self)
{
    const struct old_peer *old = self;
    return old->greetings > 0 && (old->is_refused || old->links > 0);
}

enum welcome { REFUSED, HOLDS_FORMAT_BACK, ACCEPTED };

/* Node 1 has the active format `format`, and node 2 sends `greeting`. */
static void check_greeting(uint32_t format, const char *greeting, enum welcome expected)
{
    struct cluster cluster;
    struct old_peer old = {.greeting = bytes_of(greeting, strlen(greeting))};
    OWNED(text_builder) why = {0};
    cluster_init(&cluster, 2);
    struct transport *transport = transport_open(&(struct transport_options){.loop = &cluster.loop,
                                                                             .bind = cluster.nodes[1].address,
                                                                             .address = cluster.nodes[1].address,
                                                                             .id = 2,
                                                                             .keys = cluster_key,
                                                                             .idle_timeout_ms = TEST_TIMEOUT_MS,
                                                                             .self = &old,
                                                                             .greet = old_greet,
                                                                             .on_greeting = old_on_greeting,
                                                                             .on_link = old_on_link,
                                                                             .on_gone = old_on_gone,
                                                                             .on_refused = old_on_refused});
    CHECK_INT(transport_listen(transport, &why), 0);
    transport_add_peer(transport, 1, cluster.nodes[0].address);
    CHECK_INT(node_open(&cluster.nodes[0], NULL), 0);
    CHECK_INT(replog_raise_format(cluster.nodes[0].log, format, &why), 0);
    CHECK(cluster_wait(&cluster, has_exchanged_greetings, &old));
    CHECK_INT(old.is_refused, expected == REFUSED);
    /* Node 1 would have bootstrapped the cluster if it had accepted the response to its own greeting. */
    if (expected == REFUSED) CHECK(old.links == 0 && voters_of(&cluster.nodes[0]) == 0);
    CHECK_INT(replog_peers_support(cluster.nodes[0].log, 11), expected != HOLDS_FORMAT_BACK);
    transport_close(transport, old_on_closed, &old);
    CHECK(cluster_wait(&cluster, is_set, &old.is_closed));
    cluster_free(&cluster);
}

TEST(a_coordinator_is_accepted_only_if_each_side_supports_the_active_format_of_the_other)
{
    check_greeting(10, "\x01", REFUSED);
    check_greeting(10, "\x01\x09", REFUSED);
    check_greeting(10, "\x01\x0a", HOLDS_FORMAT_BACK);
    check_greeting(11, "\x01\x0a", REFUSED);
    check_greeting(11, "\x01\x0a\x0b", ACCEPTED);
    check_greeting(10, "\x01\x0b\x0b", ACCEPTED);
    check_greeting(11, "\x01\x0b\x7f", ACCEPTED);
    check_greeting(11, "\x01\x7f\x7f", REFUSED);
}
