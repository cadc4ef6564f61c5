/* Writes, reads, copies and frees structs by iterating over their field tables. Lists are handled recursively. */
#include "coordinator/control/state/fields.h"

#include <stdlib.h>

#include "common/base/mem.h"

struct item_list { /* The common layout of all FIELD_LIST fields. */
    void *items;
    uint32_t count;
};

static const void *at_const(const void *base, const struct field *field)
{
    return (const char *)base + field->offset;
}

static void *at(void *base, const struct field *field)
{
    return (char *)base + field->offset;
}

const char *names_text(const struct names *names, int value)
{
    return value < 0 || (uint32_t)value >= names->count ? "" : names->texts[value];
}

bool names_find(const struct names *names, struct text text, int *value)
{
    for (uint32_t i = 0; i < names->count; i++) {
        if (!text_is(text, names->texts[i])) continue;
        *value = (int)i;
        return true;
    }
    return false;
}

/* ---- Shared strings, whose reference count precedes their first byte ---- */

static size_t *references_of(char *text)
{
    return (size_t *)(void *)text - 1;
}

char *shared_text_new(struct text text)
{
    size_t *references = mem_zalloc(sizeof *references + text.length + 1);
    *references = 1;
    return memcpy(references + 1, text.length == 0 ? "" : text.data, text.length);
}

char *shared_text_retain(char *text)
{
    if (text != NULL) ++*references_of(text);
    return text;
}

void shared_text_release(char **text)
{
    if (*text != NULL && --*references_of(*text) == 0) free(references_of(*text));
    *text = NULL;
}

void shared_texts_free(struct text_list *list)
{
    for (uint32_t i = 0; i < list->count; i++) shared_text_release(&list->items[i]);
    text_list_free(list);
}

/* ---- Writing ---- */

static void write_text_list(struct json_writer *w, const char *name, const struct text_list *list)
{
    if (list->count == 0) return;
    json_put_key(w, name);
    json_begin_array(w);
    for (uint32_t i = 0; i < list->count; i++) json_put_cstr(w, list->items[i]);
    json_end_array(w);
}

static void write_list(struct json_writer *w, const struct field *field, const struct item_list *list)
{
    if (list->count == 0) return;
    json_put_key(w, field->name);
    json_begin_array(w);
    for (uint32_t i = 0; i < list->count; i++) {
        json_begin_object(w);
        fields_write(w, field->items(), (const char *)list->items + i * field->items()->size_bytes);
        json_end_object(w);
    }
    json_end_array(w);
}

static void write_text(struct json_writer *w, const struct field *field, const char *text)
{
    if (text == NULL) return;
    if (field->kind == FIELD_JSON)
        json_field_raw(w, field->name, text_of(text));
    else
        json_field_cstr(w, field->name, text);
}

static void write_field(struct json_writer *w, const struct field *field, const void *value)
{
    switch (field->kind) {
    case FIELD_TEXT:
    case FIELD_SHARED_TEXT:
    case FIELD_JSON: write_text(w, field, *(char *const *)value); return;
    case FIELD_U64:
        if (*(const uint64_t *)value != 0) json_field_u64(w, field->name, *(const uint64_t *)value);
        return;
    case FIELD_U32:
        if (*(const uint32_t *)value != 0) json_field_u64(w, field->name, *(const uint32_t *)value);
        return;
    case FIELD_F64:
        if (*(const double *)value != 0) json_field_f64(w, field->name, *(const double *)value);
        return;
    case FIELD_BOOL:
        if (*(const bool *)value) json_field_bool(w, field->name, true);
        return;
    case FIELD_ENUM:
        if (*(const int *)value != 0) json_field_cstr(w, field->name, names_text(field->names, *(const int *)value));
        return;
    case FIELD_LIST: write_list(w, field, value); return;
    case FIELD_TEXTS: write_text_list(w, field->name, value); return;
    }
    UNREACHABLE();
}

void fields_write(struct json_writer *w, const struct fields *fields, const void *base)
{
    for (uint32_t i = 0; i < fields->count; i++) write_field(w, &fields->list[i], at_const(base, &fields->list[i]));
}

/* ---- Reading ---- */

static void *new_items(struct arena *arena, uint32_t count, size_t size_bytes)
{
    return arena == NULL ? mem_zalloc_array(count, size_bytes) : arena_zalloc(arena, count * size_bytes);
}

