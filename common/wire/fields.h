/* Table-driven conversion between structs and JSON objects. One table per struct drives both reading and writing, which
 * keeps the two consistent. Internal to common/wire. */
#pragma once

#include "common/base/limits.h"
#include "common/wire/heartbeat.h"
#include "common/wire/register.h"

/* Longer error messages are truncated, so that a report is never rejected because of its message length. */
#define WIRE_ERROR_BYTES_MAX 4096u

/* The C type and JSON encoding of a struct member. */
enum wire_kind {
    WIRE_STRING, /* A const char * string. */
    WIRE_NAME, /* A string that must satisfy text_is_name. */
    WIRE_TRUNCATED, /* A string that is truncated to WIRE_ERROR_BYTES_MAX when read. */
    WIRE_U64,
    WIRE_U32,
    WIRE_BOOL,
    WIRE_STATE, /* An enum run_state, encoded by name. */
    /* A uint64_t in milliseconds, encoded as seconds for peers that do not read the millisecond field. */
    WIRE_SECONDS,
    WIRE_LABELS, /* An array of struct named_text with a count, encoded as an object. */
    WIRE_PARAMS, /* Like WIRE_LABELS, but numbers and booleans are accepted and converted to strings. */
    WIRE_STRINGS, /* An array of strings with a count. */
    WIRE_LIST, /* An array of structs with a count. */
    WIRE_OBJECT, /* A nested struct. It counts as present if the first field in its table is set. */
};
enum wire_presence {
    WIRE_OPTIONAL, /* Omitted when it has the default value. A missing field is read as the default. */
    WIRE_ALWAYS_WRITTEN, /* Always written, but optional when reading. A missing string is read as "". */
    WIRE_REQUIRED, /* Always written. A missing field is an error when reading. */
};

struct wire_reader {
    struct arena *arena;
    struct text_builder *why; /* Receives the error message. May be NULL. */
    int *rc; /* The first error code, shared with the readers of nested objects. */
    const struct json *object;
    char path[104]; /* Prefix for error messages, such as "assignments[3].". */
};
void wire_fail(const struct wire_reader *r, int rc, const char *key, const char *problem, ...) PRINTF_LIKE(4, 5);

struct wire_fields;
struct wire_field {
    const char *key;
    enum wire_kind kind;
    size_t offset; /* Offset of the member in the struct. */
    enum wire_presence presence;
    /* Limits on a number's value, a string's length in bytes or a list's length. A `max` of 0 selects the default limit
     * for the type. */
    uint64_t min, max;
    uint32_t fallback; /* Default value of a missing WIRE_U32 field. */
    size_t count_offset; /* Offset of an array's uint32_t element count. */
    size_t present_offset; /* Offset of a bool that records whether the field is present, or 0 if there is none. */
    const struct wire_fields *inner; /* Table of the nested struct, for WIRE_LIST and WIRE_OBJECT. */
    /* Optional validation callback. It runs after the field is read, even if the field is missing. */
    void (*check)(const struct wire_reader *r, void *object);
};
struct wire_fields {
    const struct wire_field *list;
    uint32_t count;
    size_t size_bytes; /* Size of the described struct. */
};
#define WIRE_FIELDS(type, rows) \
    { \
        (rows), ARRAY_COUNT(rows), sizeof(struct type) \
    }

/* Decodes one JSON object into *out, which is modified only on success. */
MUST_CHECK int wire_read(void *out, const struct wire_fields *fields, struct arena *arena, const struct json *object,
                         struct text_builder *why);
/* Writes the struct's fields into a JSON object that the caller has already opened. */
void wire_write(struct json_writer *w, const struct wire_fields *fields, const void *from);
void wire_write_object(struct json_writer *w, const struct wire_fields *fields, const void *from);

extern const struct wire_fields wire_identity_fields, wire_welcome_fields, wire_heartbeat_fields, wire_report_fields,
    wire_assignment_fields, wire_desired_fields, wire_released_fields;
