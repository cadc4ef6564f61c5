/* Checks the values of key fields and of fields that are compared with constants. */
#include "common/engine/diagnose/value_watch.h"

#include "common/base/mem.h"
#include "common/json/number.h"
#include "common/engine/streams.h"

#define SAMPLES_PER_PERIOD 64u
#define WRONG_VALUES_MIN 10u /* Before a problem is reported. */
#define CHECKS_MAX 64u /* Per watch. */
#define SEARCHED_CELLS_MAX 64u /* To find a row of a lookup table. */

enum value_class { /* Values can only be equal within a class. */
                   CLASS_NULL = 1,
                   CLASS_BOOL = 2,
                   CLASS_NUMBER = 4,
                   CLASS_STRING = 8,
                   CLASS_OTHER = 16,
};
#define CLASSES_NOT_NULL (CLASS_BOOL | CLASS_NUMBER | CLASS_STRING | CLASS_OTHER)

struct site { /* An expression's place in the program. */
    struct value_watch *watch;
    const struct program_stream *stream;
    uint32_t line;
    uint32_t input; /* PROGRAM_NONE if the expression applies to all inputs. */
};

struct value_check {
    struct value_check *next; /* In the watch, while the check is open. */
    struct value_check *next_of_pipeline; /* This list owns the checks. */
    struct site site;
    enum value_problem problem;
    const struct program_path *path; /* NULL for the key of a lookup. */
    struct text table; /* The name of the lookup's table. */
    unsigned correct; /* The classes that end the check. */
    unsigned suspect; /* The classes that count as mistyped. */
    unsigned found; /* The class of the latest wrong value. */
    uint64_t wrong_count;
};

/* ---- Values ---- */

static unsigned class_of(struct value v)
{
    if (value_is_number(v) || v.kind == VALUE_UNSET) return CLASS_NUMBER;
    if (v.kind == VALUE_NULL) return CLASS_NULL;
    return v.kind == VALUE_BOOL ? CLASS_BOOL : v.kind == VALUE_STRING ? CLASS_STRING : CLASS_OTHER;
}

/* Returns the class that a string would have without its quotes, or 0. */
static unsigned unquoted_class(struct text text)
{
    if (text.length == 0 || text.length > OPERAND_QUOTED_BYTES_MAX) return 0;
    if (text_is(text, "true") || text_is(text, "false")) return CLASS_BOOL;
    return number_length(text.data, text.data + text.length) == text.length ? CLASS_NUMBER : 0;
}

/* Returns the class of a field, or 0 if it is missing. Sets *text for a string. Fields that would need decoding are
 * reported as CLASS_OTHER. */
static unsigned peek(const struct event *event, const struct program_path *path, struct text *text)
{
    static const uint8_t classes[SCAN_UNREAD + 1] = {
        [SCAN_NULL] = CLASS_NULL,     [SCAN_FALSE] = CLASS_BOOL,    [SCAN_TRUE] = CLASS_BOOL,
        [SCAN_NUMBER] = CLASS_NUMBER, [SCAN_STRING] = CLASS_STRING, [SCAN_ESCAPED] = CLASS_STRING,
        [SCAN_ARRAY] = CLASS_OTHER,   [SCAN_OBJECT] = CLASS_OTHER};
    if (event->kind != EVENT_BUILT) {
        struct scan_value found = event->values[path->field];
        if (found.kind != SCAN_MISSING && path->segments_count > 1)
            found = scan_path(&found, path->segments, path->segments_count);
        *text = found.text;
        return classes[found.kind];
    }
    if (event->has_parts) return CLASS_OTHER;
    for (const struct value_member *field = event->fields; field != NULL && field < event->fields + event->fields_count;
         field++) {
        if (!text_equal(field->key, path->segments[0])) continue;
        if (field->value.kind == VALUE_STRING) *text = value_text(field->value);
        return path->segments_count > 1 ? CLASS_OTHER : class_of(field->value);
    }
    return 0;
}

/* ---- Creating checks ---- */

