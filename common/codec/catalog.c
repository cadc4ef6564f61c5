/* The list of payload formats. */
#include "common/codec/codec.h"

#include "common/codec/influx/influx.h"

extern const struct codec_ops codec_json, codec_value, codec_bytes;
extern const struct codec_ops codec_cbor, codec_msgpack, codec_protobuf, codec_sparkplug;

const struct codec_type codec_types[] = {
    [CODEC_JSON] = {"json", &codec_json, 0},
    [CODEC_VALUE] = {"value", &codec_value, CODEC_WRAPS | CODEC_ACCEPTS_EMPTY},
    [CODEC_BYTES] = {"bytes", &codec_bytes, CODEC_WRAPS | CODEC_ACCEPTS_EMPTY},
    [CODEC_CBOR] = {"cbor", PERUN_WITH_CBOR ? &codec_cbor : NULL, 0},
    [CODEC_MSGPACK] = {"msgpack", PERUN_WITH_MSGPACK ? &codec_msgpack : NULL, 0},
    [CODEC_PROTOBUF] = {"protobuf", PERUN_WITH_PROTOBUF ? &codec_protobuf : NULL,
                        CODEC_HAS_SCHEMA | CODEC_ACCEPTS_EMPTY},
    [CODEC_SPARKPLUG] = {"sparkplug", PERUN_WITH_SPARKPLUG ? &codec_sparkplug : NULL, CODEC_SENT_AT_MOST_ONCE},
    [CODEC_INFLUX] = {"influx", PERUN_WITH_INFLUX ? &codec_influx : NULL, CODEC_WRITES_POINTS},
};
const uint32_t codec_types_count = ARRAY_COUNT(codec_types);

const struct codec_type *codec_type_find(struct text name)
{
    for (uint32_t i = 0; i < codec_types_count; i++)
        if (text_is(name, codec_types[i].name)) return &codec_types[i];
    return NULL;
}

const struct codec_ops *codec_encoder(uint32_t index)
{
    const struct codec_ops *ops = index < codec_types_count ? codec_types[index].ops : NULL;
    return ops != NULL && ops->encode != NULL ? ops : NULL;
}

uint64_t codec_format_hash(const struct codec_format *format)
{
    uint64_t hash = text_hash(text_hash(BYTES_HASH_SEED, text_of(format->type->name)), format->message);
    hash = bytes_hash(hash, &format->is_gzip, sizeof format->is_gzip);
    return bytes_hash(hash, format->schema.data, format->schema.length);
}
