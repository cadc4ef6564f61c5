/* Converts between YAML and JSON with libyaml. */
#include "cli/core/yaml.h"

#include <ctype.h>
#include <yaml.h>

#include "common/base/limits.h"
#include "common/json/scan.h"

struct converter {
    yaml_parser_t parser;
    struct text_builder json;
    struct json_writer w;
    struct json_error *why;
    uint32_t depth;
    bool is_in_text_field;
};

static bool fail(struct converter *r, yaml_mark_t at, const char *message)
{
    *r->why = (struct json_error){.line = (uint32_t)at.line + 1, .column = (uint32_t)at.column + 1, .message = message};
    return false;
}

static bool next_event(struct converter *r, yaml_event_t *event)
{
    if (yaml_parser_parse(&r->parser, event) != 0) return true;
    return fail(r, r->parser.problem_mark, r->parser.problem == NULL ? "invalid YAML" : r->parser.problem);
}

static struct text text_of_scalar(const yaml_event_t *event)
{
    return text_slice((const char *)event->data.scalar.value, event->data.scalar.length);
}

/* True for the fields of a spec that hold only strings. The coordinator converts the `params` of a connector itself. */
static bool is_text_field(struct text key)
{
    static const char *const fields[] = {
        "name",          "description", "rule",          "source_file", "worker_affinity", "worker_selector",
        "partition_key", "feed",        "from_pipeline", "to_pipeline", "event_types",     "dead_letter"};
    for (size_t i = 0; i < ARRAY_COUNT(fields); i++)
        if (text_is(key, fields[i])) return true;
    return false;
}

static bool put_scalar(struct converter *r, const yaml_event_t *event)
{
    struct text text = text_of_scalar(event), tag = text_of((const char *)event->data.scalar.tag);
    bool is_plain = event->data.scalar.style == YAML_PLAIN_SCALAR_STYLE && !text_is(tag, YAML_STR_TAG);
    struct scan_value number;
    /* An unquoted password such as !abc or &abc is a tag or an anchor, and would be lost. */
    if (text_starts_with(tag, "!") ||
        (is_plain && text.length == 0 && (tag.length > 0 || event->data.scalar.anchor != NULL)))
        return fail(r, event->start_mark,
                    "tags and anchors are not supported; put a value that starts with ! or & in quotes");
    if (!is_plain)
        json_put_text(&r->w, text);
    else if (text.length == 0 || text_is(text, "null") || text_is(text, "~"))
        json_put_null(&r->w);
    else if (!r->is_in_text_field && (text_is(text, "true") || text_is(text, "false")))
        json_put_bool(&r->w, text_is(text, "true"));
    else if (!r->is_in_text_field && scan_document(text, &number) == SCAN_OK && number.kind == SCAN_NUMBER &&
             text_parse_f64(text, &(double){0}) == 0)
        json_put_raw(&r->w, text);
    else
        json_put_text(&r->w, text);
    return true;
}

static bool put_value(struct converter *r, yaml_event_t *event);

/* Converts the elements of a sequence or the key-value pairs of a mapping, up to the closing event `end`. */
static bool put_elements(struct converter *r, yaml_event_type_t end)
{
    for (bool is_in_text_field = r->is_in_text_field;; r->is_in_text_field = is_in_text_field) {
        yaml_event_t event;
        if (!next_event(r, &event)) return false;
        bool is_end = event.type == end, is_key = end == YAML_MAPPING_END_EVENT && !is_end, ok = true;
        if (is_key) {
            ok = event.type == YAML_SCALAR_EVENT || fail(r, event.start_mark, "a key must be a string");
            if (ok) json_put_key(&r->w, (const char *)event.data.scalar.value);
            r->is_in_text_field |= ok && is_text_field(text_of_scalar(&event));
            yaml_event_delete(&event);
            if (!ok || !next_event(r, &event)) return false;
        }
        if (!is_end) ok = put_value(r, &event);
        yaml_event_delete(&event);
        if (is_end || !ok) return ok;
    }
}

static bool put_value(struct converter *r, yaml_event_t *event)
{
    bool ok = true;
    if (r->depth == LIMIT_JSON_DEPTH_MAX) return fail(r, event->start_mark, "the document is nested too deeply");
    r->depth++;
    if (event->type == YAML_SCALAR_EVENT) {
        ok = put_scalar(r, event);
    } else if (event->type == YAML_SEQUENCE_START_EVENT) {
        json_begin_array(&r->w);
        ok = put_elements(r, YAML_SEQUENCE_END_EVENT);
        json_end_array(&r->w);
    } else if (event->type == YAML_MAPPING_START_EVENT) {
        json_begin_object(&r->w);
        ok = put_elements(r, YAML_MAPPING_END_EVENT);
        json_end_object(&r->w);
    } else {
        ok = fail(r, event->start_mark, "anchors and aliases (& and *) are not supported; repeat the value instead");
    }
    r->depth--;
    return ok;
}

static int visit_json(struct text json, int (*visit)(void *arg, const struct json *document), void *arg,
                      struct json_error *why)
{
    struct json *document = NULL;
    int rc = json_parse(&document, json, why);
    if (rc == 0 && !json_is(document, JSON_NULL)) rc = visit(arg, document);
    json_free(document);
    return rc;
}

