/* Reads the Protobuf wire format. Each function advances *in and returns false on malformed or truncated data. */
#pragma once

#include "common/codec/binary.h"

enum proto_wire_type { PROTO_VARINT = 0, PROTO_FIXED64 = 1, PROTO_DELIMITED = 2, PROTO_FIXED32 = 5 };

struct proto_value {
    uint64_t bits; /* A number, or the length of `data`. */
    const uint8_t *data; /* NULL unless the wire type is PROTO_DELIMITED. */
};

static inline struct bytes proto_bytes(struct proto_value value)
{
    return bytes_of(value.data, value.data == NULL ? 0 : value.bits);
}

static inline bool proto_read_varint(struct bytes *in, uint64_t *out)
{
    uint8_t byte;
    *out = 0;
    for (uint32_t shift = 0; shift < 64 && bytes_take(in, &byte, 1); shift += 7) {
        *out |= (uint64_t)(byte & 0x7f) << shift;
        if (byte < 0x80) return true;
    }
    return false;
}

static inline bool proto_read_value(struct bytes *in, uint32_t wire_type, struct proto_value *out)
{
    struct bytes data;
    out->data = NULL;
    switch (wire_type) {
    case PROTO_VARINT: return proto_read_varint(in, &out->bits);
    case PROTO_FIXED32:
    case PROTO_FIXED64:
        if (!bytes_cut(in, wire_type == PROTO_FIXED32 ? 4 : 8, &data)) return false;
        out->bits = binary_little_endian(data);
        return true;
    case PROTO_DELIMITED:
        if (!proto_read_varint(in, &out->bits) || !bytes_cut(in, out->bits, &data)) return false;
        out->data = data.data;
        return true;
    default: return false;
    }
}

struct proto_record {
    uint32_t number, wire_type;
    struct proto_value value;
};

static inline bool proto_read_record(struct bytes *in, struct proto_record *out)
{
    uint64_t tag;
    if (!proto_read_varint(in, &tag) || tag > UINT32_MAX) return false;
    out->number = (uint32_t)tag >> 3;
    out->wire_type = tag & 7;
    return out->number > 0 && proto_read_value(in, out->wire_type, &out->value);
}
