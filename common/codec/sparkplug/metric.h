/* Converts Sparkplug metrics to JSON. */
#pragma once

#include <payload.pb-c.h>

#include "common/base/arena.h"
#include "common/codec/output.h"
#include "common/codec/sparkplug/registry.h"

struct spb_reader { /* The context of one message. All pointers are borrowed. */
    struct codec_output *out;
    struct arena *arena; /* Holds the unpacked messages. */
    size_t arena_bytes;
    const struct spb_birth *known; /* Resolves the aliases and data types of a data message. May be NULL. */
    struct spb_birth *defined; /* Receives the metrics of a birth message. Otherwise NULL. */
    bool has_used_alias; /* A metric has taken its name from `known`. */
    /* The most recent failure. `problem` is a static string. */
    enum codec_status status;
    const char *problem;
};

static inline struct bytes spb_bytes(ProtobufCBinaryData data)
{
    return bytes_of(data.data, data.len);
}
/* Unpacks a message into the arena. Returns NULL and records the failure if it is malformed or too large. */
void *spb_unpack(struct spb_reader *r, const ProtobufCMessageDescriptor *type, struct bytes data);
/* Returns the metric's own name, or else the name that r->known has for its alias, or else an empty string. */
struct text spb_metric_name(struct spb_reader *r, const Spb__Metric *metric);
/* Appends the event fields that describe a metric, each after a comma. Returns false and records the failure if the
 * metric cannot be converted. */
MUST_CHECK bool spb_put_metric(struct spb_reader *r, const Spb__Metric *metric);
/* Adds the names and data types of r->known to the metrics of a data message, and packs it into the arena. Metrics
 * that cannot be resolved stay unchanged. Returns false if the result is too large. */
MUST_CHECK bool spb_pack_resolved(struct spb_reader *r, Spb__Payload *payload, ProtobufCBinaryData *out);
