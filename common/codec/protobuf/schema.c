/* Loads a descriptor set. It first indexes all types by name, and then loads those that the message can contain. */
#include "common/codec/protobuf/schema.h"

#include <stdlib.h>

#include "common/base/map.h"
#include "common/json/value.h"

#define NAME_BYTES_MAX 256u /* Limits a full name, and thereby the nesting of declarations. */
#define NAMES_SHOWN 8u

/* Field numbers and values of google/protobuf/descriptor.proto. */
enum { SET_FILE = 1, NAME = 1, MEMBER = 2, ENUM_VALUE_NUMBER = 2, OPTION_MAP_ENTRY = 7, LABEL_REPEATED = 3 };
enum { FILE_PACKAGE = 2, FILE_MESSAGE = 4, FILE_ENUM = 5, FILE_SYNTAX = 12 };
enum { MESSAGE_NESTED = 3, MESSAGE_ENUM = 4, MESSAGE_OPTIONS = 7 };
enum { FIELD_NUMBER = 3, FIELD_LABEL = 4, FIELD_TYPE = 5, FIELD_TYPE_NAME = 6, FIELD_ONEOF = 9 };

struct declaration {
    struct proto_type type;
    struct bytes descriptor;
    struct text syntax;
    bool is_enum, is_queued;
    struct declaration *next;
};

struct schema_loader {
    struct arena *arena;
    struct text_builder *why;
    struct map declarations;
    struct declaration *queue; /* The types that are needed but not yet loaded. */
    struct text_builder scratch;
    bool is_malformed;
};

/* ---- Reading descriptors ---- */
static bool next_value(struct schema_loader *l, struct bytes *in, uint32_t number, struct proto_value *out)
{
    struct proto_record record;
    while (in->length > 0 && !l->is_malformed) {
        if (!proto_read_record(in, &record)) {
            l->is_malformed = true;
        } else if (record.number == number) {
            *out = record.value;
            return true;
        }
    }
    return false;
}

static struct proto_value get(struct schema_loader *l, struct bytes descriptor, uint32_t number)
{
    struct proto_value value = {0};
    (void)next_value(l, &descriptor, number, &value);
    return value;
}

static struct text get_text(struct schema_loader *l, struct bytes descriptor, uint32_t number)
{
    struct bytes value = proto_bytes(get(l, descriptor, number));
    return text_slice((const char *)value.data, value.length);
}

/* Indexes the types in the field `number` of a file or message, and their nested types. */
static void declare(struct schema_loader *l, struct declaration *scope, uint32_t number, bool is_enum)
{
    const struct proto_type **link = &scope->type.first_nested;
    struct proto_value value;
    for (struct bytes rest = scope->descriptor; next_value(l, &rest, number, &value);) {
        struct text name = get_text(l, proto_bytes(value), NAME), prefix = scope->type.name;
        l->is_malformed |= !text_is_name(name, NAME_BYTES_MAX) && !text_starts_with(name, "_");
        l->is_malformed |= prefix.length + name.length >= NAME_BYTES_MAX;
        if (l->is_malformed) return;
        text_builder_clear(&l->scratch);
        text_append_format(&l->scratch, "%.*s%s%.*s", TEXT_ARGS(prefix), prefix.length > 0 ? "." : "", TEXT_ARGS(name));
        struct declaration *d = arena_alloc(l->arena, sizeof *d);
        *d = (struct declaration){.type.name = arena_text(l->arena, text_builder_view(&l->scratch)),
                                  .type.file = scope->type.file,
                                  .descriptor = proto_bytes(value),
                                  .syntax = scope->syntax,
                                  .is_enum = is_enum};
        map_put(&l->declarations, d->type.name, d);
        if (is_enum) continue;
        *link = &d->type;
        link = &d->type.next_sibling;
        declare(l, d, MESSAGE_NESTED, false);
        declare(l, d, MESSAGE_ENUM, true);
    }
}

/* ---- Loading types ---- */
static struct proto_type *require_type(struct schema_loader *l, struct text name, bool is_enum)
{
    (void)text_consume(&name, '.');
    struct declaration *d = map_get(&l->declarations, name);
    if (d == NULL || d->is_enum != is_enum) {
        text_append_format(l->why, "it does not define the %s `%.*s`", is_enum ? "enum" : "message", TEXT_ARGS(name));
        return NULL;
    }
    if (!d->is_queued) {
        d->is_queued = true;
        d->next = l->queue;
        l->queue = d;
    }
    return &d->type;
}

static enum proto_shape shape_of(struct schema_loader *l, const struct declaration *d)
{
    struct text name = d->type.name;
    if (d->is_enum) return text_is(name, "google.protobuf.NullValue") ? PROTO_ENUM_NULL : PROTO_ENUM_NAME;
    if (get(l, proto_bytes(get(l, d->descriptor, MESSAGE_OPTIONS)), OPTION_MAP_ENTRY).bits != 0) return PROTO_MAP_ENTRY;
    if (text_is(name, "google.protobuf.Timestamp")) return PROTO_TIMESTAMP;
    bool is_wrapper =
        text_starts_with(name, "google.protobuf.") && text_ends_with(name, "Value") && d->type.fields_count == 1;
    return is_wrapper || text_is(name, "google.protobuf.Value") || text_is(name, "google.protobuf.Struct")
               ? PROTO_UNWRAPPED
               : PROTO_OBJECT;
}

