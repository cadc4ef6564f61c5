/* Generates random expression trees. Operands have the types that their operator expects, because the compiler rejects
 * static type errors. Type mismatches are tested through event fields, whose types are known only at run time. */
#include <stdio.h>

#include "tests/fuzz/expression.h"

unsigned expression_byte(struct expression_source *s, unsigned limit)
{
    return s->at < s->size ? s->data[s->at++] % limit : 0;
}

#define PICK(source, list) (list)[expression_byte(source, ARRAY_COUNT(list))]

static struct oracle_node *new_node(struct oracle *o, enum oracle_node_kind kind, const char *name)
{
    struct oracle_node *node = arena_zalloc(&o->arena, sizeof *node);
    node->kind = kind;
    node->name = name;
    return node;
}

static struct oracle_node *literal(struct oracle *o, const char *text, struct oracle_value value)
{
    struct oracle_node *node = new_node(o, NODE_LITERAL, text);
    node->value = value;
    return node;
}

/* ---- Literals ---- */
static struct oracle_node *make_number(struct oracle *o, struct expression_source *s)
{
    static const char *const edge_cases[] = {"0",
                                             "1",
                                             "2",
                                             "63",
                                             "64",
                                             "9223372036854775807",
                                             "0.0",
                                             "0.1",
                                             "0.5",
                                             "1.5",
                                             "2.0",
                                             "9007199254740993",
                                             "9007199254740992.0",
                                             "9223372036854775808.0",
                                             "1e16",
                                             "9999999999999998.0",
                                             "0.00001",
                                             "9e-6",
                                             "1e308",
                                             "5e-324",
                                             "123456789.123456789",
                                             "4611686018427387904",
                                             "1e22",
                                             "2.5e-7",
                                             "1000",
                                             "9223372036854775808",
                                             "12105675798371893505",
                                             "18446744073709551615",
                                             "1e19",
                                             "18446744073709551616.0"};
    char text[32];
    if (expression_byte(s, 3) == 0) {
        const char *from = PICK(s, edge_cases);
        return literal(o, from, oracle_read_number(text_of(from)));
    }
    unsigned integer = expression_byte(s, 5), fraction = expression_byte(s, 40);
    if (fraction == 19) {
        uint64_t bits = UINT64_C(0x3A000000000000F1) * integer;
        snprintf(text, sizeof text, "0x%llX", (unsigned long long)bits);
        return literal(o, arena_strndup(&o->arena, text, strlen(text)), oracle_int(bits));
    }
    snprintf(text, sizeof text, fraction < 20 ? "%u" : fraction < 25 ? "%u.0" : "%u.%u", integer, fraction);
    const char *copy = arena_strndup(&o->arena, text, strlen(text));
    return literal(o, copy, oracle_read_number(text_of(copy)));
}

static struct oracle_node *make_string(struct oracle *o, struct expression_source *s)
{
    static const struct {
        const char *vpl, *bytes;
    } pieces[] = {
        {"a", "a"},
        {"b", "b"},
        {"ab", "ab"},
        {"B", "B"},
        {" ", " "},
        {"\\\"", "\""},
        {"\\\\", "\\"},
        {"\\n", "\n"},
        {"1", "1"},
        {"-2.5", "-2.5"},
        {"{}", "{}"},
        {"\xc3\xa9", "\xc3\xa9"},
        {"\\u{2615}", "\xe2\x98\x95"},
        {"\\ud83d\\ude00", "\xf0\x9f\x98\x80"},
        {"\\u{1}", "\1"},
        {"e3", "e3"},
    };
    struct text_builder vpl = {0}, bytes = {0};
    text_append_char(&vpl, '"');
    for (unsigned count = expression_byte(s, 4); count > 0; count--) {
        unsigned i = expression_byte(s, ARRAY_COUNT(pieces));
        text_append_cstr(&vpl, pieces[i].vpl);
        text_append_cstr(&bytes, pieces[i].bytes);
    }
    text_append_char(&vpl, '"');
    struct text copy = oracle_copy_text(o, &bytes);
    return literal(o, oracle_copy_text(o, &vpl).data, oracle_string(copy));
}

