/* Decodes Protobuf messages whose schema is known only at run time, which protobuf-c does not support.
 *
 * The records of a field can be anywhere in a message. Each message is therefore first sorted into one list of values
 * per field, and then written. */
#include <stdio.h>

#include "common/base/mem.h"
#include "common/codec/output.h"
#include "common/codec/protobuf/schema.h"
#include "common/codec/schema_registry.h"

/* Limits the scratch memory for one payload. Absent fields need memory too, so this also limits the time. */
#define SCRATCH_BYTES_MAX (32u << 20)
#define SCRATCH_BYTES_CACHED (1u << 20)

struct occurrence {
    struct proto_value value;
    struct occurrence *next;
};
struct slot {
    struct occurrence *first, *last; /* The values of the field with this index. */
    struct slot *chosen; /* The present field of the oneof with this index. */
};

struct protobuf {
    struct arena schema, scratch;
    const struct proto_type *root;
    size_t scratch_bytes;
    struct codec_output *out;
};

static void *allocate(struct protobuf *p, size_t size_bytes)
{
    p->scratch_bytes += arena_aligned(size_bytes);
    if (p->scratch_bytes <= SCRATCH_BYTES_MAX) return memset(arena_alloc(&p->scratch, size_bytes), 0, size_bytes);
    codec_reject(p->out, CODEC_TOO_LARGE, "Protobuf: the message has too many fields");
    return NULL;
}

static bool add_record(struct protobuf *p, const struct proto_type *type, struct slot *slots,
                       const struct proto_record *record)
{
    const struct proto_field *field = proto_find_field(type, record->number);
    if (field == NULL) return true;
    if (record->wire_type != field->wire_type && !(field->is_repeated && record->wire_type == PROTO_DELIMITED))
        return codec_reject(p->out, CODEC_MALFORMED,
                            "Protobuf: the field %.*s of %.*s has another type than in the schema",
                            TEXT_ARGS(field->name), TEXT_ARGS(type->name));
    struct slot *slot = &slots[field - type->fields];
    if (field->oneof > 0) {
        struct slot **chosen = &slots[field->oneof - 1].chosen;
        if (*chosen != NULL && *chosen != slot) (*chosen)->first = (*chosen)->last = NULL;
        *chosen = slot;
    }
    struct occurrence *occurrence = allocate(p, sizeof *occurrence);
    if (occurrence == NULL) return false;
    occurrence->value = record->value;
    *(slot->last == NULL ? &slot->first : &slot->last->next) = occurrence;
    slot->last = occurrence;
    return true;
}

/* Merges the parts of a message. Returns one slot per field, or NULL after rejecting the payload. */
static struct slot *collect(struct protobuf *p, const struct proto_type *type, const struct occurrence *part)
{
    struct slot *slots = allocate(p, (type->fields_count + 1) * sizeof *slots);
    struct proto_record record;
    for (; slots != NULL && part != NULL; part = part->next) {
        for (struct bytes rest = proto_bytes(part->value); rest.length > 0;) {
            ptrdiff_t offset = rest.data - p->out->payload.data;
            if (!proto_read_record(&rest, &record)) {
                codec_reject(p->out, CODEC_MALFORMED, "Protobuf: invalid or truncated field of %.*s at offset %td",
                             TEXT_ARGS(type->name), offset);
                return NULL;
            }
            if (!add_record(p, type, slots, &record)) return NULL;
        }
    }
    return slots;
}

static struct proto_value last_value(const struct slot *slot)
{
    return slot->last == NULL ? (struct proto_value){0} : slot->last->value;
}

/* ---- Writing JSON ---- */
static void put_enum(struct codec_output *out, const struct proto_type *type, uint32_t number)
{
    const struct proto_field *value = proto_find_field(type, number);
    if (value == NULL)
        codec_put_i64(out, (int32_t)number);
    else
        codec_put(out, type->shape == PROTO_ENUM_NULL ? TEXT("null") : value->name);
}

static int64_t from_zigzag(uint64_t bits)
{
    return (int64_t)(bits >> 1) ^ -(int64_t)(bits & 1);
}