/* Returns NULL if the watch is full. Tests such as `v == 1 or v == "1"` share one check. */
static struct value_check *check_at(struct pipeline *p, struct site site, enum value_problem problem, uint32_t index)
{
    const struct program_path *path = &p->program->paths[index];
    struct value_check *check = site.watch->checks;
    for (uint32_t count = 1; check != NULL; check = check->next, count++) {
        if (check->path == path && check->problem == problem && check->site.stream == site.stream &&
            check->site.input == site.input)
            return check;
        if (count == CHECKS_MAX) return NULL;
    }
    check = mem_alloc(sizeof *check);
    *check = (struct value_check){.next = site.watch->checks,
                                  .next_of_pipeline = p->value_watches.checks,
                                  .site = site,
                                  .problem = problem,
                                  .path = path,
                                  .correct = CLASS_OTHER};
    return site.watch->checks = p->value_watches.checks = check;
}

/* True if the instruction can supply a default for a missing field. */
static bool handles_null(const struct instruction *at)
{
    return at->opcode == OP_COALESCE || at->opcode == OP_JUMP_UNLESS_TRUE || at->opcode == OP_CALL ||
           (at->opcode >= OP_EQUAL && at->opcode <= OP_TRUTH) ||
           (at->opcode == OP_BUILTIN && at->a == BUILTIN_COALESCE);
}

/* A component of a computed key may be an explicit null, such as the device of a Sparkplug node's own metrics. */
static void watch_key(struct pipeline *p, struct site site, struct program_code code)
{
    const struct instruction *all = p->program->instructions;
    for (uint32_t i = code.start; i < code.start + code.count; i++)
        if (handles_null(&all[i])) return;
    for (uint32_t i = code.start; i < code.start + code.count; i++) {
        struct value_check *check = all[i].opcode == OP_FIELD ? check_at(p, site, VALUE_KEY_MISSING, all[i].a) : NULL;
        if (check != NULL) check->correct = CLASSES_NOT_NULL | (code.count > 2 ? CLASS_NULL : 0);
    }
}

/* Returns null unless the instruction pushes a constant. */
static struct value constant_of(const struct pipeline *p, const struct instruction *at)
{
    if (at->opcode == OP_TRUE || at->opcode == OP_FALSE) return value_bool(at->opcode == OP_TRUE);
    if (at->opcode == OP_GLOBAL) return p->vm.globals[at->a];
    return at->opcode == OP_CONSTANT ? p->vm.constants[at->a] : value_null();
}

/* In `name == "mode" and value == 1`, the bools of other metrics are not wrong. Only the first test of an expression
 * applies to every event, so later tests report nothing. */
static void expect(struct value_check *check, struct value constant, bool is_first)
{
    if (check == NULL || value_is_null(constant)) return;
    /* A comparison with a bool converts the value or counts it as mistyped. */
    check->correct |= constant.kind == VALUE_BOOL ? CLASSES_NOT_NULL : class_of(constant);
    if (is_first && constant.kind == VALUE_STRING) check->suspect |= unquoted_class(value_text(constant));
    if (is_first && class_of(constant) == CLASS_NUMBER) check->suspect |= CLASS_BOOL;
}

static void watch_equalities(struct pipeline *p, struct site site, struct program_code code)
{
    for (uint32_t i = 0; i + 2 < code.count; i++) {
        const struct instruction *at = &p->program->instructions[code.start + i];
        bool is_swapped = at[0].opcode != OP_FIELD;
        struct value constant = constant_of(p, &at[!is_swapped]);
        if (at[is_swapped].opcode != OP_FIELD || value_is_null(constant)) continue;
        if (at[2].opcode == OP_EQUAL || at[2].opcode == OP_NOT_EQUAL)
            expect(check_at(p, site, VALUE_MISTYPED, at[is_swapped].a), constant, i == 0);
        if ((at[2].opcode != OP_IN && at[2].opcode != OP_NOT_IN) || is_swapped || constant.kind != VALUE_ARRAY)
            continue;
        struct value_check *check = check_at(p, site, VALUE_MISTYPED, at->a);
        for (uint32_t k = 0; k < constant.count; k++) expect(check, constant.items[k], i == 0);
    }
}

static void watch_join(struct pipeline *p, struct site site, const struct program_join *join)
{
    for (site.input = 0; site.input < join->sides_count; site.input++)
        for (uint32_t i = 0; i < join->keys_count; i++)
            watch_key(p, site, join->sides[site.input].keys[i].fields[0].code);
}

