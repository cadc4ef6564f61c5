/* Converts the definition of a standalone pipeline from and to JSON. */
#include "worker/api/definition.h"

#include "common/base/state_budget.h"

static int reject(struct text_builder *why, int rc, const char *message)
{
    text_append_cstr(why, message);
    return rc;
}

/* The limit for a request body bounds the total size of the files. */
static int read_files(struct definition *out, const struct json *files, struct text_builder *why)
{
    struct text content;
    if (json_kind(files) == JSON_NULL) return 0;
    if (!json_is(files, JSON_OBJECT)) return reject(why, ERR_TYPE, "files must be an object");
    if (json_count(files) > LIMIT_BUNDLE_FILES_MAX) return reject(why, ERR_INVALID, "files has more than 256 entries");
    struct named_text *items = arena_alloc(&out->arena, (json_count(files) + 1) * sizeof *items);
    out->files.items = items;
    for (const struct json *file = json_first(files); file != NULL; file = json_next(file)) {
        if (json_as_text(file, &content) != 0) return reject(why, ERR_TYPE, "each value in files must be a string");
        items[out->files.items_count++] = (struct named_text){arena_text(&out->arena, text_of(json_key(file))).data,
                                                              arena_text(&out->arena, content).data};
    }
    return 0;
}

static int read_budget(struct definition *out, const struct json *state, struct text_builder *why)
{
    if (json_kind(state) != JSON_NULL && !json_is(state, JSON_OBJECT))
        return reject(why, ERR_TYPE, "state must be an object");
    if (json_kind(json_get(state, "budget")) == JSON_NULL) return 0;
    out->state_budget = arena_text(&out->arena, text_of(json_text_or(state, "budget", ""))).data;
    return state_budget_parse(out->state_budget) != 0 ? 0
                                                      : reject(why, ERR_INVALID, "state.budget " STATE_BUDGET_SYNTAX);
}

int definition_read(struct definition *out, const struct json *object, struct text_builder *why)
{
    struct text source;
    if (json_as_text(json_get(object, "source"), &source) != 0) return reject(why, ERR_TYPE, "source must be a string");
    if (source.length > LIMIT_VPL_SOURCE_BYTES_MAX) {
        text_append_format(why, "source is longer than %u bytes", LIMIT_VPL_SOURCE_BYTES_MAX);
        return ERR_INVALID;
    }
    out->source = arena_text(&out->arena, source).data;
    int rc = read_files(out, json_get(object, "files"), why);
    return rc != 0 ? rc : read_budget(out, json_get(object, "state"), why);
}

void definition_write(struct json_writer *w, const struct definition *definition)
{
    json_field_cstr(w, "source", definition->source);
    json_field_object(w, "files");
    for (uint32_t i = 0; i < definition->files.items_count; i++)
        json_field_cstr(w, definition->files.items[i].name, definition->files.items[i].value);
    json_end_object(w);
    json_field_object(w, "state");
    json_field_cstr(w, "budget", definition->state_budget);
    json_end_object(w);
}

bool definition_equal(const struct definition *a, const struct definition *b)
{
    for (uint32_t i = 0; i < a->files.items_count; i++) {
        const char *content = file_bundle_find(&b->files, text_of(a->files.items[i].name));
        if (content == NULL || strcmp(content, a->files.items[i].value) != 0) return false;
    }
    return a->files.items_count == b->files.items_count && strcmp(a->source, b->source) == 0 &&
           state_budget_parse(a->state_budget) == state_budget_parse(b->state_budget);
}

struct definition definition_take(struct definition *definition)
{
    struct definition taken = *definition;
    *definition = (struct definition){0};
    return taken;
}

void definition_free(struct definition *definition)
{
    arena_free(&definition->arena);
}
