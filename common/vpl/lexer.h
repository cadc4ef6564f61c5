/* Source text -> tokens. Comments and blanks vanish; what layout needs (first on its line, indentation) stays with the token. */
#pragma once

#include "common/vpl/report.h"

enum token_kind {
    TOKEN_END,                /* also what the parser sees where the layout ends a statement */
    TOKEN_NAME,
    TOKEN_INT,                /* up to 2^63: the parser allows that one after unary minus only */
    TOKEN_FLOAT,
    TOKEN_DURATION,
    TOKEN_TIMESTAMP,
    TOKEN_STRING,
#define X(name, text) name,
#include "common/vpl/tokens.def"
#undef X
    TOKEN_COUNT
};

struct token {
    enum token_kind kind;
    bool is_first;            /* on its line */
    uint32_t indent;          /* leading blanks and tabs of its line */
    struct position at;
    struct text text;         /* as written; strings: decoded */
    uint32_t from, to;        /* where it stands in the source, in bytes */
    union {
        uint64_t integer;
        double number;
        int64_t ms;
    };
};

struct tokens {
    struct token *items;      /* in the front's arena; the last one is TOKEN_END */
    uint32_t count;
};

struct lexer {
    struct front *front;
    const char *at;
    const char *end;
    const char *line;         /* where it begins */
    struct position position;
    uint32_t seam;            /* the next of front->seams */
    uint32_t indent;
    bool is_line_start;       /* nothing but blanks and comments so far on this line */
    struct tokens out;
};

/* Reports E014 to E017, E094, W018, W019. Always gives tokens: what is wrong is replaced by something plausible or left out. */
struct tokens lexer_run(struct front *front);
/* Tokenizes `text`, the part of a string after "${", through the matching "}". Every token gets the position `at`.
 * Returns the number of bytes consumed, or 0 if the "}" is missing. */
size_t lexer_run_placeholder(struct front *front, struct text text, struct position at, struct tokens *out);
/* "`->`", "name", "end of text", ... for messages. */
const char *token_kind_text(enum token_kind kind);

/* ---- for whoever looks for places in the text ---- */
struct lexer lexer_at(struct front *front, uint32_t from, struct position position);
void lexer_advance(struct lexer *lexer);                      /* one code point or broken byte; counts lines and columns */
void lexer_skip(struct lexer *lexer, size_t length);          /* so many characters of ASCII, no line breaks */
