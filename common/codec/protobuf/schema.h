/* Protobuf message types, loaded from a FileDescriptorSet. */
#pragma once

#include "common/base/arena.h"
#include "common/codec/protobuf/wire.h"

enum proto_kind { /* The values of FieldDescriptorProto.Type. */
                  PROTO_DOUBLE = 1,
                  PROTO_FLOAT,
                  PROTO_INT64,
                  PROTO_UINT64,
                  PROTO_INT32,
                  PROTO_UFIXED64,
                  PROTO_UFIXED32,
                  PROTO_BOOL,
                  PROTO_STRING,
                  PROTO_GROUP,
                  PROTO_MESSAGE,
                  PROTO_BYTES,
                  PROTO_UINT32,
                  PROTO_ENUM,
                  PROTO_SFIXED32,
                  PROTO_SFIXED64,
                  PROTO_SINT32,
                  PROTO_SINT64,
};

/* How a type appears in JSON. */
enum proto_shape {
    PROTO_OBJECT,
    PROTO_MAP_ENTRY,
    PROTO_UNWRAPPED, /* Only the value of its one present field, as for DoubleValue, Struct and Value. */
    PROTO_TIMESTAMP,
    PROTO_ENUM_NAME,
    PROTO_ENUM_NULL,
};

struct proto_field { /* A field of a message, or a value of an enum. */
    uint32_t number;
    uint32_t position; /* The order of declaration. */
    struct text name; /* As a JSON string. */
    enum proto_kind kind;
    enum proto_wire_type wire_type;
    bool is_repeated;
    bool has_presence; /* The field is omitted if it is absent. Other fields then have their zero value. */
    uint32_t oneof; /* The index of the field's oneof plus 1, or 0. At most the number of fields. */
    const struct proto_type *type; /* Set for a message or an enum. */
};

struct proto_type {
    struct text name; /* The full name, without a leading dot. */
    enum proto_shape shape;
    struct proto_field *fields; /* Sorted by number. */
    uint32_t fields_count;
    /* The declarations, in their order. A file is a type without fields. Only `name` is valid in an unused type. */
    const struct proto_type *file, *first_nested, *next_sibling;
};

/* Returns the message type `name`, which `arena` owns. Returns NULL and appends the problem to `why` on failure. */
const struct proto_type *proto_schema_load(struct bytes descriptor_set, struct text name, struct arena *arena,
                                           struct text_builder *why);

/* Returns the first field with this number, or NULL. */
static inline const struct proto_field *proto_find_field(const struct proto_type *type, uint32_t number)
{
    uint32_t low = 0, high = type->fields_count;
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        if (type->fields[middle].number < number)
            low = middle + 1;
        else
            high = middle;
    }
    return low < type->fields_count && type->fields[low].number == number ? &type->fields[low] : NULL;
}
