/* Parser for .evt lines. Each payload is converted to JSON by quoting the field names and adding braces, and is then
 * checked with json_validate. This avoids a second, recursive parser for values. */
#include "common/wire/evt.h"

#include <ctype.h>

#include "common/base/duration.h"
#include "common/base/limits.h"
#include "common/json/scan.h"
#include "common/json/validate.h"

static int fail(const struct evt_reader *reader, struct evt_error *why, const char *message)
{
    if (why != NULL) *why = (struct evt_error){.line = reader->line, .message = message};
    return ERR_PARSE;
}

static bool is_word_start(char c)
{
    return isalpha((unsigned char)c) || c == '_';
}

static bool is_word(char c)
{
    return isalnum((unsigned char)c) || c == '_' || c == '.';
}

static struct text skip(struct text source, size_t bytes)
{
    return text_slice(source.data + bytes, source.length - bytes);
}

static struct text consume_word(struct text *source)
{
    size_t length = 0;
    while (length < source->length && is_word(source->data[length])) length++;
    struct text word = text_slice(source->data, length);
    *source = skip(*source, length);
    return word;
}

/* Consumes and returns the input up to the next whitespace. */
static struct text consume_token(struct text *source)
{
    size_t length = 0;
    while (length < source->length && !isspace((unsigned char)source->data[length])) length++;
    struct text token = text_slice(source->data, length);
    *source = text_trim(skip(*source, length));
    return token;
}

/* Parses a duration such as "100ms", "5s", "1.5m", "2h" or "1d". The default unit is milliseconds. */
static int parse_duration(struct text source, uint64_t *out_ms)
{
    double ms;
    if (duration_parse(source, 1, &ms) != 0) return ERR_PARSE;
    *out_ms = (uint64_t)(ms + 0.5);
    return 0;
}

/* ---- Converting a payload to JSON ---- */
struct converter {
    struct text rest;
    struct text_builder *out;
    bool is_positional; /* Generate the keys field_0, field_1 and so on. */
    unsigned position;
    int depth;
};

static void copy(struct converter *q, size_t bytes)
{
    text_append(q->out, text_slice(q->rest.data, bytes));
    q->rest = skip(q->rest, bytes);
}

static void copy_string(struct converter *q)
{
    size_t length = 1;
    while (length < q->rest.length && q->rest.data[length] != '"') length += q->rest.data[length] == '\\' ? 2 : 1;
    copy(q, length + 1 < q->rest.length ? length + 1 : q->rest.length);
}

/* True if the next non-whitespace character is a colon. text_trim is avoided because it would rescan the end of the
 * line for every word. */
static bool starts_with_colon(struct text rest)
{
    size_t at = 0;
    while (at < rest.length && isspace((unsigned char)rest.data[at])) at++;
    return at < rest.length && rest.data[at] == ':';
}

static void copy_word(struct converter *q)
{
    struct text word = consume_word(&q->rest);
    bool is_key = starts_with_colon(q->rest);
    text_append_format(q->out, is_key ? "\"%.*s\"" : "%.*s", TEXT_ARGS(word));
}

static void begin_positional(struct converter *q)
{
    if (q->is_positional && q->depth == 0) text_append_format(q->out, "\"field_%u\":", q->position++);
}

static void copy_punctuation(struct converter *q)
{
    char mark = q->rest.data[0];
    if (mark == '{' || mark == '[') q->depth++;
    if (mark == '}' || mark == ']') q->depth--;
    copy(q, 1);
    if (mark == ',') begin_positional(q);
}

static void quote_names(struct converter *q)
{
    if (text_trim(q->rest).length > 0) begin_positional(q);
    while (q->rest.length > 0) {
        char c = q->rest.data[0];
        if (c == '"')
            copy_string(q);
        else if (is_word_start(c))
            copy_word(q);
        else if (isdigit((unsigned char)c))
            text_append(q->out, consume_word(&q->rest));
        else
            copy_punctuation(q);
    }
}

static int read_fields(const struct evt_reader *reader, struct arena *arena, struct text inside, bool is_positional,
                       struct text *out, struct evt_error *why)
{
    OWNED(text_builder) json = {0};
    struct converter q = {.rest = inside, .out = &json, .is_positional = is_positional};
    struct json_error error = {.message = ""};
    text_append_char(&json, '{');
    quote_names(&q);
    text_append_char(&json, '}');
    int rc = json_validate(text_builder_view(&json), LIMIT_JSON_NODES_MAX, &error);
    if (rc == 0) *out = arena_text(arena, text_builder_view(&json));
    return rc == 0 ? 0 : fail(reader, why, error.message);
}

