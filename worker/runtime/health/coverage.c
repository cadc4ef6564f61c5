/* Runs the checks for missing shards on the runner that the coordinators have chosen. */
#include "worker/runtime/health/coverage.h"

#include "common/base/mem.h"
#include "worker/connectors/log/log_coverage.h"
#include "worker/runtime/health/health.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

struct coverage {
    struct thread_task task;
    struct runner *runner;
    struct arena arena;
    struct run_history spec;
};

static void coverage_free(struct coverage *coverage)
{
    if (coverage != NULL) arena_free(&coverage->arena);
    free(coverage);
}

void coverage_stop(struct runner *runner)
{
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        struct channel_health *health = &runner->channels[i]->data->health;
        log_coverage_close(health->coverage);
        health->coverage = NULL;
    }
    coverage_free(runner->data->health.coverage);
    runner->data->health.coverage = NULL;
}

static void on_coverage(struct thread_task *task)
{
    struct coverage *coverage = container_of(task, struct coverage, task);
    if (runner_is_closing(coverage->runner)) {
        coverage_free(coverage);
        return;
    }
    coverage_stop(coverage->runner);
    coverage->runner->data->health.coverage = coverage;
}

void runner_post_coverage(struct runner *runner, struct run_history spec)
{
    struct coverage *coverage = mem_alloc(sizeof *coverage);
    *coverage = (struct coverage){.task.run = on_coverage, .runner = runner};
    coverage->spec = run_history_copy(spec, &coverage->arena);
    data_thread_post(runner->thread, &coverage->task);
}

static struct log_coverage *open_check(const struct channel *channel, const struct run_history *spec)
{
    const struct runner *runner = channel->runner;
    struct log_coverage *check = log_coverage_open(channel->data->connection, spec);
    for (uint32_t s = 0; check != NULL && s < runner->program->streams_count; s++)
        for (uint32_t i = 0; i < runner->program->streams[s].inputs_count; i++) {
            const struct program_from *from = &runner->program->streams[s].inputs[i].from;
            if (from->unsharded_topic.length > 0 && runner->channel_of_connector[from->connector] == channel->index)
                log_coverage_add_source(check, from->unsharded_topic, from->start_ms);
        }
    return check;
}

struct connection_problem coverage_check(const struct channel *channel)
{
    const struct coverage *coverage = channel->runner->data->health.coverage;
    struct log_coverage **check = &channel->data->health.coverage;
    if (*check == NULL && coverage != NULL && coverage->spec.checked_shards != NULL)
        *check = open_check(channel, &coverage->spec);
    return *check == NULL ? (struct connection_problem){0} : log_coverage_poll(*check, channel->data->connection);
}
