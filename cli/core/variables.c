/* Expands and escapes the environment variables in connector definitions. */
#include "cli/core/variables.h"

#include <ctype.h>
#include <stdlib.h>

#include "cli/core/yaml.h"
#include "common/base/mem.h"
#include "common/catalog/connector_params.h"

#define NESTING_MAX 8u /* Defaults within defaults. */
#define LITERAL_FIX "For a literal ${, write $${"

/* ---- Strings ---- */

static size_t name_length(const char *at)
{
    size_t length = 0;
    while (isalnum((unsigned char)at[length]) || at[length] == '_') length++;
    return length;
}

/* `at` follows "${". Also true for the unsupported forms ${ NAME}, ${#NAME} and ${!NAME}, so that they are reported. */
static bool is_variable(const char *at)
{
    bool has_upper = false;
    at += strspn(at, " \t#!");
    for (const char *end = at + name_length(at); at < end; at++) {
        if (islower((unsigned char)*at)) return false;
        has_upper |= isupper((unsigned char)*at) != 0;
    }
    return has_upper;
}

/* Messages never quote a value, because it may be a password. */
static bool append_value(struct text_builder *out, const char *name, bool has_default, struct text_builder *why)
{
    const char *value = getenv(name);
    if (text_starts_with(text_of(name), CONNECTOR_VARIABLE) || strcmp(name, "PERUN_API_KEY") == 0)
        text_append_format(why,
                           "%s is a secret, and expanding it would store it in the cluster. Use a reference that "
                           "the workers resolve, such as env:" CONNECTOR_VARIABLE "NAME",
                           name);
    else if (value == NULL && !has_default)
        text_append_format(why, "the variable %s is not set. Set it, or write ${%s:-default}. " LITERAL_FIX, name,
                           name);
    else if (!text_is_utf8(text_of(value)))
        text_append_format(why, "the value of the variable %s must be UTF-8 text", name);
    else
        text_append(out, text_of(value));
    return why->length == 0;
}

static bool expand(struct text_builder *out, const char **at, unsigned depth, struct text_builder *why);

/* Reads from after "${" through the closing brace. If `out` is NULL, only the syntax is checked. */
static bool expand_variable(struct text_builder *out, const char **at, unsigned depth, struct text_builder *why)
{
    size_t length = isdigit((unsigned char)**at) ? 0 : name_length(*at);
    char *name = mem_strndup(*at, length);
    *at += length;
    bool has_default = strncmp(*at, ":-", 2) == 0 && depth < NESTING_MAX;
    bool ok = length > 0 && (has_default || **at == '}');
    size_t before = out == NULL ? 0 : out->length;
    if (ok && out != NULL) ok = append_value(out, name, has_default, why);
    free(name);
    if (ok && has_default) {
        *at += 2;
        ok = expand(out != NULL && out->length == before ? out : NULL, at, depth + 1, why);
    }
    if (ok && *(*at)++ == '}') return true;
    if (why->length == 0)
        text_append_cstr(why, "a variable must have the form ${NAME} or ${NAME:-default}. " LITERAL_FIX);
    return false;
}

/* Reads to the end of the string. In a default, where `depth` is not 0, stops at the first unmatched closing brace. */
static bool expand(struct text_builder *out, const char **at, unsigned depth, struct text_builder *why)
{
    for (size_t open = 0; **at != '\0' && (**at != '}' || open > 0 || depth == 0);) {
        size_t signs = strspn(*at, "$"), length = signs == 0 ? 1 : signs;
        bool has_brace = signs > 0 && (*at)[signs] == '{';
        bool has_variable = has_brace && signs % 2 == 1 && is_variable(*at + signs + 1);
        size_t kept = !has_brace ? length : has_variable ? signs / 2 : (signs + 1) / 2;
        if (out != NULL) text_append(out, text_slice(*at, kept));
        if (**at == '{') open++;
        if (**at == '}' && open > 0) open--;
        *at += length + has_variable;
        if (has_variable && !expand_variable(out, at, depth, why)) return false;
    }
    return true;
}

