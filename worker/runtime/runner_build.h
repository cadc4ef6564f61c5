/* The steps of runner_create that also build a runner from a stored session record or program. They run on any thread,
 * before the runner opens. A runner owns its channels. */
#pragma once

#include "worker/runtime/runner.h"

/* Returns a runner without a program or channels. */
struct runner *runner_create_empty(const struct runner_spec *spec);
void channel_free(struct channel *channel); /* Accepts NULL. */
/* Appends a channel and takes ownership of `params`. Call before the runner opens. */
struct channel *channel_add(struct runner *runner, const struct connection_class *class, struct connector_params params,
                            struct text name);
/* Returns the index of a channel that a connector with these parameters would share, or PROGRAM_NONE. */
uint32_t channel_find(const struct runner *runner, const struct connection_class *class,
                      const struct connector_params *params);
void runner_set_origins(struct runner *runner); /* Passes each channel's origin to the engine. */
/* Derives the session ids and addresses. With `has_run`, the brokers are expected to have the sessions. */
void runner_identify_sessions(struct runner *runner, bool has_run);
void runner_add_input(struct runner *runner, struct text stream, uint32_t index, uint32_t channel,
                      const struct program_from *from);
/* True if the last version that ran had the same sessions as this one. */
bool runner_ran_last(const struct runner *runner, const struct run_assignment *spec);
