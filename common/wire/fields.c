/* Reads and writes structs as JSON objects, driven by the field tables described in fields.h. */
#include "common/wire/fields.h"

#include <inttypes.h>
#include <stdio.h>

static void *member(const void *base, size_t offset)
{
    return (char *)(uintptr_t)base + offset;
}

/* ---- Reading ---- */
void wire_fail(const struct wire_reader *r, int rc, const char *key, const char *problem, ...)
{
    if (*r->rc != 0) return;
    *r->rc = rc;
    if (r->why == NULL) return;
    va_list args;
    va_start(args, problem);
    text_append_format(r->why, "%s%s ", r->path, key);
    text_append_format_list(r->why, problem, args);
    va_end(args);
}

static const char *read_string(const struct wire_reader *r, const struct wire_field *field, const struct json *value,
                               size_t bytes_max)
{
    struct text text;
    if (json_as_text(value, &text) != 0) {
        wire_fail(r, ERR_TYPE, field->key, "must be a string");
        return "";
    }
    if (field->kind == WIRE_TRUNCATED && text.length > WIRE_ERROR_BYTES_MAX) text.length = WIRE_ERROR_BYTES_MAX;
    while (field->kind == WIRE_TRUNCATED && text.length > 0 && !text_is_utf8(text)) text.length--;
    if (field->kind == WIRE_NAME && !text_is_name(text, LIMIT_NAME_BYTES_MAX))
        wire_fail(r, ERR_INVALID, field->key,
                  "must start with a letter or digit, contain only letters, digits, '_', '.' or '-', and have at most "
                  "%u characters",
                  LIMIT_NAME_BYTES_MAX);
    else if (field->kind == WIRE_STRING && text.length > bytes_max)
        wire_fail(r, ERR_TOO_BIG, field->key, "is longer than %zu bytes", bytes_max);
    else if (text.length < field->min)
        wire_fail(r, ERR_INVALID, field->key, "must not be empty");
    return arena_strndup(r->arena, text.data, text.length);
}

static uint64_t read_number(const struct wire_reader *r, const struct wire_field *field, const struct json *value,
                            uint64_t max)
{
    uint64_t number = 0;
    int rc = json_as_u64(value, &number);
    if (rc == ERR_TYPE)
        wire_fail(r, rc, field->key, "must be an integer");
    else if (rc != 0 || number < field->min || number > max)
        wire_fail(r, ERR_TOO_BIG, field->key, "must be an integer from %" PRIu64 " to %" PRIu64, field->min, max);
    return *r->rc == 0 ? number : 0;
}

static enum run_state read_state(const struct wire_reader *r, const struct wire_field *field, const struct json *value)
{
    enum run_state state = RUN_STARTING;
    const char *word = read_string(r, field, value, LIMIT_NAME_BYTES_MAX);
    if (!run_state_parse(word, &state))
        wire_fail(r, ERR_INVALID, field->key,
                  "must be starting, running, failed, stopped, fenced, prepared or drained");
    return state;
}

static struct wire_reader nested_reader(const struct wire_reader *r, const struct json *value, const char *key,
                                        int64_t index)
{
    struct wire_reader inner = {.arena = r->arena, .why = r->why, .rc = r->rc, .object = value};
    char brackets[24] = "";
    if (index >= 0) snprintf(brackets, sizeof brackets, "[%" PRId64 "]", index);
    snprintf(inner.path, sizeof inner.path, "%.40s%.32s%s.", r->path, key, brackets);
    if (json_is(value, JSON_OBJECT)) return inner;
    inner.path[strlen(inner.path) - 1] = '\0';
    wire_fail(&inner, ERR_TYPE, "", "must be an object");
    return inner;
}

/* Reads one field of a labels or params object as a name/value pair. */
static void read_pair(const struct wire_reader *r, const struct wire_field *field, const struct json *value,
                      struct named_text *out)
{
    const struct wire_field text = {.key = json_key(value)};
    bool is_param = field->kind == WIRE_PARAMS;
    if (strlen(json_key(value)) > LIMIT_NAME_BYTES_MAX) wire_fail(r, ERR_TOO_BIG, "", "has a name that is too long");
    out->name = arena_strndup(r->arena, json_key(value), strlen(json_key(value)));
    if (is_param && (json_is(value, JSON_NUMBER) || json_is(value, JSON_BOOL))) {
        OWNED(text_builder) written = {0};
        struct json_writer w = json_writer_of(&written);
        json_put_value(&w, value);
        out->value = arena_text(r->arena, text_builder_view(&written)).data;
    } else {
        out->value = read_string(r, &text, value, is_param ? LIMIT_CONNECTOR_PARAM_BYTES_MAX : LIMIT_NAME_BYTES_MAX);
    }
}

