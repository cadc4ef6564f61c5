/* Collects recomputed outputs in a temporary file, and then sends them through a sink connector of its own. The outputs
 * have no identities, so the sink records no progress and does not affect a running pipeline. Use a backfill from one
 * thread. It needs no host. */
#pragma once

#include "common/engine/pipeline.h"
#include "common/vpl/program/program.h"

struct backfill;

struct backfill_counts {
    uint64_t delivered, rejected;
};

struct backfill_events {
    void *self;
    /* Called about ten times per second. Returning false stops sending. */
    bool (*on_progress)(void *self, struct backfill_counts counts);
    /* Called on another thread. The arguments are valid during the call. */
    void (*on_rejected)(void *self, struct bytes payload, const char *reason);
};

/* Resolves the secret references of one of the program's sinks in this process, and does not connect. Returns the
 * errors of connector_params_add, or ERR_UNSUPPORTED, with a message in *why. `secrets_dir` may be NULL. */
MUST_CHECK int backfill_create(struct backfill **out, const struct program *program,
                               const struct program_connector *sink, const char *secrets_dir, struct text_builder *why);
void backfill_add(struct backfill *backfill, const struct pipeline_output *output); /* Copies the output. */
/* Sends the outputs in order, and blocks until the sink has stored or rejected all of them. Returns ERR_CANCELED if
 * on_progress stopped it, and another error with a message in *why if the sink keeps failing. Always sets *counts. Call
 * it at most once. */
MUST_CHECK int backfill_send(struct backfill *backfill, const struct backfill_events *events,
                             struct backfill_counts *counts, struct text_builder *why);
void backfill_free(struct backfill *backfill); /* Accepts NULL. */
