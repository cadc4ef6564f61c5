/* The allowed transitions of instances and channels. runtime.h describes the phases. */
#include "worker/runtime/runtime.h"

#define TO(phase) (1u << (phase))

static const unsigned instance_transitions[] = {
    [INSTANCE_BUILT] = TO(INSTANCE_RUNNING),
    [INSTANCE_RUNNING] = TO(INSTANCE_DRAINING) | TO(INSTANCE_SETTLING),
    [INSTANCE_DRAINING] = TO(INSTANCE_SETTLING),
    [INSTANCE_SETTLING] = TO(INSTANCE_CLOSING) | TO(INSTANCE_CLOSED),
    [INSTANCE_CLOSING] = TO(INSTANCE_FINISHING) | TO(INSTANCE_CLOSED),
    [INSTANCE_FINISHING] = TO(INSTANCE_CLOSED),
    [INSTANCE_CLOSED] = 0,
};

void instance_enter(struct instance *instance, enum instance_phase phase)
{
    INVARIANT((instance_transitions[instance->data->phase] & TO(phase)) != 0);
    instance->data->phase = phase;
}

/* A request can be repeated before it completes, so some phases lead to themselves. */
static const unsigned channel_transitions[] = {
    [CHANNEL_DOWN] = TO(CHANNEL_DOWN) | TO(CHANNEL_CONNECTING) | TO(CHANNEL_CLOSING) | TO(CHANNEL_CLOSED),
    [CHANNEL_CONNECTING] =
        TO(CHANNEL_DOWN) | TO(CHANNEL_CONNECTING) | TO(CHANNEL_SUBSCRIBING) | TO(CHANNEL_READY) | TO(CHANNEL_CLOSING),
    [CHANNEL_SUBSCRIBING] = TO(CHANNEL_DOWN) | TO(CHANNEL_SUBSCRIBING) | TO(CHANNEL_READY) | TO(CHANNEL_CLOSING),
    [CHANNEL_READY] = TO(CHANNEL_DOWN) | TO(CHANNEL_SUBSCRIBING) | TO(CHANNEL_CLOSING),
    [CHANNEL_CLOSING] = TO(CHANNEL_CLOSED),
    [CHANNEL_CLOSED] = 0,
};

void channel_enter(struct channel *channel, enum channel_phase phase)
{
    INVARIANT((channel_transitions[channel->data->phase] & TO(phase)) != 0);
    channel->data->phase = phase;
}
