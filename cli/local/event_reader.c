/* Turns lines and CSV rows into events, and extracts their time, topic and payload columns. */
#include "cli/local/event_reader.h"

#include <inttypes.h>
#include <stdio.h>

#include "common/base/payload_text.h"
#include "common/json/number_short.h"
#include "common/engine/time/time_field.h"

#define BAD_LINES_SHOWN 20u
#define TIMESTAMP_BYTES_MAX 64u

static void report_line(struct event_reader *reader, uint64_t line, const char *message)
{
    if (reader->is_surveying || reader->bad_lines++ >= BAD_LINES_SHOWN) return;
    progress_clear(reader->input.progress);
    fprintf(stderr, "perun %s: %s:%" PRIu64 ": %s\n", reader->input.command, reader->input.path, line, message);
}

void event_reader_print_summary(const struct event_reader *reader)
{
    if (reader->bad_lines <= BAD_LINES_SHOWN) return;
    fprintf(stderr, "perun %s: %s: %" PRIu64 " more lines are not valid events\n", reader->input.command,
            reader->input.path, reader->bad_lines - BAD_LINES_SHOWN);
}

/* Parses a Unix time, which may have a decimal comma. Returns other text as a string. */
static struct value parse_number(struct text text)
{
    char copy[NUMBER_TEXT_BYTES];
    uint64_t digits;
    size_t length = text.length == 0 ? 0 : number_length(text.data, text.data + text.length);
    if (length == 0 || text.length > sizeof copy) return value_string(text);
    if (length == text.length)
        return number_read_digits(text, &digits) ? value_int((int64_t)digits) : value_of_parsed(number_parse(text));
    if (text.data[length] != ',') return value_string(text);
    memcpy(copy, text.data, text.length);
    copy[length] = '.';
    if (number_length(copy, copy + text.length) != text.length) return value_null();
    return value_of_parsed(number_parse(text_slice(copy, text.length)));
}

/* A timestamp has its own offset if another default offset does not change its value `ms`. */
static bool has_offset(struct text timestamp, int64_t ms)
{
    int64_t other_ms;
    return clock_parse_time(timestamp, 1, &other_ms) == 0 && other_ms == ms;
}

/* Mosquitto 2.0.11 writes a Z between the local time and its offset, as in 11:10:00Z+0100. */
static struct text without_stray_z(struct text text, char copy[static TIMESTAMP_BYTES_MAX])
{
    size_t at = text.length - strlen("Z+0100");
    if (text.length > TIMESTAMP_BYTES_MAX || at > text.length || text.data[at] != 'Z') return text;
    memcpy(copy, text.data, at);
    memcpy(copy + at, text.data + at + 1, text.length - at - 1);
    return text_slice(copy, text.length - 1);
}

static int64_t parse_time(const struct event_columns *columns, struct text text)
{
    int64_t ms;
    if (columns->time_pattern.length > 0) {
        bool is_time = time_pattern_parse(text, columns->time_pattern, columns->zone, &ms);
        return is_time && clock_is_valid(ms) ? ms : EVENT_NO_TIME;
    }
    char copy[TIMESTAMP_BYTES_MAX];
    text = without_stray_z(text, copy);
    struct value value = parse_number(text);
    enum program_time_unit unit = columns->time_unit;
    bool may_be_ms = unit == PROGRAM_TIME_MS || unit == PROGRAM_TIME_DETECTED;
    if (value.kind == VALUE_INT && may_be_ms && time_is_plausible(value.integer)) return value.integer;
    if (!time_field_convert(value, unit, &ms)) return EVENT_NO_TIME;
    if (columns->zone != NULL && value.kind == VALUE_STRING && !has_offset(text, ms))
        ms = zone_instant(columns->zone, ms);
    return clock_is_valid(ms) ? ms : EVENT_NO_TIME;
}

/* Only a message on a topic reaches a codec, so only such a message can be binary. */
static int decode_binary(struct event_reader *reader, struct recorded_event *event)
{
    const char *written = event->payload.data;
    bool is_valid = payload_text_decode(&event->payload, &reader->arena);
    if (is_valid && event->payload.data != written && !reader->is_surveying)
        missing_fields_scan(reader->input.missing, event->payload);
    if (is_valid && (event->topic.length > 0 || event->payload.data == written)) return 0;
    report_line(reader, event->line,
                is_valid ? "a binary payload needs a topic, as in >in/a hex:00ff" : PAYLOAD_TEXT_USAGE);
    return ERR_PARSE;
}