static enum proto_wire_type wire_type_of(enum proto_kind kind)
{
    if (kind == PROTO_DOUBLE || kind == PROTO_UFIXED64 || kind == PROTO_SFIXED64) return PROTO_FIXED64;
    if (kind == PROTO_FLOAT || kind == PROTO_UFIXED32 || kind == PROTO_SFIXED32) return PROTO_FIXED32;
    return kind == PROTO_STRING || kind == PROTO_BYTES || kind == PROTO_MESSAGE ? PROTO_DELIMITED : PROTO_VARINT;
}

static bool load_field(struct schema_loader *l, const struct declaration *d, struct bytes descriptor,
                       struct proto_field *field)
{
    struct proto_value oneof = {0};
    struct bytes rest = descriptor;
    uint64_t kind = get(l, descriptor, FIELD_TYPE).bits;
    if (next_value(l, &rest, FIELD_ONEOF, &oneof)) field->oneof = (uint32_t)oneof.bits + 1;
    l->is_malformed |= kind < PROTO_DOUBLE || kind > PROTO_SINT64 || oneof.bits >= d->type.fields_count;
    if (l->is_malformed) return false;
    if (kind == PROTO_GROUP || text_is(d->syntax, "editions")) {
        text_append_format(l->why, "the message `%.*s` uses %s, which are not supported", TEXT_ARGS(d->type.name),
                           kind == PROTO_GROUP ? "groups" : "editions");
        return false;
    }
    field->kind = (enum proto_kind)kind;
    field->wire_type = wire_type_of(field->kind);
    field->is_repeated = get(l, descriptor, FIELD_LABEL).bits == LABEL_REPEATED;
    field->has_presence =
        !field->is_repeated && (kind == PROTO_MESSAGE || field->oneof > 0 || !text_is(d->syntax, "proto3"));
    if (kind != PROTO_MESSAGE && kind != PROTO_ENUM) return true;
    field->type = require_type(l, get_text(l, descriptor, FIELD_TYPE_NAME), kind == PROTO_ENUM);
    return field->type != NULL;
}

static int compare_fields(const void *a, const void *b)
{
    const struct proto_field *x = a, *y = b;
    return x->number != y->number ? (x->number < y->number ? -1 : 1) : (int)x->position - (int)y->position;
}

static bool load_type(struct schema_loader *l, struct declaration *d)
{
    struct proto_type *type = &d->type;
    struct proto_value value;
    struct bytes rest = d->descriptor;
    while (next_value(l, &rest, MEMBER, &value)) type->fields_count++;
    type->fields = arena_zalloc(l->arena, (type->fields_count + 1) * sizeof *type->fields);
    type->shape = shape_of(l, d);
    l->is_malformed |= (type->shape == PROTO_MAP_ENTRY || type->shape == PROTO_TIMESTAMP) && type->fields_count != 2;
    rest = d->descriptor;
    for (uint32_t i = 0; next_value(l, &rest, MEMBER, &value); i++) {
        struct proto_field *field = &type->fields[i];
        text_builder_clear(&l->scratch);
        json_append_text(&l->scratch, get_text(l, proto_bytes(value), NAME));
        field->name = arena_text(l->arena, text_builder_view(&l->scratch));
        field->number = (uint32_t)get(l, proto_bytes(value), d->is_enum ? ENUM_VALUE_NUMBER : FIELD_NUMBER).bits;
        field->position = i;
        if (!d->is_enum && !load_field(l, d, proto_bytes(value), field)) return false;
    }
    qsort(type->fields, type->fields_count, sizeof *type->fields, compare_fields);
    return !l->is_malformed;
}

static void list_messages(struct schema_loader *l)
{
    uint32_t count = 0;
    MAP_EACH (entry, &l->declarations) {
        const struct declaration *d = entry->value;
        if (d->is_enum || text_starts_with(d->type.name, "google.") || shape_of(l, d) != PROTO_OBJECT) continue;
        if (count++ < NAMES_SHOWN)
            text_append_format(l->why, ", %s`%.*s`", count == 1 ? "but " : "", TEXT_ARGS(d->type.name));
    }
    if (count > NAMES_SHOWN) text_append_format(l->why, " and %u more", count - NAMES_SHOWN);
}

const struct proto_type *proto_schema_load(struct bytes descriptor_set, struct text name, struct arena *arena,
                                           struct text_builder *why)
{
    struct schema_loader l = {.arena = arena, .why = why};
    struct proto_value value;
    while (next_value(&l, &descriptor_set, SET_FILE, &value)) {
        struct declaration *file = arena_alloc(arena, sizeof *file);
        *file = (struct declaration){.type.file = &file->type, .descriptor = proto_bytes(value)};
        file->type.name = get_text(&l, file->descriptor, FILE_PACKAGE);
        file->syntax = get_text(&l, file->descriptor, FILE_SYNTAX);
        declare(&l, file, FILE_MESSAGE, false);
        declare(&l, file, FILE_ENUM, true);
    }
    const struct proto_type *root = l.is_malformed ? NULL : require_type(&l, name, false);
    if (root == NULL && !l.is_malformed) list_messages(&l);
    while (root != NULL && l.queue != NULL) {
        struct declaration *d = l.queue;
        l.queue = d->next;
        if (!load_type(&l, d)) root = NULL;
    }
    if (l.is_malformed && why->length == 0) text_append_cstr(why, "it is not a Protobuf descriptor set");
    map_free(&l.declarations);
    text_builder_free(&l.scratch);
    return root;
}