static struct oracle_node *make_time(struct oracle *o, struct expression_source *s)
{
    static const struct {
        const char *text;
        enum oracle_kind kind;
        int64_t ms;
    } times[] = {
        {"5s", O_DURATION, 5000},
        {"1ms", O_DURATION, 1},
        {"2d", O_DURATION, 172800000},
        {"106751991167d", O_DURATION, INT64_C(9223372036828800000)},
        {"@2026-03-01T10:00:03.123Z", O_TIMESTAMP, INT64_C(1772359203123)},
        {"@1970-01-01", O_TIMESTAMP, 0},
        {"0s", O_DURATION, 0},
        {"@9999-12-31T23:59:59.999Z", O_TIMESTAMP, INT64_C(253402300799999)},
        {"@0001-01-01", O_TIMESTAMP, INT64_C(-62135596800000)},
    };
    unsigned i = expression_byte(s, ARRAY_COUNT(times));
    return literal(o, times[i].text, (struct oracle_value){.kind = times[i].kind, .integer = times[i].ms});
}

static struct oracle_node *make_field(struct oracle *o, struct expression_source *s)
{
    static const char *const fields[] = {"a", "b", "c", "d", "e", "missing", "timestamp"};
    return new_node(o, NODE_FIELD, PICK(s, fields));
}

/* Generates a comparison of a field or nested field with a literal. The engine evaluates this form without the bytecode
 * interpreter. */
static struct oracle_node *make_comparison(struct oracle *o, struct expression_source *s)
{
    static const char *const operators[] = {"<", "<=", ">", ">=", "==", "!="};
    struct oracle_node *path = make_field(o, s),
                       *value = expression_byte(s, 4) == 0 ? make_string(o, s) : make_number(o, s);
    if (expression_byte(s, 4) == 0) {
        struct oracle_node *member = new_node(o, NODE_MEMBER, "a");
        member->children[member->count++] = path;
        path = member;
    }
    if (value->value.kind != O_STRING && expression_byte(s, 3) == 0) {
        struct oracle_node *negative = new_node(o, NODE_UNARY, "-");
        negative->children[negative->count++] = value;
        value = negative;
    }
    if (expression_byte(s, 8) == 1)
        value = expression_byte(s, 2) == 0 ? literal(o, "true", oracle_bool(true))
                                           : literal(o, "false", oracle_bool(false));
    bool is_swapped = expression_byte(s, 4) == 0;
    struct oracle_node *node = new_node(o, NODE_BINARY, PICK(s, operators));
    node->count = 2;
    node->children[is_swapped] = path;
    node->children[!is_swapped] = value;
    return node;
}

static struct oracle_node *make_leaf(struct oracle *o, struct expression_source *s, enum expression_type want)
{
    if (expression_byte(s, 2) == 0) return make_field(o, s);
    switch (want) {
    case WANT_NUMBER: return make_number(o, s);
    case WANT_STRING: return make_string(o, s);
    case WANT_TIME: return make_time(o, s);
    case WANT_BOOL:
        if (expression_byte(s, 4) > 0) return make_comparison(o, s);
        return expression_byte(s, 2) == 0 ? literal(o, "true", oracle_bool(true))
                                          : literal(o, "false", oracle_bool(false));
    case WANT_ARRAY: return new_node(o, NODE_ARRAY, "[]");
    case WANT_MAP: return new_node(o, NODE_MAP, "{}");
    case WANT_ANY: break;
    }
    if (expression_byte(s, 3) == 0) return literal(o, "null", oracle_null());
    return make_leaf(o, s, (enum expression_type)expression_byte(s, WANT_TIME + 1));
}

/* ---- Operator and function signatures ---- */
struct rule {
    enum expression_type result;
    enum oracle_node_kind node;
    const char *name;
    unsigned count;
    enum expression_type operand_types[ORACLE_CHILDREN_MAX];
};

