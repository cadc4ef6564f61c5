/* The VPL lexer. See lexer.h. */
#include "common/vpl/syntax/lexer.h"

#include <math.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/utf8.h"

static const struct {
    const char *text;
    enum token_kind kind;
} punctuation[] = {
#define X(name, number, text) {text, name},
#include "common/vpl/syntax/tokens.def"
#undef X
};

const char *token_kind_text(enum token_kind kind)
{
    switch (kind) {
    case TOKEN_END: return "end of file";
    case TOKEN_NAME: return "a name";
    case TOKEN_INT: return "an integer";
    case TOKEN_FLOAT: return "a number";
    case TOKEN_DURATION: return "a duration";
    case TOKEN_TIMESTAMP: return "a timestamp";
    case TOKEN_STRING: return "a string";
#define X(name, number, text) \
    case name: \
        return "`" text "`";
#include "common/vpl/syntax/tokens.def"
#undef X
    }
    UNREACHABLE();
}

static bool is_name_char(char c)
{
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_';
}

/* Updates the position from the source map entries that the lexer has reached. Any text consumed past an entry is ASCII
 * without line breaks, so bytes equal columns. */
static void apply_source_map(struct lexer *lexer)
{
    const struct front *front = lexer->front;
    uint32_t at = (uint32_t)(lexer->at - front->source.data);
    for (; lexer->next_mapping < front->source_map.count && front->source_map.items[lexer->next_mapping].from <= at;
         lexer->next_mapping++) {
        lexer->position = front->source_map.items[lexer->next_mapping].at;
        lexer->position.column += at - front->source_map.items[lexer->next_mapping].from;
    }
}

struct lexer lexer_at(struct front *front, uint32_t from, struct position position)
{
    if (from == 0) from = (uint32_t)(front->source.length - text_without_mark(front->source).length);
    struct lexer lexer = {.front = front,
                          .at = front->source.data + from,
                          .end = front->source.data + front->source.length,
                          .position = position,
                          .is_line_start = true};
    lexer.line = lexer.at;
    while (lexer.next_mapping < front->source_map.count && front->source_map.items[lexer.next_mapping].from < from)
        lexer.next_mapping++;
    apply_source_map(&lexer);
    return lexer;
}

void lexer_skip(struct lexer *lexer, size_t length)
{
    lexer->at += length;
    lexer->position.column += (uint32_t)length;
    if (lexer->next_mapping < lexer->front->source_map.count) apply_source_map(lexer);
}

void lexer_advance(struct lexer *lexer)
{
    if (*lexer->at == '\n') {
        lexer->position.line++;
        lexer->position.column = 1;
        lexer->line = ++lexer->at;
        lexer->is_line_start = true;
        lexer->indent = 0;
    } else {
        uint32_t length = utf8_length(lexer->at, lexer->end);
        lexer->at += length == 0 ? 1 : length;
        lexer->position.column++;
    }
    if (lexer->next_mapping < lexer->front->source_map.count) apply_source_map(lexer);
}

/* Validates the encoding of the whole source, including comments and strings. Reports one error per run of invalid
 * bytes. */
static void check_utf8(struct front *front)
{
    if (text_is_utf8(front->source)) return;
    struct lexer lexer = lexer_at(front, 0, (struct position){.line = 1, .column = 1});
    bool was_broken = false;
    while (lexer.at < lexer.end) {
        bool is_broken = utf8_length(lexer.at, lexer.end) == 0;
        if (is_broken && !was_broken)
            report(front, E014, lexer.position, TEXT_ENCODING_FIX, "invalid UTF-8 byte 0x%02x",
                   (unsigned char)*lexer.at);
        was_broken = is_broken;
        lexer_advance(&lexer);
    }
}

static bool is_at(const struct lexer *lexer, const char *what)
{
    const char *at = lexer->at;
    for (; *what != '\0' && at < lexer->end && *at == *what; at++) what++;
    return *what == '\0';
}

