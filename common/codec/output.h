/* The result of decoding one message, and the functions with which codecs write it. */
#pragma once

#include "common/base/limits.h"
#include "common/codec/codec.h"

#define CODEC_OUTPUT_BYTES_MAX (8u << 20) /* The JSON of all events of one message. */
/* Floats below 1e-11 or above 1e16 take microseconds to format, so their number per message is limited. */
#define CODEC_EXTREME_FLOATS_MAX 10000u

enum codec_status { /* The first values equal those of enum scan_status. */
                    CODEC_OK,
                    CODEC_MALFORMED_JSON,
                    CODEC_NOT_OBJECT,
                    CODEC_NOT_UTF8,
                    CODEC_TOO_DEEP,
                    CODEC_TOO_LARGE,
                    CODEC_MALFORMED,
                    CODEC_UNKNOWN_ALIAS,
};

struct codec_item { /* An event, or a rejected part of the message. */
    enum codec_status status;
    /* A range of codec_output.json that holds the event's JSON object, or the NUL-terminated cause of a rejection. */
    uint32_t offset, length;
    struct bytes raw; /* The payload of the item's dead letter. If `data` is NULL, the event's JSON is used. */
};

struct codec_output { /* Owns its buffers, which are reused for the next message. A zeroed struct is empty. */
    struct text_builder json;
    struct codec_item *items;
    uint32_t count, capacity;
    uint32_t events_max; /* The decoder sets this for each message. A codec may raise it. */
    uint32_t extreme_floats;
    struct bytes payload; /* The message after decompression. */
    struct text_builder reply_topic; /* Empty unless the codec has a request for the sender. */
    struct bytes_buffer reply;
    struct bytes_buffer scratch; /* For any use during one call of a codec. */
};
void codec_output_free(struct codec_output *out);

/* ---- Items ---- */
/* Adds the JSON object that was appended to out->json from `offset` on. */
void codec_add_event(struct codec_output *out, size_t offset, struct bytes raw);
/* Adds the valid JSON value from `offset` on. An object is one event, and an array of objects is one event per element.
 * Returns false and adds nothing for any other value. */
MUST_CHECK bool codec_add_objects(struct codec_output *out, size_t offset);
/* These two enclose a JSON value that represents the whole message. If codec_add_objects() does not accept the value,
 * it becomes the event {"value": ...}. */
void codec_begin_document(struct codec_output *out);
void codec_end_document(struct codec_output *out);
/* Rejects a part of the message and keeps the other items. */
void codec_reject_part(struct codec_output *out, enum codec_status status, struct bytes raw, const char *format, ...)
    PRINTF_LIKE(4, 5);
/* Replaces all items with a rejection of the whole message. Always returns false. */
bool codec_reject(struct codec_output *out, enum codec_status status, const char *format, ...) PRINTF_LIKE(3, 4);
/* Rejects the message and returns false if a value has too many containers around it. */
static inline bool codec_check_depth(struct codec_output *out, uint32_t depth)
{
    return LIKELY(depth <= LIMIT_PAYLOAD_DEPTH_MAX) ||
           codec_reject(out, CODEC_TOO_DEEP, "the limit is %u levels", LIMIT_PAYLOAD_DEPTH_MAX);
}
/* A codec must stop once this is true. The decoder then rejects the message. */
static inline bool codec_is_full(const struct codec_output *out)
{
    return out->json.length > CODEC_OUTPUT_BYTES_MAX || out->count > out->events_max ||
           out->extreme_floats > CODEC_EXTREME_FLOATS_MAX;
}

/* ---- JSON values ---- */
static inline void codec_put(struct codec_output *out, struct text json) /* `json` must not be empty. */
{
    memcpy(text_builder_reserve(&out->json, json.length), json.data, json.length);
    out->json.length += json.length;
}
static inline void codec_put_bool(struct codec_output *out, bool value)
{
    codec_put(out, value ? TEXT("true") : TEXT("false"));
}
/* Closes an array or object. A comma after its last element is removed. */
static inline void codec_put_end(struct codec_output *out, char bracket)
{
    out->json.length -= out->json.data[out->json.length - 1] == ',';
    text_append_char(&out->json, bracket);
}
void codec_put_i64(struct codec_output *out, int64_t value);
void codec_put_u64(struct codec_output *out, uint64_t value);
void codec_put_f64(struct codec_output *out, double value); /* NaN and infinity become null. */
void codec_put_string(struct codec_output *out, struct bytes value); /* Invalid UTF-8 becomes U+FFFD. */
void codec_put_bytes(struct codec_output *out, struct bytes value); /* Writes an array of numbers. */
void codec_put_time(struct codec_output *out, int64_t ms); /* Writes RFC 3339, or null if `ms` is out of range. */
void codec_put_seconds(struct codec_output *out, int64_t seconds, uint32_t nanos); /* Like codec_put_time(). */
/* Turns the value from `offset` on into an object key and appends the colon. Returns false for an array or object. */
MUST_CHECK bool codec_end_key(struct codec_output *out, size_t offset);
