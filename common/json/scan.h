/* JSON scanner for event payloads on the hot path. It validates the whole message (RFC 8259, UTF-8, nesting depth) and
 * extracts the event type and the requested fields. No tree is built. Results are slices of the input and stay valid as
 * long as the input does. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/text.h"

enum scan_kind {
    SCAN_MISSING,
    SCAN_NULL,
    SCAN_FALSE,
    SCAN_TRUE,
    SCAN_NUMBER,
    SCAN_STRING, /* A string without escapes. The slice excludes the quotes. */
    SCAN_ESCAPED, /* A string with escapes. Decode it with scan_unescape. */
    SCAN_ARRAY, /* The slice includes the brackets. */
    SCAN_OBJECT,
};

struct scan_value {
    struct text text; /* Points into the source. */
    enum scan_kind kind;
};

/* Reasons for rejecting a message. Their names are in pipeline_reject_reasons. */
enum scan_status {
    SCAN_OK,
    SCAN_MALFORMED,
    SCAN_NOT_OBJECT,
    SCAN_NOT_UTF8,
    SCAN_TOO_DEEP, /* Exceeds LIMIT_PAYLOAD_DEPTH_MAX. */
    SCAN_TOO_LARGE, /* Exceeds LIMIT_PAYLOAD_BYTES_MAX or LIMIT_PAYLOAD_FIELDS_MAX. */
};

/* ---- Fields to extract ---- */
struct scan_keys;
struct shapes;
/* Creates a set of field names to extract. The names are copied and must be distinct. A scan stores the value of
 * names[i] in values[i]. The set caches the layout of recent events, so each reader needs its own and only one thread
 * may use it at a time. Free it with scan_keys_free. */
struct scan_keys *scan_keys_create(const struct text *names, uint32_t count);
void scan_keys_free(struct scan_keys *keys);
#define SCAN_TOP_LEVEL UINT32_MAX
/* Adds the field `name` of the object at index `parent`, or of the event if that is SCAN_TOP_LEVEL. Returns the field's
 * index in `values`, also if the set already contains it. The name is copied. */
uint32_t scan_keys_add(struct scan_keys *keys, uint32_t parent, struct text name);
uint32_t scan_keys_index(const struct scan_keys *keys, struct text name); /* The top-level field must be in the set. */
uint32_t scan_keys_count(const struct scan_keys *keys);

/* ---- Events ---- */
struct scan_event {
    /* The first of the fields `event_type` and `type` that is a non-empty string, or SCAN_MISSING. */
    struct scan_value type;
    struct text body; /* The object that contains the event's fields: the whole message, or `data` in an envelope. */
    /* The envelope's `timestamp`, which counts as an event field. SCAN_MISSING if there is no envelope or `data` has
     * its own timestamp. */
    struct scan_value timestamp;
    bool is_envelope;
    bool has_event_type; /* `type` is the value of `event_type`. */
};
/* Fast path for messages with the same layout as a recent event (see shape.h). This struct is the first member of
 * struct scan_keys and is exposed so that scan_event can be inlined. */
struct scan_reader {
    bool (*find)(struct shapes *shapes, struct text payload, struct scan_event *event, struct scan_value *values);
    struct shapes *shapes;
};
/* Slow path of scan_event. Parses the message in full and may cache its layout. */
MUST_CHECK enum scan_status scan_event_slow(struct scan_keys *keys, struct text payload, struct scan_event *event,
                                            struct scan_value *values);
/* Validates `payload` and stores scan_keys_count() field values in `values`. Absent fields are SCAN_MISSING. If a field
 * occurs twice, the last value wins. On failure, *event and `values` are undefined. All slices point into `payload`. */
MUST_CHECK static inline enum scan_status scan_event(struct scan_keys *keys, struct text payload,
                                                     struct scan_event *event, struct scan_value *values)
{
    const struct scan_reader *reader = (const struct scan_reader *)keys;
    return reader->find(reader->shapes, payload, event, values) ? SCAN_OK
                                                                : scan_event_slow(keys, payload, event, values);
}
/* Reference implementation of scan_event. It always uses the strict parser and caches nothing, so it is slower. */
MUST_CHECK enum scan_status scan_event_strictly(const struct scan_keys *keys, struct text payload,
                                                struct scan_event *event, struct scan_value *values);

/* Like scan_event, but does not look for an event type or an envelope. Sets *body to the whole object. */
MUST_CHECK enum scan_status scan_fields(struct scan_keys *keys, struct text source, struct text *body,
                                        struct scan_value *values);

/* ---- Arbitrary JSON ---- */
/* Validates a single JSON value, optionally surrounded by whitespace, and stores it in *out. */
MUST_CHECK enum scan_status scan_document(struct text source, struct scan_value *out);
/* Like scan_document, without the limit of LIMIT_PAYLOAD_BYTES_MAX. */
MUST_CHECK enum scan_status scan_large_document(struct text source, struct scan_value *out);

/* True if [at, quote) is valid content for a JSON string that ends at `quote`. Sets *has_escapes if the string contains
 * escapes, and leaves it unchanged otherwise. */
bool scan_is_string(const char *at, const char *quote, bool *has_escapes);

/* ---- Access to validated JSON (these functions do not check their input) ---- */
struct scan_cursor { /* Iterator over the elements of an array or the fields of an object. */
    const char *at;
    const char *end;
};
struct scan_cursor scan_cursor_of(struct text container);
bool scan_next_element(struct scan_cursor *cursor, struct scan_value *value);
/* Reads the next field of an object, or returns false at the end. *key is SCAN_STRING or SCAN_ESCAPED. */
bool scan_next_member(struct scan_cursor *cursor, struct scan_value *key, struct scan_value *value);
/* Returns the value of the last field called `name`, or SCAN_MISSING. */
struct scan_value scan_member(struct text object, struct text name);
/* Looks up a nested field of `from` by following segments[1], segments[2] and so on. Returns SCAN_MISSING if it does
 * not exist. */
struct scan_value scan_path(const struct scan_value *from, const struct text *segments, uint32_t segments_count);
/* Compares a SCAN_STRING or SCAN_ESCAPED value with `other`, after decoding escapes. */
bool scan_text_equal(const struct scan_value *string, struct text other);
/* Decodes escapes to UTF-8 and returns the number of bytes written, at most `escaped.length`. An unpaired surrogate
 * becomes U+FFFD. */
size_t scan_unescape(struct text escaped, char *out);
/* Copies JSON to `out`, removing whitespace outside strings, and returns the length. `out` must hold source.length
 * bytes. */
size_t scan_compact(struct text source, char *out);