static void skip_block_comment(struct lexer *lexer)
{
    struct position opened = lexer->position;
    bool was_line_start = lexer->is_line_start;
    lexer_advance(lexer);
    lexer_advance(lexer);
    while (lexer->at < lexer->end && !is_at(lexer, "*/")) lexer_advance(lexer);
    if (lexer->at == lexer->end) {
        report(lexer->front, E015, opened, "close it with `*/`", "unterminated comment");
        return;
    }
    lexer_advance(lexer);
    lexer_advance(lexer);
    lexer->is_line_start |= was_line_start;
}

static void skip_whitespace(struct lexer *lexer)
{
    while (lexer->at < lexer->end) {
        char c = *lexer->at;
        bool is_blank = c == ' ' || c == '\t';
        if (is_blank && lexer->at == lexer->line + lexer->indent) lexer->indent++;
        if (is_blank || c == '\n' || is_at(lexer, "\r\n")) {
            lexer_advance(lexer);
        } else if (c == '#') {
            while (lexer->at < lexer->end && *lexer->at != '\n') lexer_advance(lexer);
        } else if (is_at(lexer, "/*")) {
            skip_block_comment(lexer);
        } else {
            return;
        }
    }
}

/* ---- Numbers and durations ---- */

#define NUMBER_BYTES_MAX 400u /* Maximum length of a float literal. A double cannot use more digits. */

static const struct {
    const char *name;
    int64_t ns; /* Set only for units shorter than 1 ms. */
    int64_t ms;
} units[] = {{"ns", 1, 0},        {"us", 1000, 0},   {"ms", 0, 1},      {"s", 0, 1000},
             {"m", 0, 60 * 1000}, {"h", 0, 3600000}, {"d", 0, 86400000}};

static bool is_digit(char c)
{
    return c >= '0' && c <= '9';
}

static const char *skip_digits(const char *at, const char *end)
{
    while (at < end && is_digit(*at)) at++;
    return at;
}

static void report_invalid_literal(struct lexer *lexer, const struct token *token, const char *what, const char *hint)
{
    report(lexer->front, E016, token->at, hint, "invalid %s `%.*s`", what,
           token->text.length > 40 ? 40 : (int)token->text.length, token->text.data);
}

static bool read_u64(struct text digits, uint64_t max, uint64_t *out)
{
    while (digits.length > 1 && digits.data[0] == '0') digits = text_slice(digits.data + 1, digits.length - 1);
    return text_parse_u64(digits, max, out) == 0;
}

static void set_float(struct lexer *lexer, struct token *token)
{
    char copy[NUMBER_BYTES_MAX + 1];
    token->kind = TOKEN_FLOAT;
    if (token->text.length > NUMBER_BYTES_MAX) {
        report_invalid_literal(lexer, token, "number", "a number can have at most 400 characters");
        return;
    }
    memcpy(copy, token->text.data, token->text.length);
    copy[token->text.length] = '\0';
    token->number = strtod(copy, NULL);
    if (isfinite(token->number)) return;
    token->number = 0;
    report_invalid_literal(lexer, token, "number", "the largest float is 1.7976931348623157e308");
}

static void set_int(struct lexer *lexer, struct token *token)
{
    token->kind = TOKEN_INT;
    if (!read_u64(token->text, UINT64_MAX, &token->integer))
        report_invalid_literal(lexer, token, "number", "the largest integer is 18446744073709551615");
}

static void set_hexadecimal(struct lexer *lexer, struct token *token)
{
    bool is_valid = token->text.length > strlen("0x");
    token->kind = TOKEN_INT;
    for (size_t i = strlen("0x"); is_valid && i < token->text.length; i++) {
        int digit = hex_value(token->text.data[i]);
        is_valid = digit >= 0 && token->integer >> 60 == 0;
        if (is_valid) token->integer = token->integer << 4 | (uint64_t)digit;
    }
    if (!is_valid) report_invalid_literal(lexer, token, "number", "write up to 16 hexadecimal digits, as in `0x3C`");
}

