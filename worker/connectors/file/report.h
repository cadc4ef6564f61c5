/* Turns outputs into the rows of a CSV file. The header in the file decides the order of the columns and the delimiter,
 * so the sink keeps no state about a file. These functions block, and the caller must exclude other writers. */
#pragma once

#include "common/base/map.h"
#include "common/base/workdir.h"

struct report { /* The rows for one write to one file. The caller sets `delimiter`, and zeroes the rest. */
    char delimiter; /* For a file that does not have one yet. */
    struct text_builder text; /* The bytes to append. */

    /* Private. */
    struct map columns; /* Maps a name to its index plus 1. */
    uint32_t columns_count, stored_count; /* All columns, and those in the header of the file. */
    struct text_builder added; /* The header cells of the new columns. */
    bool needs_mark; /* The file was saved as UTF-8 or ASCII, but without a byte order mark. */
    size_t header_bytes; /* The offset of the line break after the header, or 0 if the file has none. */
};

/* Reads the header, and empties a file that is blank or ends within its header. The fields of `first`, the first
 * output, identify the header below a title. Returns ERR_IO with the problem and its fix in *why. */
MUST_CHECK int report_open(struct report *report, struct workdir_file *file, struct text first,
                           struct text_builder *why);
/* Adds the fields of a JSON object to the columns. Returns NULL, or a static reason why it cannot be a row. */
const char *report_add_columns(struct report *report, struct text object);
/* Call it after the last report_add_columns, and before the first report_add_row. It may replace the file, to add
 * columns or a byte order mark, or to end an incomplete row. Returns an error with a description in *why, and the file
 * is then unchanged. */
MUST_CHECK int report_prepare(struct report *report, struct workdir_file *file, struct text_builder *why);
void report_add_row(struct report *report, struct text object); /* report_add_columns must have accepted it. */
void report_free(struct report *report);