static const struct rule rules[] = {
    {WANT_NUMBER, NODE_BINARY, "+", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_BINARY, "-", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_BINARY, "*", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_BINARY, "/", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_BINARY, "%", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_BINARY, "**", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_BINARY, "&", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_BINARY, "|", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_BINARY, "^", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_BINARY, "<<", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_BINARY, ">>", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_UNARY, "-", 1, {WANT_NUMBER}},
    {WANT_NUMBER, NODE_UNARY, "~", 1, {WANT_NUMBER}},
    {WANT_NUMBER, NODE_CALL, "abs", 1, {WANT_NUMBER}},
    {WANT_NUMBER, NODE_CALL, "div", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_CALL, "div", 2, {WANT_TIME, WANT_TIME}},
    {WANT_NUMBER, NODE_CALL, "floor", 1, {WANT_NUMBER}},
    {WANT_NUMBER, NODE_CALL, "ceil", 1, {WANT_NUMBER}},
    {WANT_NUMBER, NODE_CALL, "round", 1, {WANT_NUMBER}},
    {WANT_NUMBER, NODE_CALL, "sqrt", 1, {WANT_NUMBER}},
    {WANT_NUMBER, NODE_CALL, "pow", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_NUMBER, NODE_CALL, "len", 1, {WANT_ANY}},
    {WANT_NUMBER, NODE_CALL, "sum", 1, {WANT_ARRAY}},
    {WANT_NUMBER, NODE_CALL, "avg", 1, {WANT_ARRAY}},
    {WANT_NUMBER, NODE_CALL, "to_int", 1, {WANT_ANY}},
    {WANT_NUMBER, NODE_CALL, "to_float", 1, {WANT_ANY}},
    {WANT_STRING, NODE_BINARY, "+", 2, {WANT_STRING, WANT_STRING}},
    {WANT_STRING, NODE_CALL, "lower", 1, {WANT_STRING}},
    {WANT_STRING, NODE_CALL, "upper", 1, {WANT_STRING}},
    {WANT_STRING, NODE_CALL, "trim", 1, {WANT_STRING}},
    {WANT_STRING, NODE_CALL, "replace", 3, {WANT_STRING, WANT_STRING, WANT_STRING}},
    {WANT_STRING, NODE_CALL, "substring", 2, {WANT_STRING, WANT_NUMBER}},
    {WANT_STRING, NODE_CALL, "substring", 3, {WANT_STRING, WANT_NUMBER, WANT_NUMBER}},
    {WANT_STRING, NODE_CALL, "join", 2, {WANT_ARRAY, WANT_STRING}},
    {WANT_STRING, NODE_CALL, "concat", 3, {WANT_ANY, WANT_ANY, WANT_ANY}},
    {WANT_STRING, NODE_CALL, "format", 3, {WANT_STRING, WANT_ANY, WANT_ANY}},
    {WANT_STRING, NODE_CALL, "to_string", 1, {WANT_ANY}},
    {WANT_STRING, NODE_CALL, "type_of", 1, {WANT_ANY}},
    {WANT_STRING, NODE_CALL, "reverse", 1, {WANT_STRING}},
    {WANT_BOOL, NODE_BINARY, "==", 2, {WANT_ANY, WANT_ANY}},
    {WANT_BOOL, NODE_BINARY, "!=", 2, {WANT_ANY, WANT_ANY}},
    {WANT_BOOL, NODE_BINARY, "==", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_BOOL, NODE_BINARY, "<", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_BOOL, NODE_BINARY, "<=", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_BOOL, NODE_BINARY, ">", 2, {WANT_STRING, WANT_STRING}},
    {WANT_BOOL, NODE_BINARY, ">=", 2, {WANT_TIME, WANT_TIME}},
    {WANT_BOOL, NODE_BINARY, "in", 2, {WANT_ANY, WANT_ARRAY}},
    {WANT_BOOL, NODE_BINARY, "not in", 2, {WANT_STRING, WANT_STRING}},
    {WANT_BOOL, NODE_BINARY, "in", 2, {WANT_STRING, WANT_MAP}},
    {WANT_BOOL, NODE_BINARY, "and", 2, {WANT_BOOL, WANT_BOOL}},
    {WANT_BOOL, NODE_BINARY, "or", 2, {WANT_BOOL, WANT_BOOL}},
    {WANT_BOOL, NODE_UNARY, "not", 1, {WANT_BOOL}},
    {WANT_BOOL, NODE_UNARY, "is null", 1, {WANT_ANY}},
    {WANT_BOOL, NODE_UNARY, "is not null", 1, {WANT_ANY}},
    {WANT_BOOL, NODE_CALL, "contains", 2, {WANT_ANY, WANT_ANY}},
    {WANT_BOOL, NODE_CALL, "starts_with", 2, {WANT_STRING, WANT_STRING}},
    {WANT_BOOL, NODE_CALL, "ends_with", 2, {WANT_STRING, WANT_STRING}},
    {WANT_BOOL, NODE_CALL, "is_null", 1, {WANT_ANY}},
    {WANT_BOOL, NODE_CALL, "is_int", 1, {WANT_ANY}},
    {WANT_BOOL, NODE_CALL, "is_float", 1, {WANT_ANY}},
    {WANT_BOOL, NODE_CALL, "is_string", 1, {WANT_ANY}},
    {WANT_BOOL, NODE_CALL, "is_bool", 1, {WANT_ANY}},
    {WANT_BOOL, NODE_CALL, "is_array", 1, {WANT_ANY}},
    {WANT_BOOL, NODE_CALL, "is_map", 1, {WANT_ANY}},
    {WANT_ARRAY, NODE_ARRAY, "[]", 1, {WANT_ANY}},
    {WANT_ARRAY, NODE_ARRAY, "[]", 3, {WANT_NUMBER, WANT_NUMBER, WANT_NUMBER}},
    {WANT_ARRAY, NODE_ARRAY, "[]", 3, {WANT_STRING, WANT_STRING, WANT_STRING}},
    {WANT_ARRAY, NODE_ARRAY, "[]", 4, {WANT_ANY, WANT_ANY, WANT_ANY, WANT_ANY}},
    {WANT_ARRAY, NODE_SLICE, "[:]", 3, {WANT_ARRAY, WANT_NUMBER, WANT_NUMBER}},
    {WANT_ARRAY, NODE_BINARY, "..", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_ARRAY, NODE_BINARY, "..=", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_ARRAY, NODE_CALL, "push", 2, {WANT_ARRAY, WANT_ANY}},
    {WANT_ARRAY, NODE_CALL, "pop", 1, {WANT_ARRAY}},
    {WANT_ARRAY, NODE_CALL, "reverse", 1, {WANT_ARRAY}},
    {WANT_ARRAY, NODE_CALL, "unique", 1, {WANT_ARRAY}},
    {WANT_ARRAY, NODE_CALL, "flatten", 1, {WANT_ARRAY}},
    {WANT_ARRAY, NODE_CALL, "zip", 2, {WANT_ARRAY, WANT_ARRAY}},
    {WANT_ARRAY, NODE_CALL, "sort", 1, {WANT_ARRAY}},
    {WANT_ARRAY, NODE_CALL, "split", 2, {WANT_STRING, WANT_STRING}},
    {WANT_ARRAY, NODE_CALL, "range", 1, {WANT_NUMBER}},
    {WANT_ARRAY, NODE_CALL, "range", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_ARRAY, NODE_CALL, "keys", 1, {WANT_MAP}},
    {WANT_ARRAY, NODE_CALL, "values", 1, {WANT_MAP}},
    {WANT_MAP, NODE_MAP, "{}", 2, {WANT_ANY, WANT_ANY}},
    {WANT_MAP, NODE_MAP, "{}", 3, {WANT_ANY, WANT_ANY, WANT_ANY}},
    {WANT_MAP, NODE_CALL, "set", 3, {WANT_MAP, WANT_STRING, WANT_ANY}},
    {WANT_ANY, NODE_CALL, "set", 3, {WANT_ARRAY, WANT_NUMBER, WANT_ANY}},
    {WANT_ANY, NODE_CALL, "get", 2, {WANT_MAP, WANT_STRING}},
    {WANT_ANY, NODE_CALL, "get", 3, {WANT_ARRAY, WANT_NUMBER, WANT_ANY}},
    {WANT_ANY, NODE_CALL, "first", 1, {WANT_ARRAY}},
    {WANT_ANY, NODE_CALL, "last", 1, {WANT_ARRAY}},
    {WANT_ANY, NODE_CALL, "coalesce", 3, {WANT_ANY, WANT_ANY, WANT_ANY}},
    {WANT_ANY, NODE_CALL, "if_null", 2, {WANT_ANY, WANT_ANY}},
    {WANT_ANY, NODE_CALL, "min", 2, {WANT_NUMBER, WANT_NUMBER}},
    {WANT_ANY, NODE_CALL, "max", 2, {WANT_ANY, WANT_ANY}},
    {WANT_ANY, NODE_CALL, "clamp", 3, {WANT_NUMBER, WANT_NUMBER, WANT_NUMBER}},
    {WANT_ANY, NODE_INDEX, "[]", 2, {WANT_ARRAY, WANT_NUMBER}},
    {WANT_ANY, NODE_INDEX, "[]", 2, {WANT_STRING, WANT_NUMBER}},
    {WANT_ANY, NODE_INDEX, "[]", 2, {WANT_MAP, WANT_STRING}},
    {WANT_ANY, NODE_SLICE, "[:]", 3, {WANT_STRING, WANT_NUMBER, WANT_NUMBER}},
    {WANT_ANY, NODE_MEMBER, "a", 1, {WANT_MAP}},
    {WANT_ANY, NODE_MEMBER, "b", 1, {WANT_MAP}},
    {WANT_TIME, NODE_CALL, "timestamp", 1, {WANT_NUMBER}},
    {WANT_TIME, NODE_CALL, "event_time", 0, {WANT_ANY}},
    {WANT_ANY, NODE_BINARY, "+", 2, {WANT_TIME, WANT_TIME}},
    {WANT_ANY, NODE_BINARY, "-", 2, {WANT_TIME, WANT_TIME}},
    {WANT_ANY, NODE_BINARY, "*", 2, {WANT_TIME, WANT_NUMBER}},
    {WANT_ANY, NODE_BINARY, "/", 2, {WANT_TIME, WANT_TIME}},
    {WANT_ANY, NODE_BINARY, "/", 2, {WANT_TIME, WANT_NUMBER}},
    {WANT_ANY, NODE_UNARY, "-", 1, {WANT_TIME}},
};

