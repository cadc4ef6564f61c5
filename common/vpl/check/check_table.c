/* Checks .lookup, and determines which sources feed each table. */
#include <stdlib.h>

#include "common/base/bytes.h"
#include "common/vpl/check/check.h"

static struct table_role role_of(const struct checker *c, const struct step *step)
{
    if (step->stream != PROGRAM_NONE) return c->ast->streams.items[step->stream]->role;
    return (struct table_role){.has_source = map_get(&c->types_with_source, step->source.text) != NULL};
}

static bool is_loadable(const struct checker *c, const struct step *table)
{
    struct table_role role = role_of(c, table);
    return role.has_source && !role.has_state;
}

/* ---- The operator ---- */

/* An unnamed key, such as `topic(1)` or `ids.dev`, is evaluated on both the event and the row. */
static void check_lookup_key(struct checker *c, struct scope *scope, const struct op *op, struct arg *key)
{
    bool is_string = check_expr(c, scope, key->value) == KIND_STRING;
    check_key_column_use(op->table.file, key->name.text, is_string);
    if (key->name.text.length > 0) return;
    struct text name = expr_key_name(c->front, key->value), first, rest;
    (void)text_cut(name, '.', &first, &rest);
    key->is_key = true;
    if (name.length == 0 || check_find_part(scope, first) != NULL)
        check_bad_args(c, op, key->value->at);
    else
        key->name = (struct name){.text = name, .at = key->value->at};
}

static int compare_names(const void *a, const void *b)
{
    return text_compare(((const struct arg *)a)->name.text, ((const struct arg *)b)->name.text);
}

void check_lookup(struct checker *c, struct stream_state *state, struct op *op)
{
    struct table_decl *file = op->table.file = map_get(&c->tables, op->step.source.text);
    struct event_part part = {.name = op->step.source.text,
                              .source = op->step.source.text,
                              .shape = file != NULL ? file->shape : check_shape_of_step(c, &op->step),
                              .is_looked_up = true};
    op->table.kind = file != NULL                ? PROGRAM_TABLE_FILE
                     : is_loadable(c, &op->step) ? PROGRAM_TABLE_LOADED
                                                 : PROGRAM_TABLE_DERIVED;
    if (op->args.count == 0) check_bad_args(c, op, op->name.at);
    for (uint32_t i = 0; i < op->args.count; i++) {
        struct arg *key = &op->args.items[i];
        check_lookup_key(c, &state->scope, op, key);
        struct name column = key->name;
        (void)text_cut(key->name.text, '.', &column.text, &(struct text){0});
        if (!key->is_key && file == NULL)
            check_field(c, &(struct scope){.kind = SCOPE_STREAM, .shape = part.shape}, column);
    }
    /* The order in which a reader lists the keys must not affect the table. */
    if (op->args.count > 1) qsort(op->args.items, op->args.count, sizeof *op->args.items, compare_names);
    op->table.id = text_hash(BYTES_HASH_SEED + op->table.kind, part.name);
    for (uint32_t i = 0; i < op->args.count; i++) op->table.id = text_hash(op->table.id, op->args.items[i].name.text);
    if (file != NULL && file->shape != NULL && op->args.count > 0) check_table_file_keys(c, op);
    check_add_part(c, &state->scope, &part);
}

/* ---- Tables that are read without .lookup ---- */

static void add_field_name(struct checker *c, struct name name)
{
    if (name.text.length > 0) map_put(&c->field_names, name.text, c);
}

void check_collect_lookups(struct checker *c)
{
    for (uint32_t s = 0; s < c->ast->streams.count; s++) {
        struct stream_decl *stream = c->ast->streams.items[s];
        for (uint32_t i = 0; stream->source != SOURCE_MERGE && i < stream->branches.count; i++) {
            add_field_name(c, stream->branches.items[i].source);
            add_field_name(c, stream->branches.items[i].alias);
        }
        for (uint32_t i = 0; i < stream->ops.count; i++) {
            struct op *op = &stream->ops.items[i];
            if (op_is(op, OP_ID_LOOKUP) && map_get(&c->lookups, op->step.source.text) == NULL)
                map_put(&c->lookups, op->step.source.text, op);
            for (uint32_t k = 0; k < op->args.count; k++) add_field_name(c, op->args.items[k].name);
            if (op->kind != OP_KIND_ARROW) continue;
            add_field_name(c, op->step.alias.text.length > 0 ? op->step.alias : op->step.source);
            add_field_name(c, stream->step.alias.text.length > 0 ? stream->step.alias : stream->step.source);
        }
    }
}

