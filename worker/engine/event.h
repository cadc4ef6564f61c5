/* An event on its way through the streams. An original one is a scanned message: its fields are slices, decoded when a program
 * first reads them. A built one is a list of values. Both answer the same questions; streams do not know which they have. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/vpl/program.h"
#include "worker/engine/value.h"

enum event_kind {
    EVENT_ORIGINAL,           /* has bytes of its own, which are what it is published as */
    EVENT_INJECTED,           /* fields in JSON, but no bytes of its own: written like a built one */
    EVENT_BUILT,
};

struct event_found {          /* what .lookup found for an event */
    const struct event_found *before;         /* in other tables; NULL: nothing */
    const struct value *row;  /* by column of the table; NULL: there is none */
    const struct program_lookup *lookup;      /* that found it */
};

struct event_slot {           /* of a path: the first of these captured values that is there */
    uint32_t first, count;
};
struct event_captures {       /* of an event made of events, of which not all is there */
    const struct event_slot *slots;           /* by index into program.paths */
    const struct held *values;
};

/* By path, what was captured for it. The caller frees it. */
struct event_slot *event_slots_create(const struct program_part_read *reads, uint32_t count);

struct event {                /* borrows everything until the batch ends */
    enum event_kind kind;
    struct text type;
    int64_t time_ms;
    const struct event_found *found;          /* NULL: nothing was looked up */
    /* original, injected */
    struct text payload;
    struct scan_event scan;   /* `body` has the fields; `timestamp` is an envelope's, one field more behind those, or missing */
    const struct scan_value *values;          /* by index into program.fields */
    const uint32_t *nested;   /* by index into program.paths: another index into values, where it may be found; or PROGRAM_NONE */
    struct value *cache;      /* by index into program.paths; VALUE_UNSET: not read yet */
    /* built */
    const struct value_member *fields;        /* a number may still be VALUE_UNSET */
    uint32_t fields_count;
    bool has_parts;           /* of a join or match: the fields are the events it is made of, or arrays of such */
    const struct event_captures *captures;    /* has_parts: instead of the fields, for events that nobody needs as a whole; else NULL */
    const struct event_form *form;            /* NULL: written the general way */
};

/* A built event without fields. Member by member: what belongs to inputs is not looked at, and zeroing all takes longer than most operators. */
static inline void event_begin(struct event *event, struct text type, int64_t time_ms)
{
    event->kind = EVENT_BUILT;
    event->type = type;
    event->time_ms = time_ms;
    event->found = NULL;
    event->fields = NULL;
    event->fields_count = 0;
    event->has_parts = false;
    event->captures = NULL;
    event->form = NULL;
}

/* How the events that one select or emit builds are written. Text before `length` is copied in blocks of 16 bytes. */
#define EVENT_TEXT_BLOCK 16u
struct event_form {           /* every name in `fields` stands in its own frame: ,"name": */
    struct text head;         /* {"event_type":"...","timestamp":   empty: the type is another one each time */
};

/* event_path of what was not read before. */
struct value event_read_path(struct work *work, const struct event *event, const struct program *program, uint32_t path);
/* The value at program.paths[path]; null if anything on the way is missing. */
static inline struct value event_path(struct work *work, const struct event *event, const struct program *program, uint32_t path)
{
    bool is_known = event->kind != EVENT_BUILT && event->cache[path].kind != VALUE_UNSET;
    return is_known ? event->cache[path] : event_read_path(work, event, program, path);
}
/* The same for a built event: a number that would be written as it stands is not read, but VALUE_UNSET. held_missing(): there is no such field. */
struct value event_item(struct work *work, const struct event *event, const struct program *program, uint32_t path);
/* event_item of an event that has `captures`. */
struct value event_captured(struct work *work, const struct event *event, uint32_t path);
/* Of a path that is one field: whether the event has it, perhaps null. */
bool event_has_field(const struct event *event, const struct program *program, uint32_t path);
/* The column of the row that was found in the table; PROGRAM_ASKED: true if there is one. */
struct value event_looked_up(const struct event *event, uint32_t table, uint32_t column);
/* What sequences, joins and tables keep of an event: a field, held_missing() if there is none, its time, or all of it. */
struct value event_capture(struct work *work, const struct event *event, const struct program *program, const struct program_capture *capture);
/* An event as a value, with its time: what joins and matches are made of. */
struct value event_as_part(struct work *work, const struct event *event);
/* All fields in order, each once, without `event_type`; null ones too; numbers perhaps VALUE_UNSET. NULL with *count 0 if there are
 * none or the budget is spent. */
const struct value_member *event_fields(struct work *work, const struct event *event, uint32_t *count);
/* The event as it is published: its own bytes, or {"event_type":...,"timestamp":...,fields}. False if it nests too deep to be. */
bool event_append_json(struct work *work, const struct event *event, struct text_builder *out);
/* Only its fields, {"x":1}. */
bool event_append_fields(struct work *work, const struct event *event, struct text_builder *out);
