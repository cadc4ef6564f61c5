/* Converts an operator's stored records when an update changes their layout or the operator's timeout.
 *
 * Each section of a snapshot starts with a schema. The schema lists the *columns* of the records, which are the pieces
 * that an edit can add, remove or move. A column is copied if both schemas have it with the same size, and is zeroed
 * otherwise. Values and bytes outside the columns are copied in order, so a fixed layout needs no description.
 *
 * The old schema and records are untrusted. The converted cells go through the operator's usual validation. */
#pragma once

#include "common/engine/store/store.h"

/* The record that contains a column. Operators can number further areas for records that they nest in values. */
enum { AREA_HEAD = 0, AREA_ROW = 1, AREA_NESTED = 2 };

struct column {
    uint64_t id; /* Stable across program versions. A hash, or a small constant of the operator. */
    uint32_t area;
    uint32_t number; /* Defined by the operator. A column without values or bytes only records this number. */
    struct store_record at, size; /* Byte offsets are relative to the record's raw bytes, and are multiples of 8. */
};
struct schema {
    struct schema_header {
        struct store_record records[AREA_NESTED];
        int64_t timeout_ms; /* timing.keep_ms if it is set, and otherwise timing.timeout_ms. */
        uint64_t columns_count;
    } header;
    struct column *columns; /* Owned. Sorted by area and id. */
};

struct program;
struct stage;
/* Sets stage->schema, using the operator's `describe` callback. */
void schema_open(const struct program *program, struct stage *stage);
void schema_free(struct schema *schema);
void schema_add(struct schema *schema, struct column column);
/* Returns the id of a column that `count` numbers identify. */
uint64_t schema_id(const uint64_t *numbers, size_t count);
#define SCHEMA_ID(...) schema_id((const uint64_t[]){__VA_ARGS__}, sizeof(uint64_t[]){__VA_ARGS__} / sizeof(uint64_t))
bool schema_equal(const struct schema *a, const struct schema *b);
void schema_write(const struct schema *schema, struct bytes_buffer *out);

struct conversion {
    struct pipeline *p;
    struct stage *stage;
    struct pool *pool; /* The pool of the stage's store. */
    struct schema old;
    int64_t now_ms; /* The operator's clock in the snapshot. */
};
/* Reads a schema and a serialized store into the empty store of `stage`, and advances *in past them. Returns
 * ERR_CORRUPT if the data is malformed, or ERR_TYPE if the layouts differ outside their columns. */
MUST_CHECK int conversion_read(struct pipeline *p, struct stage *stage, struct bytes *in);

/* ---- For the operators' callbacks ---- */
/* Returns a column of the old schema, or NULL. */
const struct column *conversion_find(const struct conversion *c, uint32_t area, uint64_t id);
/* Returns the contents of a column in an old record. Their size is 0 if there is no such column. */
struct record_view conversion_get(const struct conversion *c, uint32_t area, uint64_t id, struct record_view old);
/* Copies the columns of an area. This has already been done for the head or row that a callback receives. */
void conversion_copy(const struct conversion *c, uint32_t area, struct record_view old, struct record_view new);
/* Returns the time at which a timeout ends that was due at `due_ms` in the old program. */
int64_t conversion_retime(const struct conversion *c, int64_t due_ms);
/* The `convert_cell` callback for an operator whose timer is one timeout after its start. */
void conversion_retime_cell(const struct conversion *c, struct cell *cell);