/* ---- JSON ---- */
static struct scan_value find_path(struct scan_value at, struct text path)
{
    struct text name;
    bool has_more = true;
    while (has_more && at.kind == SCAN_OBJECT) {
        has_more = text_cut(path, '.', &name, &path);
        at = scan_member(at.text, name);
    }
    return has_more ? (struct scan_value){.kind = SCAN_MISSING} : at;
}

/* Returns the content of a string, or the JSON text of another value. The result is empty for null. */
static struct text decode(struct event_reader *reader, struct scan_value value)
{
    if (value.kind == SCAN_MISSING || value.kind == SCAN_NULL) return TEXT("");
    if (value.kind == SCAN_TRUE || value.kind == SCAN_FALSE) return text_of(value.kind == SCAN_TRUE ? "true" : "false");
    if (value.kind != SCAN_ESCAPED) return value.text;
    char *decoded = arena_alloc(&reader->arena, value.text.length);
    return text_slice(decoded, scan_unescape(value.text, decoded));
}

static int64_t read_json_time(struct event_reader *reader, struct text json)
{
    struct text path = reader->columns.names[COLUMN_TIME];
    struct scan_event scanned;
    struct scan_value field;
    if (path.length == 0 || scan_event(reader->time_key, json, &scanned, &field) != SCAN_OK) return EVENT_NO_TIME;
    if (field.kind == SCAN_MISSING) field = find_path((struct scan_value){text_trim(json), SCAN_OBJECT}, path);
    if (field.kind == SCAN_MISSING) field = find_path((struct scan_value){scanned.body, SCAN_OBJECT}, path);
    return parse_time(&reader->columns, decode(reader, field));
}

/* Returns false if the line lacks its topic or payload. */
static bool read_json_columns(struct event_reader *reader, struct recorded_event *event)
{
    struct text topic = reader->columns.names[COLUMN_TOPIC], payload = reader->columns.names[COLUMN_PAYLOAD];
    struct scan_value row;
    event->time_ms = read_json_time(reader, event->payload);
    if (topic.length + payload.length == 0) return true;
    if (scan_document(event->payload, &row) != SCAN_OK) return false;
    if (topic.length > 0 && (event->topic = decode(reader, find_path(row, topic))).length == 0) return false;
    if (payload.length == 0) return true;
    struct scan_value content = find_path(row, payload);
    event->payload = decode(reader, content);
    if (event->time_ms == EVENT_NO_TIME) event->time_ms = read_json_time(reader, event->payload);
    return content.kind != SCAN_MISSING;
}

static int read_line(struct event_reader *reader, struct recorded_event *out)
{
    struct evt_event event;
    struct evt_error why;
    int rc = evt_next(&reader->evt, &reader->arena, &event, &why);
    if (rc == ERR_PARSE) report_line(reader, why.line, why.message);
    if (rc != 0) return rc;
    *out = (struct recorded_event){.topic = event.topic,
                                   .type = event.type,
                                   .payload = event.fields,
                                   .metadata = event.metadata,
                                   .line = event.line,
                                   .offset_ms = event.has_time ? (int64_t)event.time_ms : EVENT_NO_TIME,
                                   .time_ms = EVENT_NO_TIME};
    if (!reader->has_columns || read_json_columns(reader, out)) return decode_binary(reader, out);
    report_line(reader, event.line, "expected a JSON object with the fields of --topic-column and --payload-column");
    return ERR_PARSE;
}

/* ---- Recordings ---- */
/* True if the next block may continue the message at the end of this one. A pipe is not waited for without a reason. */
static bool may_continue(const struct lines *lines, struct text payload)
{
    if (lines->is_at_end || lines->is_in_long_line || payload.length > LINES_LINE_BYTES_MAX) return false;
    return lines->bytes_total > 0 || lines->buffer.length > lines->block_length ||
           ((text_starts_with(payload, "{") || text_starts_with(payload, "[")) &&
            scan_document(payload, &(struct scan_value){0}) != SCAN_OK);
}

