/* Prints an expression as VPL, either fully parenthesized or with only the parentheses that the grammar requires. */
#include "tests/fuzz/expression.h"

enum level {
    LEVEL_RANGE,
    LEVEL_OR,
    LEVEL_AND,
    LEVEL_NOT,
    LEVEL_COMPARE,
    LEVEL_COALESCE,
    LEVEL_BIT_OR,
    LEVEL_BIT_XOR,
    LEVEL_BIT_AND,
    LEVEL_SHIFT,
    LEVEL_ADD,
    LEVEL_MULTIPLY,
    LEVEL_POWER,
    LEVEL_UNARY,
    LEVEL_POSTFIX,
    LEVEL_BRACKETS
};

struct printer {
    struct text_builder *out;
    bool is_minimal;
};

static int level_of_operator(const char *name)
{
    static const struct {
        const char *name;
        enum level level;
    } levels[] = {
        {"..", LEVEL_RANGE},    {"..=", LEVEL_RANGE},  {"or", LEVEL_OR},      {"and", LEVEL_AND},
        {"??", LEVEL_COALESCE}, {"|", LEVEL_BIT_OR},   {"^", LEVEL_BIT_XOR},  {"&", LEVEL_BIT_AND},
        {"<<", LEVEL_SHIFT},    {">>", LEVEL_SHIFT},   {"+", LEVEL_ADD},      {"-", LEVEL_ADD},
        {"*", LEVEL_MULTIPLY},  {"/", LEVEL_MULTIPLY}, {"%", LEVEL_MULTIPLY}, {"**", LEVEL_POWER},
    };
    for (size_t i = 0; i < ARRAY_COUNT(levels); i++)
        if (strcmp(levels[i].name, name) == 0) return levels[i].level;
    return LEVEL_COMPARE;
}

static int level_of(const struct oracle_node *node)
{
    switch (node->kind) {
    case NODE_BINARY: return level_of_operator(node->name);
    case NODE_UNARY: return node->name[0] == 'i' ? LEVEL_COMPARE : node->name[0] == 'n' ? LEVEL_NOT : LEVEL_UNARY;
    case NODE_IF: return LEVEL_RANGE; /* The else branch would absorb any following operator. */
    case NODE_LITERAL: return LEVEL_UNARY; /* A literal needs parentheses before a field access, as in (1).a. */
    case NODE_FIELD:
    case NODE_INDEX:
    case NODE_SLICE:
    case NODE_MEMBER:
    case NODE_ARRAY:
    case NODE_MAP:
    case NODE_CALL: return LEVEL_POSTFIX;
    }
    UNREACHABLE();
}

static void print(const struct printer *p, const struct oracle_node *node, int level_min);

static void print_binary(const struct printer *p, const struct oracle_node *node)
{
    int level = level_of(node), left = level, right = level + 1;
    if (level == LEVEL_RANGE || level == LEVEL_COMPARE) left = level + 1; /* Non-associative operators. */
    if (level == LEVEL_COALESCE || level == LEVEL_POWER) { /* Right-associative operators. */
        left = level + 1;
        right = level;
    }
    print(p, node->children[0], left);
    text_append_format(p->out, " %s ", node->name);
    print(p, node->children[1], right);
}

static void print_unary(const struct printer *p, const struct oracle_node *node)
{
    if (node->name[0] == 'i') {
        print(p, node->children[0], LEVEL_COMPARE + 1);
        text_append_format(p->out, " %s", node->name);
        return;
    }
    text_append_format(p->out, "%s ", node->name);
    print(p, node->children[0], level_of(node));
}

static void print_list(const struct printer *p, const struct oracle_node *node, const char *open, const char *close)
{
    text_append_cstr(p->out, open);
    for (unsigned i = 0; i < node->count; i++) {
        if (i > 0) text_append_cstr(p->out, ", ");
        if (node->kind == NODE_MAP) text_append_format(p->out, "\"%s\": ", node->keys[i]);
        print(p, node->children[i], LEVEL_RANGE);
    }
    text_append_cstr(p->out, close);
}

static void print_postfix(const struct printer *p, const struct oracle_node *node)
{
    print(p, node->children[0], LEVEL_POSTFIX);
    if (node->kind == NODE_MEMBER) {
        text_append_format(p->out, ".%s", node->name);
        return;
    }
    text_append_char(p->out, '[');
    if (node->children[1] != NULL) print(p, node->children[1], LEVEL_RANGE);
    if (node->kind == NODE_SLICE) text_append_char(p->out, ':');
    if (node->kind == NODE_SLICE && node->children[2] != NULL) print(p, node->children[2], LEVEL_RANGE);
    text_append_char(p->out, ']');
}

static void print_if(const struct printer *p, const struct oracle_node *node)
{
    static const char *const words[] = {"if ", " then ", " else "};
    for (int i = 0; i < 3; i++) {
        text_append_cstr(p->out, words[i]);
        print(p, node->children[i], LEVEL_RANGE);
    }
}

static void print(const struct printer *p, const struct oracle_node *node, int level_min)
{
    /* Fields are never parenthesized, because (a).b might not be compiled as a field path. */
    bool needs_parentheses = p->is_minimal ? level_of(node) < level_min : node->kind != NODE_FIELD;
    if (needs_parentheses) text_append_char(p->out, '(');
    switch (node->kind) {
    case NODE_LITERAL:
    case NODE_FIELD: text_append_cstr(p->out, node->name); break;
    case NODE_UNARY: print_unary(p, node); break;
    case NODE_BINARY: print_binary(p, node); break;
    case NODE_IF: print_if(p, node); break;
    case NODE_INDEX:
    case NODE_SLICE:
    case NODE_MEMBER: print_postfix(p, node); break;
    case NODE_ARRAY: print_list(p, node, "[", "]"); break;
    case NODE_MAP: print_list(p, node, "{", "}"); break;
    case NODE_CALL:
        text_append_cstr(p->out, node->name);
        print_list(p, node, "(", ")");
        break;
    }
    if (needs_parentheses) text_append_char(p->out, ')');
}

void expression_print(struct text_builder *out, const struct oracle_node *node, bool is_minimal)
{
    print(&(struct printer){.out = out, .is_minimal = is_minimal}, node, LEVEL_RANGE);
}
