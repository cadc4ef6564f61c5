/* Checks the parameters of .to that select and configure an output format. */
#include "common/catalog/connector_type.h"
#include "common/vpl/check/check.h"

static const char *const point_params[] = {CHECK_POINT_PARAMS};

bool check_is_encoding_param(struct text name)
{
    for (size_t i = 0; i < ARRAY_COUNT(point_params); i++)
        if (text_is(name, point_params[i])) return true;
    return text_is(name, "format") || text_is(name, "delimiter");
}

static bool check_encoder(struct checker *c, const struct arg *arg, uint8_t *format)
{
    struct text name = {0};
    const char *hint = "this build of perun can write \"json\", \"csv\"";
    if (!check_param_text(c, arg, &name)) return false;
    if (text_is(name, "json") || text_is(name, "csv")) return true;
    for (uint8_t i = 0; i < codec_types_count; i++) {
        if (codec_encoder(i) == NULL) continue;
        if (text_is(name, codec_types[i].name)) *format = i;
        hint = front_format(c->front, "%s, \"%s\"", hint, codec_types[i].name);
    }
    if (*format == CODEC_JSON) report(c->front, E034, arg->value->at, hint, "invalid value for parameter `format`");
    return *format != CODEC_JSON;
}

static bool contains(struct codec_names names, struct text name)
{
    for (uint32_t i = 0; i < names.count; i++)
        if (text_equal(names.items[i], name)) return true;
    return false;
}

/* Reads a field name, with or without quotes. Returns an empty string for any other expression. */
static struct text read_name(struct checker *c, struct scope *scope, const struct sink *sink, struct expr *expr)
{
    struct constant value;
    if (check_constant(c, expr, &value)) return value.kind == CONSTANT_STRING ? value.string : TEXT("");
    if (expr->kind != EXPR_NAME) return TEXT("");
    if (sink->payload == NULL) check_expr(c, scope, expr);
    return expr->name;
}

static struct codec_names read_names(struct checker *c, struct scope *scope, const struct op *op, const char *param)
{
    const struct arg *arg = check_find_arg(&op->args, param);
    if (arg == NULL) return (struct codec_names){0};
    uint32_t count = arg->value->kind == EXPR_ARRAY ? arg->value->operands.count : 0;
    struct text *items = arena_zalloc(&c->front->arena, (count + 1) * sizeof *items);
    struct codec_names names = {.items = items};
    for (; names.count < count; names.count++) {
        struct expr *expr = arg->value->operands.items[names.count];
        struct text name = read_name(c, scope, &op->sink, expr);
        if (name.length == 0) break;
        if (contains(names, name) || contains(op->sink.layout.tags, name))
            report(c->front, E034, expr->at, "list each name once, as either a tag or a field",
                   "invalid value for parameter `%s`", param);
        items[names.count] = name;
    }
    bool may_be_empty = arg->value->kind == EXPR_ARRAY && strcmp(param, "tags") == 0;
    if ((count == 0 && !may_be_empty) || names.count < count)
        report(c->front, E034, arg->value->at,
               "expected field names, such as [site, line]; compute values with `.emit`",
               "invalid value for parameter `%s`", param);
    return names;
}

/* A field that supplies the measurement or the time is not repeated among the point's fields. */
static struct expr *read_point_value(struct checker *c, struct scope *scope, const struct arg *arg,
                                     struct text *omitted)
{
    if (arg == NULL) return NULL;
    if (arg->value->kind == EXPR_NAME) *omitted = arg->value->name;
    check_expr(c, scope, arg->value);
    return arg->value;
}

static void check_point(struct checker *c, struct stream_state *state, struct op *op)
{
    struct sink *sink = &op->sink;
    struct text *omitted = arena_zalloc(&c->front->arena, 2 * sizeof *omitted);
    sink->measurement = read_point_value(c, &state->scope, check_find_arg(&op->args, "measurement"), &omitted[0]);
    sink->time = read_point_value(c, &state->scope, check_find_arg(&op->args, "time"), &omitted[1]);
    sink->layout.omitted = (struct codec_names){omitted, sink->payload == NULL ? 2 : 0};
    sink->layout.tags = read_names(c, &state->scope, op, "tags");
    sink->layout.fields = read_names(c, &state->scope, op, "fields");
    sink->layout.integers = read_names(c, &state->scope, op, "integers");
    sink->layout.has_key_tags = check_find_arg(&op->args, "tags") == NULL;
    sink->layout.has_window_time =
        sink->layout.has_key_tags
            ? state->attributes.is_one_per_window
            : state->window != NULL && state->window->window.kind == PROGRAM_WINDOW_TIME && state->aggregates > 0;
    sink->layout.copies_points = sink->payload == NULL;
    for (size_t i = 0; i < ARRAY_COUNT(point_params); i++)
        sink->layout.copies_points &= check_find_arg(&op->args, point_params[i]) == NULL;
}