static int read_recorded(struct event_reader *reader, struct recorded_event *out)
{
    struct text *rest = &reader->evt.rest, text, after;
    struct recording_message message = {0};
    for (; rest->length > 0; *rest = after, reader->evt.line++) {
        (void)text_cut(*rest, '\n', &text, &after);
        if (text_trim(text).length > 0 && text.data[0] != '#') break;
    }
    if (rest->length == 0) return ERR_NOT_FOUND;
    bool is_verbose = reader->columns.recording == RECORDING_VERBOSE;
    text = is_verbose ? recording_next_verbose(*rest) : text_slice(rest->data, rest->length - after.length);
    const char *problem = is_verbose ? recording_parse_verbose(text, reader->input.readers, &message)
                                     : recording_parse_json(text, reader->input.readers, &reader->arena, &message);
    if (is_verbose && text.length == rest->length && may_continue(&reader->lines, message.payload))
        return ERR_NOT_FOUND;
    *out = (struct recorded_event){.topic = message.topic,
                                   .payload = message.payload,
                                   .metadata = message.metadata,
                                   .line = reader->evt.line + 1,
                                   .offset_ms = EVENT_NO_TIME,
                                   .time_ms = EVENT_NO_TIME};
    for (size_t i = 0; i < text.length; i++) reader->evt.line += text.data[i] == '\n';
    *rest = text_slice(rest->data + text.length, rest->length - text.length);
    if (problem != NULL) {
        report_line(reader, out->line, problem);
        return ERR_PARSE;
    }
    if (!is_verbose) out->time_ms = read_json_time(reader, message.envelope);
    if (out->time_ms == EVENT_NO_TIME) out->time_ms = read_json_time(reader, message.payload);
    return 0;
}

/* ---- CSV ---- */
static struct text read_cell(struct event_reader *reader, enum column_role role)
{
    if (reader->cells[role] == CSV_NO_COLUMN) return TEXT("");
    const struct csv_cell *cell = &reader->csv.cells[reader->cells[role]];
    if (cell->is_plain) return cell->text;
    text_builder_clear(&reader->scratch);
    csv_append_text(cell, &reader->scratch);
    return arena_text(&reader->arena, text_builder_view(&reader->scratch));
}

static struct text read_payload(struct event_reader *reader)
{
    if (reader->cells[COLUMN_PAYLOAD] != CSV_NO_COLUMN) return read_cell(reader, COLUMN_PAYLOAD);
    if (reader->is_typing) csv_survey_row(&reader->csv);
    if (reader->is_typing) csv_decide_types(&reader->csv, CSV_EVENTS);
    text_builder_clear(&reader->scratch);
    csv_append_object(&reader->csv, &reader->scratch);
    return arena_text(&reader->arena, text_builder_view(&reader->scratch));
}

/* An integer with a stated unit is a Unix time. */
static void survey_time(struct event_reader *reader, struct text cell, int64_t time_ms)
{
    if (time_is_plausible(time_ms)) return;
    bool is_stated = reader->columns.time_unit != PROGRAM_TIME_DETECTED && parse_number(cell).kind == VALUE_INT;
    if (!csv_is_serial_date(cell))
        reader->has_relative_time |= value_is_number(parse_number(cell));
    else if (reader->serial_line == 0 && !is_stated)
        reader->serial_line = reader->csv.line;
}