static void put_scalar(struct codec_output *out, const struct proto_field *field, struct proto_value value)
{
    switch (field->kind) {
    case PROTO_DOUBLE: codec_put_f64(out, binary_float(value.bits, 8)); break;
    case PROTO_FLOAT: codec_put_f64(out, binary_float(value.bits, 4)); break;
    case PROTO_INT64:
    case PROTO_SFIXED64: codec_put_i64(out, (int64_t)value.bits); break;
    case PROTO_INT32:
    case PROTO_SFIXED32: codec_put_i64(out, (int32_t)value.bits); break;
    case PROTO_UINT64:
    case PROTO_UFIXED64: codec_put_u64(out, value.bits); break;
    case PROTO_UINT32:
    case PROTO_UFIXED32: codec_put_i64(out, (uint32_t)value.bits); break;
    case PROTO_SINT64: codec_put_i64(out, from_zigzag(value.bits)); break;
    case PROTO_SINT32: codec_put_i64(out, from_zigzag((uint32_t)value.bits)); break;
    case PROTO_BOOL: codec_put_bool(out, value.bits != 0); break;
    case PROTO_STRING: codec_put_string(out, proto_bytes(value)); break;
    case PROTO_BYTES: codec_put_bytes(out, proto_bytes(value)); break;
    case PROTO_ENUM: put_enum(out, field->type, (uint32_t)value.bits); break;
    case PROTO_GROUP:
    case PROTO_MESSAGE: UNREACHABLE();
    }
}

/* The remaining functions return false if the payload was rejected or the output is full. */
static bool put_message(struct protobuf *p, const struct proto_type *type, const struct occurrence *parts,
                        uint32_t depth);
static bool put_field(struct protobuf *p, const struct proto_field *field, const struct slot *slot, uint32_t depth);

static bool put_packed(struct codec_output *out, const struct proto_field *field, struct bytes rest)
{
    struct proto_value value;
    while (rest.length > 0 && !codec_is_full(out)) {
        if (!proto_read_value(&rest, field->wire_type, &value))
            return codec_reject(out, CODEC_MALFORMED, "Protobuf: the field %.*s is truncated", TEXT_ARGS(field->name));
        put_scalar(out, field, value);
        codec_put(out, TEXT(","));
    }
    return rest.length == 0;
}

static bool put_map_entry(struct protobuf *p, const struct proto_type *type, const struct occurrence *entry,
                          uint32_t depth)
{
    size_t offset = p->out->json.length;
    const struct slot *slots = collect(p, type, entry);
    if (slots == NULL || !put_field(p, &type->fields[0], &slots[0], depth)) return false;
    if (!codec_end_key(p->out, offset))
        return codec_reject(p->out, CODEC_MALFORMED, "Protobuf: invalid type of map key");
    return put_field(p, &type->fields[1], &slots[1], depth);
}

static bool put_repeated(struct protobuf *p, const struct proto_field *field, const struct slot *slot, uint32_t depth)
{
    bool is_map = field->kind == PROTO_MESSAGE && field->type->shape == PROTO_MAP_ENTRY;
    text_append_char(&p->out->json, is_map ? '{' : '[');
    for (const struct occurrence *at = slot->first; at != NULL; at = at->next) {
        if (codec_is_full(p->out)) return false;
        if (at->value.data != NULL && field->wire_type != PROTO_DELIMITED) {
            if (!put_packed(p->out, field, proto_bytes(at->value))) return false;
            continue;
        }
        if (field->kind != PROTO_MESSAGE)
            put_scalar(p->out, field, at->value);
        else if (!(is_map ? put_map_entry : put_message)(p, field->type, &(struct occurrence){.value = at->value},
                                                         depth))
            return false;
        codec_put(p->out, TEXT(","));
    }
    codec_put_end(p->out, is_map ? '}' : ']');
    return true;
}

static bool put_field(struct protobuf *p, const struct proto_field *field, const struct slot *slot, uint32_t depth)
{
    if (codec_is_full(p->out) || !codec_check_depth(p->out, depth)) return false;
    if (field->is_repeated) return put_repeated(p, field, slot, depth + 1);
    if (field->kind == PROTO_MESSAGE) return put_message(p, field->type, slot->first, depth);
    put_scalar(p->out, field, last_value(slot));
    return true;
}

