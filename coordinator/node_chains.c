/* Gives a filter a feed while a rule of any group counts its outputs (coordinator/api/compile/chains.h). After each
 * change of a group or a connector, the leader compiles the deployed programs in the sandbox. It repeats that until
 * nothing is left to change, so a failed job or proposal needs no handling. */
#include "common/base/clock.h"
#include "coordinator/api/compile/compile.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/node_internal.h"
#include "coordinator/sandbox.h"

#define PAUSE_FACTOR 3u /* The jobs run for at most a quarter of the time. */
#define RETRY_MS 1000u

static uint64_t hash_programs(const struct control *control)
{
    uint64_t hash = BYTES_HASH_SEED;
    MAP_EACH (entry, &control->groups) {
        uint64_t version[] = {entry->hash, ((const struct group *)entry->value)->version};
        hash = bytes_hash(hash, version, sizeof version);
    }
    MAP_EACH (entry, &control->connectors)
        hash = bytes_hash(hash, &((const struct connector *)entry->value)->changed_index, sizeof(uint64_t));
    return hash;
}

static void run(void *arg, struct bytes_buffer *result)
{
    const struct node *node = arg;
    struct command *command = command_new(COMMAND_OUTPUTS_COUNTED, 0, node->config.id);
    compile_counted_outputs(command, node->control);
    command_encode(command, result);
    command_free(command);
}

static void on_done(void *arg, struct bytes result)
{
    struct node *node = arg;
    struct node_chains *chains = &node->chains;
    uint64_t now_ms = clock_monotonic_ms();
    chains->is_running = false;
    chains->not_before_ms = now_ms + PAUSE_FACTOR * (now_ms - chains->started_ms);
    if (node->is_stopping) return;
    if (command_decode(&chains->command, result) != 0) chains->not_before_ms += RETRY_MS;
    node_wake(node);
}

/* The job reads no input. It has this callback because only such a job can be canceled. */
static void on_written(void *arg UNUSED)
{
}

struct command *node_chains_next(struct node *node)
{
    struct node_chains *chains = &node->chains;
    struct command *command = chains->command;
    chains->command = NULL;
    if (command != NULL && command->outputs_counted.pipelines.count > 0) {
        command->at_ms = clock_wall_ms();
        return command;
    }
    if (command != NULL) chains->checked_hash = chains->job_hash;
    command_free(command);
    if (chains->is_running || clock_monotonic_ms() < chains->not_before_ms || control_format(node->control) < 11)
        return NULL;
    chains->job_hash = hash_programs(node->control);
    if (chains->job_hash == chains->checked_hash || node->control->groups.count == 0) return NULL;
    chains->job = (struct backend_job){.run = run,
                                       .done = on_done,
                                       .on_written = on_written,
                                       .arg = node,
                                       .cpu_s = LIMIT_CHAINS_CPU_S,
                                       .timeout_ms = 2000 * LIMIT_CHAINS_CPU_S,
                                       .memory_bytes = LIMIT_COMPILE_MEMORY_BYTES,
                                       .priority = FORKED_CHILD_NORMAL};
    chains->started_ms = clock_monotonic_ms();
    chains->not_before_ms = chains->started_ms + RETRY_MS;
    chains->is_running = sandbox_run(net_loop_uv(node->loop), &chains->job) == 0;
    return NULL;
}
