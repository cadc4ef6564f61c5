/* Table-driven conversion between structs and JSON objects. One table per struct drives writing, reading, copying and
 * freeing, which keeps them consistent. Zero, NULL and empty values are omitted, and missing fields are read as
 * zero. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/base/arena.h"
#include "common/json/value.h"

enum field_kind {
    FIELD_TEXT, /* char *, may be NULL */
    FIELD_SHARED_TEXT, /* char * from shared_text_new, may be NULL. It cannot be read into an arena. */
    FIELD_U64,
    FIELD_U32,
    FIELD_F64, /* double */
    FIELD_BOOL,
    FIELD_ENUM, /* An enum from state.def, written by name. */
    FIELD_JSON, /* char * that holds serialized JSON, embedded without quoting. */
    FIELD_LIST, /* struct { T *items; uint32_t count; }, a JSON array of objects */
    FIELD_TEXTS, /* struct text_list, a JSON array of strings */
};

struct names { /* Names of an enum's values, indexed by value. */
    const char *const *texts;
    uint32_t count;
};

struct fields;
struct field {
    const char *name;
    enum field_kind kind;
    size_t offset;
    const struct names *names; /* Used by FIELD_ENUM. */
    const struct fields *(*items)(void); /* Returns the element table of a FIELD_LIST. */
};

struct fields { /* The field table of one struct. */
    const struct field *list;
    uint32_t count;
    size_t size_bytes; /* Size of the described struct. */
};

struct text_list {
    char **items; /* No element is NULL. */
    uint32_t count;
};

/* Writes the fields of `base` into the JSON object that is open in `w`. */
void fields_write(struct json_writer *w, const struct fields *fields, const void *base);
/* Reads a JSON object into the zeroed struct `base`, ignoring unknown fields. Allocates from `arena`, or from the heap
 * if it is NULL. Release heap memory with fields_free, even after a failure. Returns 0, ERR_TYPE or ERR_TOO_BIG. */
MUST_CHECK int fields_read(const struct json *object, const struct fields *fields, void *base, struct arena *arena);
/* Frees and zeroes the heap-allocated fields of `base`. */
void fields_free(const struct fields *fields, void *base);
bool text_list_has(const struct text_list *list, const char *text);
void text_list_add(struct text_list *list, const char *text); /* Appends a copy to a heap-allocated list. */
/* Removes `text` from a heap-allocated list, if present. Changes the order of the items. */
void text_list_remove(struct text_list *list, const char *text);
void text_list_free(struct text_list *list);
/* Makes a deep heap copy of every field in the table. The old contents of `to` are not freed. */
void fields_copy(const struct fields *fields, void *to, const void *from);

/* An immutable string with a reference count, for the contents of data files. One thread must hold all references. */
char *shared_text_new(struct text text);
char *shared_text_retain(char *text); /* Returns `text`, which may be NULL. */
void shared_text_release(char **text); /* Sets *text to NULL. It may already be NULL. */
/* Reads a JSON array of strings, or returns ERR_TYPE. The caller frees *out even after a failure. */
MUST_CHECK int shared_texts_read(const struct json *list, struct text_list *out);
void shared_texts_free(struct text_list *list);

const char *names_text(const struct names *names, int value); /* Returns "" for an unknown value. */
bool names_find(const struct names *names, struct text text, int *value);
