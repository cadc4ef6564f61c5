/* The parts that `perun tail`, `perun state` and `perun trace` share. Main thread only. */
#pragma once

#include "cli/client/client.h"

/* Appends "&name=value" to a URL, unless `value` is NULL. */
void inspect_view_append_parameter(struct text_builder *path, const char *name, const char *value);
/* Appends a string without quotes, null as "-", and any other value as JSON. */
void inspect_view_append_value(struct text_builder *out, const struct json *value);
/* Appends "STREAM[KEY] -> CONNECTOR TOPIC  PAYLOAD", without the parts that the output does not have. */
void inspect_view_append_output(struct text_builder *out, const struct json *output);
void inspect_view_print(struct text_builder *line, FILE *to); /* Escapes control characters, and clears the line. */