void variables_append_escaped(struct text_builder *out, struct text value)
{
    char *copy = mem_strndup(value.data, value.length);
    for (const char *at = copy; *at != '\0';) {
        size_t signs = strspn(at, "$");
        struct text run = text_slice(at, signs == 0 ? 1 : signs);
        text_append(out, run);
        at += run.length;
        if (signs > 0 && *at == '{' && (signs > 1 || is_variable(at + 1))) text_append(out, run);
    }
    free(copy);
}

/* ---- Documents ---- */

struct problem {
    struct text_builder message; /* Empty unless a string could not be expanded. */
    const char *field; /* The key of that string. Borrowed from the document. */
};

/* Copies a value with its strings expanded, or escaped if `problem` is NULL. Stops expanding at the first problem. */
static void put_converted(struct json_writer *w, const struct json *value, struct problem *problem)
{
    OWNED(text_builder) converted = {0};
    struct text text;
    bool is_object = json_is(value, JSON_OBJECT);
    if (json_as_text(value, &text) == 0) {
        if (problem == NULL)
            variables_append_escaped(&converted, text);
        else if (problem->message.length == 0 && !expand(&converted, &text.data, 0, &problem->message))
            problem->field = json_key(value);
        json_put_text(w, text_builder_view(&converted));
    } else if (is_object || json_is(value, JSON_ARRAY)) {
        (is_object ? json_begin_object : json_begin_array)(w);
        for (const struct json *item = json_first(value); item != NULL; item = json_next(item)) {
            if (is_object) json_put_key(w, json_key(item));
            put_converted(w, item, problem);
        }
        (is_object ? json_end_object : json_end_array)(w);
    } else {
        json_put_value(w, value);
    }
}

void variables_put_escaped(struct json_writer *w, const struct json *value)
{
    put_converted(w, value, NULL);
}

struct visitor {
    const char *path;
    int (*visit)(void *arg, const struct json *document);
    void *arg;
    struct text_builder *why;
};

static bool put_connectors(struct json_writer *w, const struct json *connectors, const struct visitor *v)
{
    struct problem problem = {0};
    json_field_array(w, "connectors");
    for (const struct json *c = json_first(connectors); c != NULL && problem.field == NULL; c = json_next(c)) {
        put_converted(w, c, &problem);
        if (problem.field != NULL)
            text_append_format(v->why, "%s: connector %s, field %s: %s", v->path,
                               json_text_or(c, "name", "without a name"), problem.field, problem.message.data);
    }
    json_end_array(w);
    text_builder_free(&problem.message);
    return problem.field == NULL;
}

static int on_document(void *arg, const struct json *root)
{
    const struct visitor *v = arg;
    const struct json *connectors = json_get(root, "connectors");
    if (!json_is(connectors, JSON_ARRAY)) return v->visit(v->arg, root);
    OWNED(text_builder) text = {0};
    struct json_writer w = json_writer_of(&text);
    struct json *expanded = NULL;
    json_begin_object(&w);
    for (const struct json *field = json_first(root); field != NULL; field = json_next(field)) {
        if (field != connectors)
            json_field_value(&w, json_key(field), field);
        else if (!put_connectors(&w, connectors, v))
            return ERR_REFUSED;
    }
    json_end_object(&w);
    int rc =
        json_parse(&expanded, text_builder_view(&text), &(struct json_error){0}); /* Keeps the spelling of numbers. */
    if (rc == 0) rc = v->visit(v->arg, expanded);
    json_free(expanded);
    return rc;
}

/* True if the syntax error is at an unquoted "${". JSON reports the dollar sign, and YAML reports the brace. */
static bool is_at_variable(struct text source, const struct json_error *error)
{
    struct text line = {0};
    for (uint32_t i = 0; i < error->line; i++) (void)text_cut(source, '\n', &line, &source);
    size_t from = error->column < 2 ? 0 : error->column - 2;
    return from < line.length && memmem(line.data + from, line.length - from < 3 ? line.length - from : 3, "${", 2);
}

int variables_each_document(struct text source, const char *path, int (*visit)(void *arg, const struct json *document),
                            void *arg, struct text_builder *why)
{
    struct json_error error = {0};
    int rc = documents_each(source, on_document, &(struct visitor){path, visit, arg, why}, &error);
    if (error.message != NULL)
        text_append_format(why, "%s:%u:%u: %s%s", path, error.line, error.column, error.message,
                           is_at_variable(source, &error) ? "; put the value with ${...} in quotes" : "");
    return rc;
}
