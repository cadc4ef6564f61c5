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
/* Whether the locale lets more than ASCII be shown. */
bool screen_has_symbols(void);
/* To `out`; on a terminal lines that are too long go on below their last column. */
void screen_print(struct text text, FILE *out);
/* Until screen_close, or a signal ends the process. Keys are not shown. */
void screen_open(void);
void screen_close(void);
/* The next key that somebody has typed; 0: none. */
int screen_key(void);
/* Draws the lines of `picture`, as many and as much of each as there is room for. */
void screen_draw(struct text picture);