/* Returns false if `unit` is not a duration unit. */
static bool set_duration(struct lexer *lexer, struct token *token, struct text digits, struct text unit)
{
    for (uint32_t i = 0; i < ARRAY_COUNT(units); i++) {
        if (!text_is(unit, units[i].name)) continue;
        uint64_t count = 0;
        token->kind = TOKEN_DURATION;
        uint64_t max = units[i].ms > 0 ? (uint64_t)(INT64_MAX / units[i].ms) : (uint64_t)INT64_MAX;
        if (!read_u64(digits, max, &count)) {
            report_invalid_literal(lexer, token, "duration", "the longest duration is 9223372036854775807 ms");
            return true;
        }
        uint64_t per_ms = units[i].ns > 0 ? (uint64_t)(1000000 / units[i].ns) : 1;
        bool is_whole = count % per_ms == 0;
        token->ms = units[i].ms > 0 ? (int64_t)count * units[i].ms : (int64_t)(count / per_ms) + !is_whole;
        if (!is_whole)
            report(lexer->front, W018, token->at, NULL, "duration is rounded up to %lld ms", (long long)token->ms);
        return true;
    }
    return false;
}

/* Reads a number together with its suffix, so that `5x` produces one error instead of two tokens. */
static void lex_number(struct lexer *lexer, struct token *token)
{
    const char *start = lexer->at, *at = skip_digits(start, lexer->end), *digits_end = at;
    bool is_float = false;
    if (at + 1 < lexer->end && *at == '.' && is_digit(at[1])) {
        at = skip_digits(at + 1, lexer->end);
        is_float = true;
    }
    const char *exponent = at;
    if (exponent < lexer->end && (*exponent == 'e' || *exponent == 'E')) {
        exponent += exponent + 1 < lexer->end && (exponent[1] == '+' || exponent[1] == '-') ? 2 : 1;
        if (exponent < lexer->end && is_digit(*exponent)) {
            at = skip_digits(exponent, lexer->end);
            is_float = true;
        }
    }
    const char *number_end = at;
    while (at < lexer->end && is_name_char(*at)) at++;
    token->text = text_slice(start, (size_t)(at - start));
    lexer_skip(lexer, token->text.length);
    struct text unit = text_slice(number_end, (size_t)(at - number_end));
    if (!is_float && unit.length > 0 &&
        set_duration(lexer, token, text_slice(start, (size_t)(digits_end - start)), unit))
        return;
    token->kind = is_float ? TOKEN_FLOAT : TOKEN_INT;
    if (text_starts_with(token->text, "0x") || text_starts_with(token->text, "0X"))
        set_hexadecimal(lexer, token);
    else if (unit.length > 0)
        report_invalid_literal(lexer, token, "number",
                               "add a space or an operator after the number, or write a duration as an integer with "
                               "the unit ns, us, ms, s, m, h or d");
    else if (is_float)
        set_float(lexer, token);
    else
        set_int(lexer, token);
}

/* ---- Timestamps ---- */

static void lex_timestamp(struct lexer *lexer, struct token *token)
{
    struct text rest = text_slice(lexer->at + 1, (size_t)(lexer->end - lexer->at) - 1);
    bool is_bad = clock_consume_time_literal(&rest, &token->ms) != 0;
    const char *at = rest.data;
    token->kind = TOKEN_TIMESTAMP;
    while (at < lexer->end && (is_name_char(*at) || (is_bad && (*at == ':' || *at == '-')))) at++;
    token->text = text_slice(lexer->at, (size_t)(at - lexer->at));
    lexer_skip(lexer, token->text.length);
    if (is_bad || at != rest.data)
        report_invalid_literal(lexer, token, "timestamp",
                               "write a timestamp like `@2026-03-01T10:00:00Z`, with a year from 1 to 9999");
}

/* ---- String literals ---- */

struct decoder { /* Buffer for a decoded string, which is never longer than its literal. */
    char *data;
    size_t length;
};

