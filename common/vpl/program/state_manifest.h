/* The state manifest describes the state of a program, independently of its memory layout.
 *
 * Every snapshot contains the manifest of the program that wrote it. state_manifest_compare() decides which state
 * survives an update. Workers call it to restore a snapshot, and coordinators call it to preview the update. */
#pragma once

#include "common/base/arena.h"
#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/text.h"

enum state_member_kind {
    STATE_CALL = 0, /* A call with its own state, such as sum(x) or prev(x). It is kept or reset individually. */
    /* A computed field of the events that the operator stores. The operator is reset if the definition changes, but not
     * if the field is added or removed. */
    STATE_FIELD = 1,
    /* A field that replaces an input field, as in `t: t / 10`. Adding or removing it is a change. */
    STATE_OVERRIDE = 2,
};
struct state_member {
    uint64_t key; /* Hash of the call, or of the field's name. */
    uint64_t id; /* Hash of the field's definition. */
    enum state_member_kind kind;
    struct text label; /* The source text of the call, or the name of the field. */
};

struct state_identity { /* Describes the state of one operator. */
    uint64_t
        id; /* Hash of the stream name, the operator, its key and the parameters that give the state its meaning. */
    uint64_t inputs_id; /* Hash of the upstream topics and filters. State survives changes to them. */
    uint64_t events_id; /* Hash of the fields, time and partition key of the incoming events. */
    bool holds_times; /* The state is meaningless under another clock. */
    bool is_windowed; /* A new call is null in open windows. Otherwise it starts empty. */
    bool is_rebuilt; /* The state is recreated automatically, so discarding it is not a loss. */
    struct text stream, name; /* For example, "Total" and "aggregate". A table belongs to its source. */
    const struct state_member *members; /* Sorted by key, without duplicates. */
    uint32_t members_count;
    /* The remaining fields are not serialized. */
    uint64_t equivalent_id; /* The id of another spelling whose state this operator also continues, or 0. */
    bool is_loaded_table;
    bool has_message_rows; /* A loaded table without a query. Loading restores only the messages that the broker has. */
    uint32_t index; /* Index in the manifest. */
    uint32_t stream_index; /* Index in program.streams. For a table, this is the stream of a reader. */
    uint32_t line, column;
};

struct state_manifest {
    /* The id distinguishes event time from processing time. There is one member per source with `time:`. */
    struct state_identity clock;
    const struct state_identity *const *operators; /* The operators of one stream are in order. */
    uint32_t count;
};

void state_manifest_write(const struct state_manifest *manifest, struct bytes_buffer *out);
/* Reads a manifest and advances *in past it. The result borrows from *in and `arena`. Returns false if the data is
 * malformed. */
MUST_CHECK bool state_manifest_read(struct state_manifest *out, struct bytes *in, struct arena *arena);
/* Returns the member of a sorted array that has `key`, or NULL. */
const struct state_member *state_member_find(const struct state_member *members, uint32_t count, uint64_t key);

enum state_effect {
    STATE_KEPT,
    STATE_RESET, /* The operator, or one of its calls, was changed and starts again without state. */
    STATE_REMOVED, /* The operator was removed, and nothing in its stream replaces it. */
};
struct state_change { /* The effect of an update on one operator of the old program. */
    enum state_effect effect;
    const struct state_identity *successor; /* The operator that receives the remaining state, or NULL. */
    /* If there is no successor, the edited operator that receives the events of the reorder buffer, or NULL. */
    const struct state_identity *replacement;
    const char *loss; /* Describes the discarded state, or NULL. With STATE_KEPT, only a reloaded table can have one. */
    const char *note; /* Describes other consequences for the results, or NULL. */
};
/* Returns one change per operator of `before`, allocated in `arena`. Equal operators are paired in order. */
const struct state_change *state_manifest_compare(const struct state_manifest *before,
                                                  const struct state_manifest *after, struct arena *arena);
/* Returns false if the update changes the meaning of time, so that the clock and the watermark must be reset. */
bool state_manifest_keeps_clock(const struct state_manifest *before, const struct state_manifest *after);
