/* Tests cluster-wide state (id, members, format version, leader, scaling policy, history) and the handling of malformed
 * commands. */
#include "coordinator/control/plan/scaling.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

TEST(cluster_id_is_set_only_once)
{
    struct world w;
    world_init(&w);
    struct command *cmd = world_command(&w, COMMAND_CLUSTER_CREATED);
    CHECK_INT(world_apply(&w, cmd), ERR_INVALID);
    cmd = world_command(&w, COMMAND_CLUSTER_CREATED);
    cmd->cluster_created.cluster_id = command_text(cmd, TEXT("c-1"));
    CHECK_INT(world_apply(&w, cmd), 0);
    cmd = world_command(&w, COMMAND_CLUSTER_CREATED);
    cmd->cluster_created.cluster_id = command_text(cmd, TEXT("c-2"));
    CHECK_INT(world_apply(&w, cmd), ERR_EXISTS);
    CHECK_STR(w.control->cluster_id, "c-1");
    world_free(&w);
}

static int put_member(struct world *w, uint32_t id, bool is_added)
{
    struct command *cmd = world_command(w, COMMAND_MEMBER_PUT);
    cmd->member_put.is_added = is_added;
    cmd->member_put.node_id = id;
    char address[32];
    (void)snprintf(address, sizeof address, "http://c%u:9100", id);
    cmd->member_put.address = command_text(cmd, text_of(address));
    return world_apply(w, cmd);
}

TEST(members_are_sorted_updated_removed_and_limited)
{
    struct world w;
    world_init(&w);
    CHECK_INT(put_member(&w, 0, false), ERR_INVALID);
    CHECK(put_member(&w, 3, false) == 0 && put_member(&w, 1, false) == 0 && put_member(&w, 2, false) == 0);
    CHECK_STR(world_events(&w), "member_added");
    CHECK_INT(put_member(&w, 2, false), 0);
    CHECK_STR(world_events(&w), "");
    for (uint32_t i = 0; i < 3; i++) CHECK_INT(w.control->members[i].node_id, i + 1);
    struct command *cmd = world_command(&w, COMMAND_MEMBER_REMOVED);
    cmd->member_removed.node_id = 2;
    CHECK_INT(world_apply(&w, cmd), 0);
    cmd = world_command(&w, COMMAND_MEMBER_REMOVED);
    cmd->member_removed.node_id = 2;
    CHECK_INT(world_apply(&w, cmd), ERR_NOT_FOUND);
    CHECK_INT(w.control->members_count, 2);
    CHECK_INT(w.control->members[1].node_id, 3);
    /* A removed member that is still running cannot add itself again. */
    CHECK_INT(put_member(&w, 2, false), ERR_REFUSED);
    CHECK_INT(put_member(&w, 2, true), 0);
    CHECK_INT(put_member(&w, LIMIT_RAFT_NODES_MAX, false), 0);
    CHECK_INT(put_member(&w, LIMIT_RAFT_NODES_MAX + 1, true), ERR_INVALID);
    CHECK_INT(put_member(&w, 0, true), 0); /* Id 0 selects the lowest free id. */
    CHECK(control_member_at(w.control, "http://c0:9100")->node_id == 4);
    CHECK_INT(put_member(&w, 0, true), 0); /* Repeating the request does not add a second member. */
    CHECK_INT(w.control->members_count, 5);
    CHECK_INT(put_member(&w, 4, true), ERR_EXISTS); /* Id 4 already belongs to c0. */
    world_free(&w);
}

TEST(unknown_commands_are_unsupported)
{
    struct world w;
    static const char unknown[] = "{\"kind\":\"moon_phase_set\",\"data\":{}}";
    world_init(&w);
    CHECK_INT(control_apply_bytes(w.control, w.control->applied_index + 1, bytes_of(unknown, sizeof unknown - 1)),
              ERR_UNSUPPORTED);
    world_free(&w);
}

static int check_state(struct control *c, uint64_t index, uint64_t checked, uint64_t hash)
{
    struct command *cmd = command_new(COMMAND_STATE_CHECKED, 1, 1);
    cmd->state_checked = (struct command_state_checked){.index = checked, .hash = hash};
    int rc = control_apply(c, index, cmd);
    command_free(cmd);
    return rc;
}

TEST(leader_hash_applies_only_to_the_latest_state_check)
{
    struct control *c = control_new();
    CHECK(check_state(c, 10, 0, 0) == 0 && check_state(c, 11, 10, 77) == 0);
    CHECK(c->check.index == 10 && c->check.has_leader_hash && c->check.leader_hash == 77);
    CHECK_INT(check_state(c, 12, 0, 0), 0);
    CHECK_INT(check_state(c, 13, 10, 77), ERR_STALE);
    CHECK(c->check.index == 12 && !c->check.has_leader_hash);
    control_free(c);
}

static int change_leader(struct world *w, uint32_t node, uint64_t term)
{
    struct command *cmd = world_command(w, COMMAND_LEADER_CHANGED);
    cmd->leader_changed.node_id = node;
    cmd->leader_changed.term = term;
    return world_apply(w, cmd);
}

