/* Encodes and decodes commands, using field tables generated from command.def. */
#include "coordinator/control/state/command.h"

#include <stdlib.h>

#include "common/base/mem.h"

/* Each field table is wrapped in a function, so that a local `self` typedef can name its struct for the field
 * macros. */
#define TABLE_BEGIN(name) \
    static const struct fields *fields_##name(void) \
    { \
        typedef struct command_##name self; \
        static const struct field list[] = {
#define TABLE_END \
    } \
    ; \
    static const struct fields table = {list, ARRAY_COUNT(list), sizeof(self)}; \
    return &table; \
    }
#define PLAIN(kind, field) {#field, kind, offsetof(self, field), NULL, NULL},

#define ITEM(name) TABLE_BEGIN(name)
#define ITEM_END(name) TABLE_END
#define COMMAND(KIND, name) TABLE_BEGIN(name)
#define COMMAND_END(name) TABLE_END
#define STR(field) PLAIN(FIELD_TEXT, field)
#define JSON(field) PLAIN(FIELD_JSON, field)
#define STRS(field) PLAIN(FIELD_TEXTS, field)
#define U64(field) PLAIN(FIELD_U64, field)
#define U32(field) PLAIN(FIELD_U32, field)
#define F64(field) PLAIN(FIELD_F64, field)
#define BOOL(field) PLAIN(FIELD_BOOL, field)
#define NAMED_BOOL(key, field) {key, FIELD_BOOL, offsetof(self, field), NULL, NULL},
#define ENUM(type, field) {#field, FIELD_ENUM, offsetof(self, field), &type##_names, NULL},
#define LIST(item, field) {#field, FIELD_LIST, offsetof(self, field), NULL, fields_##item},
#include "coordinator/control/state/command.def"

static const struct {
    const char *name;
    const struct fields *(*fields)(void);
    size_t offset;
} kinds[] = {
#define COMMAND(KIND, name) [COMMAND_##KIND] = {#KIND, fields_##name, offsetof(struct command, name)},
#include "coordinator/control/state/command.def"
};

static void *data_of(struct command *cmd)
{
    return (char *)cmd + kinds[cmd->kind].offset;
}

struct command *command_new(enum command_kind kind, uint64_t at_ms, uint32_t node)
{
    struct command *cmd = mem_zalloc(sizeof *cmd);
    cmd->kind = kind;
    cmd->at_ms = at_ms;
    cmd->node = node;
    return cmd;
}

char *command_text(struct command *cmd, struct text value)
{
    return value.length == 0 ? NULL : arena_strndup(&cmd->memory, value.data, value.length);
}

void *command_items(struct command *cmd, uint32_t count, size_t size_bytes)
{
    return arena_zalloc(&cmd->memory, count * size_bytes);
}

const char *command_kind_name(enum command_kind kind)
{
    return (uint32_t)kind < COMMAND_KIND_COUNT ? kinds[kind].name : "";
}

void command_free(struct command *cmd)
{
    if (cmd == NULL) return;
    arena_free(&cmd->memory);
    json_free(cmd->tree);
    free(cmd);
}

/* ---- Encoding and decoding ---- */

void command_encode(const struct command *cmd, struct bytes_buffer *out)
{
    struct text_builder text = {0};
    struct json_writer w = json_writer_of(&text);
    json_begin_object(&w);
    json_field_cstr(&w, "kind", kinds[cmd->kind].name);
    json_field_u64(&w, "at_ms", cmd->at_ms);
    if (cmd->actor != NULL) json_field_cstr(&w, "actor", cmd->actor);
    if (cmd->request_id != NULL) json_field_cstr(&w, "request_id", cmd->request_id);
    json_field_u64(&w, "node", cmd->node);
    if (cmd->claim.key != NULL) {
        json_put_key(&w, "claim");
        json_begin_object(&w);
        fields_write(&w, fields_claim(), &cmd->claim);
        json_end_object(&w);
    }
    json_put_key(&w, "data");
    json_begin_object(&w);
    fields_write(&w, kinds[cmd->kind].fields(), (const char *)cmd + kinds[cmd->kind].offset);
    json_end_object(&w);
    json_end_object(&w);
    bytes_buffer_append(out, text.data, text.length);
    text_builder_free(&text);
}

static int kind_find(const char *name, enum command_kind *out)
{
    for (uint32_t i = 0; i < COMMAND_KIND_COUNT; i++) {
        if (strcmp(kinds[i].name, name) != 0) continue;
        *out = (enum command_kind)i;
        return 0;
    }
    return ERR_UNSUPPORTED;
}

static int decode_tree(struct command **out, const struct json *root)
{
    enum command_kind kind;
    const char *name = json_text_or(root, "kind", NULL);
    if (name == NULL) return ERR_TYPE;
    int rc = kind_find(name, &kind);
    if (rc != 0) return rc;
    struct command *cmd = command_new(kind, json_u64_or(root, "at_ms", 0), (uint32_t)json_u64_or(root, "node", 0));
    cmd->actor = command_text(cmd, text_of(json_text_or(root, "actor", NULL)));
    cmd->request_id = command_text(cmd, text_of(json_text_or(root, "request_id", NULL)));
    const struct json *claim = json_get(root, "claim");
    rc = claim == NULL ? 0 : fields_read(claim, fields_claim(), &cmd->claim, &cmd->memory);
    if (rc == 0) rc = fields_read(json_get(root, "data"), kinds[kind].fields(), data_of(cmd), &cmd->memory);
    if (rc != 0)
        command_free(cmd);
    else
        *out = cmd;
    return rc;
}

int command_decode(struct command **out, struct bytes encoded)
{
    struct json *root;
    int rc = json_parse_trusted(&root, text_slice((const char *)encoded.data, encoded.length));
    if (rc != 0) return rc;
    rc = decode_tree(out, root);
    if (rc == 0)
        (*out)->tree = root;
    else
        json_free(root);
    return rc;
}

/* ---- Lists ---- */

void command_list_add(struct command_list *list, struct command *cmd)
{
    if (list->count == list->capacity) {
        list->capacity = list->capacity == 0 ? 8 : list->capacity * 2;
        list->items = mem_realloc_array(list->items, list->capacity, sizeof(struct command *));
    }
    list->items[list->count++] = cmd;
}

void command_list_free(struct command_list *list)
{
    for (uint32_t i = 0; i < list->count; i++) command_free(list->items[i]);
    free(list->items);
    *list = (struct command_list){0};
}
