/* The allowed transitions of runners and channels. phases.h describes the phases. */
#include "worker/runtime/phases.h"

#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

#define TO(phase) (1u << (phase))

static const unsigned runner_transitions[] = {
    [RUNNER_BUILT] = TO(RUNNER_RUNNING),
    [RUNNER_RUNNING] = TO(RUNNER_DRAINING) | TO(RUNNER_SETTLING),
    [RUNNER_DRAINING] = TO(RUNNER_SETTLING),
    [RUNNER_SETTLING] = TO(RUNNER_CLOSING) | TO(RUNNER_CLOSED),
    [RUNNER_CLOSING] = TO(RUNNER_FINISHING) | TO(RUNNER_CLOSED),
    [RUNNER_FINISHING] = TO(RUNNER_CLOSED),
    [RUNNER_CLOSED] = 0,
};

void runner_enter(struct runner *runner, enum runner_phase phase)
{
    INVARIANT((runner_transitions[runner->data->phase] & TO(phase)) != 0);
    runner->data->phase = phase;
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
