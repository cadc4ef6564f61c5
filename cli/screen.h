/* A picture that is redrawn in place on the terminal: what does not fit is left out, nothing scrolls, and what the terminal showed before
 * is there again afterwards, also after a signal. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>

#include "common/base/text.h"

/* Rows and columns now; 24 and 80 if the terminal does not say. */
void screen_size(size_t *rows, size_t *columns);
/* The bytes of `text` that fit into so many columns; *used of them are taken. Letters of some scripts take two, others none. */
size_t screen_fit(struct text text, size_t columns, size_t *used);
size_t screen_width(struct text text);
/* As much as fits, with a mark at the end if that is not all. */
void screen_append_cut(struct text_builder *out, struct text text, size_t columns);
/* What devices send may hold anything; a terminal must not obey it. Controls of ASCII, and what is no UTF-8, become "?", the others "\u202e". */
void screen_make_harmless(struct text_builder *line);
/* From now on that happens to all that is printed on a terminal, but for tabs and the ends of lines. Files and pipes get each byte as it is. */
void screen_guard(void);
bool screen_is_terminal(FILE *out);
/* Past the guard: for our own colours and moves of the cursor, with text that is harmless. */
void screen_write(const char *text, FILE *out);
enum screen_colour { SCREEN_PLAIN, SCREEN_RED = 31, SCREEN_GREEN, SCREEN_YELLOW, SCREEN_BLUE };
/* Coloured only if standard output is a terminal, and NO_COLOR is not set. */
void screen_append_coloured(struct text_builder *out, enum screen_colour colour, struct text text);
/* Whether the locale lets more than ASCII be shown. */
bool screen_has_symbols(void);
/* With its end. If it is too long it goes on below its last column. */
void screen_append_wrapped(struct text_builder *out, struct text line, size_t columns);
/* To `out`; on a terminal its lines are wrapped so. */
void screen_print(struct text text, FILE *out);
/* Until screen_close, or a signal ends the process. Keys are not shown. */
void screen_open(void);
void screen_close(void);
/* The next key that somebody has typed; 0: none. */
int screen_key(void);
/* Draws the lines of `picture`, as many and as much of each as there is room for. Only what has changed is written. */
void screen_draw(struct text picture);