static int read_payload(const struct evt_reader *reader, struct arena *arena, struct text line, struct evt_event *out,
                        struct evt_error *why)
{
    if (text_ends_with(line, ";")) line = text_trim(text_slice(line.data, line.length - 1));
    if (text_starts_with(line, "{")) {
        out->fields = line;
        return text_ends_with(line, "}") ? 0 : fail(reader, why, "expected '}' at the end");
    }
    if (line.length == 0 || !is_word_start(line.data[0]))
        return fail(reader, why, "expected an event: Type { name: value }");
    out->type = consume_word(&line);
    line = text_trim(line);
    bool is_positional = text_starts_with(line, "(");
    if (!is_positional && !text_starts_with(line, "{"))
        return fail(reader, why, "expected '{' or '(' after the event type");
    if (line.length < 2 || !text_ends_with(line, is_positional ? ")" : "}"))
        return fail(reader, why, is_positional ? "expected ')' at the end" : "expected '}' at the end");
    return read_fields(reader, arena, text_slice(line.data + 1, line.length - 2), is_positional, &out->fields, why);
}

/* ---- Parsing lines ---- */
static int read_batch(struct evt_reader *reader, struct text line, struct evt_error *why)
{
    struct text duration = text_trim(skip(line, strlen("BATCH")));
    if (parse_duration(duration, &reader->batch_ms) != 0)
        return fail(reader, why, "expected a time in milliseconds after BATCH");
    reader->has_batch = true;
    return 0;
}

/* Consumes headers from the opening to the closing brace. */
static int read_headers(const struct evt_reader *reader, struct arena *arena, struct text *line, struct text *out,
                        struct evt_error *why)
{
    const char *usage = "expected headers with string values, as in +headers{site: \"north\"}";
    size_t end = 0;
    for (bool is_quoted = false; end < line->length && (is_quoted || line->data[end] != '}'); end++) {
        is_quoted ^= line->data[end] == '"';
        end += line->data[end] == '\\';
    }
    if (!text_starts_with(*line, "{") || end >= line->length ||
        read_fields(reader, arena, text_slice(line->data + 1, end - 1), false, out, NULL) != 0)
        return fail(reader, why, usage);
    struct scan_value name, value;
    for (struct scan_cursor cursor = scan_cursor_of(*out); scan_next_member(&cursor, &name, &value);)
        if (value.kind != SCAN_STRING && value.kind != SCAN_ESCAPED) return fail(reader, why, usage);
    *line = text_trim(skip(*line, end + 1));
    return 0;
}

static int read_metadata(const struct evt_reader *reader, struct arena *arena, struct text *line, struct metadata *out,
                         struct evt_error *why)
{
    for (;;) {
        if (text_starts_with(*line, "+headers")) {
            *line = text_trim(skip(*line, strlen("+headers")));
            if (read_headers(reader, arena, line, &out->headers, why) != 0) return ERR_PARSE;
        } else if (text_starts_with(*line, "+retained")) {
            *line = text_trim(skip(*line, strlen("+retained")));
            out->is_retained = true;
        } else {
            return 0;
        }
    }
}

static int read_event(struct evt_reader *reader, struct arena *arena, struct text line, struct evt_event *out,
                      struct evt_error *why)
{
    struct evt_event event = {.line = reader->line, .has_time = reader->has_batch, .time_ms = reader->batch_ms};
    if (text_starts_with(line, "@")) {
        struct text token = consume_token(&line);
        if (parse_duration(skip(token, 1), &event.time_ms) != 0)
            return fail(reader, why, "expected a duration such as @5s");
        event.has_time = true;
    }
    if (text_starts_with(line, ">")) {
        struct text token = consume_token(&line);
        event.topic = skip(token, 1);
        if (event.topic.length == 0) return fail(reader, why, "expected a topic after '>'");
        if (read_metadata(reader, arena, &line, &event.metadata, why) != 0) return ERR_PARSE;
    }
    int rc = read_payload(reader, arena, line, &event, why);
    if (rc != 0 && reader->allows_malformed) {
        event.type = text_slice(NULL, 0);
        event.fields = line;
        rc = 0;
    }
    if (rc == 0) *out = event;
    return rc;
}

static bool is_object(struct text line)
{
    return line.length >= 2 && line.data[0] == '{' && line.data[line.length - 1] == '}';
}

static bool is_comment(struct text line)
{
    return line.length == 0 || line.data[0] == '#' || text_starts_with(line, "//");
}

static bool is_batch(struct text line)
{
    return text_is(line, "BATCH") || text_starts_with(line, "BATCH ") || text_starts_with(line, "BATCH\t");
}

int evt_next(struct evt_reader *reader, struct arena *arena, struct evt_event *out, struct evt_error *why)
{
    while (reader->rest.length > 0) {
        const char *end = memchr(reader->rest.data, '\n', reader->rest.length);
        struct text line =
            text_slice(reader->rest.data, end == NULL ? reader->rest.length : (size_t)(end - reader->rest.data));
        reader->rest = end == NULL ? text_slice(NULL, 0) : text_slice(end + 1, reader->rest.length - line.length - 1);
        reader->line++;
        if (!is_object(line)) line = text_trim(line);
        if (is_object(line)) { /* Fast path: most lines are plain JSON objects. */
            *out = (struct evt_event){
                .line = reader->line, .has_time = reader->has_batch, .time_ms = reader->batch_ms, .fields = line};
            return 0;
        }
        if (is_comment(line)) continue;
        if (!is_batch(line)) return read_event(reader, arena, line, out, why);
        int rc = read_batch(reader, line, why);
        if (rc != 0) return rc;
    }
    return ERR_NOT_FOUND;
}
