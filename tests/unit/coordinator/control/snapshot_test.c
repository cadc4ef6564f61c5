/* Tests that restoring a snapshot does not change the result of a random history, and that corrupt snapshots are
 * rejected. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/state/formats.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static const char *const worker_ids[] = {"w1", "w2", "w3", "w4"};
static const char *const group_names[] = {"g", "h", "i"};

static const char *pick(struct rng *rng, const char *const *items, size_t count)
{
    return items[rng_below(rng, count)];
}

static const struct instance *any_instance(struct world *w, struct rng *rng)
{
    if (w->control->instances.count == 0) return NULL;
    uint64_t skip = rng_below(rng, w->control->instances.count);
    MAP_EACH (entry, &w->control->instances)
        if (skip-- == 0) return entry->value;
    return NULL;
}

static void random_put(struct world *w, struct rng *rng)
{
    struct text_builder spec = {0};
    uint64_t pipelines = 1 + rng_below(rng, 4);
    text_append_format(&spec, "{'name':'%s','pipelines':[", pick(rng, group_names, ARRAY_COUNT(group_names)));
    static const char *const files[] = {"", "'a.csv':'one'", "'a.csv':'two','b.csv':'one'", "'a.csv':0,'b.csv':1"};
    bool may_share = control_format(w->control) >= 11;
    for (uint64_t i = 0; i < pipelines; i++)
        text_append_format(&spec, "%s{'name':'p%u','source':'s%u','replicas':%u,'files':{%s}}", i == 0 ? "" : ",",
                           (unsigned)i, (unsigned)rng_below(rng, 3), (unsigned)rng_below(rng, 4),
                           pick(rng, files, ARRAY_COUNT(files) - !may_share));
    text_append_cstr(&spec, may_share ? "],'shared_files':['one','']}" : "]}");
    (void)!world_put(w, text_builder_cstr(&spec), rng_below(rng, 2) == 0 ? "mq" : NULL);
    text_builder_free(&spec);
}

static void random_report(struct world *w, struct rng *rng)
{
    const struct instance *instance = any_instance(w, rng);
    if (instance == NULL) return;
    const struct worker *worker =
        instance->target.worker != NULL && rng_below(rng, 2) == 0 ? instance->target.worker : instance->current.worker;
    uint64_t epoch = instance->last_epoch - (rng_below(rng, 4) == 0 ? 1 : 0);
    if (worker == NULL) return;
    if (rng_below(rng, 3) == 0)
        (void)!world_report_feed(w, worker->id, instance, epoch, rng_below(rng, 2) * instance->standby.epoch, 0);
    else
        (void)!world_report(w, worker->id, instance->group->name, instance->name, epoch,
                            (enum run_state)rng_below(rng, 5));
}

static void random_delete(struct world *w, struct rng *rng)
{
    const struct group *group = control_group(w->control, pick(rng, group_names, ARRAY_COUNT(group_names)));
    if (group == NULL) return;
    struct command *cmd = world_command(w, COMMAND_GROUP_DELETED);
    cmd->group_deleted.id = command_text(cmd, text_of(group->id));
    (void)!world_apply(w, cmd);
}

static void random_removal(struct world *w, struct rng *rng)
{
    struct command *cmd = world_command(w, COMMAND_WORKER_REMOVED);
    cmd->worker_removed.id = command_text(cmd, text_of(pick(rng, worker_ids, ARRAY_COUNT(worker_ids))));
    (void)!world_apply(w, cmd);
}

static void random_worker_step(struct world *w, struct rng *rng, uint64_t choice)
{
    const char *id = pick(rng, worker_ids, ARRAY_COUNT(worker_ids));
    const struct worker *worker = control_worker(w->control, id);
    if (choice == 0 || worker == NULL)
        (void)!world_join(w, id, 1 + rng_below(rng, 4));
    else if (choice == 1)
        (void)!world_drain(w, id, rng_below(rng, 3) == 0 ? WORKER_REASON_DELETE : WORKER_REASON_DRAIN,
                           w->wall_ms + rng_below(rng, 9000));
    else if (choice == 2 && rng_below(rng, 4) == 0)
        (void)!world_lose(w, id);
    else if (worker->session != 0)
        world_close(w, id);
}

static void random_step(struct world *w, struct rng *rng)
{
    uint64_t choice = rng_below(rng, 16);
    world_advance(w, rng_below(rng, 2000));
    if (choice < 4)
        random_worker_step(w, rng, choice);
    else if (choice == 4)
        random_put(w, rng);
    else if (choice == 5 && rng_below(rng, 4) == 0)
        random_delete(w, rng);
    else if (choice == 6 && rng_below(rng, 8) == 0)
        random_removal(w, rng);
    else if (choice == 7)
        (void)!world_connector(w, "mq", rng_below(rng, 2) == 0 ? "b1" : "b2");
    else if (choice < 12)
        random_report(w, rng);
    else if (choice == 12)
        world_settle(w);
    else
        world_run(w);
}

/* Checks the invariants of the control state. */
static void check_state(const struct control *c)
{
    uint32_t open = 0;
    MAP_EACH (entry, &c->migrations) open += ((const struct migration *)entry->value)->finished_at_ms == 0;
    CHECK_INT(open, c->migrations_open);
    uint32_t assigned = 0, incoming = 0, standbys = 0, with_record = 0;
    MAP_EACH (entry, &c->instances) {
        const struct instance *i = entry->value;
        assigned += i->current.worker != NULL;
        incoming += i->target.worker != NULL;
        standbys += i->standby.worker != NULL;
        with_record += i->migration != NULL;
        bool may_have_standby = i->current.worker != NULL && i->current.worker != i->standby.worker &&
                                i->target.worker == NULL && i->current.program == NULL;
        CHECK(i->standby.worker == NULL ? i->standby.epoch == 0 && !i->standby.is_in_sync
                                        : may_have_standby && i->standby.epoch == i->last_epoch);
        CHECK(!instance_wants_standby(i) || !list_is_empty(&i->standby.wanted));
        CHECK(i->current.epoch <= i->last_epoch && i->target.epoch <= i->last_epoch);
        CHECK((i->target.worker == NULL) == (i->target.epoch == 0));
        bool is_probe = migration_is_probe(i->migration);
        CHECK(i->target.worker == NULL
                  ? i->status != INSTANCE_MIGRATING
                  : i->status == INSTANCE_MIGRATING || (is_probe && i->status == INSTANCE_DEPLOYING));
        CHECK(i->status != INSTANCE_RUNNING ||
              (i->current.worker != NULL && !instance_is_source_gone(i) && !worker_is_lost(i->current.worker)));
        CHECK((i->status == INSTANCE_RUNNING) == list_is_empty(&i->attention));
        CHECK(i->target.worker == NULL || (!worker_is_lost(i->target.worker) && i->target.worker != i->current.worker));
        bool is_being_removed = i->roll == ROLL_LEAVING || instance_is_draining(i);
        CHECK(i->group->instances.count > 0 && (i->pipeline < i->group->spec->pipelines.count || is_being_removed));
    }
    CHECK_INT(with_record, open);
    MAP_EACH (entry, &c->workers) {
        const struct worker *worker = entry->value;
        assigned -= worker->assigned_count;
        incoming -= worker->incoming_count;
        standbys -= worker->standbys_count;
        CHECK(worker->standbys_count == 0 || worker_is_ready(worker));
        CHECK(worker->status != WORKER_UNHEALTHY || worker->assigned_count == 0);
    }
    CHECK_INT(assigned, 0);
    CHECK_INT(incoming, 0);
    CHECK_INT(standbys, 0);
    MAP_EACH (entry, &c->groups) {
        const struct group *group = entry->value;
        uint32_t counted = 0;
        for (size_t i = 0; i < ARRAY_COUNT(group->status_counts); i++) counted += group->status_counts[i];
        CHECK_INT(counted, group->instances.count);
    }
}