static void watch_sequence(struct pipeline *p, struct site site, const struct program_operator *op)
{
    const struct program_match *match = op->match;
    for (const struct program_step *step = match->steps; step < match->steps + match->steps_count; step++) {
        site.input = step->input;
        watch_key(p, site, op->code);
        watch_equalities(p, site, step->condition.code);
        /* A step with a condition needs the inferred key only in the events that it selects. */
        if (match->key_count == 0 || step->condition.code.count > 0) continue;
        const struct program_argument *key = step == match->steps ? match->key : match->input_keys[step->input];
        for (uint32_t i = 0; key != NULL && i < match->key_count; i++) watch_key(p, site, key[i].code);
    }
    for (uint32_t i = 0; i < match->negations_count; i++) {
        site.input = match->negations[i].input;
        watch_equalities(p, site, match->negations[i].condition.code);
    }
}

static void watch_lookup(struct pipeline *p, struct site site, const struct program_lookup *lookup)
{
    struct value_check *check = mem_alloc(sizeof *check);
    *check = (struct value_check){.next_of_pipeline = p->value_watches.checks,
                                  .site = site,
                                  .problem = VALUE_MISTYPED,
                                  .table = lookup->table->name};
    site.watch->lookup = p->value_watches.checks = check;
}

static void watch_operator(struct pipeline *p, struct site site, const struct program_operator *op)
{
    if (op->kind == OPERATOR_PARTITION_BY || op->kind == OPERATOR_DISTINCT) watch_key(p, site, op->code);
    if (op->kind == OPERATOR_LOOKUP) watch_lookup(p, site, op->lookup);
    if (op->kind == OPERATOR_JOIN) watch_join(p, site, op->join);
    if (op->kind == OPERATOR_MATCH) watch_sequence(p, site, op);
    watch_equalities(p, site, op->code);
    if (op->window == NULL) {
        for (uint32_t i = 0; i < op->items_count; i++) watch_equalities(p, site, op->items[i].code);
        return;
    }
    watch_equalities(p, site, op->window->value.code);
    for (uint32_t i = 0; i < op->window->arguments_count; i++) watch_equalities(p, site, op->window->arguments[i].code);
}

/* A condition that is tested during routing is watched at the sources, because its operator sees no events. */
static void watch_input(struct pipeline *p, uint32_t index, uint32_t input)
{
    const struct program_stream *stream = &p->program->streams[index];
    const struct program_input *in = &stream->inputs[input];
    watch_equalities(p, (struct site){&p->stats.merges[index].value_watch, stream, stream->line, input}, in->code);
    if (!routes_tests_first_condition(p, index, input)) return;
    for (struct source *source = p->routes.sources; source < p->routes.sources + p->routes.sources_count; source++)
        if (source->from == &in->from || (in->kind == PROGRAM_INPUT_TYPE && source->type == in->type))
            watch_operator(
                p, (struct site){&source->canonical->value_watch, stream, stream->operators->line, PROGRAM_NONE},
                stream->operators);
}

static void watch_program(struct pipeline *p)
{
    for (uint32_t s = 0; s < p->program->streams_count; s++) {
        const struct program_stream *stream = &p->program->streams[s];
        for (uint32_t i = 0; i < stream->inputs_count; i++) watch_input(p, s, i);
        for (uint32_t i = 0; i < stream->operators_count; i++) {
            const struct program_operator *op = &stream->operators[i];
            /* Only the first alternative of a sequence sees nothing but inputs. */
            struct stage *stage = &p->stages.by_stream[s][op->kind == OPERATOR_MATCH ? 0 : i];
            watch_operator(p, (struct site){&stage->value_watch, stream, op->line, PROGRAM_NONE}, op);
        }
    }
}

/* ---- Running checks ---- */

void value_watch_sample(struct pipeline *p)
{
    if (!p->value_watches.is_active) watch_program(p);
    p->value_watches.is_active = true;
    for (struct value_check *check = p->value_watches.checks; check != NULL; check = check->next_of_pipeline)
        if (check->site.watch->checks != NULL) check->site.watch->samples_left = SAMPLES_PER_PERIOD;
}

