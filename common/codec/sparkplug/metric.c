/* Resolves the name and data type of a metric, and converts its value and properties. */
#include "common/codec/sparkplug/metric.h"

#include "common/codec/binary.h"

#define ARENA_BYTES_MAX (32u << 20) /* An unpacked message can be a hundred times as large as its encoding. */
#define NESTING_MAX 16u /* Templates or property sets within each other. */

enum { TYPE_UNKNOWN = 0, TYPE_FIRST_ARRAY = 22, TYPE_BOOLEAN_ARRAY = 32, TYPE_STRING_ARRAY = 33 };

/* Indexed by the specification's data type number. The kind and size describe a number or array element. */
static const struct datatype {
    const char *name;
    enum binary_kind kind;
    uint32_t size_bytes;
} datatypes[] = {
    {.name = "Unknown"},
    {"Int8", BINARY_SIGNED, 1},
    {"Int16", BINARY_SIGNED, 2},
    {"Int32", BINARY_SIGNED, 4},
    {"Int64", BINARY_SIGNED, 8},
    {"UInt8", BINARY_UNSIGNED, 1},
    {"UInt16", BINARY_UNSIGNED, 2},
    {"UInt32", BINARY_UNSIGNED, 4},
    {"UInt64", BINARY_UNSIGNED, 8},
    {.name = "Float"},
    {.name = "Double"},
    {.name = "Boolean"},
    {.name = "String"},
    {"DateTime", BINARY_SIGNED, 8},
    {.name = "Text"},
    {.name = "UUID"},
    {.name = "DataSet"},
    {.name = "Bytes"},
    {.name = "File"},
    {.name = "Template"},
    {.name = "PropertySet"},
    {.name = "PropertySetList"},
    {"Int8Array", BINARY_SIGNED, 1},
    {"Int16Array", BINARY_SIGNED, 2},
    {"Int32Array", BINARY_SIGNED, 4},
    {"Int64Array", BINARY_SIGNED, 8},
    {"UInt8Array", BINARY_UNSIGNED, 1},
    {"UInt16Array", BINARY_UNSIGNED, 2},
    {"UInt32Array", BINARY_UNSIGNED, 4},
    {"UInt64Array", BINARY_UNSIGNED, 8},
    {"FloatArray", BINARY_FLOAT, 4},
    {"DoubleArray", BINARY_FLOAT, 8},
    {.name = "BooleanArray"},
    {.name = "StringArray"},
    {"DateTimeArray", BINARY_SIGNED, 8},
};

static const struct datatype *datatype_of(uint64_t number)
{
    return &datatypes[number < ARRAY_COUNT(datatypes) ? number : TYPE_UNKNOWN];
}

static bool fail(struct spb_reader *r, enum codec_status status, const char *problem)
{
    r->status = status;
    r->problem = problem;
    return false;
}

/* ---- Unpacking ---- */
static void *on_allocate(void *self, size_t size_bytes)
{
    struct spb_reader *r = self;
    r->arena_bytes += arena_aligned(size_bytes);
    return r->arena_bytes > ARENA_BYTES_MAX ? NULL : arena_alloc(r->arena, size_bytes);
}

static void on_release(UNUSED void *self, UNUSED void *memory)
{
}

void *spb_unpack(struct spb_reader *r, const ProtobufCMessageDescriptor *type, struct bytes data)
{
    void *message =
        protobuf_c_message_unpack(type, &(ProtobufCAllocator){on_allocate, on_release, r}, data.length, data.data);
    if (message == NULL && r->arena_bytes > ARENA_BYTES_MAX)
        fail(r, CODEC_TOO_LARGE, "it has too many fields");
    else if (message == NULL)
        fail(r, CODEC_MALFORMED, "the Protobuf encoding is invalid");
    return message;
}

static void *unpack_nested(struct spb_reader *r, const ProtobufCMessageDescriptor *type, ProtobufCBinaryData data,
                           uint32_t depth)
{
    if (depth < NESTING_MAX) return spb_unpack(r, type, spb_bytes(data));
    fail(r, CODEC_TOO_DEEP, "templates or properties are nested too deeply");
    return NULL;
}

