/* Starts worker/node.c in the simulator. Separate from sim_server.c, because worker and coordinator headers clash. */
#include "tests/operations/sim_worker.h"

#include <stdio.h>

#include "common/base/mem.h"
#include "tests/sim/sim_wire.h"
#include "worker/node_internal.h"

struct sim_worker {
    struct worker_options options;
    struct worker_node *node;
};

static const struct option option_table[] = {
#define X(field, names, kind, fallback, help) OPTION_ROW(struct worker_options, field, names, kind, fallback, help)
#include "worker/options.def"
#undef X
};

struct sim_worker *sim_worker_new(unsigned number)
{
    struct sim_worker *worker = mem_zalloc(sizeof *worker);
    char id[16], address[32], coordinators[64];
    (void)snprintf(id, sizeof id, "w%u", number);
    (void)snprintf(address, sizeof address, "http://w%u:9000", number);
    (void)snprintf(coordinators, sizeof coordinators, "http://c%u:9100,http://c%u:9100,http://c%u:9100", number,
                   number % 3 + 1, (number + 1) % 3 + 1);
    char *argv[] = {"--worker-id",         id,      "--state-dir",   id,
                    "--advertise-address", address, "--coordinator", coordinators};
    struct option_sources sources = {.argc = ARRAY_COUNT(argv), .argv = argv};
    struct option_rest rest = {0};
    OWNED(text_builder) why = {0};
    INVARIANT(options_parse(option_table, ARRAY_COUNT(option_table), &worker->options, &sources, &rest, &why) == 0);
    option_rest_free(&rest);
    worker->node = worker_node_new(&worker->options);
    INVARIANT(worker_node_open(worker->node) == 0);
    return worker;
}

void sim_worker_free(struct sim_worker *worker)
{
    node_close(worker->node, 0);
    wire_run_until_stopped(wire_loop_of(net_loop_uv(worker->node->loop)));
    worker_node_free(worker->node);
    options_free(option_table, ARRAY_COUNT(option_table), &worker->options);
    free(worker);
}
