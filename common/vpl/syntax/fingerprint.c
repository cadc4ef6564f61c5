/* Computes stream fingerprints from tokens. See fingerprint.h. */
#include "common/vpl/syntax/fingerprint.h"

#include <ctype.h>

#include "common/base/bytes.h"
#include "common/base/map.h"
#include "common/base/mem.h"

/* Work budget per token of the program. Once the budget is used up, the remaining streams are treated as depending on
 * all declarations. */
#define WORK_PER_TOKEN 32u

struct declared {
    const struct statement *statement;
    uint64_t hash;
    struct declared *other; /* The next statement for the same name, such as an assignment to a global. */
    uint32_t seen_for; /* The last stream found to use this declaration. */
};
struct walk {
    struct front *front;
    struct map names; /* Maps a name to its struct declared. */
    LIST_OF(struct declared *) found;
    uint32_t stream;
    uint64_t work_left;
    bool reads_templates; /* Also follow the names in `${...}`, which the fingerprints do not cover. */
};

static uint64_t hash_token(uint64_t hash, const struct token *token, bool with_layout)
{
    uint32_t head[] = {(uint32_t)token->kind, (uint32_t)token->text.length, with_layout && token->starts_line,
                       with_layout ? token->indent : 0};
    return bytes_hash(bytes_hash(hash, head, sizeof head), token->text.data, token->text.length);
}
static uint64_t hash_declaration(const struct statement *statement)
{
    uint64_t hash = BYTES_HASH_SEED;
    for (uint32_t i = 0; i < statement->count; i++) hash = hash_token(hash, &statement->tokens[i], true);
    return hash;
}

/* ---- Streams ---- */
static bool is_output_operator(const struct token *token)
{
    return token->kind == TOKEN_NAME &&
           (text_is(token->text, "to") || text_is(token->text, "print") || text_is(token->text, "log"));
}
/* Returns the index of the token after the argument list that starts at `at`. */
static uint32_t skip_arguments(const struct statement *statement, uint32_t at)
{
    for (uint32_t depth = 0; at < statement->count; at++) {
        enum token_kind kind = statement->tokens[at].kind;
        depth += kind == TOKEN_PAREN_OPEN;
        depth -= kind == TOKEN_PAREN_CLOSE;
        if (depth == 0) return at + 1;
    }
    return at;
}
static uint64_t hash_stream(const struct statement *statement)
{
    uint64_t hash = BYTES_HASH_SEED;
    uint64_t significant = hash; /* Ends at the first of the stream's final output operators. */
    bool follows_output = false;
    for (uint32_t i = 0; i < statement->count;) {
        const struct token *token = &statement->tokens[i];
        bool is_skipped = i > 0 && i + 1 < statement->count && is_output_operator(token) &&
                          token[-1].kind == TOKEN_DOT && token[1].kind == TOKEN_PAREN_OPEN;
        hash = hash_token(hash, token, false);
        i = is_skipped ? skip_arguments(statement, i + 1) : i + 1;
        if (token->kind == TOKEN_DOT) continue;
        if (!is_skipped || !follows_output) significant = hash;
        follows_output = is_skipped;
    }
    return significant;
}
static bool is_delivery_argument(const struct token *comma)
{
    static const char *const names[] = {"refresh",          "qos",       "share", "dead_letter", "sequence",
                                        "allowed_lateness", "max_ahead", "idle"};
    for (size_t i = 0; i < ARRAY_COUNT(names); i++)
        if (text_is(comma[1].text, names[i])) return true;
    return false;
}
/* Copies the tokens that determine a stream's events to `kept`, which must have room for all tokens. */
static struct statement row_tokens(const struct statement *statement, struct token *kept)
{
    uint32_t count = 0;
    bool is_skipped = false;
    for (uint32_t i = 0, from_end = 0, depth = 0; i < statement->count; i++) {
        const struct token *token = &statement->tokens[i];
        bool is_operator =
            depth == 0 && token->kind == TOKEN_DOT && i + 2 < statement->count && token[2].kind == TOKEN_PAREN_OPEN;
        if (is_operator && is_output_operator(token + 1)) {
            i = skip_arguments(statement, i + 2) - 1;
            continue;
        }
        if (is_operator && text_is(token[1].text, "from")) from_end = skip_arguments(statement, i + 2) - 1;
        depth += token->kind == TOKEN_PAREN_OPEN;
        depth -= token->kind == TOKEN_PAREN_CLOSE;
        if (i < from_end && depth == 1 && token->kind == TOKEN_COMMA) is_skipped = is_delivery_argument(token);
        if (i >= from_end || !is_skipped) kept[count++] = *token;
    }
    return (struct statement){.tokens = kept, .count = count};
}

