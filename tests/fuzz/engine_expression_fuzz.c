/* Compares compiled expressions with the reference interpreter in oracle.h.
 *
 * The fuzzer input is turned into an expression and an event. The test program evaluates the expression directly, in a
 * function, on a constructed event and as a filter condition. Its outputs must match the oracle byte for byte. Each
 * event runs twice to cover both the strict JSON scanner and the fast path for known shapes. */
#include <stdio.h>
#include <stdlib.h>

#include "common/vpl/program/program.h"
#include "tests/fuzz/expression.h"
#include "common/engine/pipeline.h"

#define TIME_MS 1772359203123
#define NODES_MAX 60u

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void on_output(void *self, const struct pipeline_output *output)
{
    struct text_builder *out = self;
    text_append(out, text_slice((const char *)output->payload.data, output->payload.length));
    text_append_char(out, '\n');
}

/* ---- Expected outputs ---- */
static void append_head(struct text_builder *out, const char *type)
{
    text_append_format(out, "{\"event_type\":\"%s\",\"timestamp\":\"2026-03-01T10:00:03.123Z\"", type);
}

static void append_field(struct text_builder *out, struct text name, struct oracle_value v)
{
    if (v.kind == O_NULL) return;
    text_append_format(out, ",\"%.*s\":", TEXT_ARGS(name));
    oracle_write(out, v);
}

/* Applies `.select(a, b, c, d, e)` to the oracle's event. */
static void select_fields(struct oracle *o)
{
    struct oracle_value fields = oracle_map(o, 5);
    for (char name = 'a'; name <= 'e'; name++) {
        struct text key = arena_text(&o->arena, text_slice(&name, 1));
        oracle_put(&fields, key, oracle_index(o->event, oracle_string(key)));
    }
    o->event = fields;
}

/* Appends the expected output of `.emit()`, which has all input fields and always includes a `timestamp`. */
static void append_all(struct text_builder *out, const struct oracle_value *event)
{
    struct oracle_value timestamp = oracle_index(*event, oracle_string(TEXT("timestamp")));
    if (timestamp.kind == O_NULL) {
        append_head(out, "All");
    } else {
        text_append_cstr(out, "{\"event_type\":\"All\"");
        append_field(out, TEXT("timestamp"), timestamp);
    }
    for (size_t i = 0; i < event->count; i++)
        if (!text_is(event->keys[i], "timestamp")) append_field(out, event->keys[i], event->items[i]);
    text_append_cstr(out, "}\n");
}

static void append_expected(struct text_builder *out, struct oracle *o, const struct oracle_node *node,
                            bool has_conditions)
{
    struct oracle_value v = oracle_walk(o, node);
    append_head(out, "Value");
    append_field(out, TEXT("r"), v);
    text_append_format(out, ",\"k\":\"%s\"", oracle_type_name(v.kind));
    append_field(out, TEXT("f"), v);
    text_append_cstr(out, "}\n");
    append_all(out, &o->event);
    select_fields(o);
    append_head(out, "E");
    for (size_t i = 0; i < o->event.count; i++) append_field(out, o->event.keys[i], o->event.items[i]);
    text_append_cstr(out, "}\n");
    append_head(out, "Again");
    append_field(out, TEXT("r"), oracle_walk(o, node));
    text_append_cstr(out, "}\n");
    if (!has_conditions || oracle_flag(v).kind == O_NULL) return;
    const char *name = oracle_is_true(v) ? "Yes" : "No";
    append_head(out, name);
    text_append_cstr(out, "}\n");
    append_head(out, oracle_is_true(v) ? "If" : "Else");
    text_append_cstr(out, "}\n");
}

