/* Writes and reads outlines. An outline is one flat JSON array, in which each list is preceded by its length. */
#include "coordinator/api/compile/outline.h"

#include <stdlib.h>

#include "common/catalog/connector_params.h"
#include "common/json/value.h"
#include "common/vpl/program/feedback.h"

#define OUTLINE_FORMAT 1u

/* ---- Writing ---- */
struct writer {
    struct json_writer json;
    const struct program *program;
    size_t bytes_max;
};

static bool is_full(const struct writer *w)
{
    return w->json.out->length > w->bytes_max;
}

static void put_number(struct writer *w, uint32_t number)
{
    if (!is_full(w)) json_put_u64(&w->json, number);
}

static void put_text(struct writer *w, struct text text)
{
    if (!is_full(w)) json_put_text(&w->json, text);
}

static bool is_address(struct text name)
{
    return text_is(name, "url") || text_is(name, "host") || text_is(name, "port");
}

static void put_connector(struct writer *w, const struct program_connector *connector)
{
    uint32_t count = 0;
    put_text(w, connector->name);
    put_number(w, connector->is_external);
    if (connector->is_external) return;
    put_text(w, connector->kind);
    for (uint32_t i = 0; i < connector->params_count; i++) count += is_address(connector->params[i].name);
    put_number(w, count);
    for (uint32_t i = 0; i < connector->params_count; i++) {
        const struct program_param *param = &connector->params[i];
        OWNED(text_builder) masked = {0};
        if (!is_address(param->name)) continue;
        connector_param_append_masked(&masked, connector->kind, param->name, param->value);
        put_text(w, param->name);
        put_text(w, text_builder_view(&masked));
    }
}

static void put_input(struct writer *w, const struct program_input *input)
{
    put_number(w, input->kind == PROGRAM_INPUT_FROM);
    if (input->kind != PROGRAM_INPUT_FROM) {
        put_number(w, input->kind == PROGRAM_INPUT_TYPE);
        return;
    }
    put_number(w, input->type);
    put_number(w, input->from.connector);
    put_text(w, input->from.topic);
    put_number(w, input->from.is_table_only);
    put_number(w, input->from.typing != PROGRAM_TYPING_DEFAULT);
}

/* Writes one output for each event type of each sink. A sink without a topic has an empty filter. Returns their number.
 */
static uint32_t put_outputs(struct writer *w, const struct program_stream *stream)
{
    uint32_t total = 0;
    for (uint32_t at = 0; at < stream->operators_count && !is_full(w); at++) {
        const struct program_sink *sink = &stream->operators[at].sink;
        if (stream->operators[at].kind != OPERATOR_TO) continue;
        OWNED(text_builder) filter = {0};
        uint32_t count;
        struct text *types = feedback_sink_types(w->program, stream, at, &count);
        feedback_append_filter(&filter, w->program, sink);
        for (uint32_t i = 0; i < count; i++, total++) {
            put_text(w, types[i]);
            put_number(w, sink->connector);
            put_text(w, text_builder_view(&filter));
        }
        free(types);
    }
    return total;
}

static void put_stream(struct writer *w, const struct program_stream *stream)
{
    OWNED(text_builder) outputs = {0};
    put_text(w, stream->name);
    put_number(w, stream->inputs_count);
    put_number(w, stream->tables_count);
    for (uint32_t i = 0; i < stream->inputs_count; i++) put_input(w, &stream->inputs[i]);
    put_number(w, put_outputs(&(struct writer){json_writer_of(&outputs), w->program, w->bytes_max}, stream));
    if (outputs.length > 0) json_put_raw(&w->json, text_builder_view(&outputs));
}

static void put_consumers(struct writer *w, const struct program_consumer *consumers, uint32_t count)
{
    put_number(w, count);
    for (uint32_t i = 0; i < count; i++) {
        put_number(w, consumers[i].stream);
        put_number(w, consumers[i].input);
    }
}

const char *outline_write(struct arena *arena, const struct program *program, size_t bytes_max)
{
    OWNED(text_builder) out = {0};
    struct writer w = {json_writer_of(&out), program, bytes_max};
    json_begin_array(&w.json);
    put_number(&w, OUTLINE_FORMAT);
    put_number(&w, program->connectors_count);
    put_number(&w, program->types_count);
    put_number(&w, program->streams_count);
    for (uint32_t i = 0; i < program->connectors_count; i++) put_connector(&w, &program->connectors[i]);
    for (uint32_t i = 0; i < program->streams_count && !is_full(&w); i++) put_stream(&w, &program->streams[i]);
    for (uint32_t i = 0; i < program->streams_count; i++)
        put_consumers(&w, program->streams[i].consumers, program->streams[i].consumers_count);
    for (uint32_t i = 0; i < program->types_count; i++) {
        put_text(&w, program->types[i].name);
        put_consumers(&w, program->types[i].consumers, program->types[i].consumers_count);
    }
    json_end_array(&w.json);
    return is_full(&w) ? "" : arena_text(arena, text_builder_view(&out)).data;
}

/* ---- Reading ---- */
struct reader { /* After a failure, every number is read as 0. */
    struct arena *arena;
    struct program *program;
    const struct json *next;
    uint32_t values_count;
    bool has_failed;
};

static uint32_t take_below(struct reader *r, uint32_t limit)
{
    uint64_t number = 0;
    r->has_failed |= json_as_u64(r->next, &number) != 0 || number >= limit;
    if (r->has_failed) return 0;
    r->next = json_next(r->next);
    return (uint32_t)number;
}

