/* Checks the arguments of .from and .to for a database connector. Table names, key columns and queries are constants,
 * so that event data cannot alter a statement. */
#include "common/base/topic.h"
#include "common/vpl/check/check.h"

#define REFRESH_DEFAULT_MS 60000
#define REFRESH_MS_MIN 1000
#define NAME_BYTES_MAX 131u /* Two quoted identifiers of 63 bytes and a dot. */
#define ARGUMENTS_MAX 3u
#define KEYS_MAX 32u /* The number of columns that an index can have. */

struct clause { /* The first argument after the connector is required. Unused names are NULL. */
    const char *name, *arguments[ARGUMENTS_MAX], *usage;
};

/* Stores the values of the clause's arguments. Returns false if the required one is missing. */
static bool read_arguments(struct checker *c, const struct clause *clause, const struct arg_list *args,
                           struct expr *values[ARGUMENTS_MAX])
{
    for (uint32_t i = 1; i < args->count; i++) {
        const struct arg *arg = &args->items[i];
        uint32_t at = 0;
        for (uint32_t k = 1; k < ARGUMENTS_MAX && clause->arguments[k] != NULL; k++)
            if (text_is(arg->name.text, clause->arguments[k])) at = k;
        if (arg->name.text.length > 0 && !text_is(arg->name.text, clause->arguments[at]))
            report(c->front, E037, arg->name.at, clause->usage, "`%s` has no parameter `%.*s` for a database",
                   clause->name, TEXT_ARGS(arg->name.text));
        else if (arg->name.text.length == 0 || values[at] != NULL)
            report(c->front, E022, arg->value->at, clause->usage, "invalid arguments for `%s`", clause->name);
        else
            values[at] = arg->value;
    }
    if (values[0] == NULL)
        report(c->front, E033, args->items[0].value->at, clause->usage, "missing %s", clause->arguments[0]);
    return values[0] != NULL;
}

/* Returns an empty string unless the expression is a constant string. */
static struct text string_of(const struct checker *c, const struct expr *expr)
{
    struct constant value;
    return check_constant(c, expr, &value) && value.kind == CONSTANT_STRING ? value.string : TEXT("");
}

/* ---- .from ---- */

void check_database_from(struct checker *c, struct stream_decl *stream)
{
    static const struct clause clause = {
        "from", {"query", "refresh", "time"}, "usage: .from(db, query: \"SELECT id, name FROM assets\", refresh: 1m)"};
    struct expr *values[ARGUMENTS_MAX] = {0};
    struct program_from *from = &stream->from;
    if (!read_arguments(c, &clause, &stream->args, values)) return;
    stream->time = values[2];
    from->topic = stream->name.text;
    from->typing = PROGRAM_TYPING_NONE;
    from->query = text_trim(string_of(c, values[0]));
    if (text_ends_with(from->query, ";")) from->query.length--;
    if (from->query.length == 0 || !text_is_utf8_without_nul(from->query))
        report(c->front, E034, values[0]->at, "expected a constant string with a SELECT statement",
               "invalid value for parameter `query`");
    from->refresh_ms = REFRESH_DEFAULT_MS;
    if (values[1] == NULL) return;
    check_duration(c, values[1], &from->refresh_ms);
    if (from->refresh_ms < REFRESH_MS_MIN)
        report(c->front, E034, values[1]->at, "must be at least 1s", "invalid value for parameter `refresh`");
}

/* ---- .to ---- */

/* Excludes placeholders and the characters that delimit the keys in a topic. */
static bool is_name(struct text name)
{
    for (size_t i = 0; i < name.length; i++)
        if (strchr("(,){", name.data[i]) != NULL) return false;
    return name.length <= NAME_BYTES_MAX && topic_is_valid(name);
}

static void append_keys(struct checker *c, const struct expr *upsert, struct text_builder *topic)
{
    bool is_array = upsert->kind == EXPR_ARRAY;
    uint32_t count = is_array ? upsert->operands.count : 1;
    bool is_valid = count > 0 && count <= KEYS_MAX;
    for (uint32_t i = 0; is_valid && i < count; i++) {
        struct text column = string_of(c, is_array ? upsert->operands.items[i] : upsert);
        is_valid = is_name(column);
        text_append_format(topic, "%c%.*s", i == 0 ? '(' : ',', TEXT_ARGS(column));
    }
    text_append_char(topic, ')');
    if (!is_valid)
        report(c->front, E034, upsert->at, "list the columns of a unique key, as in `upsert: [\"machine\", \"hour\"]`",
               "invalid value for parameter `upsert`");
}

void check_database_to(struct checker *c, const struct event_shape *shape, struct op *op)
{
    static const struct clause clause = {
        "to", {"table", "upsert"}, "usage: .to(db, table: \"hourly\", upsert: [\"machine\", \"hour\"])"};
    struct expr *values[ARGUMENTS_MAX] = {0};
    OWNED(text_builder) topic = {0};
    op->sink.has_time = true;
    if (!read_arguments(c, &clause, &op->args, values)) return;
    text_append(&topic, string_of(c, values[0]));
    if (!is_name(text_builder_view(&topic)))
        report(c->front, E033, values[0]->at, "expected a constant name without placeholders, such as \"plant.hourly\"",
               "invalid table");
    if (values[1] != NULL) append_keys(c, values[1], &topic);
    struct topic_piece piece = {.literal = arena_text(&c->front->arena, text_builder_view(&topic))};
    PUSH(c->front, &op->sink.pieces, piece);
    if (shape == NULL) return;
    MAP_EACH (entry, &shape->fields) {
        struct text field = arena_text(&c->front->arena, text_slice(entry->key, entry->key_length));
        /* The engine adds these fields by itself, so they need no column. */
        if (!text_is(field, "event_type") && !text_is(field, "timestamp") && !text_is(field, "_partition"))
            PUSH(c->front, &op->sink.fields, field);
    }
}