/* ---- Values ---- */
/* Metrics, parameters, properties and cells all have a `oneof` that starts with these alternatives. */
enum { SCALAR_INT32, SCALAR_INT64, SCALAR_FLOAT32, SCALAR_FLOAT64, SCALAR_BOOLEAN, SCALAR_TEXT };
union scalar {
    uint32_t narrow;
    uint64_t wide;
    protobuf_c_boolean boolean;
    ProtobufCBinaryData text;
};

/* Encoders differ in whether they extend the sign of a small integer, so only the bytes of its data type count. */
static void put_integer(struct codec_output *out, const struct datatype *type, uint64_t bits, uint32_t size_bytes)
{
    if (type->size_bytes > 0 && type->size_bytes < size_bytes) size_bytes = type->size_bytes;
    if (type->kind == BINARY_SIGNED)
        codec_put_i64(out, binary_signed(bits, size_bytes));
    else
        codec_put_u64(out, bits & UINT64_MAX >> (64 - 8 * size_bytes));
}

static void put_scalar(struct codec_output *out, uint64_t datatype, int alternative, const void *oneof)
{
    const union scalar *value = oneof;
    switch (alternative) {
    case SCALAR_INT32: put_integer(out, datatype_of(datatype), value->narrow, 4); break;
    case SCALAR_INT64: put_integer(out, datatype_of(datatype), value->wide, 8); break;
    case SCALAR_FLOAT32: codec_put_f64(out, binary_float(value->narrow, 4)); break;
    case SCALAR_FLOAT64: codec_put_f64(out, binary_float(value->wide, 8)); break;
    case SCALAR_BOOLEAN: codec_put_bool(out, value->boolean); break;
    case SCALAR_TEXT: codec_put_string(out, spb_bytes(value->text)); break;
    default: codec_put(out, TEXT("null"));
    }
}
#define PUT_SCALAR(out, datatype, message, TYPE) \
    put_scalar(out, datatype, (int)(message)->value_case - SPB__##TYPE##__VALUE_INT32, &(message)->text)

static void put_key(struct codec_output *out, struct bytes name)
{
    codec_put_string(out, name);
    codec_put(out, TEXT(":"));
}

/* The count comes first, followed by one bit per element, starting with the highest. */
static bool put_booleans(struct codec_output *out, struct bytes data)
{
    struct bytes head;
    if (!bytes_cut(&data, 4, &head)) return data.length == 0;
    uint64_t count = binary_little_endian(head);
    if (count > data.length * 8) return false;
    for (uint64_t i = 0; i < count && !codec_is_full(out); i++)
        codec_put(out, data.data[i / 8] & 0x80 >> i % 8 ? TEXT("true,") : TEXT("false,"));
    return true;
}

static bool put_strings(struct codec_output *out, struct bytes data)
{
    struct text item, rest = text_slice((const char *)data.data, data.length);
    while (rest.length > 0) {
        if (!text_cut(rest, '\0', &item, &rest)) return false;
        codec_put_string(out, bytes_of(item.data, item.length));
        codec_put(out, TEXT(","));
    }
    return true;
}

static bool put_numbers(struct codec_output *out, const struct datatype *type, struct bytes data)
{
    for (struct bytes item; !codec_is_full(out) && bytes_cut(&data, type->size_bytes, &item);) {
        if (type->kind == BINARY_FLOAT)
            codec_put_f64(out, binary_float(binary_little_endian(item), item.length));
        else
            put_integer(out, type, binary_little_endian(item), type->size_bytes);
        codec_put(out, TEXT(","));
    }
    return data.length == 0;
}

static bool put_raw(struct spb_reader *r, uint64_t datatype, struct bytes data)
{
    if (datatype < TYPE_FIRST_ARRAY || datatype >= ARRAY_COUNT(datatypes)) {
        codec_put_bytes(r->out, data);
        return true;
    }
    codec_put(r->out, TEXT("["));
    bool is_valid = datatype == TYPE_BOOLEAN_ARRAY  ? put_booleans(r->out, data)
                    : datatype == TYPE_STRING_ARRAY ? put_strings(r->out, data)
                                                    : put_numbers(r->out, &datatypes[datatype], data);
    codec_put_end(r->out, ']');
    return is_valid || fail(r, CODEC_MALFORMED, "the array is truncated");
}

static bool put_dataset(struct spb_reader *r, struct bytes data)
{
    const Spb__Dataset *set = spb_unpack(r, &spb__dataset__descriptor, data);
    if (set == NULL) return false;
    codec_put(r->out, TEXT("["));
    for (size_t i = 0; i < set->n_rows && !codec_is_full(r->out); i++) {
        const Spb__Row *row = set->rows[i];
        if (row->n_cells != set->n_columns || row->n_cells != set->n_datatypes)
            return fail(r, CODEC_MALFORMED, "a row does not match the columns of its data set");
        codec_put(r->out, TEXT("{"));
        for (size_t k = 0; k < row->n_cells; k++) {
            put_key(r->out, spb_bytes(set->columns[k]));
            PUT_SCALAR(r->out, set->datatypes[k], row->cells[k], CELL);
            codec_put(r->out, TEXT(","));
        }
        codec_put_end(r->out, '}');
        codec_put(r->out, TEXT(","));
    }
    codec_put_end(r->out, ']');
    return true;
}

/* ---- Properties ---- */
static bool put_properties(struct spb_reader *r, ProtobufCBinaryData data, uint32_t depth);

static bool put_properties_list(struct spb_reader *r, ProtobufCBinaryData data, uint32_t depth)
{
    const Spb__PropertiesList *list = unpack_nested(r, &spb__properties_list__descriptor, data, depth);
    if (list == NULL) return false;
    codec_put(r->out, TEXT("["));
    for (size_t i = 0; i < list->n_items; i++) {
        if (!put_properties(r, list->items[i], depth)) return false;
        codec_put(r->out, TEXT(","));
    }
    codec_put_end(r->out, ']');
    return true;
}

static bool put_property(struct spb_reader *r, const Spb__Property *property, uint32_t depth)
{
    if (property->is_null) {
        codec_put(r->out, TEXT("null"));
        return true;
    }
    if (property->value_case == SPB__PROPERTY__VALUE_SET) return put_properties(r, property->set, depth);
    if (property->value_case == SPB__PROPERTY__VALUE_LIST) return put_properties_list(r, property->list, depth);
    PUT_SCALAR(r->out, property->datatype, property, PROPERTY);
    return true;
}

static bool put_properties(struct spb_reader *r, ProtobufCBinaryData data, uint32_t depth)
{
    const Spb__Properties *set = unpack_nested(r, &spb__properties__descriptor, data, depth);
    if (set == NULL) return false;
    if (set->n_keys != set->n_values) return fail(r, CODEC_MALFORMED, "a property lacks its key or its value");
    codec_put(r->out, TEXT("{"));
    for (size_t i = 0; i < set->n_keys; i++) {
        put_key(r->out, spb_bytes(set->keys[i]));
        if (!put_property(r, set->values[i], depth + 1)) return false;
        codec_put(r->out, TEXT(","));
    }
    codec_put_end(r->out, '}');
    return true;
}

/* ---- Metrics ---- */
struct resolved {
    struct bytes name;
    uint64_t datatype;
    uint64_t parent; /* A hash of the names of the enclosing template instances. */
    const Spb__Template *template; /* Set once the value has been written, if it is a template. */
};

static uint64_t path_of(const struct resolved *metric)
{
    return text_hash(metric->parent, text_slice((const char *)metric->name.data, metric->name.length));
}

static struct spb_key name_key(const struct resolved *metric)
{
    return (struct spb_key){metric->parent << 1, path_of(metric)};
}

static struct spb_key alias_key(const struct resolved *metric, uint64_t alias)
{
    return (struct spb_key){metric->parent << 1 | 1, alias};
}

static void define(struct spb_birth *birth, const Spb__Metric *metric, const struct resolved *resolved)
{
    struct spb_definition definition = {name_key(resolved), (uint32_t)birth->names.length, (uint32_t)metric->name.len,
                                        metric->datatype};
    bytes_buffer_append(&birth->names, metric->name.data, metric->name.len);
    bytes_buffer_append(&birth->definitions, &definition, sizeof definition);
    definition.key = alias_key(resolved, metric->alias);
    if (metric->has_alias) bytes_buffer_append(&birth->definitions, &definition, sizeof definition);
}

/* The encoding alone shows neither the sign of an integer nor the element type of an array. */
static bool needs_datatype(const Spb__Metric *metric)
{
    return !metric->is_null &&
           (metric->value_case == SPB__METRIC__VALUE_INT32 || metric->value_case == SPB__METRIC__VALUE_INT64 ||
            metric->value_case == SPB__METRIC__VALUE_RAW);
}

static bool resolve(struct spb_reader *r, const Spb__Metric *metric, uint64_t parent, struct resolved *out)
{
    bool has_name = metric->name.len > 0;
    *out = (struct resolved){.name = spb_bytes(metric->name), .datatype = metric->datatype, .parent = parent};
    if (!has_name && (r->defined != NULL || !metric->has_alias)) return fail(r, CODEC_MALFORMED, "it has no name");
    if (r->defined != NULL) define(r->defined, metric, out);
    if (r->defined != NULL || (has_name && metric->datatype != TYPE_UNKNOWN)) return true;
    const struct spb_definition *known =
        spb_birth_find(r->known, has_name ? name_key(out) : alias_key(out, metric->alias));
    if (known == NULL)
        return (has_name && !needs_datatype(metric)) || fail(r, CODEC_UNKNOWN_ALIAS, "no birth message has defined it");
    if (!has_name) out->name = spb_name_of(r->known, known);
    r->has_used_alias |= !has_name;
    if (metric->datatype == TYPE_UNKNOWN) out->datatype = known->datatype;
    return true;
}

struct text spb_metric_name(struct spb_reader *r, const Spb__Metric *metric)
{
    struct resolved resolved;
    (void)resolve(r, metric, BYTES_HASH_SEED, &resolved);
    return text_slice((const char *)resolved.name.data, resolved.name.length);
}

static bool put_value(struct spb_reader *r, const Spb__Metric *metric, struct resolved *resolved, uint32_t depth);

static bool put_template(struct spb_reader *r, ProtobufCBinaryData data, struct resolved *resolved, uint32_t depth)
{
    const Spb__Template *template = resolved->template = unpack_nested(r, &spb__template__descriptor, data, depth);
    if (template == NULL) return false;
    uint64_t path = path_of(resolved);
    codec_put(r->out, TEXT("{"));
    for (size_t i = 0; i < template->n_members && (r->defined != NULL || !codec_is_full(r->out)); i++) {
        struct resolved member;
        if (!resolve(r, template->members[i], path, &member)) return false;
        put_key(r->out, member.name);
        if (!put_value(r, template->members[i], &member, depth + 1)) return false;
        codec_put(r->out, TEXT(","));
    }
    codec_put_end(r->out, '}');
    return true;
}

static bool put_value(struct spb_reader *r, const Spb__Metric *metric, struct resolved *resolved, uint32_t depth)
{
    switch (metric->is_null ? SPB__METRIC__VALUE__NOT_SET : metric->value_case) {
    case SPB__METRIC__VALUE__NOT_SET: codec_put(r->out, TEXT("null")); return true;
    case SPB__METRIC__VALUE_RAW: return put_raw(r, resolved->datatype, spb_bytes(metric->raw));
    case SPB__METRIC__VALUE_DATASET: return put_dataset(r, spb_bytes(metric->dataset));
    case SPB__METRIC__VALUE_STRUCTURE: return put_template(r, metric->structure, resolved, depth);
    default: PUT_SCALAR(r->out, resolved->datatype, metric, METRIC); return true;
    }
}

static void put_template_fields(struct codec_output *out, const Spb__Template *template)
{
    if (template->has_reference) {
        codec_put(out, TEXT(",\"template\":"));
        codec_put_string(out, spb_bytes(template->reference));
    }
    if (template->n_parameters == 0) return;
    codec_put(out, TEXT(",\"parameters\":{"));
    for (size_t i = 0; i < template->n_parameters; i++) {
        put_key(out, spb_bytes(template->parameters[i]->name));
        PUT_SCALAR(out, template->parameters[i]->datatype, template->parameters[i], PARAMETER);
        codec_put(out, TEXT(","));
    }
    codec_put_end(out, '}');
}

bool spb_put_metric(struct spb_reader *r, const Spb__Metric *metric)
{
    struct codec_output *out = r->out;
    struct resolved resolved;
    if (!resolve(r, metric, BYTES_HASH_SEED, &resolved)) return false;
    codec_put(out, TEXT(",\"name\":"));
    codec_put_string(out, resolved.name);
    codec_put(out, TEXT(",\"value\":"));
    if (!put_value(r, metric, &resolved, 0)) return false;
    codec_put(out, TEXT(",\"datatype\":\""));
    codec_put(out, text_of(datatype_of(resolved.datatype)->name));
    bool is_definition = resolved.template != NULL && resolved.template->is_definition;
    codec_put(out, is_definition ? TEXT("\",\"kind\":\"definition\"") : TEXT("\",\"kind\":\"metric\""));
    if (metric->is_historical) codec_put(out, TEXT(",\"historical\":true"));
    if (metric->is_transient) codec_put(out, TEXT(",\"transient\":true"));
    if (resolved.template != NULL) put_template_fields(out, resolved.template);
    if (!metric->has_properties) return true;
    codec_put(out, TEXT(",\"properties\":"));
    return put_properties(r, metric->properties, 0);
}

/* ---- Messages that need no birth ---- */
static bool pack(struct spb_reader *r, const ProtobufCMessage *message, ProtobufCBinaryData *out)
{
    size_t size_bytes = protobuf_c_message_get_packed_size(message);
    if (size_bytes > CODEC_RESOLVED_BYTES_MAX) return false;
    out->data = arena_alloc(r->arena, size_bytes + 1);
    out->len = protobuf_c_message_pack(message, out->data);
    return true;
}

static bool complete_metric(struct spb_reader *r, Spb__Metric *metric, uint64_t parent, uint32_t depth)
{
    struct resolved resolved;
    if (!resolve(r, metric, parent, &resolved)) return true;
    if (resolved.name.length > CODEC_RESOLVED_BYTES_MAX) return false;
    metric->name = (ProtobufCBinaryData){resolved.name.length, (uint8_t *)(uintptr_t)resolved.name.data};
    metric->datatype = (uint32_t)resolved.datatype;
    metric->has_name = metric->has_datatype = true;
    if (metric->value_case != SPB__METRIC__VALUE_STRUCTURE) return true;
    Spb__Template *template = unpack_nested(r, &spb__template__descriptor, metric->structure, depth);
    if (template == NULL) return true;
    uint64_t path = path_of(&resolved);
    for (size_t i = 0; i < template->n_members; i++)
        if (!complete_metric(r, template->members[i], path, depth + 1)) return false;
    return pack(r, &template->base, &metric->structure);
}

bool spb_pack_resolved(struct spb_reader *r, Spb__Payload *payload, ProtobufCBinaryData *out)
{
    for (size_t i = 0; i < payload->n_metrics; i++)
        if (!complete_metric(r, payload->metrics[i], BYTES_HASH_SEED, 0)) return false;
    return pack(r, &payload->base, out);
}