TEST(a_leader_of_an_older_term_is_stale)
{
    struct world w;
    world_init(&w);
    CHECK_INT(change_leader(&w, 2, 5), 0);
    CHECK_STR(world_events(&w), "leader_changed");
    CHECK_INT(change_leader(&w, 1, 4), ERR_STALE);
    CHECK_INT(w.control->leader_node, 2);
    world_free(&w);
}

static int set_policy(struct world *w, uint32_t min, uint32_t max, double up, double down)
{
    struct command *cmd = world_command(w, COMMAND_SCALING_POLICY_SET);
    cmd->scaling_policy_set = (struct command_scaling_policy_set){
        .min_workers = min, .max_workers = max, .up_threshold = up, .down_threshold = down, .cooldown_s = 60};
    return world_apply(w, cmd);
}

TEST(scaling_advice_follows_the_thresholds)
{
    struct world w;
    struct scaling_advice advice;
    world_init(&w);
    scaling_advise(w.control, &advice);
    CHECK_STR(advice.reason, "No scaling policy configured");
    /* Only the API validates the policy, so invalid values are accepted here. */
    CHECK_INT(set_policy(&w, 3, 2, 1, 5), 0);
    CHECK_INT(set_policy(&w, 1, 3, 5, 1), 0);
    CHECK_STR(world_events(&w), "scaling_policy_changed");
    scaling_advise(w.control, &advice);
    CHECK_INT(advice.action, SCALING_UP);
    CHECK_INT(advice.target_workers, 1);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 5) == 0);
    scaling_advise(w.control, &advice);
    CHECK_INT(advice.action, SCALING_STABLE);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'q','source':'s'}]}", NULL), 0);
    scaling_advise(w.control, &advice);
    CHECK_INT(advice.action, SCALING_UP);
    CHECK_INT(advice.target_workers, 2);
    CHECK_INT(set_policy(&w, 1, 3, 50, 10), 0);
    CHECK_INT(world_join(&w, "w2", 1), 0);
    scaling_advise(w.control, &advice);
    CHECK_INT(advice.action, SCALING_DOWN);
    CHECK_INT(advice.target_workers, 1);
    world_free(&w);
}

TEST(history_keeps_the_newest_events)
{
    struct world w;
    world_init(&w);
    for (uint64_t term = 1; term <= LIMIT_HISTORY_EVENTS_MAX; term++) CHECK_INT(change_leader(&w, 1, term), 0);
    CHECK_INT(w.control->history_count, LIMIT_HISTORY_EVENTS_MAX);
    CHECK_INT(control_history(w.control, 0)->index, 1);
    CHECK_INT(change_leader(&w, 1, LIMIT_HISTORY_EVENTS_MAX + 1), 0);
    CHECK_INT(w.control->history_count, LIMIT_HISTORY_EVENTS_MAX);
    CHECK_INT(control_history(w.control, 0)->index, 2);
    CHECK_INT(control_history(w.control, LIMIT_HISTORY_EVENTS_MAX - 1)->index, LIMIT_HISTORY_EVENTS_MAX + 1);
    CHECK(control_history(w.control, LIMIT_HISTORY_EVENTS_MAX) == NULL);
    world_free(&w);
}

static int apply_text(struct world *w, const char *text)
{
    return control_apply_bytes(w->control, ++w->index, bytes_of(text, strlen(text)));
}

TEST(malformed_commands_are_rejected_but_advance_the_applied_index)
{
    struct world w;
    world_init(&w);
    uint64_t hash = control_hash(w.control);
    CHECK_INT(apply_text(&w, "nonsense"), ERR_PARSE);
    CHECK_INT(apply_text(&w, ""), ERR_PARSE);
    CHECK_INT(apply_text(&w, "{}"), ERR_TYPE);
    CHECK_INT(apply_text(&w, "{\"kind\":\"FROM_THE_FUTURE\",\"data\":{}}"), ERR_UNSUPPORTED);
    CHECK_INT(apply_text(&w, "{\"kind\":\"WORKER_LOST\"}"), ERR_TYPE);
    CHECK_INT(apply_text(&w, "{\"kind\":\"WORKER_LOST\",\"data\":{\"id\":7}}"), ERR_TYPE);
    CHECK_INT(apply_text(&w, "{\"kind\":\"WORKER_LOST\",\"data\":{\"cause\":\"boredom\"}}"), ERR_TYPE);
    CHECK_INT(apply_text(&w, "{\"kind\":\"MEMBER_PUT\",\"data\":{\"node_id\":4294967296}}"), ERR_TOO_BIG);
    CHECK_INT(w.control->applied_index, 8);
    CHECK(control_hash(w.control) != hash);
    CHECK_INT(w.control->history_count, 0);
    CHECK_INT(apply_text(&w, "{\"kind\":\"LEADER_CHANGED\",\"at_ms\":5,\"new\":1,\"data\":{\"node_id\":2,\"term\":1,"
                             "\"mood\":\"good\"}}"),
              0);
    CHECK_INT(w.control->leader_node, 2);
    world_free(&w);
}
