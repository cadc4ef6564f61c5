/* Environment variables in the connectors of spec files: ${NAME} and ${NAME:-default}, where NAME is in upper case.
 * In a run of dollar signs before a brace, each pair stands for one sign, so $${ is a literal ${.
 *
 * Only the parsed string values under the key "connectors" are expanded. A variable therefore cannot change the
 * structure of a document, and programs keep their topic templates. */
#pragma once

#include "common/json/value.h"

/* Like documents_each, with the variables expanded. Returns ERR_REFUSED if a variable is unset or malformed. For that
 * error and for a syntax error, appends a message that starts with `path` to `why`. */
MUST_CHECK int variables_each_document(struct text source, const char *path,
                                       int (*visit)(void *arg, const struct json *document), void *arg,
                                       struct text_builder *why);
/* Writes a connector, or one of its values, so that variables_each_document reads it back unchanged. */
void variables_put_escaped(struct json_writer *w, const struct json *value);
void variables_append_escaped(struct text_builder *out, struct text value);
