/* A minimal replicated application. Each command is a little-endian 64-bit number that is added to a counter. The state
 * hash is chained over all commands. */
#pragma once

#include "tests/sim/sim.h"

struct sim_counter {
    struct sim *sim;
    uint32_t node;
    uint64_t value;
    uint64_t commands;
    uint64_t hash;
    uint64_t restores;
    struct net_loop *loop;
    struct replog *log;
};

const struct sim_app *sim_counter_app(void);
/* Proposes to add `amount` to the counter. See sim_propose(). */
MUST_CHECK int sim_counter_add(struct sim *sim, uint32_t node, uint64_t amount, replog_done_fn done, void *arg);