static const struct rule *pick_rule(struct expression_source *s, enum expression_type want)
{
    unsigned candidates = 0;
    for (size_t i = 0; i < ARRAY_COUNT(rules); i++) candidates += want == WANT_ANY || rules[i].result == want;
    unsigned chosen = expression_byte(s, candidates);
    for (size_t i = 0;; i++) {
        if (want != WANT_ANY && rules[i].result != want) continue;
        if (chosen-- == 0) return &rules[i];
    }
}

static const char *make_key(struct expression_source *s)
{
    static const char *const keys[] = {"a", "b", "c", "in", "a b", ""};
    return PICK(s, keys);
}

struct oracle_node *expression_make_condition(struct oracle *o, struct expression_source *s, unsigned depth)
{
    static const char *const names[] = {"and", "or", "not"};
    unsigned choice = expression_byte(s, 6);
    if (depth == 0 || choice > 2) return make_comparison(o, s);
    struct oracle_node *node = new_node(o, choice == 2 ? NODE_UNARY : NODE_BINARY, names[choice]);
    node->count = choice == 2 ? 1 : 2;
    for (unsigned i = 0; i < node->count; i++) node->children[i] = expression_make_condition(o, s, depth - 1);
    return node;
}

static struct oracle_node *make_conditional(struct oracle *o, struct expression_source *s, enum expression_type want,
                                            unsigned depth)
{
    bool is_if = expression_byte(s, 2) == 0;
    struct oracle_node *node = new_node(o, is_if ? NODE_IF : NODE_BINARY, is_if ? "if" : "??");
    if (is_if) node->children[node->count++] = expression_make(o, s, WANT_BOOL, depth - 1);
    node->children[node->count++] = expression_make(o, s, want, depth - 1);
    node->children[node->count++] = expression_make(o, s, want, depth - 1);
    return node;
}

struct oracle_node *expression_make(struct oracle *o, struct expression_source *s, enum expression_type want,
                                    unsigned depth)
{
    unsigned choice = depth == EXPRESSION_DEPTH_MAX ? 7 : expression_byte(s, 8);
    if (depth == 0 || choice < 2 || s->nodes_left == 0) return make_leaf(o, s, want);
    s->nodes_left--;
    if (choice == 2) return make_conditional(o, s, want, depth);
    const struct rule *rule = pick_rule(s, want);
    struct oracle_node *node = new_node(o, rule->node, rule->name);
    node->count = rule->count;
    for (unsigned i = 0; i < rule->count; i++) {
        bool is_open = rule->node == NODE_SLICE && i > 0 && expression_byte(s, 4) == 0;
        if (!is_open) node->children[i] = expression_make(o, s, rule->operand_types[i], depth - 1);
        if (rule->node == NODE_MAP) node->keys[i] = make_key(s);
    }
    return node;
}
