/* The header that the serializers of a Kafka Schema Registry put before a payload: a zero byte and a 4-byte schema id.
 * Neither JSON nor a Protobuf message can start with a zero byte, so the header needs no setting. */
#pragma once

#include "common/base/text.h"

#define SCHEMA_REGISTRY_HEADER_BYTES 5u
#define SCHEMA_REGISTRY_NO_AVRO "Avro is not supported, so convert an Avro topic to JSON or Protobuf"

static inline bool schema_registry_has_header(struct text payload)
{
    return payload.length >= SCHEMA_REGISTRY_HEADER_BYTES && payload.data[0] == '\0';
}

/* Returns the payload without its header, if it has one. */
static inline struct text schema_registry_content(struct text payload)
{
    if (!schema_registry_has_header(payload)) return payload;
    return text_slice(payload.data + SCHEMA_REGISTRY_HEADER_BYTES, payload.length - SCHEMA_REGISTRY_HEADER_BYTES);
}