static char *new_text(struct arena *arena, struct text text)
{
    return arena == NULL ? mem_strndup(text.data, text.length) : arena_strndup(arena, text.data, text.length);
}

static int read_text(const struct json *value, char **out, struct arena *arena)
{
    struct text text;
    int rc = json_as_text(value, &text);
    if (rc != 0) return rc;
    *out = new_text(arena, text);
    return 0;
}

static int read_shared_text(const struct json *value, char **out)
{
    struct text text;
    int rc = json_as_text(value, &text);
    if (rc == 0) *out = shared_text_new(text);
    return rc;
}

int shared_texts_read(const struct json *list, struct text_list *out)
{
    if (!json_is(list, JSON_ARRAY)) return ERR_TYPE;
    out->items = mem_zalloc_array(json_count(list), sizeof *out->items);
    for (const struct json *item = json_first(list); item != NULL; item = json_next(item))
        if (read_shared_text(item, &out->items[out->count++]) != 0) return ERR_TYPE;
    return 0;
}

static int read_json(const struct json *value, char **out, struct arena *arena)
{
    struct text_builder builder = {0};
    struct json_writer w = json_writer_of(&builder);
    json_put_value(&w, value);
    if (arena == NULL)
        *out = text_builder_take(&builder);
    else
        *out = new_text(arena, text_builder_view(&builder));
    text_builder_free(&builder);
    return 0;
}

static int read_text_list(const struct json *value, struct text_list *out, struct arena *arena)
{
    if (!json_is(value, JSON_ARRAY)) return ERR_TYPE;
    uint32_t count = json_count(value);
    if (count == 0) return 0;
    out->items = new_items(arena, count, sizeof *out->items);
    for (const struct json *item = json_first(value); item != NULL; item = json_next(item)) {
        int rc = read_text(item, &out->items[out->count], arena);
        if (rc != 0) return rc;
        out->count++;
    }
    return 0;
}

static int read_list(const struct json *value, const struct fields *fields, struct item_list *out, struct arena *arena)
{
    if (!json_is(value, JSON_ARRAY)) return ERR_TYPE;
    uint32_t count = json_count(value);
    if (count == 0) return 0;
    out->items = new_items(arena, count, fields->size_bytes);
    for (const struct json *item = json_first(value); item != NULL; item = json_next(item)) {
        if (!json_is(item, JSON_OBJECT)) return ERR_TYPE;
        void *base = (char *)out->items + out->count * fields->size_bytes;
        out->count++; /* Count the item first, so that it is freed if reading fails partway. */
        int rc = fields_read(item, fields, base, arena);
        if (rc != 0) return rc;
    }
    return 0;
}

static int read_u32(const struct json *value, uint32_t *out)
{
    uint64_t wide;
    int rc = json_as_u64(value, &wide);
    if (rc != 0) return rc;
    if (wide > UINT32_MAX) return ERR_TOO_BIG;
    *out = (uint32_t)wide;
    return 0;
}

static int read_enum(const struct json *value, const struct names *names, int *out)
{
    struct text text;
    int rc = json_as_text(value, &text);
    if (rc != 0) return rc;
    return names_find(names, text, out) ? 0 : ERR_TYPE;
}

static int read_field(const struct json *value, const struct field *field, void *out, struct arena *arena)
{
    switch (field->kind) {
    case FIELD_TEXT: return read_text(value, out, arena);
    case FIELD_SHARED_TEXT: return read_shared_text(value, out);
    case FIELD_JSON: return read_json(value, out, arena);
    case FIELD_U64: return json_as_u64(value, out);
    case FIELD_U32: return read_u32(value, out);
    case FIELD_F64: return json_as_f64(value, out);
    case FIELD_BOOL: return json_as_bool(value, out);
    case FIELD_ENUM: return read_enum(value, field->names, out);
    case FIELD_LIST: return read_list(value, field->items(), out, arena);
    case FIELD_TEXTS: return read_text_list(value, out, arena);
    }
    UNREACHABLE();
}

/* Finds a field by name. The search starts after the previous match because fields_write emits fields in table
 * order. */
static const struct field *find_field(const struct fields *fields, const char *name, uint32_t *hint)
{
    for (uint32_t i = 0; i < fields->count; i++) {
        uint32_t at_index = (*hint + i) % fields->count;
        if (strcmp(fields->list[at_index].name, name) != 0) continue;
        *hint = at_index + 1;
        return &fields->list[at_index];
    }
    return NULL;
}