const char *check_lookup_text(struct checker *c, const struct stream_decl *stream, struct text table)
{
    const struct op *lookup = map_get(&c->lookups, table);
    const struct table_decl *file = map_get(&c->tables, table);
    for (uint32_t i = 0; stream != NULL && i < stream->ops.count; i++) {
        const struct op *op = &stream->ops.items[i];
        if (op_is(op, OP_ID_LOOKUP) && !op->table.is_expected && text_equal(op->step.source.text, table)) lookup = op;
    }
    if (lookup != NULL) return front_source(c->front, lookup->from, lookup->to);
    struct text before, key = TEXT(""); /* The first column of a file is usually its key. */
    if (file != NULL && file->rows.count > 0) (void)text_cut(file->rows.items[0], '"', &before, &key);
    key.length = check_name_length(key);
    if (key.length == 0) key = TEXT("id");
    return front_format(c->front, ".lookup(%.*s, %.*s)", TEXT_ARGS(table), TEXT_ARGS(key));
}

bool check_is_original(const struct checker *c, const struct scope *scope)
{
    for (uint32_t i = 0; scope->roots != NULL && i < c->type_ids.count / 64 + 1; i++)
        if (scope->roots[i] != 0) return true;
    return false;
}

/* True if `name` is a source, or its event type, whose events are not those of the scope. */
static bool is_other_source(const struct checker *c, const struct scope *scope, struct text name)
{
    const struct stream_decl *stream = map_get(&c->streams, name);
    struct text type = stream != NULL && stream->source == SOURCE_FROM ? stream->step.source.text : name;
    return map_get(&c->types_with_source, type) != NULL && check_is_original(c, scope) &&
           !check_is_qualifier(c, scope, type);
}

static const char *lookup_hint(struct checker *c, const struct scope *scope, struct text table)
{
    struct front *front = c->front;
    const char *lookup = check_lookup_text(c, NULL, table);
    if (scope->lookup_offset > 0) return front_corrected(front, scope->lookup_offset, scope->lookup_offset, lookup);
    if (scope->function == NULL)
        return front_format(front, "copy the field in an upstream stream: `%s.emit(*, x: %.*s.x)`", lookup,
                            TEXT_ARGS(table));
    uint32_t at = scope->function->params_from;
    const char *param = front_format(front, "%.*s%s", TEXT_ARGS(table), scope->function->params.count > 0 ? ", " : "");
    return front_format(front, "add `%s` to the stream, pass the row as an argument, and %s", lookup,
                        front_corrected(front, at, at, param));
}

/* True if `name` may be a field of the event or an attached event. */
static bool is_in_event(struct checker *c, const struct scope *scope, struct text name)
{
    enum vpl_kind kind;
    return map_get(&c->field_names, name) != NULL || check_resolve_part(c, scope, name) != NULL ||
           (scope->shape != NULL && shape_get(scope->shape, name, &kind));
}

const struct table_decl *check_all_rows(struct checker *c, const struct scope *scope, struct expr *name)
{
    struct table_decl *table = name->kind == EXPR_NAME ? map_get(&c->tables, name->name) : NULL;
    if (table == NULL || check_find_local(scope, name->name) != NULL || map_get(&c->globals, name->name) != NULL ||
        is_in_event(c, scope, name->name))
        return NULL;
    if (!table->is_global) table->global = c->ast->globals_count++;
    table->is_global = true;
    if (scope->function != NULL) scope->function->reads_rows = true;
    name->resolved = RESOLVED_GLOBAL;
    name->index = table->global;
    return table;
}