static bool put_message(struct protobuf *p, const struct proto_type *type, const struct occurrence *parts,
                        uint32_t depth)
{
    const struct slot *slots = collect(p, type, parts);
    if (slots == NULL) return false;
    if (type->shape == PROTO_TIMESTAMP) {
        codec_put_seconds(p->out, (int64_t)last_value(&slots[0]).bits, (uint32_t)last_value(&slots[1]).bits);
        return true;
    }
    if (type->shape == PROTO_UNWRAPPED) {
        for (uint32_t i = 0; i < type->fields_count; i++)
            if (slots[i].first != NULL || !type->fields[i].has_presence)
                return put_field(p, &type->fields[i], &slots[i], depth + 1);
        codec_put(p->out, TEXT("null"));
        return true;
    }
    codec_put(p->out, TEXT("{"));
    for (uint32_t i = 0; i < type->fields_count; i++) {
        if (slots[i].first == NULL && type->fields[i].has_presence) continue;
        codec_put(p->out, type->fields[i].name);
        codec_put(p->out, TEXT(":"));
        if (!put_field(p, &type->fields[i], &slots[i], depth + 1)) return false;
        codec_put(p->out, TEXT(","));
    }
    codec_put_end(p->out, '}');
    return true;
}

/* ---- Schema Registry ---- */
static bool read_index(struct bytes *in, uint64_t *out) /* Reads a zigzag varint that is not negative. */
{
    if (!proto_read_varint(in, out) || *out % 2 != 0) return false;
    *out /= 2;
    return true;
}

static const struct proto_type *nested_type(const struct proto_type *scope, uint64_t index)
{
    const struct proto_type *type = scope == NULL ? NULL : scope->first_nested;
    for (; type != NULL && index > 0; index--) type = type->next_sibling;
    return type;
}

/* Skips the message indexes, which are a counted path to the message's type within its file. The empty path stands for
 * the first type. The registered file may have further types, so a path that selects none is accepted. */
static bool skip_indexes(const struct protobuf *p, struct bytes *in)
{
    uint64_t count, index;
    bool is_valid = read_index(in, &count);
    const struct proto_type *type = count == 0 ? p->root->file->first_nested : p->root->file;
    for (; is_valid && count > 0; count--) {
        is_valid = read_index(in, &index);
        type = nested_type(type, index);
    }
    if (!is_valid) return codec_reject(p->out, CODEC_MALFORMED, "Protobuf: invalid message indexes");
    return type == NULL || type == p->root ||
           codec_reject(p->out, CODEC_MALFORMED, "Protobuf: the message indexes select %.*s instead of %.*s",
                        TEXT_ARGS(type->name), TEXT_ARGS(p->root->name));
}

/* Avro has the same header, and fails in any of the ways in which random bytes do. */
static void mention_avro(struct codec_output *out)
{
    char cause[640];
    if (out->count != 1 || out->items[0].status != CODEC_MALFORMED) return;
    (void)snprintf(cause, sizeof cause, "%s", out->json.data + out->items[0].offset);
    codec_reject(out, CODEC_MALFORMED, "%s. The record has a Schema Registry header. " SCHEMA_REGISTRY_NO_AVRO, cause);
}

/* ---- The codec ---- */
static void decode(void *self, const struct codec_input *in, struct codec_output *out)
{
    struct protobuf *p = self;
    struct text payload = text_slice((const char *)in->payload.data, in->payload.length);
    struct text content = schema_registry_content(payload);
    struct bytes message = bytes_of(content.data, content.length);
    bool has_header = schema_registry_has_header(payload);
    p->out = out;
    p->scratch_bytes = 0;
    codec_begin_document(out);
    if ((!has_header || skip_indexes(p, &message)) &&
        put_message(p, p->root, &(struct occurrence){.value = {message.length, message.data}}, 0))
        codec_end_document(out);
    else if (has_header)
        mention_avro(out);
    (p->scratch_bytes > SCRATCH_BYTES_CACHED ? arena_free : arena_reset)(&p->scratch);
}

static void close_codec(void *self)
{
    struct protobuf *p = self;
    arena_free(&p->schema);
    arena_free(&p->scratch);
    free(p);
}

static int open_codec(void **self, const struct codec_format *format, struct text_builder *why)
{
    struct protobuf *p = mem_zalloc(sizeof *p);
    p->root = proto_schema_load(format->schema, format->message, &p->schema, why);
    if (p->root == NULL) {
        close_codec(p);
        return ERR_INVALID;
    }
    *self = p;
    return 0;
}

const struct codec_ops codec_protobuf = {.open = open_codec, .close = close_codec, .decode = decode};
