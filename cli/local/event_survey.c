/* Makes the first pass over an event file. See event_survey.h. */
#include "cli/local/event_survey.h"

#include <inttypes.h>
#include <stdio.h>

/* ---- The uses of columns ---- */
static void mark_key(struct csv_reader *csv, struct text name)
{
    uint32_t column = csv_find_column(csv, name);
    if (column != CSV_NO_COLUMN) csv->columns[column].is_key = true;
}

static void mark_uses(struct csv_reader *csv, const struct program *program)
{
    for (uint32_t i = 0; i < program->fields_count; i++) {
        uint32_t column = program->is_field_calculated[i] ? csv_find_column(csv, program->fields[i]) : CSV_NO_COLUMN;
        if (column != CSV_NO_COLUMN) csv->columns[column].is_calculated = true;
    }
    for (const struct program_stream *s = program->streams; s < program->streams + program->streams_count; s++)
        for (const struct program_operator *op = s->operators; op < s->operators + s->operators_count; op++)
            for (uint32_t i = 0; i < op->key_names.count; i++) {
                uint32_t path =
                    op->lookup != NULL && op->lookup->components == NULL ? op->lookup->values[i].path : PROGRAM_NONE;
                mark_key(csv, path == PROGRAM_NONE ? op->key_names.items[i] : program->paths[path].segments[0]);
            }
}

/* ---- The pass ---- */
static int check_serial_dates(const struct event_reader *reader)
{
    if (reader->serial_line == 0 || reader->has_relative_time) return 0;
    fprintf(stderr,
            "perun %s: %s:%" PRIu64 ": the time in `%.*s` is a spreadsheet's serial number; format the column as "
            "YYYY-MM-DD HH:MM:SS, or set the unit of a Unix time with --time-unit or `time_unit`\n",
            reader->input.command, reader->input.path, reader->serial_line,
            TEXT_ARGS(reader->columns.names[COLUMN_TIME]));
    return ERR_INVALID;
}

static int read_all(struct event_reader *reader, bool *is_sorted)
{
    struct event_batch batch;
    int64_t newest_ms = EVENT_NO_TIME;
    int rc = 0;
    *is_sorted = true;
    for (uint64_t count = 0; (*is_sorted || reader->input.is_csv) && (rc = event_reader_next(reader, &batch)) == 0;) {
        for (uint32_t i = 0; i < batch.count; i++) {
            if (batch.events[i].time_ms == EVENT_NO_TIME) continue;
            *is_sorted &= batch.events[i].time_ms >= newest_ms;
            newest_ms = batch.events[i].time_ms;
        }
        progress_update(reader->input.progress, "rows checked", count += batch.count, event_reader_position(reader),
                        reader->lines.bytes_total);
    }
    return rc == ERR_NOT_FOUND ? 0 : rc;
}

int event_survey(struct event_reader *reader, const struct program *program, bool is_live, bool *is_sorted)
{
    struct lines *lines = &reader->lines;
    struct text *rest = reader->input.is_csv ? &reader->csv.rest : &reader->evt.rest;
    size_t unread = rest->length;
    struct csv_position position = csv_position(&reader->csv);
    struct evt_reader evt = reader->evt;
    *is_sorted = false;
    if (lines->bytes_total == 0 && !reader->input.is_csv) return 0;
    mark_uses(&reader->csv, program);
    struct lines mark;
    int rc = lines_mark(lines, &mark, !is_live);
    reader->is_surveying = true;
    if (rc == 0) rc = read_all(reader, is_sorted);
    reader->is_surveying = false;
    reader->is_typing = is_live && lines->bytes_total == 0;
    lines_rewind(lines, &mark);
    csv_rewind(&reader->csv, position);
    reader->csv.has_more = !lines->is_at_end;
    reader->evt = evt;
    if (unread > 0) *rest = text_slice(lines->buffer.data + lines->block_length - unread, unread);
    csv_decide_types(&reader->csv, CSV_EVENTS);
    return rc != 0 ? rc : check_serial_dates(reader);
}

void event_survey_print_summary(const struct event_reader *reader)
{
    const struct csv_reader *csv = &reader->csv;
    const struct missing_fields *fields = reader->input.missing;
    for (uint32_t i = 0; i < fields->program->fields_count; i++)
        for (const struct csv_column *at = csv->columns; at < csv->columns + csv->columns_count; at++) {
            struct text name = fields->program->fields[i];
            if (!fields->is_seen[i] && text_equal_ignore_case(at->name, name))
                fprintf(stderr, "the rule reads `%.*s`, but the column is called `%.*s`\n", TEXT_ARGS(name),
                        TEXT_ARGS(at->name));
            if (at->is_text && !at->is_key && text_equal(at->name, name))
                fprintf(stderr, "`%.*s` was read as text, because it has ids such as 1.1 and 1.10\n", TEXT_ARGS(name));
            if (at->is_ambiguous && !at->is_text && text_equal(at->name, name))
                fprintf(stderr,
                        "the decimal mark of `%.*s` is ambiguous: `%.*s` at line %" PRIu64
                        " was read without a thousands separator; remove it from the file if it is one\n",
                        TEXT_ARGS(name), TEXT_ARGS(at->ambiguous), at->ambiguous_line);
        }
}
