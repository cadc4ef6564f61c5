/* Tracks what is known about the brokers of an instance (common/catalog/broker_traits.h), and reports the guarantees
 * that they cannot support. */
#include "common/catalog/broker_traits.h"
#include "worker/runtime/runtime.h"

#define WEAKENED_FIX \
    "use another broker or change its settings and run 'perun probe CONNECTOR', or request less in .to()"

void instance_set_brokers(struct instance *instance, const char *list)
{
    for (uint32_t i = 0; i < instance->program->connectors_count; i++)
        instance->probed_traits[i] = broker_list_find(list, instance->program->connectors[i].name);
}

void instance_list_brokers(const struct instance *instance, struct text_builder *list)
{
    for (uint32_t i = 0; i < instance->program->connectors_count; i++) {
        const struct program_connector *connector = &instance->program->connectors[i];
        uint32_t channel = instance->channel_of_connector[i];
        if (connector->is_external && channel < instance->channels_count)
            broker_list_add(list, connector->name, instance->channels[channel]->shared.announced_traits);
    }
}

/* A retired channel may lead to a previous broker of its connector. */
uint32_t channel_probed_traits(const struct channel *channel)
{
    const struct instance *instance = channel->instance;
    uint32_t traits = 0;
    for (uint32_t i = 0; !channel->is_retired && i < instance->program->connectors_count; i++)
        if (instance->channel_of_connector[i] == channel->first) traits |= instance->probed_traits[i];
    return traits;
}

static void check_limit(const struct channel *channel, struct broker_limit limit, enum delivery requested)
{
    if (limit.delivery < requested)
        condition_observe(channel->instance, CONDITION_GUARANTEE_WEAKENED, WEAKENED_FIX, "connector %s: %s",
                          channel->name, limit.reason);
}

/* Only a sink can request exactly once. `perun doctor` lists the traits that affect other pipelines. */
void brokers_check(const struct instance *instance)
{
    enum delivery requested = DELIVERY_AT_LEAST_ONCE;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i]->has_exactly_once_sink && !instance->channels[i]->is_retired)
            requested = DELIVERY_EXACTLY_ONCE;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct channel *channel = instance->channels[i];
        uint32_t traits = channel_probed_traits(channel) | channel->shared.announced_traits;
        if (channel->is_retired) continue;
        if (channel->has_exactly_once_sink) check_limit(channel, broker_sink_limit(traits), requested);
        if (channel->has_inputs && channel->data->session.is_persistent)
            check_limit(channel, broker_source_limit(traits), requested);
    }
}
