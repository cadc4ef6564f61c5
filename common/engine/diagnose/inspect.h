/* Describes the state of a running pipeline as JSON. Inspection changes neither the state nor any counter or budget.
 * Use these functions only on the pipeline's thread. */
#pragma once

#include "common/json/value.h"
#include "common/engine/pipeline.h"
#include "common/engine/store/key.h"

#define INSPECT_ROWS_MAX 20u /* Rows that are shown per key. */
#define INSPECT_PAGE_BYTES (512u << 10) /* A page ends after the entry that exceeds this size. */

struct inspect_query {
    const char *stream; /* If not NULL, selects the operators of this stream. */
    const char *key; /* If not NULL, selects the keys that have this text, or that have a component with this text. */
    bool skips_replicated; /* Omits the lookup tables that all replicas store. */
    uint64_t limit; /* The number of entries that may still be written. */
    /* Where to continue. 0 is the start. A key keeps its position as long as it has state in this pipeline. */
    uint64_t position;
};

enum inspect_progress { INSPECT_YIELDED, INSPECT_PAGE_FULL, INSPECT_DONE };

/* Writes an array with one {stream, operator, line, keys} per selected operator. */
void inspect_operators(struct pipeline *pipeline, const struct inspect_query *query, struct json_writer *w);
/* Writes one array element per key, and updates the query's limit and position. Yields after a bounded amount of work.
 * Call it between inputs. `now_ms` is wall-clock time. */
enum inspect_progress inspect_entries(struct pipeline *pipeline, struct inspect_query *query, uint64_t now_ms,
                                      struct json_writer *w);

/* Writes serialized JSON from an event. If json_parse() would reject it, for example for a duplicate key, it is written
 * as a string, so that the enclosing document stays readable. */
void inspect_put_json(struct json_writer *w, struct text json);
void inspect_put_key(struct json_writer *w, struct key key); /* Writes null for an empty key. */
bool inspect_key_matches(struct key key, const char *wanted); /* See inspect_query.key. */

/* ---- Outputs. Call these functions only from the callback that received `output`. ---- */

/* The key of an output is the key of its stream, or else the field that partitions the pipeline, or else empty. */
struct key inspect_output_key(const struct pipeline_output *output);
/* Like pipeline_output_fields(), but reuses existing JSON, which may also contain the event's type and time. The result
 * borrows from the output or from `scratch`. */
struct text inspect_output_json(const struct pipeline_output *output, struct text_builder *scratch);
bool inspect_output_is_timed(const struct pipeline_output *output); /* True if a timer caused the output. */
