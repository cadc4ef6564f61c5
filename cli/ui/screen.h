/* Terminal output: text measurement, sanitizing, colours and a full-screen mode. Main thread only.
 *
 * Full-screen mode redraws in place and clips instead of scrolling. The previous terminal contents are restored on
 * exit, including an exit caused by a signal. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>

#include "common/base/text.h"

/* Returns the current terminal size, or 24 rows and 80 columns if the size is unknown. */
void screen_size(size_t *rows, size_t *columns);
/* Returns how many bytes of `text` fit in `columns` columns, and stores their display width in *used. A character can
 * be zero, one or two columns wide. */
size_t screen_fit(struct text text, size_t columns, size_t *used);
size_t screen_width(struct text text);
/* Appends `text`, truncated to `columns` columns. Truncated text ends with a marker. */
void screen_append_truncated(struct text_builder *out, struct text text, size_t columns);
/* Sanitizes untrusted text so that it cannot inject terminal escape sequences. ASCII control characters and invalid
 * UTF-8 become "?". Unicode control characters become escapes such as "\u202e". */
void screen_sanitize(struct text_builder *line);
/* Wraps stdout and stderr so that all further terminal output is sanitized, except for tabs and line endings. Output to
 * files and pipes is unchanged. Standard error then prints through common/base/console.h. */
void screen_install_sanitizer(void);
bool screen_is_terminal(FILE *out);
/* Writes `text` without sanitizing it, for colours and cursor movement. Any untrusted parts must already be
 * sanitized. */
void screen_write_raw(const char *text, FILE *out);
enum screen_colour { SCREEN_PLAIN, SCREEN_RED = 31, SCREEN_GREEN, SCREEN_YELLOW, SCREEN_BLUE };
/* Appends `text`, in colour if stdout is a terminal and NO_COLOR is not set. */
void screen_append_coloured(struct text_builder *out, enum screen_colour colour, struct text text);
/* Returns true if the locale uses UTF-8, so that non-ASCII symbols can be displayed. */
bool screen_has_unicode(void);
/* Appends `line`, word-wrapped to `columns`, and a newline. If the line is a table row, continuation lines are aligned
 * with its last cell. */
void screen_append_wrapped(struct text_builder *out, struct text line, size_t columns);
/* Prints `text` to `out`, wrapping long lines if `out` is a terminal. */
void screen_print(struct text text, FILE *out);
/* Enters full-screen mode and disables echo, until screen_close() is called or a signal terminates the process. */
void screen_open(void);
void screen_close(void);
/* Returns the next key press without blocking, or 0 if there is none. */
int screen_key(void);
/* Draws the lines of `frame`, clipped to the terminal size. Only the differences from the previous frame are
 * written. */
void screen_draw(struct text frame);

/* Prints a line with the local time on standard error. */
void screen_log(const char *format, ...) PRINTF_LIKE(1, 2);
