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
/* What devices send may hold anything; a terminal must not obey it. */
void screen_make_harmless(struct text_builder *line);
enum screen_colour { SCREEN_PLAIN, SCREEN_RED = 31, SCREEN_GREEN, SCREEN_YELLOW, SCREEN_BLUE };
/* Coloured only if standard output is a terminal, and NO_COLOR is not set. */
void screen_append_coloured(struct text_builder *out, enum screen_colour colour, struct text text);
/* Whether the locale lets more than ASCII be shown. */
bool screen_has_symbols(void);
/* To `out`; on a terminal lines that are too long go on below their last column. */
void screen_print(struct text text, FILE *out);
/* Until screen_close, or a signal ends the process. Keys are not shown. */
void screen_open(void);
void screen_close(void);
/* The next key that somebody has typed; 0: none. */
int screen_key(void);
/* Draws the lines of `picture`, as many and as much of each as there is room for. Only what has changed is written. */
void screen_draw(struct text picture);
