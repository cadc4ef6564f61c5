/* A recursive descent parser that converts tokens to the AST.
 *
 * There is one function per grammar rule. After reporting a syntax error, a function returns false or NULL, and so do
 * its callers. Parsing resumes at the next declaration in column 1. */
#pragma once

#include "common/vpl/syntax/ast.h"
#include "common/vpl/syntax/lexer.h"

/* Parses the program into front->arena. Reports syntax errors, exceeded limits and unsupported constructs (E090). */
struct ast *parser_run(struct front *front, struct tokens tokens);
/* Parses the tokens from lexer_run_placeholder as one expression. Returns NULL after reporting a syntax error. */
struct expr *parser_run_placeholder(struct front *front, struct ast *ast, struct tokens tokens);

struct bracket { /* An open bracket. It lives on the stack of the function that closes it. */
    struct position at;
    enum token_kind kind;
    bool was_step;
    const struct bracket *outer;
};

struct parser {
    struct front *front;
    struct ast *ast;
    struct tokens tokens;
    uint32_t at; /* index of the current token */
    uint32_t depth; /* Current nesting depth, limited by LIMIT_VPL_NESTING_MAX. */
    /* State for the indentation and line break rules. */
    uint32_t brackets; /* Number of open brackets. Line breaks inside brackets count as spaces. */
    const struct bracket *bracket; /* The innermost open bracket, or NULL. */
    uint32_t indent_min; /* A line with less indentation ends the current block. */
    uint32_t statement; /* index of the statement's first token */
    uint32_t statement_indent; /* Indentation of the current statement. */
    bool is_line_bound; /* True while parsing a `return` value, which ends at the line break. */
    bool is_step; /* True in the condition of a step, where `.name(` starts the next stream operator. */
    struct fn_decl *function; /* NULL at top level */
    uint32_t loops;
};

/* ---- parser.c: tokens and layout ---- */
/* Returns the current token, or TOKEN_END if the layout ends the statement here. */
const struct token *parser_peek(const struct parser *p);
/* Looks `offset` tokens ahead, ignoring the layout rules. */
const struct token *parser_peek_at(const struct parser *p, uint32_t offset);
bool parser_is(const struct parser *p, enum token_kind kind);
bool parser_is_word(const struct parser *p, const char *word);
const struct token *parser_consume(struct parser *p);
bool parser_accept(struct parser *p, enum token_kind kind);
bool parser_accept_word(struct parser *p, const char *word);
bool parser_expect(struct parser *p, enum token_kind kind, const char *hint);
bool parser_expect_name(struct parser *p, struct name *out, const char *what);
/* Reports a syntax error (E013) at the current token. If the file or declaration ends inside a bracket, reports the
 * unclosed bracket (E015) instead. Always returns false. */
bool parser_fail(struct parser *p, const char *expected, const char *hint);
/* Enters a nesting level. Returns false after reporting E018. Pair each successful call with parser_leave(). */
bool parser_enter(struct parser *p);
void parser_leave(struct parser *p);
/* Consumes an opening bracket, enters a nesting level and suspends the layout rules. */
bool parser_open(struct parser *p, enum token_kind kind, struct bracket *bracket);
bool parser_close(struct parser *p, enum token_kind kind, const struct bracket *bracket);
bool parser_opens(enum token_kind kind);
bool parser_closes(enum token_kind kind);
bool parser_begins_operand(enum token_kind kind);
/* Skips from an opening bracket through its matching closing bracket. */
bool parser_skip_balanced(struct parser *p);
/* Returns true if a list of `count` items can take one more. Otherwise reports "too many <what>" at `at`. */
bool parser_check_limit(struct parser *p, struct position at, uint32_t count, uint32_t limit, const char *what);
void parser_not_supported(struct parser *p, struct position at, const char *what, const char *instead);

/* ---- parse_expr.c ---- */
struct expr *parse_expr(struct parser *p);
struct expr *parse_unary(struct parser *p);
struct expr *parse_primary(struct parser *p);
struct expr *parse_step_predicate(struct parser *p);
struct expr *parse_constant(struct parser *p);
struct expr *parse_new_expr(struct parser *p, enum expr_kind kind, struct position at);
/* Parses an argument list, including its parentheses. */
bool parse_args(struct parser *p, struct arg_list *out, bool is_items);
/* Parses the remaining arguments and stops before the ")". */
bool parse_more_args(struct parser *p, struct arg_list *out, bool is_items);
/* Parses a list of `name: constant` pairs and stops before `close`. */
bool parse_params(struct parser *p, struct arg_list *out, enum token_kind close);

/* ---- parse_stream.c, parse_decl.c ---- */
bool parse_stream(struct parser *p);
bool parse_pattern(struct parser *p);
bool parse_top_level(struct parser *p);
struct type_expr *parse_type_expr(struct parser *p);
bool parser_begins_declaration(const struct parser *p);
