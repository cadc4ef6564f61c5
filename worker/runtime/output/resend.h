/* Resends the active alarms to the sinks that need it. Each channel owns its progress. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

struct alarm_resend { /* The progress of a round that resends all active alarms to one channel. */
    uint64_t next_round_ms; /* Loop time. */
    uint64_t connections; /* The value of channel_data.connections at the start of the round. */
    uint64_t last_number; /* The number of the last resent output. */
    uint32_t stream, at; /* The `.to` that is being resent. */
    uint64_t position; /* See alarms_render. */
    bool is_active;
};

void runner_resend_alarms(struct runner *runner); /* Call about once per second. */