static int read_row(struct event_reader *reader, struct recorded_event *out)
{
    uint32_t column = reader->cells[COLUMN_TIME];
    const struct csv_cell *time = column == CSV_NO_COLUMN ? NULL : &reader->csv.cells[column];
    int rc = csv_next(&reader->csv);
    if (rc == ERR_PARSE) report_line(reader, reader->csv.line, reader->csv.error);
    if (rc != 0) return rc;
    out->time_ms = time == NULL ? EVENT_NO_TIME : parse_time(&reader->columns, time->text);
    if (reader->is_surveying) {
        if (reader->cells[COLUMN_PAYLOAD] == CSV_NO_COLUMN) csv_survey_row(&reader->csv);
        if (time != NULL) survey_time(reader, time->text, out->time_ms);
        if (time != NULL || reader->time_key == NULL) return 0;
    }
    out->topic = read_cell(reader, COLUMN_TOPIC);
    out->type = TEXT("");
    out->payload = read_payload(reader);
    out->metadata = (struct metadata){0};
    out->line = reader->csv.line;
    out->offset_ms = EVENT_NO_TIME;
    if (time == NULL && reader->time_key != NULL) out->time_ms = read_json_time(reader, out->payload);
    if (reader->cells[COLUMN_TOPIC] == CSV_NO_COLUMN || out->topic.length > 0) return decode_binary(reader, out);
    report_line(reader, out->line, "the topic is empty; fill it in, or ignore the column with --topic-column=''");
    return ERR_PARSE;
}

/* ---- Blocks ---- */
static int read_block(struct event_reader *reader)
{
    struct text *rest = reader->input.is_csv ? &reader->csv.rest : &reader->evt.rest;
    lines_unread(&reader->lines, rest->length);
    *rest = TEXT("");
    int rc = lines_next(&reader->lines, rest);
    reader->csv.has_more = !reader->lines.is_at_end;
    if (rc != 0) return rc;
    if (reader->input.is_csv && reader->lines.is_in_long_line)
        report_line(reader, reader->csv.line, "the line is too long and was truncated; end each row with a line feed");
    if (!reader->is_surveying) missing_fields_scan(reader->input.missing, *rest);
    return 0;
}

int event_reader_open(struct event_reader *out, const struct event_input *input)
{
    *out = (struct event_reader){.input = *input, .csv.expected = input->expected, .evt.allows_malformed = true};
    int rc = lines_open(&out->lines, input->path, input->is_interrupted);
    if (rc != 0) return rc;
    if (!input->is_csv) return read_block(out) == ERR_IO ? ERR_IO : 0;
    do {
        rc = read_block(out);
        if (rc == 0 || rc == ERR_NOT_FOUND) rc = csv_read_header(&out->csv);
    } while (rc == ERR_NOT_FOUND);
    if (rc == ERR_PARSE) report_line(out, out->csv.line, out->csv.error);
    return rc == 0 ? 0 : ERR_IO;
}

struct text event_reader_peek(const struct event_reader *reader)
{
    return reader->evt.rest;
}

void event_reader_select(struct event_reader *reader, const struct event_columns *columns)
{
    reader->columns = *columns;
    reader->has_columns = columns->recording != RECORDING_NONE;
    for (enum column_role role = 0; role < COLUMN_ROLES; role++) {
        struct text name = columns->names[role];
        reader->has_columns |= name.length > 0;
        reader->cells[role] = name.length == 0 ? CSV_NO_COLUMN : csv_find_column(&reader->csv, name);
    }
    if (reader->time_key != NULL) scan_keys_free(reader->time_key);
    reader->time_key = NULL;
    if (columns->names[COLUMN_TIME].length > 0) reader->time_key = scan_keys_create(&columns->names[COLUMN_TIME], 1);
}

int event_reader_next(struct event_reader *reader, struct event_batch *batch)
{
    arena_reset(&reader->arena);
    for (batch->count = 0; batch->count < EVENT_BATCH_MAX;) {
        struct recorded_event *event = &batch->events[batch->count];
        int rc = reader->input.is_csv                          ? read_row(reader, event)
                 : reader->columns.recording != RECORDING_NONE ? read_recorded(reader, event)
                                                               : read_line(reader, event);
        batch->count += rc == 0;
        if (rc != ERR_NOT_FOUND) continue;
        if (batch->count > 0) break;
        arena_reset(&reader->arena);
        if ((rc = read_block(reader)) != 0) return rc;
    }
    return 0;
}

uint64_t event_reader_position(const struct event_reader *reader)
{
    return reader->lines.bytes_read - reader->csv.rest.length - reader->evt.rest.length;
}

void event_reader_free(struct event_reader *reader)
{
    lines_close(&reader->lines);
    csv_reader_free(&reader->csv);
    if (reader->time_key != NULL) scan_keys_free(reader->time_key);
    text_builder_free(&reader->scratch);
    arena_free(&reader->arena);
}