/* Simulates a restart by restoring the state from its own snapshot. Returns true if the state hash is unchanged. */
static bool restart(struct world *w)
{
    struct bytes_buffer snapshot = {0};
    uint64_t before = control_hash(w->control);
    control_snapshot(w->control, &snapshot);
    control_free(w->control);
    w->control = control_new();
    int rc = control_restore(w->control, bytes_buffer_view(&snapshot));
    bytes_buffer_free(&snapshot);
    return rc == 0 && control_hash(w->control) == before;
}

static uint64_t play(uint64_t seed, uint32_t steps, uint32_t restart_every)
{
    struct world w;
    struct rng rng;
    world_init(&w);
    rng_init(&rng, seed);
    (void)!world_connector(&w, "mq", "b1");
    for (uint32_t i = 1; i <= steps; i++) {
        if (i == steps / 2) w.control->raised_format = 11;
        random_step(&w, &rng);
        check_state(w.control);
        if (restart_every != 0 && i % restart_every == 0 && !restart(&w))
            test_fail(__FILE__, __LINE__, "seed %d: the restored state differs after step %u", (int)seed, i);
    }
    uint64_t hash = control_hash(w.control);
    world_free(&w);
    return hash;
}

TEST(repeated_restores_do_not_change_the_final_state)
{
    for (uint64_t seed = 1; seed <= TEST_MANY(20, 5); seed++) {
        uint64_t hash = play(seed, 250, 0);
        CHECK(hash == play(seed, 250, 0));
        CHECK(hash == play(seed, 250, 7));
    }
}