bool check_table_read(struct checker *c, const struct scope *scope, const struct expr *name, bool is_accessed)
{
    if (name->kind != EXPR_NAME || name->resolved != RESOLVED_FIELD) return false;
    bool is_table = map_get(&c->tables, name->name) != NULL || map_get(&c->lookups, name->name) != NULL ||
                    (is_accessed && is_other_source(c, scope, name->name));
    if (!is_table || is_in_event(c, scope, name->name)) return false;
    const char *hint = lookup_hint(c, scope, name->name);
    if (scope->shape == NULL && scope->qualifiers.count > 0)
        hint = front_format(c->front, "%s, or use `%.*s.%.*s` for a field of the message", hint,
                            TEXT_ARGS(scope->qualifiers.items[0]), TEXT_ARGS(name->name));
    if (c->table_hint == NULL || strcmp(hint, c->table_hint) != 0)
        report(c->front, E117, name->at, hint, "the table `%.*s` is read without a `lookup`, which gives null",
               TEXT_ARGS(name->name));
    c->table_hint = hint;
    return true;
}

/* ---- The streams between sources and tables ---- */

void check_table_role(struct checker *c, struct stream_decl *stream, bool is_stateful)
{
    struct table_role *role = &stream->role;
    role->has_state = is_stateful || stream->source == SOURCE_TIMER;
    for (uint32_t i = 0; i < stream->steps.count; i++) {
        struct table_role upstream = role_of(c, stream->steps.items[i]);
        role->has_state |= upstream.has_state;
        role->has_source |= upstream.has_source;
    }
    role->has_other_use = role->has_state;
    for (uint32_t i = 0; i < stream->ops.count; i++) {
        const struct op *op = &stream->ops.items[i];
        role->has_other_use |=
            op_is(op, OP_ID_TO) || op_is(op, OP_ID_PRINT) || op_is(op, OP_ID_LOG) || op_is(op, OP_ID_TAP);
    }
    PUSH(c->front, &c->order, stream);
}

/* Returns the role of the stream or event type that a step reads. `types` is indexed by the values of c->type_ids. */
static struct table_role *upstream_of(const struct checker *c, struct table_role *types, const struct step *step)
{
    if (step->stream != PROGRAM_NONE) return &c->ast->streams.items[step->stream]->role;
    return &types[(uintptr_t)map_get(&c->type_ids, step->source.text)];
}

static bool is_own_source(const struct stream_decl *stream, const struct step *step)
{
    return stream->source == SOURCE_FROM && step == &stream->step;
}

static void propagate_uses(const struct checker *c, struct table_role *types, struct stream_decl *stream)
{
    struct table_role *role = &stream->role;
    role->has_other_use |= !role->has_readers && (stream->source != SOURCE_FROM || stream->ops.count > 0);
    for (uint32_t i = 0; i < stream->steps.count; i++) {
        const struct step *step = stream->steps.items[i];
        struct table_role *upstream = upstream_of(c, types, step);
        if (is_own_source(stream, step)) continue;
        upstream->has_readers = true;
        upstream->feeds_table |= step->is_table ? is_loadable(c, step) : role->feeds_table;
        upstream->has_other_use |= step->is_table ? !is_loadable(c, step) : role->has_other_use;
    }
}

static uint64_t hash_word(uint64_t hash, uint64_t word)
{
    return bytes_hash(hash, &word, sizeof word);
}

static uint64_t hash_source(const struct program_from *from)
{
    if (from->query.length > 0) return text_hash(BYTES_HASH_SEED, from->query);
    return hash_word(text_hash(text_hash(from->typing, from->topic), from->type_field), from->format_id);
}

/* A source also feeds the streams that read its event type by name. */
static void finish_source(struct checker *c, struct table_role *type, struct stream_decl *stream)
{
    stream->from.feeds_table = stream->role.feeds_table || type->feeds_table;
    stream->from.is_table_only = stream->from.feeds_table && !stream->role.has_other_use && !type->has_other_use;
    if (stream->from.query.length > 0 && !stream->from.is_table_only)
        report(c->front, E032, stream->source_at,
               front_format(c->front, "read it with `.lookup(%.*s, ...)`, without a stateful operator in between",
                            TEXT_ARGS(stream->name.text)),
               "a query can only fill a lookup table");
    type->lineage += hash_source(&stream->from);
    type->has_time |= stream->time != NULL;
    type->has_query |= stream->from.query.length > 0;
}

