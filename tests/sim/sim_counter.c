/* Implements the replicated counter that the Raft simulations use. */
#include "tests/sim/sim_counter.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/base/mem.h"
#include "common/net/loop.h"

static int counter_apply(void *self, uint64_t index, struct bytes command)
{
    struct sim_counter *counter = self;
    uint64_t amount = 0;
    (void)index;
    for (size_t i = 0; i < 8 && i < command.length; i++) amount |= (uint64_t)command.data[i] << (8 * i);
    counter->value += amount;
    counter->commands++;
    counter->hash = bytes_hash(counter->hash, command.data, command.length);
    return (int)(counter->value & 0xffff);
}

static int counter_snapshot(void *self, struct bytes_buffer *out)
{
    struct sim_counter *counter = self;
    uint64_t words[3] = {counter->value, counter->commands, counter->hash};
    bytes_buffer_append(out, words, sizeof words);
    return 0;
}

static int counter_restore(void *self, struct bytes snapshot)
{
    struct sim_counter *counter = self;
    uint64_t words[3];
    if (snapshot.length != sizeof words) return ERR_CORRUPT;
    memcpy(words, snapshot.data, sizeof words);
    counter->value = words[0];
    counter->commands = words[1];
    counter->hash = words[2];
    counter->restores++;
    return 0;
}

static uint64_t counter_hash(const void *app)
{
    return ((const struct sim_counter *)app)->hash;
}

static void counter_change(void *self, const struct replog_status *status)
{
    struct sim_counter *counter = self;
    char actor[16];
    if (status->role != REPLOG_LEADER) return;
    struct text_builder name = {0};
    text_append_format(&name, "c%u", counter->node);
    memcpy(actor, text_builder_cstr(&name), name.length + 1);
    text_builder_free(&name);
    sim_trace(counter->sim, actor, "elected term=%llu value=%llu", (unsigned long long)status->term,
              (unsigned long long)counter->value);
}

static void *counter_create(struct sim *sim, uint32_t node, void *arg)
{
    static const struct tls_keys key = {{{.name = "counter", .key = "of all counters"}}, 1};
    const struct sim_options *o = sim_options_of(sim);
    struct replog_peer peers[LIMIT_RAFT_NODES_MAX];
    char addresses[LIMIT_RAFT_NODES_MAX][16];
    struct text_builder why = {0};
    struct sim_counter *counter = mem_zalloc(sizeof *counter);
    (void)arg;
    *counter = (struct sim_counter){.sim = sim, .node = node, .hash = BYTES_HASH_SEED};
    for (uint32_t i = 0; i < o->coordinators; i++) {
        (void)snprintf(addresses[i], sizeof addresses[i], "c%u:9101", (i + 1) % 10);
        peers[i] = (struct replog_peer){.id = i + 1, .address = addresses[i]};
    }
    sim_register_app(sim, node, counter);
    int rc = net_loop_open(&counter->loop, NULL);
    if (rc == 0)
        rc = replog_open(&counter->log, net_loop_uv(counter->loop),
                         &(struct replog_options){.id = node,
                                                  .peers = peers,
                                                  .peers_count = o->coordinators,
                                                  .bind = "0.0.0.0:9101",
                                                  .keys = &key,
                                                  .heartbeat_ms = o->heartbeat_ms,
                                                  .election_ms = o->election_ms,
                                                  .seed = rng_next(sim_rng(sim)),
                                                  .machine = {.self = counter,
                                                              .apply = counter_apply,
                                                              .snapshot = counter_snapshot,
                                                              .restore = counter_restore}},
                         &why);
    if (rc != 0) panic_at(__FILE__, __LINE__, text_builder_cstr(&why));
    return counter;
}

static void counter_destroy(void *self)
{
    struct sim_counter *counter = self;
    replog_close(counter->log, NULL, NULL);
    net_loop_run(counter->loop);
    net_loop_close(counter->loop);
    free(counter);
}

const struct sim_app *sim_counter_app(void)
{
    static const struct sim_app app = {
        .create = counter_create, .destroy = counter_destroy, .hash = counter_hash, .on_change = counter_change};
    return &app;
}

int sim_counter_add(struct sim *sim, uint32_t node, uint64_t amount, replog_done_fn done, void *arg)
{
    uint8_t command[8];
    for (size_t i = 0; i < sizeof command; i++) command[i] = (uint8_t)(amount >> (8 * i));
    return sim_propose(sim, node, bytes_of(command, sizeof command), done, arg);
}
