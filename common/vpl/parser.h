/* Tokens -> syntax tree. One parser function per grammar rule (section 2); each returns false (or NULL) after a syntax error, which
 * is then already reported, and the caller gives up too until the next declaration in column 1. */
#pragma once

#include "common/vpl/ast.h"
#include "common/vpl/lexer.h"

/* Reports syntax errors, limits of the text, and E090 for constructs that are read but not built. */
struct ast *parser_run(struct front *front, struct tokens tokens);
/* Parses the tokens from lexer_run_placeholder as one expression. Returns NULL after reporting a syntax error. */
struct expr *parser_run_placeholder(struct front *front, struct ast *ast, struct tokens tokens);

struct bracket {              /* an open one; lives with the function that closes it */
    struct position at;
    enum token_kind kind;
    bool was_step;
    const struct bracket *outer;
};

struct parser {
    struct front *front;
    struct ast *ast;
    struct tokens tokens;
    uint32_t at;              /* index of the current token */
    uint32_t depth;           /* nesting, E018 */
    /* layout (1.4) */
    uint32_t brackets;        /* open ones: inside, line breaks are blanks */
    const struct bracket *bracket;            /* the innermost open one */
    uint32_t indent_min;      /* a line less indented ends the block we are in */
    uint32_t statement;       /* index of the statement's first token */
    uint32_t statement_indent;                /* of its line */
    bool is_line_bound;       /* return: only what stands on the same line */
    uint32_t minus;           /* index of the last unary minus + 1: the number behind it may be 2^63 */
    /* context */
    bool is_step;             /* in the predicate of a step: `.name(` is the next operator */
    struct fn_decl *function; /* NULL at top level */
    uint32_t loops;
};

/* ---- parser.c: tokens and layout ---- */
const struct token *parser_peek(const struct parser *p);      /* TOKEN_END where layout ends the statement */
const struct token *parser_peek_at(const struct parser *p, uint32_t offset);      /* no layout but the end of text */
bool parser_is(const struct parser *p, enum token_kind kind);
bool parser_is_word(const struct parser *p, const char *word);
const struct token *parser_take(struct parser *p);
bool parser_accept(struct parser *p, enum token_kind kind);
bool parser_accept_word(struct parser *p, const char *word);
bool parser_expect(struct parser *p, enum token_kind kind, const char *hint);
bool parser_expect_name(struct parser *p, struct name *out, const char *what);
/* E013 at the current token; E015 at the innermost bracket if the text or the declaration ends inside it. Always false. */
bool parser_fail(struct parser *p, const char *expected, const char *hint);
/* Counts nesting; false after E018. Every success is paired with parser_leave. */
bool parser_enter(struct parser *p);
void parser_leave(struct parser *p);
/* An opening bracket: takes it, counts nesting, turns layout off. */
bool parser_open(struct parser *p, enum token_kind kind, struct bracket *bracket);
bool parser_close(struct parser *p, enum token_kind kind, const struct bracket *bracket);
bool parser_opens(enum token_kind kind);
bool parser_closes(enum token_kind kind);
bool parser_begins_operand(enum token_kind kind);
/* From an opening bracket over its closing one. */
bool parser_skip_balanced(struct parser *p);
/* Is there room for one more beside `count`? False: reported at `at`. */
bool parser_has_room(struct parser *p, struct position at, uint32_t count, uint32_t limit, const char *what);
void parser_not_supported(struct parser *p, struct position at, const char *what, const char *instead);

/* ---- parse_expr.c ---- */
struct expr *parse_expr(struct parser *p);
struct expr *parse_unary(struct parser *p);
struct expr *parse_primary(struct parser *p);
struct expr *parse_step_predicate(struct parser *p);
struct expr *parse_cval(struct parser *p);
struct expr *parse_new_expr(struct parser *p, enum expr_kind kind, struct position at);
bool parse_args(struct parser *p, struct arg_list *out, bool is_items);        /* from "(" to ")" */
bool parse_more_args(struct parser *p, struct arg_list *out, bool is_items);   /* behind "(", up to ")" */
bool parse_params(struct parser *p, struct arg_list *out, enum token_kind close);       /* NAME ":" cval, ... */

/* ---- parse_stream.c, parse_decl.c ---- */
bool parse_stream(struct parser *p);
bool parse_pattern(struct parser *p);
bool parse_top_level(struct parser *p);
struct texpr *parse_texpr(struct parser *p);
bool parser_begins_declaration(const struct parser *p);