/* ---- Dependencies ---- */
static bool is_declaring(const struct token *token)
{
    static const char *const words[] = {"let", "const", "var", "fn", "event", "type", "pattern"};
    for (size_t i = 0; i < ARRAY_COUNT(words); i++)
        if (text_is(token->text, words[i])) return true;
    return false;
}
static void add_declaration(struct walk *walk, const struct statement *statement)
{
    struct text name = statement->tokens[statement->count > 1 && is_declaring(&statement->tokens[0]) ? 1 : 0].text;
    struct declared *declared = arena_alloc(&walk->front->arena, sizeof *declared);
    *declared = (struct declared){.statement = statement,
                                  .hash = hash_declaration(statement),
                                  .other = map_get(&walk->names, name),
                                  .seen_for = PROGRAM_NONE};
    map_put(&walk->names, name, declared);
}
static void use_name(struct walk *walk, struct text name)
{
    for (struct declared *used = map_get(&walk->names, name); used != NULL && used->seen_for != walk->stream;
         used = used->other) {
        used->seen_for = walk->stream;
        PUSH(walk->front, &walk->found, used);
    }
}
static void use_template(struct walk *walk, struct text string)
{
    for (size_t i = 0, word = 0, depth = 0; i < string.length; i++) {
        char c = string.data[i];
        if (isalnum((unsigned char)c) || c == '_') continue;
        if (depth > 0) use_name(walk, text_slice(string.data + word, i - word));
        depth += c == '{' && (depth > 0 || (i > 0 && string.data[i - 1] == '$'));
        depth -= c == '}' && depth > 0;
        word = i + 1;
    }
}
static void find_used(struct walk *walk, const struct statement *statement)
{
    for (uint32_t i = 0; i < statement->count && walk->work_left > 0; i++, walk->work_left--) {
        const struct token *token = &statement->tokens[i];
        if (token->kind == TOKEN_NAME) use_name(walk, token->text);
        if (token->kind == TOKEN_STRING && walk->reads_templates) use_template(walk, token->text);
    }
}
static uint64_t hash_used(struct walk *walk, const struct statement *statement)
{
    uint64_t sum = 0;
    walk->found.count = 0;
    find_used(walk, statement);
    for (uint32_t i = 0; i < walk->found.count; i++) {
        sum += walk->found.items[i]->hash; /* A sum makes the result independent of the order. */
        find_used(walk, walk->found.items[i]->statement);
    }
    return sum;
}

/* `all` is the hash of all declarations. */
static uint64_t fingerprint_of(struct walk *walk, const struct statement *statement, uint64_t all)
{
    walk->stream++;
    uint64_t used = hash_used(walk, statement), hashes[] = {hash_stream(statement), walk->work_left > 0 ? used : all};
    return bytes_hash(BYTES_HASH_SEED, hashes, sizeof hashes);
}

/* All streams count as one here, so each declaration is visited once and needs no work budget. */
static void mark_used_globals(struct walk *walk, const struct statement_list *statements)
{
    bool uses_all = walk->work_left == 0;
    walk->stream++;
    walk->work_left = UINT64_MAX;
    walk->reads_templates = true;
    for (uint32_t i = 0; i < statements->count; i++)
        if (statements->items[i].stream != NULL) (void)hash_used(walk, &statements->items[i]);
    MAP_EACH (entry, &walk->names)
        for (const struct declared *at = entry->value; at != NULL; at = at->other)
            if (at->statement->global != NULL)
                at->statement->global->is_used_by_stream = uses_all || at->seen_for == walk->stream;
}

void fingerprint_streams(struct front *front, const struct statement_list *statements)
{
    struct walk walk = {.front = front};
    uint64_t all = 0;
    for (uint32_t i = 0; i < statements->count; i++) {
        walk.work_left += (uint64_t)statements->items[i].count * WORK_PER_TOKEN;
        if (statements->items[i].stream != NULL) continue;
        add_declaration(&walk, &statements->items[i]);
        all += hash_declaration(&statements->items[i]);
    }
    for (uint32_t i = 0; i < statements->count; i++) {
        struct stream_decl *stream = statements->items[i].stream;
        if (stream == NULL) continue;
        struct token *kept = mem_zalloc_array(statements->items[i].count, sizeof *kept);
        struct statement rows = row_tokens(&statements->items[i], kept);
        stream->fingerprint = fingerprint_of(&walk, &statements->items[i], all);
        stream->rows_fingerprint = fingerprint_of(&walk, &rows, all);
        free(kept);
    }
    mark_used_globals(&walk, statements);
    map_free(&walk.names);
}