/* A stream that only fills tables has no event time, and `expect` lists the keys that exist now. */
static void find_timed_tables(const struct checker *c, struct table_role *types, struct stream_decl *stream)
{
    struct table_role *role = &stream->role;
    for (uint32_t i = 0; i < stream->steps.count; i++) {
        const struct step *step = stream->steps.items[i];
        if (is_own_source(stream, step))
            role->has_time |= stream->time != NULL;
        else if (!step->is_table)
            role->has_time |= upstream_of(c, types, step)->has_time;
    }
    for (uint32_t i = 0; i < stream->ops.count; i++) {
        struct op *op = &stream->ops.items[i];
        if (!op_is(op, OP_ID_LOOKUP) || op->table.file != NULL) continue;
        op->table.has_versions = upstream_of(c, types, &op->step)->has_time;
        op->table.is_by_time = op->table.has_versions && role->has_other_use && !op->table.is_expected;
    }
}

static void check_expiring_tables(struct checker *c, struct table_role *types, struct stream_decl *stream)
{
    stream->role.has_query = stream->from.query.length > 0;
    for (uint32_t i = 0; i < stream->steps.count; i++) {
        const struct step *step = stream->steps.items[i];
        if (!is_own_source(stream, step) && !step->is_table)
            stream->role.has_query |= upstream_of(c, types, step)->has_query;
    }
    for (uint32_t i = 0; i < stream->ops.count; i++) {
        struct op *op = &stream->ops.items[i];
        if (!op_is(op, OP_ID_LOOKUP)) continue;
        op->table.has_query = op->table.file == NULL && upstream_of(c, types, &op->step)->has_query;
        check_table_keep(c, op);
    }
}

/* An edit upstream of a loaded table changes its lineage, so that the table is loaded again. */
static void hash_lineage(const struct checker *c, struct table_role *types, struct stream_decl *stream)
{
    uint64_t lineage = stream->rows_fingerprint;
    for (uint32_t i = 0; i < c->ast->tables.count; i++)
        if (c->ast->tables.items[i]->is_global) lineage = hash_word(lineage, c->ast->tables.items[i]->hash);
    for (uint32_t i = 0; i < stream->steps.count; i++) {
        const struct step *step = stream->steps.items[i];
        lineage = hash_word(lineage, is_own_source(stream, step) ? hash_source(&stream->from)
                                                                 : upstream_of(c, types, step)->lineage);
    }
    for (uint32_t i = 0; i < stream->ops.count; i++) {
        struct op *op = &stream->ops.items[i];
        if (op->table.kind == PROGRAM_TABLE_FILE) lineage = hash_word(lineage, op->table.file->hash);
        if (op->table.kind == PROGRAM_TABLE_LOADED) op->table.lineage = upstream_of(c, types, &op->step)->lineage;
    }
    stream->role.lineage = lineage;
}

void check_tables(struct checker *c)
{
    struct table_role *types = arena_zalloc(&c->front->arena, (c->type_ids.count + 1) * sizeof *types);
    struct stream_decl **streams = c->order.items;
    for (uint32_t i = c->order.count; i > 0; i--) propagate_uses(c, types, streams[i - 1]);
    for (uint32_t i = 0; i < c->order.count; i++)
        if (streams[i]->source == SOURCE_FROM) finish_source(c, upstream_of(c, types, &streams[i]->step), streams[i]);
    for (uint32_t i = 0; i < c->order.count; i++) hash_lineage(c, types, streams[i]);
    for (uint32_t i = 0; i < c->order.count; i++) find_timed_tables(c, types, streams[i]);
    for (uint32_t i = 0; i < c->order.count; i++) check_expiring_tables(c, types, streams[i]);
}
