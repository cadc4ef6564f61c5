/* The allowed transitions of instances, channels and fences. runtime.h describes the phases. */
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

static const unsigned fence_transitions[] = {
    [FENCE_IDLE] = TO(FENCE_ARMING) | TO(FENCE_SETTING) | TO(FENCE_UNAVAILABLE) | TO(FENCE_CHECKING) | TO(FENCE_STALE),
    [FENCE_ARMING] = TO(FENCE_IDLE) | TO(FENCE_ARMED) | TO(FENCE_UNAVAILABLE),
    [FENCE_ARMED] = TO(FENCE_IDLE) | TO(FENCE_SETTING),
    [FENCE_SETTING] = TO(FENCE_IDLE) | TO(FENCE_UNAVAILABLE),
    [FENCE_UNAVAILABLE] = 0,
    [FENCE_CHECKING] = TO(FENCE_IDLE) | TO(FENCE_STALE),
    [FENCE_STALE] = 0,
};

void fence_enter(struct fence *fence, enum fence_phase phase)
{
    INVARIANT((fence_transitions[fence->phase] & TO(phase)) != 0);
    fence->phase = phase;
}