/* Returns an argument of .to, or else the connector's parameter of that name, or else an empty string. */
static struct text setting_of(struct checker *c, const struct op *op, const struct connector_use *use, const char *name)
{
    const struct arg *arg = check_find_arg(&op->args, name);
    struct text value = {0};
    for (uint32_t i = 0; i < use->params.count; i++)
        if (text_is(use->params.items[i].name, name)) value = use->params.items[i].value;
    if (arg != NULL) (void)check_param_text(c, arg, &value);
    return value;
}

static void check_csv(struct checker *c, struct stream_state *state, struct op *op, const struct connector_use *use)
{
    struct text delimiter = setting_of(c, op, use, "delimiter");
    if (!text_is(setting_of(c, op, use, "format"), "csv")) {
        if (delimiter.length > 0)
            report(c->front, E022, op->name.at, "remove the parameter, or add `format: \"csv\"`",
                   "parameter `delimiter` applies only to the format `csv`");
        return;
    }
    if (use->kind.length > 0 && !text_is(use->kind, "file"))
        report(c->front, E034, op->name.at, "use a `file` connector, or build the line with `payload: format(...)`",
               "a `%.*s` connector cannot write the format `csv`", TEXT_ARGS(use->kind));
    if (delimiter.length > 0 && !text_is(delimiter, ",") && !text_is(delimiter, ";"))
        report(c->front, E034, op->name.at, "expected \",\" or \";\"", "invalid value for parameter `delimiter`");
    op->sink.delimiter = text_is(delimiter, ";") ? ';' : ',';
    if (state->scope.shape == NULL) return;
    MAP_EACH (entry, &state->scope.shape->fields) {
        struct text field = arena_text(&c->front->arena, text_slice(entry->key, entry->key_length));
        if (!text_is(field, "_partition")) PUSH(c->front, &op->sink.fields, field); /* The engine places it. */
    }
}

struct line_breaks {
    struct checker *checker;
    uint32_t count;
    bool joins_lines; /* The separator of a `join` has a line break. */
    bool has_function, has_name; /* The expression calls a function of the program, or reads a name. */
};

static uint32_t line_breaks_of(const struct checker *c, const struct expr *expr)
{
    struct constant value;
    bool is_string = check_constant(c, expr, &value) && value.kind == CONSTANT_STRING;
    return is_string ? (uint32_t)text_count_line_breaks(value.string) : 0;
}

static bool count_line_breaks(void *self, struct expr *expr)
{
    struct line_breaks *found = self;
    bool is_call = expr->kind == EXPR_CALL;
    found->joins_lines |= is_call && expr->builtin == BUILTIN_JOIN && expr->operands.count == 2 &&
                          line_breaks_of(found->checker, expr->operands.items[1]) > 0;
    found->has_function |= is_call && expr->builtin == BUILTIN_COUNT;
    found->has_name |= expr->kind == EXPR_NAME;
    found->count += line_breaks_of(found->checker, expr);
    return true;
}

/* Returns the number of line breaks that the rule itself puts into a payload, or UINT32_MAX if that is unknown. A field
 * of an input is forwarded exactly, because the rule has not composed a record around it. */
static uint32_t own_line_breaks(struct checker *c, const struct stream_state *state, const struct op *op)
{
    const struct expr *root = op->sink.payload;
    struct line_breaks breaks = {.checker = c};
    if (root->kind == EXPR_ACCESS) root = root->operands.items[0];
    if (root->kind == EXPR_NAME && !state->is_built && state->scope.roots != NULL) return UINT32_MAX;
    expr_visit(op->sink.payload, count_line_breaks, &breaks);
    bool is_built = state->is_built || state->scope.has_built_input || state->scope.roots == NULL;
    bool has_others = (breaks.has_function || (breaks.has_name && is_built)) && c->ast->line_breaks > breaks.count;
    return breaks.joins_lines || has_others ? UINT32_MAX : breaks.count;
}

void check_encoding(struct checker *c, struct stream_state *state, struct op *op)
{
    const struct arg *format = check_find_arg(&op->args, "format");
    if (format != NULL && !check_encoder(c, format, &op->sink.format)) return;
    if (op->sink.connector != PROGRAM_NONE) {
        const struct connector_use *use = &c->ast->uses.items[op->sink.connector];
        check_csv(c, state, op, use);
        op->sink.is_local = connector_has_capability(use->kind, NULL, CONNECTOR_LOCAL);
        if (op->sink.is_local && op->sink.payload != NULL) op->sink.line_breaks_max = own_line_breaks(c, state, op);
    }
    if (codec_types[op->sink.format].traits & CODEC_WRITES_POINTS) {
        check_point(c, state, op);
        return;
    }
    if (op->sink.format == CODEC_BYTES && op->sink.payload == NULL)
        report(c->front, E022, op->name.at, "add the bytes, as in `payload: pack(n, \"u16\")`",
               "the format `bytes` requires `payload`");
    for (size_t i = 0; i < ARRAY_COUNT(point_params); i++) {
        const struct arg *arg = check_find_arg(&op->args, point_params[i]);
        if (arg != NULL)
            report(c->front, E022, arg->name.at, "remove the parameter, or add `format: \"influx\"`",
                   "parameter `%s` does not apply to the format `%s`", point_params[i],
                   codec_types[op->sink.format].name);
    }
}