static void read_members(const struct wire_reader *r, const struct wire_fields *fields, void *out);

static void read_entries(const struct wire_reader *r, const struct wire_field *field, const struct json *value,
                         void *base)
{
    bool has_pairs = field->kind == WIRE_LABELS || field->kind == WIRE_PARAMS;
    uint32_t count = json_count(value), index = 0;
    uint64_t max = field->kind == WIRE_LABELS   ? LIMIT_LABELS_MAX
                   : field->kind == WIRE_PARAMS ? LIMIT_CONNECTOR_PARAMS_MAX
                                                : field->max;
    size_t size = has_pairs                     ? sizeof(struct named_text)
                  : field->kind == WIRE_STRINGS ? sizeof(char *)
                                                : field->inner->size_bytes;
    if (!json_is(value, has_pairs ? JSON_OBJECT : JSON_ARRAY))
        wire_fail(r, ERR_TYPE, field->key, has_pairs ? "must be an object" : "must be a list");
    else if (count > max)
        wire_fail(r, ERR_TOO_BIG, field->key, "has more than %" PRIu64 " entries", max);
    if (*r->rc != 0 || count == 0) return;
    char *entries = arena_zalloc(r->arena, count * size);
    struct wire_reader pairs = has_pairs ? nested_reader(r, value, field->key, -1) : *r;
    for (const struct json *at = json_first(value); at != NULL; at = json_next(at), index++) {
        void *entry = entries + index * size;
        if (has_pairs) {
            read_pair(&pairs, field, at, entry);
        } else if (field->kind == WIRE_STRINGS) {
            *(const char **)entry = read_string(r, &(struct wire_field){.key = field->key}, at, LIMIT_URL_BYTES_MAX);
        } else {
            struct wire_reader inner = nested_reader(r, at, field->key, index);
            read_members(&inner, field->inner, entry);
        }
    }
    *(void **)member(base, field->offset) = entries;
    *(uint32_t *)member(base, field->count_offset) = count;
}

static void read_value(const struct wire_reader *r, const struct wire_field *field, const struct json *value,
                       void *base)
{
    void *out = member(base, field->offset);
    uint64_t max = field->max;
    switch (field->kind) {
    case WIRE_STRING:
    case WIRE_NAME:
    case WIRE_TRUNCATED:
        *(const char **)out = read_string(r, field, value, max > 0 ? max : LIMIT_NAME_BYTES_MAX);
        return;
    case WIRE_U64: *(uint64_t *)out = read_number(r, field, value, max > 0 ? max : JSON_INTEGER_MAX); return;
    case WIRE_U32: *(uint32_t *)out = (uint32_t)read_number(r, field, value, max > 0 ? max : UINT32_MAX); return;
    case WIRE_SECONDS: *(uint64_t *)out = 1000 * read_number(r, field, value, UINT32_MAX / 1000); return;
    case WIRE_BOOL:
        if (json_as_bool(value, out) != 0) wire_fail(r, ERR_TYPE, field->key, "must be true or false");
        return;
    case WIRE_STATE: *(enum run_state *)out = read_state(r, field, value); return;
    case WIRE_LABELS:
    case WIRE_PARAMS:
    case WIRE_STRINGS:
    case WIRE_LIST: read_entries(r, field, value, base); return;
    case WIRE_OBJECT: {
        struct wire_reader inner = nested_reader(r, value, field->key, -1);
        read_members(&inner, field->inner, out);
        return;
    }
    }
    UNREACHABLE();
}

static void read_members(const struct wire_reader *r, const struct wire_fields *fields, void *out)
{
    for (uint32_t i = 0; i < fields->count && *r->rc == 0; i++) {
        const struct wire_field *field = &fields->list[i];
        const struct json *value = json_get(r->object, field->key);
        bool is_present = value != NULL && !json_is(value, JSON_NULL);
        if (field->present_offset != 0) *(bool *)member(out, field->present_offset) = is_present;
        if (is_present)
            read_value(r, field, value, out);
        else if (field->presence == WIRE_REQUIRED)
            wire_fail(r, ERR_NOT_FOUND, field->key, "is missing");
        else if (field->presence == WIRE_ALWAYS_WRITTEN && field->kind <= WIRE_TRUNCATED)
            *(const char **)member(out, field->offset) = "";
        else if (field->fallback > 0 && field->fallback > *(uint32_t *)member(out, field->offset))
            *(uint32_t *)member(out, field->offset) = field->fallback;
        if (field->check != NULL) field->check(r, out);
    }
}

