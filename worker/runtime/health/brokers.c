/* Tracks what is known about the brokers of a runner (common/catalog/broker_traits.h), and reports the guarantees
 * that they cannot support. */
#include "worker/runtime/health/brokers.h"

#include "common/catalog/broker_traits.h"
#include "worker/runtime/health/conditions.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/sessions/channel.h"

#define WEAKENED_FIX \
    "use another broker or change its settings and run 'perun probe CONNECTOR', or request less in .to()"

void runner_set_brokers(struct runner *runner, const char *list)
{
    for (uint32_t i = 0; i < runner->program->connectors_count; i++)
        runner->probed_traits[i] = broker_list_find(list, runner->program->connectors[i].name);
}

void runner_list_brokers(const struct runner *runner, struct text_builder *list)
{
    for (uint32_t i = 0; i < runner->program->connectors_count; i++) {
        const struct program_connector *connector = &runner->program->connectors[i];
        uint32_t channel = runner->channel_of_connector[i];
        if (connector->is_external && channel < runner->channels_count)
            broker_list_add(list, connector->name, runner->channels[channel]->shared.announced_traits);
    }
}

/* A retired channel may lead to a previous broker of its connector. */
uint32_t channel_probed_traits(const struct channel *channel)
{
    const struct runner *runner = channel->runner;
    uint32_t traits = 0;
    for (uint32_t i = 0; !channel->is_retired && i < runner->program->connectors_count; i++)
        if (runner->channel_of_connector[i] == channel->first) traits |= runner->probed_traits[i];
    return traits;
}

bool channel_needs_probe(const struct channel *channel)
{
    return channel->has_exactly_once_sink && (channel_probed_traits(channel) & BROKER_VERIFIED) == 0 &&
           close_streak_at(channel->data->streak, uv_now(&channel->runner->thread->loop)).closes >= CLOSE_STREAK_MIN;
}

static void check_limit(const struct channel *channel, struct broker_limit limit, enum delivery requested)
{
    if (limit.delivery < requested)
        condition_observe(channel->runner, CONDITION_GUARANTEE_WEAKENED, WEAKENED_FIX, "connector %s: %s",
                          channel->name, limit.reason);
}

/* Only a sink can request exactly once. `perun doctor` lists the traits that affect other pipelines. */
void brokers_check(const struct runner *runner)
{
    enum delivery requested = DELIVERY_AT_LEAST_ONCE;
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if (runner->channels[i]->has_exactly_once_sink && !runner->channels[i]->is_retired)
            requested = DELIVERY_EXACTLY_ONCE;
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        const struct channel *channel = runner->channels[i];
        uint32_t traits = channel_probed_traits(channel) | channel->shared.announced_traits;
        if (channel->is_retired) continue;
        if (channel->has_exactly_once_sink) check_limit(channel, broker_sink_limit(traits), requested);
        if (channel->has_inputs && channel->data->session.is_persistent)
            check_limit(channel, broker_source_limit(traits), requested);
    }
}
