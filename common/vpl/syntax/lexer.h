/* The lexer converts source text to tokens. It discards comments and whitespace. Each token records its indentation and
 * whether it starts a line, so that the parser can apply the layout rules. */
#pragma once

#include "common/vpl/syntax/report.h"

enum token_kind {
    TOKEN_END = 0, /* End of input. parser_peek() also returns it where the layout ends a statement. */
    TOKEN_NAME = 1,
    TOKEN_INT = 2, /* Decimal or hexadecimal, at most 2^64 - 1. */
    TOKEN_FLOAT = 3,
    TOKEN_DURATION = 4,
    TOKEN_TIMESTAMP = 5,
    TOKEN_STRING = 6,
#define X(name, number, text) name = (number),
#include "common/vpl/syntax/tokens.def"
#undef X
};

struct token {
    enum token_kind kind;
    bool starts_line; /* True for the first token on a line. */
    uint32_t indent; /* Number of leading spaces and tabs on the token's line. */
    struct position at;
    struct text text; /* The source text of the token, or the decoded value of a string literal. */
    uint32_t from, to; /* Byte range in the source. */
    union {
        uint64_t integer;
        double number;
        int64_t ms;
    };
};

struct tokens {
    struct token *items; /* Allocated in front.arena. The last token is TOKEN_END. */
    uint32_t count;
};

struct lexer {
    struct front *front;
    const char *at;
    const char *end;
    const char *line; /* Start of the current line. */
    struct position position;
    uint32_t next_mapping; /* Index of the next entry in front->source_map. */
    uint32_t indent;
    bool is_line_start; /* True until the first token on the current line. */
    struct tokens out;
};

/* Tokenizes front->source and reports E014 to E017, E094, W018 and W019. Always returns a token list. Invalid input is
 * skipped or replaced by a plausible token. */
struct tokens lexer_run(struct front *front);
/* Tokenizes `text`, the part of a string after "${", through the matching "}". Every token gets the position `at`.
 * Returns the number of bytes consumed, or 0 if the "}" is missing. */
size_t lexer_run_placeholder(struct front *front, struct text text, struct position at, struct tokens *out);
/* Returns a static description for diagnostics, such as "`->`" or "a name". */
const char *token_kind_text(enum token_kind kind);

/* ---- Position tracking, also used by the preprocessor ---- */
struct lexer lexer_at(struct front *front, uint32_t from, struct position position);
void lexer_advance(struct lexer *lexer); /* Consumes one code point or invalid byte and updates the position. */
/* Consumes `length` ASCII characters, none of which may be a line break. */
void lexer_skip(struct lexer *lexer, size_t length);