int wire_read(void *out, const struct wire_fields *fields, struct arena *arena, const struct json *object,
              struct text_builder *why)
{
    int rc = 0;
    struct wire_reader r = {.arena = arena, .why = why, .rc = &rc, .object = object};
    void *read = arena_zalloc(arena, fields->size_bytes);
    if (!json_is(object, JSON_OBJECT)) {
        if (why != NULL) text_append_cstr(why, "expected a JSON object");
        return ERR_TYPE;
    }
    read_members(&r, fields, read);
    if (rc == 0) memcpy(out, read, fields->size_bytes);
    return rc;
}

/* ---- Writing ---- */
static bool is_set(const struct wire_field *field, const void *base)
{
    const void *value = member(base, field->offset);
    switch (field->kind) {
    case WIRE_STRING:
    case WIRE_NAME:
    case WIRE_TRUNCATED: return *(const char *const *)value != NULL;
    case WIRE_U64:
    case WIRE_SECONDS: return *(const uint64_t *)value != 0;
    case WIRE_U32: return *(const uint32_t *)value > field->fallback;
    case WIRE_BOOL: return *(const bool *)value;
    case WIRE_STATE: return true;
    case WIRE_LABELS:
    case WIRE_PARAMS:
    case WIRE_STRINGS:
    case WIRE_LIST: return *(const uint32_t *)member(base, field->count_offset) > 0;
    case WIRE_OBJECT: return is_set(&field->inner->list[0], value);
    }
    UNREACHABLE();
}

static void write_entries(struct json_writer *w, const struct wire_field *field, const char *entries, uint32_t count)
{
    bool has_pairs = field->kind == WIRE_LABELS || field->kind == WIRE_PARAMS;
    if (has_pairs)
        json_begin_object(w);
    else
        json_begin_array(w);
    for (uint32_t i = 0; i < count; i++) {
        if (has_pairs)
            json_field_cstr(w, ((const struct named_text *)entries)[i].name,
                            ((const struct named_text *)entries)[i].value);
        else if (field->kind == WIRE_STRINGS)
            json_put_cstr(w, ((const char *const *)entries)[i]);
        else
            wire_write_object(w, field->inner, entries + i * field->inner->size_bytes);
    }
    if (has_pairs)
        json_end_object(w);
    else
        json_end_array(w);
}

static void write_value(struct json_writer *w, const struct wire_field *field, const void *base)
{
    const void *value = member(base, field->offset);
    switch (field->kind) {
    case WIRE_STRING:
    case WIRE_NAME:
    case WIRE_TRUNCATED: json_put_text(w, text_of(*(const char *const *)value)); return;
    case WIRE_U64: json_put_u64(w, *(const uint64_t *)value); return;
    case WIRE_U32: json_put_u64(w, *(const uint32_t *)value); return;
    case WIRE_SECONDS:
        json_put_u64(w, *(const uint64_t *)value < 1500 ? 1 : (*(const uint64_t *)value + 500) / 1000);
        return;
    case WIRE_BOOL: json_put_bool(w, *(const bool *)value); return;
    case WIRE_STATE: json_put_cstr(w, run_state_name(*(const enum run_state *)value)); return;
    case WIRE_LABELS:
    case WIRE_PARAMS:
    case WIRE_STRINGS:
    case WIRE_LIST:
        write_entries(w, field, *(const char *const *)value, *(const uint32_t *)member(base, field->count_offset));
        return;
    case WIRE_OBJECT: wire_write_object(w, field->inner, value); return;
    }
    UNREACHABLE();
}

void wire_write(struct json_writer *w, const struct wire_fields *fields, const void *from)
{
    for (uint32_t i = 0; i < fields->count; i++) {
        const struct wire_field *field = &fields->list[i];
        bool is_written = field->present_offset != 0 ? *(const bool *)member(from, field->present_offset)
                                                     : field->presence != WIRE_OPTIONAL || is_set(field, from);
        if (!is_written) continue;
        json_put_key(w, field->key);
        write_value(w, field, from);
    }
}

void wire_write_object(struct json_writer *w, const struct wire_fields *fields, const void *from)
{
    json_begin_object(w);
    wire_write(w, fields, from);
    json_end_object(w);
}
