/* Reads an event file once ahead of the simulation, to type the columns of CSV and to check the order of the times. */
#pragma once

#include "cli/local/event_reader.h"

/* Surveys the rest of the input and rewinds the reader. Call it after event_reader_select().
 *
 * CSV from a pipe is copied to a temporary file, unless `is_live` is set. A row is then typed by the lines that have
 * arrived so far. *is_sorted is false if the order is unknown. Errors are those of lines_next, and ERR_INVALID after
 * printing a message. */
MUST_CHECK int event_survey(struct event_reader *reader, const struct program *program, bool is_live, bool *is_sorted);
/* Reports the fields of the program that the CSV file lacks because of their letter case, or that it has to guess. */
void event_survey_print_summary(const struct event_reader *reader);
