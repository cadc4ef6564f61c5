/* The primary's and the successor's steps in a takeover. takeover.c describes their order. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

void takeover_on_in_sync(struct runner *runner, uint64_t epoch);
void takeover_on_lost(struct runner *runner, uint64_t epoch);
/* Commits the outputs that the previous runner delivered. The queued ones that it sent are sent again. */
void takeover_resume_queue(struct channel *channel);
void takeover_on_connected(struct channel *channel); /* Call on every connect. */
