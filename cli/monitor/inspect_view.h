/* The parts that `perun tail`, `perun state` and `perun trace` share. Main thread only. */
#pragma once

#include "cli/client/client.h"

/* Describes a command with the arguments GROUP [PIPELINE]. */
struct client_command inspect_view_command(const char *name, const struct option *rows, size_t rows_count,
                                           int (*execute)(struct client *client, char *const *arguments));
/* Appends "/pipelines/GROUP/PIPELINE/COMMAND". PIPELINE may be omitted if the group has only one. Returns an exit code,
 * and prints the error. */
int inspect_view_path(struct client *client, const char *command, char *const *arguments, struct text_builder *path);
/* Appends "&name=value" to a URL, unless `value` is NULL. */
void inspect_view_append_parameter(struct text_builder *path, const char *name, const char *value);
/* Appends a string without quotes, null as "-", and any other value as JSON. */
void inspect_view_append_value(struct text_builder *out, const struct json *value);
/* Appends "STREAM[KEY] -> CONNECTOR TOPIC  PAYLOAD", without the parts that the output does not have. */
void inspect_view_append_output(struct text_builder *out, const struct json *output);
void inspect_view_print(struct text_builder *line, FILE *to); /* Escapes control characters, and clears the line. */