static int visit_yaml(struct text source, int (*visit)(void *arg, const struct json *document), void *arg,
                      struct json_error *why)
{
    struct converter r = {.why = why};
    int rc = yaml_parser_initialize(&r.parser) != 0 ? 0 : ERR_IO;
    yaml_parser_set_input_string(&r.parser, (const unsigned char *)source.data, source.length);
    for (bool is_done = false; rc == 0 && !is_done;) {
        yaml_event_t event;
        if (!next_event(&r, &event)) {
            rc = ERR_INVALID;
            break;
        }
        bool is_value = event.type == YAML_SCALAR_EVENT || event.type == YAML_SEQUENCE_START_EVENT ||
                        event.type == YAML_MAPPING_START_EVENT || event.type == YAML_ALIAS_EVENT;
        is_done = event.type == YAML_STREAM_END_EVENT;
        text_builder_clear(&r.json);
        r.w = json_writer_of(&r.json);
        if (is_value)
            rc = put_value(&r, &event) ? visit_json(text_builder_view(&r.json), visit, arg, why) : ERR_INVALID;
        yaml_event_delete(&event);
    }
    text_builder_free(&r.json);
    yaml_parser_delete(&r.parser);
    return rc;
}

int documents_each(struct text source, int (*visit)(void *arg, const struct json *document), void *arg,
                   struct json_error *why)
{
    /* libyaml reads UTF-16 with a byte order mark. The mark of UTF-32 starts with the same bytes. */
    bool is_utf16 = text_starts_with(source, "\xfe\xff") ||
                    (text_starts_with(source, "\xff\xfe") && source.length > 2 && source.data[2] != '\0');
    uint32_t line = is_utf16 ? 0 : (uint32_t)text_accept_file(&source);
    if (line != 0) {
        *why = (struct json_error){.line = line, .column = 1, .message = TEXT_ENCODING_ERROR};
        return ERR_INVALID;
    }
    struct text text = text_trim(source);
    bool is_json = text.length == 0 || *text.data == '{' || *text.data == '[';
    return is_json ? visit_json(source, visit, arg, why) : visit_yaml(source, visit, arg, why);
}

bool documents_may_contain(const struct text_builder *source, const char *word)
{
    return text_is_wide(text_builder_view(source)) || strstr(text_builder_cstr(source), word) != NULL;
}

/* ---- Writing ---- */

/* Quotes every string that a YAML 1.1 or 1.2 parser could read as another type. */
static yaml_scalar_style_t style_of(struct text text)
{
    static const char *const reserved[] = {"true", "false", "null", "yes", "no", "on", "off", "y", "n"};
    /* A parser would convert U+0085 in a literal block to a line feed. */
    if (strstr(text.data, "\xc2\x85") != NULL) return YAML_DOUBLE_QUOTED_SCALAR_STYLE;
    if (strchr(text.data, '\n') != NULL) return YAML_LITERAL_SCALAR_STYLE;
    bool is_plain = isalpha((unsigned char)text.data[0]) != 0;
    for (size_t i = 0; i < ARRAY_COUNT(reserved); i++) is_plain &= !text_equal_ignore_case(text, text_of(reserved[i]));
    return is_plain ? YAML_PLAIN_SCALAR_STYLE : YAML_DOUBLE_QUOTED_SCALAR_STYLE;
}

static int add_scalar(yaml_document_t *document, struct text text, yaml_scalar_style_t style)
{
    return yaml_document_add_scalar(document, NULL, (const yaml_char_t *)text.data, (int)text.length, style);
}

/* Returns the id of the new node. */
static int add_node(yaml_document_t *document, const struct json *value)
{
    struct text text;
    bool is_object = json_is(value, JSON_OBJECT);
    if (json_as_text(value, &text) == 0) return add_scalar(document, text, style_of(text));
    if (!is_object && !json_is(value, JSON_ARRAY)) {
        OWNED(text_builder) literal = {0};
        json_put_value(&(struct json_writer){.out = &literal}, value);
        return add_scalar(document, text_builder_view(&literal), YAML_PLAIN_SCALAR_STYLE);
    }
    int node = is_object ? yaml_document_add_mapping(document, NULL, YAML_BLOCK_MAPPING_STYLE)
                         : yaml_document_add_sequence(document, NULL, YAML_BLOCK_SEQUENCE_STYLE);
    for (const struct json *item = json_first(value); item != NULL; item = json_next(item)) {
        struct text key = text_of(json_key(item));
        int child = add_node(document, item);
        int is_added = is_object ? yaml_document_append_mapping_pair(document, node,
                                                                     add_scalar(document, key, style_of(key)), child)
                                 : yaml_document_append_sequence_item(document, node, child);
        INVARIANT(is_added);
    }
    return node;
}

static int on_output(void *out, unsigned char *data, size_t length)
{
    text_append(out, text_slice((const char *)data, length));
    return 1;
}

void document_append_yaml(struct text_builder *out, const struct json *value)
{
    yaml_emitter_t emitter;
    yaml_document_t document;
    bool ok = yaml_emitter_initialize(&emitter) && yaml_document_initialize(&document, NULL, NULL, NULL, 0, 1);
    INVARIANT(ok);
    yaml_emitter_set_output(&emitter, on_output, out);
    yaml_emitter_set_unicode(&emitter, 1);
    yaml_emitter_set_width(&emitter, -1);
    ok = add_node(&document, value) && yaml_emitter_dump(&emitter, &document);
    INVARIANT(ok);
    yaml_emitter_delete(&emitter);
}