static void setup_sample_state(struct world *w)
{
    world_init(w);
    INVARIANT(world_join(w, "w1", 1) == 0 && world_join(w, "w2", 1) == 0 && world_connector(w, "mq", "b1") == 0);
    INVARIANT(world_put(w,
                        "{'name':'g','pipelines':[{'name':'p','source':'s','replicas':3},{'name':'q','source':'s'}]}",
                        "mq") == 0);
    world_settle(w);
    world_close(w, "w1");
    world_run(w);
}

TEST(corrupt_snapshots_are_rejected_without_changing_the_state)
{
    struct world w;
    struct bytes_buffer snapshot = {0};
    setup_sample_state(&w);
    uint64_t hash = control_hash(w.control);
    control_snapshot(w.control, &snapshot);
    CHECK_INT(control_restore(w.control, (struct bytes){0}), ERR_CORRUPT);
    for (size_t length = 0; length < snapshot.length; length += 7)
        CHECK_INT(control_restore(w.control, bytes_of(snapshot.data, length)), ERR_CORRUPT);
    for (size_t at = 0; at < snapshot.length - 1; at += 3) {
        snapshot.data[at] ^= 4;
        CHECK_INT(control_restore(w.control, bytes_buffer_view(&snapshot)), ERR_CORRUPT);
        snapshot.data[at] ^= 4;
    }
    CHECK(control_hash(w.control) == hash);
    CHECK_INT(control_restore(w.control, bytes_buffer_view(&snapshot)), 0);
    CHECK(control_hash(w.control) == hash);
    bytes_buffer_free(&snapshot);
    world_free(&w);
}

/* Other versions with the same format hash this flag, so dropping it would be reported as state_diverged. */
TEST(unused_flag_of_a_feed_stays_in_the_snapshot)
{
    struct world w;
    OWNED(bytes_buffer) snapshot = {0};
    struct text field = TEXT("\"sharing.publishes_exactly_once\":true");
    setup_sample_state(&w);
    MAP_EACH (entry, &w.control->instances) ((struct instance *)entry->value)->sharing.publishes_exactly_once = true;
    CHECK(restart(&w));
    control_snapshot(w.control, &snapshot);
    CHECK(memmem(snapshot.data, snapshot.length, field.data, field.length) != NULL);
    world_free(&w);
}

/* Restores `body` with a valid trailer and checksum appended, so that only its content can cause an error. */
static int restore_text(struct world *w, const char *body)
{
    struct text_builder text = {0};
    text_append_cstr(&text, body);
    uint32_t lines = 0;
    for (const char *c = body; *c != '\0'; c++) lines += *c == '\n';
    text_append_format(&text, "{\"t\":\"end\",\"lines\":%u,\"hash\":\"%016" PRIx64 "\"}\n", lines,
                       bytes_hash(BYTES_HASH_SEED, body, strlen(body)));
    int rc = control_restore(w->control, bytes_of(text.data, text.length));
    text_builder_free(&text);
    return rc;
}

