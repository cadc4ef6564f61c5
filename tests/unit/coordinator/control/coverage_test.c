/* Tests that every event is handled by some replica at all times while the replica count changes, even if updates
 * fail. */
#include <stdio.h>
#include <string.h>

#include "common/model/partition.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define REPLICAS_MAX 5u
#define SESSIONS_MAX 64u
#define VALUES 100u

struct broker_session { /* Models the broker session of one instance. */
    char pipeline_id[40];
    uint32_t replica;
    uint32_t replicas; /* Replica count of the current subscription, or 0 if not subscribed. */
    bool exists;
};
struct scenario {
    struct world world;
    struct rng rng;
    bool has_key; /* Without a partition key, the broker distributes events among the subscribers. */
    struct broker_session sessions[SESSIONS_MAX];
    uint32_t count;
};

static struct broker_session *session_of(struct scenario *s, const struct instance *instance)
{
    uint32_t at = 0;
    while (at < s->count && strcmp(s->sessions[at].pipeline_id, instance->pipeline_id) != 0) at++;
    if (at == s->count) {
        INVARIANT(s->count < SESSIONS_MAX);
        s->sessions[s->count++] = (struct broker_session){.replica = instance->replica};
        (void)snprintf(s->sessions[at].pipeline_id, sizeof s->sessions[at].pipeline_id, "%s", instance->pipeline_id);
    }
    return &s->sessions[at];
}
/* Updates the modeled sessions from the control state, assuming that workers act on commands immediately. */
static void sync_sessions(struct scenario *s)
{
    const struct group *group = control_group(s->world.control, "g");
    uint32_t count = 0;
    for (uint32_t i = 0; i < s->count; i++) s->sessions[i].exists = false;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        struct broker_session *session = session_of(s, instance);
        session->exists = true;
        if (instance_is_draining(instance)) session->replicas = 0;
    }
    for (uint32_t i = 0; i < s->count; i++)
        if (s->sessions[i].exists) s->sessions[count++] = s->sessions[i];
    s->count = count;
}
static bool is_handled(const struct scenario *s, uint64_t hash)
{
    for (uint32_t i = 0; i < s->count; i++) {
        const struct broker_session *session = &s->sessions[i];
        uint32_t replicas = session->replicas;
        if (replicas > 0 && !s->has_key) return true;
        if (replicas > 0 && partition_of_hash(hash, replicas) == session->replica) return true;
    }
    return false;
}
static uint32_t count_unhandled(const struct scenario *s)
{
    uint32_t unhandled = 0;
    for (uint64_t value = 0; value < VALUES; value++)
        unhandled += !is_handled(s, bytes_hash(BYTES_HASH_SEED, &value, sizeof value));
    return unhandled;
}

static void put(struct scenario *s)
{
    char spec[128];
    (void)snprintf(spec, sizeof spec, "{'name':'g','pipelines':[{'name':'p','source':'a',%s'replicas':%u}]}",
                   s->has_key ? "'partition_key':'k'," : "", (unsigned)(1 + rng_below(&s->rng, REPLICAS_MAX)));
    (void)world_put(&s->world, spec, NULL);
}
static void report(struct scenario *s)
{
    const struct group *group = control_group(s->world.control, "g");
    const struct instance *instance = group->instances.items[rng_below(&s->rng, group->instances.count)];
    if (instance->current.worker == NULL) return;
    bool fails = rng_below(&s->rng, 8) == 0, is_draining = instance_is_draining(instance);
    if (instance->status != INSTANCE_DEPLOYING && !is_draining) return;
    if (!fails && !is_draining) session_of(s, instance)->replicas = instance_spec(instance)->replicas;
    (void)world_report(&s->world, instance->current.worker->id, "g", instance->pipeline_id, instance->current.epoch,
                       is_draining ? RUN_DRAINED
                       : fails     ? RUN_FAILED
                                   : RUN_RUNNING);
}

TEST(every_event_is_handled_by_a_replica_during_random_updates)
{
    for (uint64_t seed = 1; seed <= 200; seed++) {
        struct scenario s = {.has_key = seed % 4 != 0};
        world_init(&s.world);
        rng_init(&s.rng, seed);
        CHECK_INT(world_join(&s.world, "w1", 1), 0);
        put(&s);
        world_settle(&s.world);
        sync_sessions(&s);
        for (uint32_t i = 0; i < s.count; i++) s.sessions[i].replicas = s.count;
        for (uint32_t step = 0; step < 60; step++) {
            if (rng_below(&s.rng, 6) == 0)
                put(&s);
            else
                report(&s);
            sync_sessions(&s);
            uint32_t unhandled = count_unhandled(&s);
            if (unhandled > 0) (void)fprintf(stderr, "seed %u, step %u\n", (unsigned)seed, (unsigned)step);
            CHECK_INT(unhandled, 0);
            if (unhandled > 0) break;
            world_advance(&s.world, 100);
            (void)world_run(&s.world);
            sync_sessions(&s);
        }
        world_free(&s.world);
    }
}