int fields_read(const struct json *object, const struct fields *fields, void *base, struct arena *arena)
{
    if (!json_is(object, JSON_OBJECT)) return ERR_TYPE;
    uint32_t hint = 0;
    for (const struct json *member = json_first(object); member != NULL; member = json_next(member)) {
        const struct field *field = find_field(fields, json_key(member), &hint);
        if (field == NULL || json_is(member, JSON_NULL)) continue;
        int rc = read_field(member, field, at(base, field), arena);
        if (rc != 0) return rc;
    }
    return 0;
}

/* ---- Freeing and copying (heap) ---- */

bool text_list_has(const struct text_list *list, const char *text)
{
    for (uint32_t i = 0; i < list->count; i++)
        if (strcmp(list->items[i], text) == 0) return true;
    return false;
}

void text_list_add(struct text_list *list, const char *text)
{
    list->items = mem_realloc_array(list->items, list->count + 1, sizeof *list->items);
    list->items[list->count++] = mem_strdup(text);
}

void text_list_remove(struct text_list *list, const char *text)
{
    for (uint32_t i = 0; i < list->count; i++) {
        if (strcmp(list->items[i], text) != 0) continue;
        free(list->items[i]);
        list->items[i] = list->items[--list->count];
        return;
    }
}

void text_list_free(struct text_list *list)
{
    for (uint32_t i = 0; i < list->count; i++) free(list->items[i]);
    free(list->items);
    *list = (struct text_list){0};
}

static void free_list(const struct fields *fields, struct item_list *list)
{
    for (uint32_t i = 0; i < list->count; i++) fields_free(fields, (char *)list->items + i * fields->size_bytes);
    free(list->items);
    *list = (struct item_list){0};
}

void fields_free(const struct fields *fields, void *base)
{
    for (uint32_t i = 0; i < fields->count; i++) {
        const struct field *field = &fields->list[i];
        if (field->kind == FIELD_TEXT || field->kind == FIELD_JSON)
            mem_free_at(at(base, field));
        else if (field->kind == FIELD_SHARED_TEXT)
            shared_text_release(at(base, field));
        else if (field->kind == FIELD_LIST)
            free_list(field->items(), at(base, field));
        else if (field->kind == FIELD_TEXTS)
            text_list_free(at(base, field));
    }
}

static void copy_text_list(struct text_list *to, const struct text_list *from)
{
    *to = (struct text_list){.items = mem_zalloc_array(from->count, sizeof *to->items), .count = from->count};
    for (uint32_t i = 0; i < from->count; i++) to->items[i] = mem_strdup(from->items[i]);
}

static void copy_list(const struct fields *fields, struct item_list *to, const struct item_list *from)
{
    *to = (struct item_list){.items = mem_zalloc_array(from->count, fields->size_bytes), .count = from->count};
    for (uint32_t i = 0; i < from->count; i++)
        fields_copy(fields, (char *)to->items + i * fields->size_bytes,
                    (const char *)from->items + i * fields->size_bytes);
}

static void copy_field(const struct field *field, void *to, const void *from)
{
    switch (field->kind) {
    case FIELD_TEXT:
    case FIELD_JSON: *(char **)to = *(char *const *)from == NULL ? NULL : mem_strdup(*(char *const *)from); return;
    case FIELD_SHARED_TEXT: *(char **)to = shared_text_retain(*(char *const *)from); return;
    case FIELD_U64: *(uint64_t *)to = *(const uint64_t *)from; return;
    case FIELD_U32: *(uint32_t *)to = *(const uint32_t *)from; return;
    case FIELD_F64: *(double *)to = *(const double *)from; return;
    case FIELD_BOOL: *(bool *)to = *(const bool *)from; return;
    case FIELD_ENUM: *(int *)to = *(const int *)from; return;
    case FIELD_LIST: copy_list(field->items(), to, from); return;
    case FIELD_TEXTS: copy_text_list(to, from); return;
    }
    UNREACHABLE();
}

void fields_copy(const struct fields *fields, void *to, const void *from)
{
    for (uint32_t i = 0; i < fields->count; i++)
        copy_field(&fields->list[i], at(to, &fields->list[i]), at_const(from, &fields->list[i]));
}
