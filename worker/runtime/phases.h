/* The lifecycles of runners and channels. phases.c lists the transitions, and aborts on any other. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

enum runner_phase {
    RUNNER_BUILT, /* No connections yet. The runner may load state or act as a standby. */
    RUNNER_RUNNING,
    RUNNER_DRAINING, /* Unsubscribes and processes the messages left in its sessions. */
    RUNNER_SETTLING, /* Accepts no inputs, and waits until processed inputs can be acknowledged. */
    RUNNER_CLOSING, /* Closes the sources, then the sinks. */
    RUNNER_FINISHING, /* Waits until the standby has acknowledged the last deliveries. */
    RUNNER_CLOSED,
};

enum channel_phase {
    CHANNEL_DOWN,
    CHANNEL_CONNECTING,
    CHANNEL_SUBSCRIBING,
    CHANNEL_READY,
    CHANNEL_CLOSING,
    CHANNEL_CLOSED,
};

void runner_enter(struct runner *runner, enum runner_phase phase);
void channel_enter(struct channel *channel, enum channel_phase phase);