static bool take_bool(struct reader *r)
{
    return take_below(r, 2) == 1;
}

static struct text take_text(struct reader *r)
{
    struct text text = {0};
    r->has_failed |= json_as_text(r->next, &text) != 0;
    if (r->has_failed) return TEXT("");
    r->next = json_next(r->next);
    return arena_text(r->arena, text);
}

/* Reads the length of a list and allocates its zeroed items, at least one. */
static void *take_list(struct reader *r, uint32_t *count, size_t item_bytes)
{
    *count = take_below(r, r->values_count);
    return arena_zalloc(r->arena, (*count == 0 ? 1 : *count) * item_bytes);
}

static void take_connector(struct reader *r, struct program_connector *out, const struct vpl_options *options)
{
    out->name = take_text(r);
    out->is_external = take_bool(r);
    for (uint32_t i = 0; out->is_external && i < options->connectors_count; i++) {
        if (!text_equal(options->connectors[i].name, out->name)) continue;
        out->kind = options->connectors[i].kind;
        out->params = options->connectors[i].params;
        out->params_count = options->connectors[i].params_count;
    }
    if (!out->is_external) out->kind = take_text(r);
    out->topics = connector_topic_syntax(out->kind);
    if (out->is_external) return;
    struct program_param *params = take_list(r, &out->params_count, sizeof *params);
    for (uint32_t i = 0; i < out->params_count; i++) {
        params[i].name = take_text(r);
        params[i].value = take_text(r);
    }
    out->params = params;
}

static void take_input(struct reader *r, struct program_input *out)
{
    if (!take_bool(r)) {
        out->kind = take_bool(r) ? PROGRAM_INPUT_TYPE : PROGRAM_INPUT_STREAM;
        return;
    }
    out->kind = PROGRAM_INPUT_FROM;
    out->type = take_below(r, r->program->types_count);
    out->from.connector = take_below(r, r->program->connectors_count);
    out->from.topic = take_text(r);
    out->from.is_table_only = take_bool(r);
    out->from.typing = PROGRAM_TYPING_DEFAULT;
    out->from.typing = take_bool(r) ? PROGRAM_TYPING_NONE : PROGRAM_TYPING_DEFAULT;
}

/* Each output becomes an .emit of its event type, followed by a .to. */
static void take_stream(struct reader *r, struct program_stream *out)
{
    out->name = take_text(r);
    struct program_input *inputs = take_list(r, &out->inputs_count, sizeof *inputs);
    r->has_failed |= out->inputs_count == 0;
    out->tables_count = take_below(r, out->inputs_count + 1);
    for (uint32_t i = 0; i < out->inputs_count; i++) take_input(r, &inputs[i]);
    struct program_operator *operators = take_list(r, &out->operators_count, 2 * sizeof *operators);
    out->operators_count *= 2;
    for (uint32_t i = 0; i < out->operators_count; i += 2) {
        struct program_piece *topic = arena_zalloc(r->arena, sizeof *topic);
        operators[i] = (struct program_operator){.kind = OPERATOR_EMIT, .type = take_text(r)};
        operators[i + 1] = (struct program_operator){.kind = OPERATOR_TO, .sink = {.pieces = topic}};
        operators[i + 1].sink.connector = take_below(r, r->program->connectors_count);
        topic->literal = take_text(r);
        operators[i + 1].sink.pieces_count = topic->literal.length > 0;
    }
    out->inputs = inputs;
    out->operators = operators;
}

static const struct program_consumer *take_consumers(struct reader *r, uint32_t *count)
{
    struct program_consumer *consumers = take_list(r, count, sizeof *consumers);
    for (uint32_t i = 0; i < *count; i++) {
        consumers[i].stream = take_below(r, r->program->streams_count);
        consumers[i].input = take_below(r, r->program->streams[consumers[i].stream].inputs_count);
    }
    return consumers;
}

const struct program *outline_read(struct arena *arena, struct text outline, const struct vpl_options *options)
{
    struct json *values = NULL;
    struct text expected_types, readers, rest;
    (void)text_cut(outline, '\t', &outline, &readers);
    if (text_cut(outline, '\n', &expected_types, &rest)) outline = rest;
    if (json_parse_trusted(&values, outline) != 0) return NULL;
    struct program *program = arena_zalloc(arena, sizeof *program);
    struct reader r = {
        .arena = arena, .program = program, .next = json_first(values), .values_count = json_count(values)};
    if (take_below(&r, UINT32_MAX) != OUTLINE_FORMAT) r.has_failed = true;
    struct program_connector *connectors = take_list(&r, &program->connectors_count, sizeof *connectors);
    struct program_type *types = take_list(&r, &program->types_count, sizeof *types);
    struct program_stream *streams = take_list(&r, &program->streams_count, sizeof *streams);
    program->connectors = connectors;
    program->types = types;
    program->streams = streams;
    for (uint32_t i = 0; i < program->connectors_count; i++) take_connector(&r, &connectors[i], options);
    for (uint32_t i = 0; i < program->streams_count; i++) take_stream(&r, &streams[i]);
    for (uint32_t i = 0; i < program->streams_count; i++)
        streams[i].consumers = take_consumers(&r, &streams[i].consumers_count);
    for (uint32_t i = 0; i < program->types_count; i++) {
        types[i].name = take_text(&r);
        types[i].consumers = take_consumers(&r, &types[i].consumers_count);
    }
    json_free(values);
    return r.has_failed ? NULL : program;
}