/* Reads up to `digits_max` hex digits; returns how many there were. */
static uint32_t read_hex(struct lexer *lexer, uint32_t digits_max, uint32_t *value)
{
    uint32_t count = 0;
    *value = 0;
    while (count < digits_max && lexer->at < lexer->end && hex_value(*lexer->at) >= 0) {
        *value = *value * 16 + (uint32_t)hex_value(*lexer->at);
        lexer_advance(lexer);
        count++;
    }
    return count;
}

static bool accept_char(struct lexer *lexer, char c)
{
    if (lexer->at == lexer->end || *lexer->at != c) return false;
    lexer_advance(lexer);
    return true;
}

/* Reads the rest of a Unicode escape after "\u". Returns false if it is malformed. */
static bool read_unicode(struct lexer *lexer, uint32_t *value)
{
    if (accept_char(lexer, '{'))
        return read_hex(lexer, 6, value) > 0 && accept_char(lexer, '}') && *value <= 0x10ffff &&
               (*value < 0xd800 || *value > 0xdfff);
    if (read_hex(lexer, 4, value) != 4 || (*value >= 0xdc00 && *value <= 0xdfff)) return false;
    if (*value < 0xd800 || *value > 0xdbff) return true;
    uint32_t low = 0;
    if (lexer->end - lexer->at < 2 || lexer->at[0] != '\\' || lexer->at[1] != 'u') return false;
    lexer_advance(lexer);
    lexer_advance(lexer);
    if (read_hex(lexer, 4, &low) != 4 || low < 0xdc00 || low > 0xdfff) return false;
    *value = 0x10000 + ((*value - 0xd800) << 10) + (low - 0xdc00);
    return true;
}

#define CALL_TOKENS_MAX 128u /* Bounds the backward search, so that lexing takes linear time. */

/* True if the next token follows a comma in a call of matches() or extract(). */
static bool is_at_regex(const struct lexer *lexer)
{
    const struct token *tokens = lexer->out.items;
    uint32_t count = lexer->out.count, depth = 1;
    if (count == 0 || tokens[count - 1].kind != TOKEN_COMMA) return false;
    for (uint32_t i = count - 1; i > 0 && count - i < CALL_TOKENS_MAX; i--) {
        depth += tokens[i].kind == TOKEN_PAREN_CLOSE;
        depth -= tokens[i].kind == TOKEN_PAREN_OPEN;
        if (depth == 0) return text_is(tokens[i - 1].text, "matches") || text_is(tokens[i - 1].text, "extract");
    }
    return false;
}

static void read_escape(struct lexer *lexer, struct decoder *out)
{
    struct position at = lexer->position;
    lexer_advance(lexer);
    if (lexer->at == lexer->end) return;
    char c = *lexer->at;
    static const char escapes[] = "\"\\ntr", meanings[] = "\"\\\n\t\r";
    const char *known = c == '\0' ? NULL : strchr(escapes, c);
    if (c == 'u') {
        lexer_advance(lexer);
        uint32_t value = 0;
        if (read_unicode(lexer, &value))
            out->length += utf8_encode(value, out->data + out->length);
        else
            report(lexer->front, E017, at, NULL, "invalid `\\u` escape sequence");
    } else if (known != NULL) {
        out->data[out->length++] = meanings[known - escapes];
        lexer_advance(lexer);
    } else {
        if (!is_at_regex(lexer))
            report(lexer->front, W019, at, "write `\\\\` for a backslash",
                   "unknown escape sequence is treated as literal text");
        out->data[out->length++] = '\\';
    }
}

