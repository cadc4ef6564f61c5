/* The parsing work that several pipelines share for one message: decoding with a stateless codec, splitting an array
 * and scanning each event. Sharing changes no results, counters or evaluation steps. The object and its pipelines must
 * be on one thread. */
#pragma once

#include "common/base/bytes.h"
#include "common/json/shared_scan.h"

struct pipeline;
struct shared_decoding;

struct shared_input {
    struct shared_scan *scan;
    struct shared_decoding *decodings; /* A list with one entry per format. */
    struct { /* The last text that input.c has split into events. */
        struct text source; /* Empty if there is none. */
        enum scan_status status;
        struct bytes_buffer elements;
    } array;
};
void shared_input_init(struct shared_input *shared);
void shared_input_free(struct shared_input *shared);
/* Frees what earlier pipelines needed. Call it between messages, after a pipeline was replaced or removed. */
void shared_input_forget_pipelines(struct shared_input *shared);

/* Starts a message. Until the next call, its payload must stay unchanged, and no pipeline that has read it may read
 * another message or be freed. */
void shared_input_begin(struct shared_input *shared);
/* Makes pipeline_input() and pipeline_next() use `shared`, whose message they must process. Call it with NULL once the
 * pipeline has finished or suspended that message. */
void pipeline_share_input(struct pipeline *pipeline, struct shared_input *shared);

/* For formats.c. Returns the output of a format. The caller must decode into it if *is_new is set. */
struct codec_output *shared_input_decoding(struct shared_input *shared, uint64_t format_id, bool *is_new);
