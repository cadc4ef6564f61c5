/* Stream fingerprints ensure that an input log is replayed only by the program that wrote it.
 *
 * A fingerprint is a hash of the stream's tokens and of all declarations that it uses, directly or indirectly. It
 * excludes connector declarations, comments, the stream's formatting, and the arguments of .to, .print and .log.
 * If a stream ends with several of these operators, only the first counts.
 *
 * The rows fingerprint decides whether an edit reloads a lookup table downstream of the stream. It also excludes all
 * output operators and the arguments of .from that cannot change a row. */
#pragma once

#include "common/vpl/syntax/ast.h"
#include "common/vpl/syntax/lexer.h"

struct statement { /* The tokens of a successfully parsed top-level statement. */
    const struct token *tokens;
    uint32_t count;
    struct stream_decl *stream; /* NULL unless the statement declares a stream. */
    struct global_decl *global; /* NULL unless the statement declares or assigns a global. */
};
struct statement_list {
    struct statement *items;
    uint32_t count;
};
/* Sets both fingerprints of every stream in `statements`, and global_decl.is_used_by_stream. */
void fingerprint_streams(struct front *front, const struct statement_list *statements);
