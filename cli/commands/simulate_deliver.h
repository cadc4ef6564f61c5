/* Implements `perun simulate --deliver`, which stores recomputed results over the earlier ones. Nothing is sent until
 * the whole history has been replayed and the user has confirmed. Main thread only. */
#pragma once

#include "cli/client/input_history.h"
#include "common/history/replay.h"
#include "common/vpl/program/program.h"

struct delivery;

struct delivery_options { /* All pointers must stay valid until delivery_free. */
    const char *connector;
    char *connectors_file, *secrets_dir; /* May be NULL. */
    bool is_confirmed, allows_state_reset;
    struct client *client;
    struct input_history_query *history; /* delivery_create sets `wants_state`. */
    const struct history_replay *replay;
    const struct vpl_options *vpl;
    const struct program *program;
    struct pipeline *pipeline;
};

/* Prints the cause and the fix, and returns NULL, if the program or the connector does not allow a delivery. */
struct delivery *delivery_create(struct delivery_options options);
/* Call before the replay applies the record. If the delivery must stop, prints the cause and returns false. */
bool delivery_on_record(struct delivery *delivery, const struct history_record *record);
/* Returns false if the output precedes the requested period. */
bool delivery_on_output(struct delivery *delivery, const struct pipeline_output *output);
/* See pipeline_options.on_invalid_output. */
void delivery_on_invalid_output(struct delivery *delivery, uint32_t connector, struct bytes payload, const char *cause);
/* Call it only after a complete replay. Asks for confirmation, sends the rows and prints a report. Returns an exit
 * code. */
int delivery_finish(struct delivery *delivery);
void delivery_free(struct delivery *delivery); /* Accepts NULL. */