/* ---- Test program ---- */
static void append_program(struct text_builder *out, const struct oracle_node *node, bool has_conditions)
{
    struct text_builder full = {0}, minimal = {0};
    expression_print(&full, node, false);
    expression_print(&minimal, node, true);
    const char *e = text_builder_cstr(&full);
    text_append_format(out, "fn whole():\n    return %s\nstream Value = E.emit(r: %s, k: type_of(%s), f: whole())\n",
                       text_builder_cstr(&minimal), e, e);
    text_append_cstr(
        out, "stream All = E.emit()\nstream Fields = E.select(a, b, c, d, e)\nstream Copy = Fields.where(true)\n");
    text_append_format(out, "stream Again = Fields.emit(r: %s)\n", e);
    if (has_conditions)
        text_append_format(out,
                           "stream Yes = E.where(%s).emit(none: null)\nstream No = E.where(not %s).emit(none: null)\n"
                           "stream If = E.where((%s) == true).emit(none: null)\nstream Else = E.where(not (whole() == "
                           "true)).emit(none: null)\n",
                           e, e, e);
    text_builder_free(&full);
    text_builder_free(&minimal);
}

/* Aborts unless every compile error is a type error (E060 or E061). */
static void check_compile_errors(const struct diag_list *why, struct text source)
{
    for (uint32_t i = 0; i < why->count; i++) {
        bool is_type_error = strcmp(why->items[i].code, "E060") == 0 || strcmp(why->items[i].code, "E061") == 0;
        if (why->items[i].severity != DIAG_ERROR || is_type_error) continue;
        fprintf(stderr, "%.*s%s: %s\n", TEXT_ARGS(source), why->items[i].code, why->items[i].message);
        abort();
    }
}

static void run_event(struct pipeline *pipeline, struct text event, struct text_builder *outputs)
{
    struct pipeline_result result;
    text_builder_clear(outputs);
    pipeline_input(pipeline, PIPELINE_INJECTED, text_slice(NULL, 0), bytes_of(event.data, event.length), TIME_MS,
                   &result);
    INVARIANT(result.outcome == PIPELINE_PASSED);
    pipeline_batch_end(pipeline);
}

static void run(const struct program *program, struct text source, struct text event, struct text expected)
{
    struct text_builder outputs = {0};
    struct pipeline *pipeline = NULL;
    struct diag_list why = {0};
    struct pipeline_options options = {.on_output = on_output, .self = &outputs};
    int rc = pipeline_create(&pipeline, program, &options, &why);
    INVARIANT(rc == 0);
    for (int pass = 0; pass < 2; pass++) {
        run_event(pipeline, event, &outputs);
        if (text_equal(text_builder_view(&outputs), expected) && pipeline_counters(pipeline)->errors_eval == 0)
            continue;
        fprintf(stderr, "%.*s%.*s\npass %d, actual output:\n%sexpected output:\n%.*s", TEXT_ARGS(source),
                TEXT_ARGS(event), pass, text_builder_cstr(&outputs), TEXT_ARGS(expected));
        abort();
    }
    pipeline_free(pipeline);
    diag_list_free(&why);
    text_builder_free(&outputs);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct oracle o;
    struct expression_source bytes = {.data = data, .size = size, .nodes_left = NODES_MAX};
    struct text_builder event = {0}, source = {0}, expected = {0};
    /* An expression that a new rule must not have is still evaluated in a deployed rule. */
    struct vpl_options options = {.mode = VPL_SIMULATE, .was_accepted = true};
    struct diag_list why = {0};
    struct program *program = NULL;
    o.is_undecided = false;
    o.time_ms = TIME_MS;
    unsigned want = expression_byte(&bytes, WANT_TIME + 3);
    bool has_conditions = want >= WANT_TIME + 1 || want == WANT_BOOL;
    expression_make_event(&o, &bytes, &event);
    const struct oracle_node *node =
        want == WANT_TIME + 1 ? expression_make_condition(&o, &bytes, 3)
                              : expression_make(&o, &bytes, has_conditions ? WANT_BOOL : (enum expression_type)want,
                                                EXPRESSION_DEPTH_MAX);
    append_program(&source, node, has_conditions);
    append_expected(&expected, &o, node, has_conditions);
    if (vpl_compile(&program, text_builder_view(&source), &options, &why) != 0)
        check_compile_errors(&why, text_builder_view(&source));
    else if (!o.is_undecided)
        run(program, text_builder_view(&source), text_builder_view(&event), text_builder_view(&expected));
    program_free(program);
    diag_list_free(&why);
    text_builder_free(&event);
    text_builder_free(&source);
    text_builder_free(&expected);
    arena_reset(&o.arena);
    return 0;
}
