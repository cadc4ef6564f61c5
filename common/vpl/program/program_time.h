/* Properties of a compiled program that concern time and span several streams. */
#pragma once

#include "common/vpl/program/program.h"

/* Returns the indexes of all streams, each after the streams that it reads and otherwise in declaration order. The
 * caller frees the array. */
uint32_t *program_stream_order(const struct program *program);
/* True for the operators that report the lack of events: debounce, session windows, outer joins and absences. */
bool program_measures_silence(const struct program_operator *op);
/* True if an immediate output of the operator belongs to the same upstream window as the input that caused it. */
bool program_forwards_window(const struct program_operator *op);
/* Finds the joins whose sides are all results of windows with the same boundaries, and restricts them to results of the
 * same window. The compiler calls this once, before it returns the program. */
void program_pair_windows(struct program *program);