static void lex_string(struct lexer *lexer, struct token *token)
{
    const char *close = lexer->at + 1;
    while (close < lexer->end && *close != '"') close += *close == '\\' && close + 1 < lexer->end ? 2 : 1;
    struct decoder out = {.data = arena_alloc(&lexer->front->arena, (size_t)(close - lexer->at) + 4)};
    bool was_line_start = lexer->is_line_start;
    uint32_t indent = lexer->indent;
    lexer_advance(lexer);
    while (lexer->at < lexer->end && *lexer->at != '"') {
        if (*lexer->at == '\\') {
            read_escape(lexer, &out);
            continue;
        }
        const char *start = lexer->at;
        lexer_advance(lexer);
        memcpy(out.data + out.length, start, (size_t)(lexer->at - start));
        out.length += (size_t)(lexer->at - start);
    }
    if (lexer->at == lexer->end)
        report(lexer->front, E015, token->at, "close it with `\"`", "unterminated string");
    else
        lexer_advance(lexer);
    lexer->is_line_start = was_line_start; /* Line breaks inside a string do not affect the layout. */
    lexer->indent = indent;
    token->kind = TOKEN_STRING;
    token->text = text_slice(out.data, out.length);
    if (out.length > LIMIT_VPL_STRING_BYTES_MAX)
        report(lexer->front, E094, token->at,
               front_format(lexer->front, "the limit is %u bytes", LIMIT_VPL_STRING_BYTES_MAX),
               "string literal is too long");
}

/* ---- Names, punctuation and the main loop ---- */

static void lex_name(struct lexer *lexer, struct token *token)
{
    const char *end = lexer->at;
    while (end < lexer->end && is_name_char(*end)) end++;
    token->kind = TOKEN_NAME;
    token->text = text_slice(lexer->at, (size_t)(end - lexer->at));
    lexer_skip(lexer, token->text.length);
    if (token->text.length > LIMIT_VPL_IDENTIFIER_BYTES_MAX)
        report(lexer->front, E094, token->at,
               front_format(lexer->front, "the limit is %u characters", LIMIT_VPL_IDENTIFIER_BYTES_MAX),
               "identifier is too long");
}

static bool lex_punctuation(struct lexer *lexer, struct token *token)
{
    for (uint32_t i = 0; i < ARRAY_COUNT(punctuation); i++) {
        if (!is_at(lexer, punctuation[i].text)) continue;
        token->kind = punctuation[i].kind;
        token->text = text_of(punctuation[i].text);
        lexer_skip(lexer, token->text.length);
        return true;
    }
    return false;
}

