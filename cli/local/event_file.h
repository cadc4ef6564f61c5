/* The input of a simulation. Chooses the format, the columns and the order of the events from the flags, the file and
 * the program. */
#pragma once

#include "cli/local/event_sort.h"

struct event_file_flags { /* The values of the flags in simulate_options.def, or NULL. */
    const char *format, *order, *time_unit, *time_format, *time_zone;
    const char *columns[COLUMN_ROLES];
};

struct event_file {
    struct event_reader reader;
    struct event_columns columns;
    bool has_arrival_times; /* The time column drives the virtual clock. Otherwise it only orders the events. */
    bool is_in_time_order;

    /* Private. */
    struct text_builder program_time; /* The path in the program's `time:`. */
    struct arena arena; /* Owns the time zone. */
    struct event_sort *sort; /* NULL if the events are read in file order. */
    uint64_t sorted, returned; /* Numbers of events. */
    bool lacks_times; /* The program is stateful and uses arrival time, but no event has had one. */
    bool requires_times; /* The time column was named by a flag, is that of a recording, or drives a stateful rule. */
    uint64_t untimed, first_untimed_line;
};

/* Returns a usage error, or NULL if the flags are valid. */
const char *event_file_check_flags(const struct event_file_flags *flags);
/* Opens the file and sorts it if necessary. Returns ERR_CANCELED if interrupted, or another error after printing a
 * message. Free *out in either case. The strings of the arguments are borrowed until then. */
MUST_CHECK int event_file_open(struct event_file *out, struct event_input input, const struct event_file_flags *flags,
                               const struct program *program);
/* Returns the next events and updates the progress bar. Errors are those of lines_next. */
MUST_CHECK int event_file_next(struct event_file *file, struct event_batch *batch);
/* Prints an error and returns false if a time column was requested, but no event had a valid time in it. */
bool event_file_check_times(const struct event_file *file);
void event_file_print_summary(const struct event_file *file); /* Reports problems of the input on stderr. */
void event_file_free(struct event_file *file);
