/* Reads the events of a CSV, NDJSON or .evt file, or of a mosquitto_sub recording, in file order. Memory use does not
 * depend on the size of the file. Invalid lines are reported on stderr and skipped. */
#pragma once

#include "cli/local/lines.h"
#include "cli/local/missing_fields.h"
#include "cli/local/recording.h"
#include "cli/ui/progress.h"
#include "common/base/csv.h"
#include "common/base/time_pattern.h"
#include "common/json/scan.h"
#include "common/wire/evt.h"

#define EVENT_NO_TIME INT64_MIN
struct recorded_event {
    struct text topic; /* Empty for an injected event. */
    struct text type; /* Set only by the `Type { ... }` notation. */
    struct text payload;
    struct metadata metadata;
    uint64_t line;
    int64_t offset_ms; /* The duration after "@", or EVENT_NO_TIME. */
    int64_t time_ms; /* The value of the time column, or EVENT_NO_TIME. */
};

#define EVENT_BATCH_MAX 256u
struct event_batch { /* The strings are valid until the batch is filled again. */
    struct recorded_event events[EVENT_BATCH_MAX];
    uint32_t count;
};

enum column_role { COLUMN_TIME, COLUMN_TOPIC, COLUMN_PAYLOAD, COLUMN_ROLES };
struct event_columns {
    /* Names of CSV columns, or JSON paths such as "a.b". An empty name means that there is no such column. The time may
     * also be a field of the payload. */
    struct text names[COLUMN_ROLES];
    enum program_time_unit time_unit;
    struct text time_pattern; /* A strftime pattern, or empty. */
    const struct zone *zone; /* Applies to timestamps without an offset. NULL means UTC. */
    enum recording_format recording; /* A recording has its own topics and payloads. */
};

struct event_input { /* All pointers are borrowed. */
    const char *command, *path;
    bool is_csv;
    struct recording_readers readers;
    const volatile sig_atomic_t *is_interrupted;
    struct progress *progress;
    struct missing_fields *missing;
    const struct map *expected; /* See csv_reader.expected. Used only while the reader opens. */
};

struct event_reader {
    struct event_input input;
    struct lines lines;
    struct csv_reader csv;
    struct event_columns columns;
    uint64_t bad_lines;
    /* In the first pass, only the times and the types of CSV columns are needed, and invalid lines are not reported. */
    bool is_surveying;
    bool is_typing; /* The first pass saw only the start of a pipe, so each row still adds to the types. */
    uint64_t serial_line; /* The first CSV row whose time may be a spreadsheet's serial number, or 0. */
    bool has_relative_time; /* Some other time is a number before the year 2000, so the times count from a start. */

    /* Private. */
    bool has_columns;
    uint32_t cells[COLUMN_ROLES]; /* Indexes of CSV columns, or CSV_NO_COLUMN. */
    struct scan_keys *time_key;
    struct evt_reader evt;
    struct text_builder scratch;
    struct arena arena;
};

/* Opens the file and reads its first lines. Returns ERR_IO after printing a message. Free *out in either case. */
MUST_CHECK int event_reader_open(struct event_reader *out, const struct event_input *input);
struct text event_reader_peek(const struct event_reader *reader); /* Returns the first lines, unless it is CSV. */
/* Selects the columns. Call it before each pass. The names are borrowed. */
void event_reader_select(struct event_reader *reader, const struct event_columns *columns);
/* Reads at least one event. Blocks only if no complete line is buffered. Errors are those of lines_next. */
MUST_CHECK int event_reader_next(struct event_reader *reader, struct event_batch *batch);
uint64_t event_reader_position(const struct event_reader *reader); /* Returns the number of bytes consumed. */
void event_reader_print_summary(const struct event_reader *reader); /* Counts the invalid lines that were not shown. */
void event_reader_free(struct event_reader *reader);