/* Returns a hint for a character that is common in other languages or in text pasted from a word processor, or NULL. */
static const char *invalid_char_hint(const struct lexer *lexer)
{
    static const struct {
        const char *sign, *hint;
    } hints[] = {
        {"!", "write `not x`"},
        {";", "statements do not end with a semicolon"},
        {"≥", "write `>=`"},
        {"≤", "write `<=`"},
        {"≠", "write `!=`"},
        {"'", "enclose strings in straight double quotes: `\"...\"`"},
        {"“", "enclose strings in straight double quotes: `\"...\"`"},
        {"”", "enclose strings in straight double quotes: `\"...\"`"},
        {"„", "enclose strings in straight double quotes: `\"...\"`"},
        {"’", "enclose strings in straight double quotes: `\"...\"`"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(hints); i++)
        if (is_at(lexer, hints[i].sign)) return hints[i].hint;
    return NULL;
}

/* Reports one error for a single-quoted string, and returns it as a string token so that parsing can continue. */
static bool lex_single_quoted(struct lexer *lexer, struct token *token)
{
    const char *close = lexer->at + 1;
    while (close < lexer->end && *close != '\'' && *close != '\n') close++;
    if (close >= lexer->end || *close != '\'') return false;
    report(lexer->front, E014, lexer->position, invalid_char_hint(lexer), "character `'` is not allowed");
    token->kind = TOKEN_STRING;
    token->text = text_slice(lexer->at + 1, (size_t)(close - lexer->at - 1));
    while (lexer->at <= close) lexer_advance(lexer);
    return true;
}

/* Detects a non-ASCII letter. The UTF-8 lead bytes 0xc2 and 0xe2 are excluded because they start symbols and
 * typographic quotes. */
static bool is_non_ascii_letter(const struct lexer *lexer)
{
    unsigned char first = (unsigned char)*lexer->at;
    return first > 0xc2 && first != 0xe2 && utf8_length(lexer->at, lexer->end) > 1;
}

/* Skips a word that starts with a non-ASCII letter and reports one error for it. */
static bool skip_non_ascii_word(struct lexer *lexer)
{
    struct position at = lexer->position;
    const char *begin = lexer->at;
    if (!is_non_ascii_letter(lexer)) return false;
    while (lexer->at < lexer->end && (is_name_char(*lexer->at) || is_non_ascii_letter(lexer))) lexer_advance(lexer);
    report(
        lexer->front, E014, at,
        "names may contain only ASCII letters, digits and `_`; use `Type[\"...\"]` to read a field with any other name",
        "`%.*s` is not allowed in a name", (int)(lexer->at - begin), begin);
    return true;
}

/* Skips a run of characters that cannot start a token and reports one error for it. */
static void skip_invalid_chars(struct lexer *lexer)
{
    if (skip_non_ascii_word(lexer)) return;
    struct position at = lexer->position;
    uint32_t length = utf8_length(lexer->at, lexer->end);
    char first = *lexer->at;
    if (length > 0 && (unsigned char)first >= ' ' && first != 0x7f)
        report(lexer->front, E014, at, invalid_char_hint(lexer), "character `%.*s` is not allowed", (int)length,
               lexer->at);
    else if (length > 0)
        report(lexer->front, E014, at, NULL, "byte 0x%02x is not allowed", (unsigned char)first);
    do lexer_advance(lexer);
    while (lexer->at < lexer->end && *lexer->at == first);
}

static bool lex_token(struct lexer *lexer, struct token *token)
{
    char c = *lexer->at;
    if (c >= '0' && c <= '9') {
        lex_number(lexer, token);
    } else if (is_name_char(c)) {
        lex_name(lexer, token);
    } else if (c == '"') {
        lex_string(lexer, token);
    } else if (c == '@') {
        lex_timestamp(lexer, token);
    } else if (!lex_punctuation(lexer, token) && !(c == '\'' && lex_single_quoted(lexer, token))) {
        skip_invalid_chars(lexer);
        return false;
    }
    return true;
}

static void push(struct lexer *lexer, struct token token)
{
    PUSH(lexer->front, &lexer->out, token);
    lexer->is_line_start = false;
}

struct tokens lexer_run(struct front *front)
{
    struct lexer lexer = lexer_at(front, 0, (struct position){.line = 1, .column = 1});
    if (text_is_wide(front->source)) {
        report(front, E014, lexer.position, TEXT_ENCODING_FIX, TEXT_ENCODING_PROBLEM);
        lexer.at = lexer.end;
    } else {
        check_utf8(front);
    }
    for (skip_whitespace(&lexer); lexer.at < lexer.end; skip_whitespace(&lexer)) {
        struct token token = {.starts_line = lexer.is_line_start,
                              .indent = lexer.indent,
                              .at = lexer.position,
                              .from = (uint32_t)(lexer.at - front->source.data)};
        bool is_token = lex_token(&lexer, &token);
        token.to = (uint32_t)(lexer.at - front->source.data);
        if (is_token) push(&lexer, token);
    }
    push(&lexer, (struct token){.kind = TOKEN_END, .starts_line = true, .at = lexer.position});
    return lexer.out;
}

size_t lexer_run_placeholder(struct front *front, struct text text, struct position at, struct tokens *out)
{
    /* The text is not part of front->source, so the source map does not apply. */
    struct lexer lexer = {.front = front,
                          .at = text.data,
                          .end = text.data + text.length,
                          .line = text.data,
                          .position = at,
                          .next_mapping = front->source_map.count};
    for (uint32_t depth = 1; depth > 0;) {
        struct token token = {.at = at};
        skip_whitespace(&lexer);
        if (lexer.at == lexer.end) return 0;
        lexer.position = at;
        if (!lex_token(&lexer, &token)) continue;
        depth += token.kind == TOKEN_BRACE_OPEN;
        depth -= token.kind == TOKEN_BRACE_CLOSE;
        push(&lexer, token);
    }
    push(&lexer, (struct token){.kind = TOKEN_END, .at = at});
    *out = lexer.out;
    return (size_t)(lexer.at - text.data);
}
