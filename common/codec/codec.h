/* Payload formats. A codec translates a message into JSON events, so the engine has only one event model. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/text.h"

#define CODEC_RESOLVED_BYTES_MAX 4096u

struct codec_output;

struct codec_format { /* The format parameters of one `.from`. Borrows its memory. */
    const struct codec_type *type;
    bool is_gzip;
    struct bytes schema; /* The content of the `schema` file. */
    struct text message; /* The type of the payload within the schema. */
};

struct codec_input { /* Borrowed until the output has been consumed. */
    struct text topic;
    struct bytes payload;
    int64_t now_ms; /* The arrival time. */
    uint64_t state_bytes_max; /* A stateful codec does not grow beyond this size. */
    bool may_reply; /* The caller publishes the reply in the output. */
    bool has_all_messages; /* A filter without a reply_problem matches, so no message of the sender is left out. */
    bool is_legacy; /* Selects the results of 0.6.0. For example, a plain string keeps its line end. */
    bool is_repeat; /* The state already includes this message, which was suspended. */
};

/* Removes every LF and CR at the end of a text payload. */
static inline struct text codec_without_line_end(struct text text)
{
    while (text_ends_with(text, "\n") || text_ends_with(text, "\r")) text.length--;
    return text;
}

struct codec_layout { /* The fields that play each role in a point. Borrows its memory. */
    struct codec_names {
        const struct text *items;
        uint32_t count;
    } tags, fields, integers;
    struct codec_names omitted; /* If `fields` is empty, all fields are written except these and the tags. */
    bool has_window_time; /* The points are the results of time windows, so they keep their exact times. */
    bool has_key_tags; /* `tags` was omitted, so the components of the key are the tags. */
    bool copies_points; /* No argument changes the point, so one that was read in this format is written as it is. */
};

struct codec_event { /* An output to encode. Borrowed during the call. */
    struct text json; /* A valid JSON value. */
    struct text_builder *scratch; /* An empty buffer, in which the codec may reserve space. */
    /* The remaining members apply to CODEC_WRITES_POINTS. */
    const struct codec_layout *layout;
    struct text_builder *path; /* A second buffer. */
    struct text measurement;
    struct text key; /* With has_key_tags, a JSON object of the key's components. Empty if there is no key. */
    struct text key_field; /* The field of `json` that holds the whole key, or empty. */
    struct text source; /* With copies_points, the unchanged point from which `json` was decoded. Otherwise empty. */
    int64_t time_ns;
    bool is_incomplete; /* `json` has the field `_incomplete`, which a copy of `source` also needs. */
    bool is_legacy; /* Selects the results of 0.6.0. */
    /* May be NULL. Adjusts the time of a valid point, given a hash of its series. Returns false if no time is free.
     * With has_window_time, only a point whose tags do not identify its key needs it. */
    bool (*make_unique)(void *self, uint64_t series, int64_t *time_ns);
    void *self;
};

struct codec_state_ops {
    /* Returns the size of the state, which is the same after `save` and `load`. 0 means that there is no state. */
    uint64_t (*size_bytes)(const void *self);
    void (*save)(const void *self, struct bytes_buffer *out);
    /* Replaces the state. Empty data clears it. Returns false if the data is malformed, and may then keep a part. */
    bool (*load)(void *self, struct bytes saved);
    /* Appends an equivalent payload that can be decoded without the state. Appends nothing if the message does not
     * depend on the state. Returns false if the result would exceed CODEC_RESOLVED_BYTES_MAX. */
    bool (*resolve)(const void *self, const struct codec_input *in, struct bytes_buffer *out);
    /* Returns true and appends the cause if a missed message may have made the state of a sender outdated. */
    bool (*describe_stale)(const void *self, struct text_builder *out);
};

struct codec_ops {
    /* Creates *self, which may borrow from `format`. Returns ERR_INVALID and explains the problem if the schema is
     * unusable. `open` and `close` are NULL if the codec needs no instance. */
    int (*open)(void **self, const struct codec_format *format, struct text_builder *why);
    void (*close)(void *self);
    /* Adds events and rejections to the empty `out`. Decoding the message again with `is_repeat` must give the same
     * items, because the engine decodes a suspended message again. */
    void (*decode)(void *self, const struct codec_input *in, struct codec_output *out);
    /* Appends the payload to `out`, or returns false and appends the cause to `why`. NULL for an input-only format. */
    bool (*encode)(const struct codec_event *event, struct text_builder *out, struct text_builder *why);
    const char *content_type; /* Required with `encode`. A sink may join "text/" payloads with line breaks. */
    const struct codec_state_ops *state; /* NULL if the output depends only on the payload and the format. */
    /* Returns NULL if a source with this topic filter can send replies, and otherwise a static hint. The member is NULL
     * if the codec never replies. */
    const char *(*reply_problem)(struct text filter);
};

enum codec_trait {
    CODEC_WRAPS = 1, /* The event is {"value": payload}. Forwarding it publishes the payload instead of the JSON. */
    CODEC_ACCEPTS_EMPTY = 2, /* An empty payload is an event. */
    CODEC_HAS_SCHEMA = 4, /* Requires the parameters `schema` and `message`. */
    CODEC_WRITES_POINTS = 8, /* Encodes a measurement, tags, fields and a time instead of a document. */
    CODEC_SENT_AT_MOST_ONCE = 16, /* The format's specification requires devices to publish with QoS 0. */
};

struct codec_type {
    const char *name; /* The value of the `format` parameter. */
    const struct codec_ops *ops; /* NULL if the build omits the codec. */
    unsigned traits; /* A set of enum codec_trait. */
};

/* Indexes into codec_types. */
enum codec_id {
    CODEC_JSON = 0,
    CODEC_VALUE = 1,
    CODEC_BYTES = 2,
    CODEC_CBOR = 3,
    CODEC_MSGPACK = 4,
    CODEC_PROTOBUF = 5,
    CODEC_SPARKPLUG = 6,
    CODEC_INFLUX = 7,
};
extern const struct codec_type codec_types[];
extern const uint32_t codec_types_count;
const struct codec_type *codec_type_find(struct text name); /* Returns NULL for an unknown name. */
const struct codec_ops *codec_encoder(uint32_t index); /* NULL unless codec_types[index] exists and can encode. */

/* True for uncompressed JSON, which needs no decoder. */
static inline bool codec_format_is_native(const struct codec_format *format)
{
    return format->type == &codec_types[CODEC_JSON] && !format->is_gzip;
}
uint64_t codec_format_hash(const struct codec_format *format);
