/* Downloads the state of a pipeline from an export route, one part at a time. Main thread only. */
#pragma once

#include "cli/client/client.h"
#include "common/base/bytes.h"

struct state_export {
    struct client *client;
    struct text_builder path; /* The route. state_export_start appends the query. */
    struct client_response description; /* Set by state_export_start. */
    uint64_t parts; /* Set by state_export_start. */
    struct text_builder why; /* The coordinator's reason for a failure. */
};
void state_export_free(struct state_export *export);

/* These return an enum exit_code. They set `why` if the state is unavailable, and print any other error. */
/* Takes a snapshot and waits until it is ready. */
int state_export_start(struct state_export *export);
/* Replaces *out with a part. Parts must be read in order. See host_export_part for the format. */
int state_export_read(struct state_export *export, uint64_t part, struct client_response *out);
/* Starts the export, and appends the snapshot to *out. The export must have no segment files. */
int state_export_read_snapshot(struct state_export *export, struct bytes_buffer *out);
