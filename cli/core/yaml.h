/* Parses YAML or JSON files into JSON values. Unquoted scalars become null, booleans and numbers as in YAML 1.2, so
 * `no` and `on` remain strings. The fields of a spec that hold only strings keep their text. Aliases and custom tags
 * are not supported. */
#pragma once

#include "common/json/value.h"

/* Calls `visit` for each non-empty document in `source`. The document is valid only during the call. Input that starts
 * with { or [ is parsed as JSON, and other input as YAML. `source` is a whole file in UTF-8, or in UTF-16 with a byte
 * order mark. Stops at the first error from `visit` and returns it. On a syntax error, returns ERR_INVALID and sets the
 * location and message in *why. */
MUST_CHECK int documents_each(struct text source, int (*visit)(void *arg, const struct json *document), void *arg,
                              struct json_error *why);
/* Returns false only if the file does not contain `word`. Much faster than parsing it. */
bool documents_may_contain(const struct text_builder *source, const char *word);
/* Appends `value` as a YAML document that documents_each reads back unchanged. */
void document_append_yaml(struct text_builder *out, const struct json *value);