/* Returns false once the check has ended. */
static bool run_check(struct value_check *check, const struct event *event)
{
    struct text text = {0};
    unsigned found = peek(event, check->path, &text);
    if (found == CLASS_STRING && unquoted_class(text) == CLASS_NUMBER) found |= check->correct & CLASS_NUMBER;
    if (found & check->correct) {
        check->wrong_count = 0;
        return false;
    }
    if (check->problem == VALUE_KEY_MISSING || (found & check->suspect)) {
        check->wrong_count++;
        check->found = found;
    }
    return true;
}

/* Sampling does not stop while a key is missing, so that it cannot overlook the few events that have the key. */
void value_watch_examine(const struct pipeline *p, struct value_watch *watch, const struct event *event)
{
    bool lacks_key = false;
    for (struct value_check **link = &watch->checks, *check; (check = *link) != NULL;) {
        if ((check->site.input == PROGRAM_NONE || check->site.input == p->current.input) && !run_check(check, event)) {
            *link = check->next;
            continue;
        }
        lacks_key |= check->problem == VALUE_KEY_MISSING && check->wrong_count > 0;
        link = &check->next;
    }
    watch->samples_left = watch->checks == NULL ? 0 : watch->samples_left - !lacks_key;
}

static bool is_quoted_like(struct value v, struct value other)
{
    return v.kind == VALUE_STRING && unquoted_class(value_text(v)) == class_of(other);
}

void value_watch_examine_lookup(struct value_watch *watch, const struct store *rows, struct key key, bool is_found)
{
    struct value_check *check = watch->lookup;
    struct key row = is_found ? key : (struct key){0};
    for (uint32_t i = 0; !key_is_set(row) && i < rows->cells_used && i < SEARCHED_CELLS_MAX; i++)
        if (rows->cells[i] != NULL) row = cell_key(rows, rows->cells[i]);
    if (!key_is_set(key) || !key_is_set(row)) return;
    struct bytes key_rest = bytes_of(key.data, key.length), row_rest = bytes_of(row.data, row.length);
    struct value wanted, stored;
    while (key_read_component(&key_rest, &wanted) && key_read_component(&row_rest, &stored)) {
        if (class_of(wanted) == class_of(stored)) continue;
        if (is_quoted_like(wanted, stored) || is_quoted_like(stored, wanted)) {
            check->wrong_count++;
            check->found = class_of(wanted);
            check->correct = class_of(stored);
        }
        return;
    }
    check->wrong_count = 0;
    watch->lookup = NULL;
}

static const char *class_name(unsigned classes)
{
    return classes & CLASS_NUMBER ? "number" : classes & CLASS_BOOL ? "bool" : "string";
}

bool value_watch_describe(const struct pipeline *p, enum value_problem problem, struct text_builder *out)
{
    const struct value_check *first = NULL;
    for (const struct value_check *check = p->value_watches.checks; check != NULL; check = check->next_of_pipeline)
        if (check->problem == problem && check->wrong_count >= WRONG_VALUES_MIN) first = check;
    if (first == NULL) return false;
    const struct site *site = &first->site;
    text_append_format(out, "stream %.*s, line %u: ", TEXT_ARGS(site->stream->name),
                       site->line != 0 ? site->line : site->stream->line);
    if (first->path == NULL) {
        text_append_format(out, "the lookup key is a %s, but the key of table `%.*s` is a %s", class_name(first->found),
                           TEXT_ARGS(first->table), class_name(first->correct));
        return true;
    }
    text_append_char(out, '`');
    field_watch_append_path(out, first->path);
    if (problem == VALUE_MISTYPED)
        text_append_format(out, "` is a %s, but is compared with a %s", class_name(first->found),
                           class_name(first->correct));
    else
        text_append_cstr(out, "` is missing or null");
    if (site->input == PROGRAM_NONE) return true;
    const struct program_input *in = &site->stream->inputs[site->input];
    struct text name =
        in->kind == PROGRAM_INPUT_STREAM ? p->program->streams[in->stream].name : p->program->types[in->type].name;
    text_append_format(out, " (events of %.*s)", TEXT_ARGS(name));
    return true;
}

void value_watch_close(struct pipeline *p)
{
    for (struct value_check *check = p->value_watches.checks, *next; check != NULL; check = next) {
        next = check->next_of_pipeline;
        free(check);
    }
}