TEST(inconsistent_snapshots_are_rejected)
{
    static const char *const bodies[] = {
        "{\"t\":\"surprise\"}\n",
        "7\n",
        "{\"t\":\"worker\"}\n",
        "{\"t\":\"worker\",\"id\":\"w\"}\n{\"t\":\"worker\",\"id\":\"w\"}\n",
        "{\"t\":\"worker\",\"id\":\"w\",\"status\":\"tired\"}\n",
        "{\"t\":\"connector\",\"name\":\"c\"}\n",
        "{\"t\":\"group\",\"id\":\"1\",\"name\":\"g\"}\n",
        "{\"t\":\"group\",\"id\":\"1\",\"name\":\"g\",\"spec\":{\"name\":\"g\",\"pipelines\":[{\"name\":\"p\","
        "\"source\":\"\"}]},"
        "\"connectors\":[]}\n",
        "{\"t\":\"group\",\"id\":\"1\",\"name\":\"g\",\"spec\":{\"name\":\"g\",\"pipelines\":[{\"name\":\"p\","
        "\"source\":\"\"}]},"
        "\"connectors\":[[]]}\n",
        "{\"t\":\"instance\",\"pipeline_id\":\"x\",\"group\":\"1\",\"at\":0}\n",
        "{\"t\":\"lists\",\"worker\":\"w\"}\n",
        "{\"t\":\"retention\"}\n",
        "{\"t\":\"group\",\"id\":\"1\",\"name\":\"g\",\"spec\":{\"name\":\"g\",\"pipelines\":[{\"name\":\"p\","
        "\"source\":\"\","
        "\"replicas\":4000000000}]},\"connectors\":[[]]}\n",
    };
    struct world w;
    setup_sample_state(&w);
    uint64_t hash = control_hash(w.control);
    for (size_t i = 0; i < ARRAY_COUNT(bodies); i++) CHECK_INT(restore_text(&w, bodies[i]), ERR_CORRUPT);
    CHECK(control_hash(w.control) == hash);
    CHECK_INT(restore_text(&w, "{\"t\":\"worker\",\"id\":\"w\",\"new_field\":1}\n"), 0);
    CHECK(control_worker(w.control, "w") != NULL);
    world_free(&w);
}

/* Two coordinators that apply the same log must reach the same state, even with duplicate, late or reordered
 * commands. */
TEST(log_with_duplicate_commands_produces_equal_states)
{
    struct world w;
    struct bytes_buffer log[400] = {{0}};
    struct control *a = control_new(), *b = control_new();
    struct rng rng;
    setup_sample_state(&w);
    rng_init(&rng, 3);
    for (uint32_t i = 0; i < ARRAY_COUNT(log); i++) {
        struct command *cmd = world_command(&w, rng_below(&rng, 2) == 0 ? COMMAND_WORKER_JOINED : COMMAND_WORKER_LOST);
        const char *id = pick(&rng, worker_ids, ARRAY_COUNT(worker_ids));
        if (cmd->kind == COMMAND_WORKER_JOINED)
            cmd->worker_joined = (struct command_worker_joined){.id = command_text(cmd, text_of(id)),
                                                                .incarnation = 1 + rng_below(&rng, 2),
                                                                .session = 1 + rng_below(&rng, 5)};
        else
            cmd->worker_lost = (struct command_worker_lost){.id = command_text(cmd, text_of(id)),
                                                            .incarnation = 1 + rng_below(&rng, 2),
                                                            .session = 1 + rng_below(&rng, 5)};
        command_encode(cmd, &log[i]);
        command_free(cmd);
    }
    for (uint32_t i = 0; i < ARRAY_COUNT(log); i++) {
        int rc = control_apply_bytes(a, i + 1, bytes_buffer_view(&log[i]));
        CHECK_INT(control_apply_bytes(b, i + 1, bytes_buffer_view(&log[i])), rc);
        CHECK(control_hash(a) == control_hash(b));
    }
    for (uint32_t i = 0; i < ARRAY_COUNT(log); i++) bytes_buffer_free(&log[i]);
    control_free(a);
    control_free(b);
    world_free(&w);
}
