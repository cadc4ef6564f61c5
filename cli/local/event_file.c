/* Applies the defaults for exported files, and sorts a file only if it is not yet in time order. */
#include "cli/local/event_file.h"

#include <inttypes.h>
#include <stdio.h>

#include "cli/core/input.h"
#include "cli/local/event_survey.h"
#include "common/base/tzdata.h"

static const char *const usual_times[] = {"timestamp", "datetime", "time", "_time", "ts"};

static bool is_flag(const char *flag, const char *value)
{
    return text_is(text_of(flag), value);
}

const char *event_file_check_flags(const struct event_file_flags *flags)
{
    if (flags->format != NULL && !is_flag(flags->format, "csv") && !is_flag(flags->format, "ndjson") &&
        !is_flag(flags->format, "mosquitto"))
        return "--format must be csv, ndjson or mosquitto";
    if (flags->order != NULL && !is_flag(flags->order, "time") && !is_flag(flags->order, "file"))
        return "--order must be time or file";
    if (flags->time_unit != NULL && program_find_time_unit(text_of(flags->time_unit)) == PROGRAM_TIME_UNITS)
        return "--time-unit must be s, ms, us or ns";
    if (time_pattern_find_unsupported(text_of(flags->time_format), TIME_PATTERN_PARSED).length > 0)
        return "in --time-format, each % must be followed by one of " TIME_PATTERN_PARSED;
    return NULL;
}

/* ---- Columns ---- */
static bool is_csv(const char *path, const char *format)
{
    if (format != NULL) return is_flag(format, "csv");
    return input_has_extension(path, ".csv") || input_has_extension(path, ".tsv");
}

static void expect_columns(struct map *names, const struct event_file_flags *flags, const struct program *program)
{
    for (uint32_t i = 0; i < program->fields_count; i++) map_put(names, program->fields[i], names);
    for (size_t i = 0; i < ARRAY_COUNT(usual_times); i++) map_put_cstr(names, usual_times[i], names);
    for (enum column_role role = 0; role < COLUMN_ROLES; role++) map_put(names, text_of(flags->columns[role]), names);
    map_put_cstr(names, "topic", names);
}

/* Returns true if the program uses event time. If all sources read it from the same field, selects that column. */
static bool select_program_time(struct event_file *file, const struct program *program)
{
    const struct program_from *first = NULL;
    bool has_mixed_units = false;
    for (uint32_t i = 0; i < program->streams_count; i++) {
        for (uint32_t k = 0; k < program->streams[i].inputs_count; k++) {
            const struct program_from *from = &program->streams[i].inputs[k].from;
            if (from->time.code.count == 0) continue;
            if (first == NULL) first = from;
            if (from->time.path == PROGRAM_NONE || from->time.path != first->time.path) return true;
            has_mixed_units |= from->time_unit != first->time_unit;
        }
    }
    if (first == NULL) return false;
    const struct program_path *path = &program->paths[first->time.path];
    for (uint32_t i = 0; i < path->segments_count; i++)
        text_append_format(&file->program_time, "%s%.*s", i == 0 ? "" : ".", TEXT_ARGS(path->segments[i]));
    file->columns.names[COLUMN_TIME] = text_builder_view(&file->program_time);
    file->columns.time_unit = has_mixed_units ? PROGRAM_TIME_DETECTED : first->time_unit;
    return true;
}

/* Returns the header's spelling of a column name, or an empty string. */
static struct text find_column(const struct csv_reader *csv, const char *name)
{
    for (uint32_t i = 0; i < csv->columns_count; i++)
        if (text_equal_ignore_case(csv->columns[i].name, text_of(name))) return csv->columns[i].name;
    return TEXT("");
}

/* Flags that select other columns turn the detection off. */
static enum recording_format detect_recording(const struct event_reader *reader, const struct event_file_flags *flags)
{
    const char *topic = flags->columns[COLUMN_TOPIC], *payload = flags->columns[COLUMN_PAYLOAD];
    if ((topic != NULL && !is_flag(topic, "topic")) || (payload != NULL && !is_flag(payload, "payload")))
        return RECORDING_NONE;
    enum recording_format format = recording_detect(event_reader_peek(reader), reader->input.readers);
    if (format == RECORDING_JSON || flags->format == NULL) return format;
    return is_flag(flags->format, "mosquitto") ? RECORDING_VERBOSE : RECORDING_NONE;
}

static void select_columns(struct event_file *file, const struct event_file_flags *flags, const struct program *program)
{
    const struct csv_reader *csv = &file->reader.csv;
    struct text *names = file->columns.names;
    for (enum column_role role = 0; role < COLUMN_ROLES; role++) names[role] = text_of(flags->columns[role]);
    if (flags->columns[COLUMN_TOPIC] == NULL) names[COLUMN_TOPIC] = find_column(csv, "topic");
    if (flags->columns[COLUMN_PAYLOAD] == NULL && names[COLUMN_TOPIC].length > 0)
        names[COLUMN_PAYLOAD] = find_column(csv, "payload");
    file->columns.recording = detect_recording(&file->reader, flags);
    if (flags->columns[COLUMN_TIME] == NULL && file->columns.recording == RECORDING_JSON)
        names[COLUMN_TIME] = TEXT("tst");
    file->requires_times = names[COLUMN_TIME].length > 0;
    if (flags->columns[COLUMN_TIME] == NULL && !file->requires_times) {
        if (select_program_time(file, program)) return;
        for (size_t i = 0; i < ARRAY_COUNT(usual_times) && names[COLUMN_TIME].length == 0; i++)
            names[COLUMN_TIME] = find_column(csv, usual_times[i]);
    }
    file->has_arrival_times = names[COLUMN_TIME].length > 0;
    for (uint32_t i = 0; i < program->streams_count; i++)
        if (program_stream_is_stateful(&program->streams[i]))
            *(file->has_arrival_times ? &file->requires_times : &file->lacks_times) = true;
    file->columns.time_pattern = text_of(flags->time_format);
    file->columns.time_unit = PROGRAM_TIME_DETECTED;
    if (flags->time_unit != NULL) file->columns.time_unit = program_find_time_unit(text_of(flags->time_unit));
}

static int load_zone(struct event_file *file, const char *name)
{
    OWNED(text_builder) rules = {0};
    (void)tzdata.read(text_of(name), &rules); /* A fixed offset has no rules. */
    file->columns.zone = zone_parse(&file->arena, text_of(name), text_builder_view(&rules));
    if (file->columns.zone != NULL) return 0;
    fprintf(stderr,
            "perun %s: unknown time zone \"%s\"; use a name such as Europe/Berlin or an offset such as +02:00\n",
            file->reader.input.command, name);
    return ERR_INVALID;
}

static int check_csv_columns(const struct event_file *file)
{
    const struct csv_reader *csv = &file->reader.csv;
    const struct text *names = file->columns.names;
    for (enum column_role role = 0; role < COLUMN_ROLES; role++) {
        if (names[role].length == 0 || csv_find_column(csv, names[role]) != CSV_NO_COLUMN) continue;
        if (role == COLUMN_TIME && names[COLUMN_PAYLOAD].length > 0) continue;
        OWNED(text_builder) header = {0};
        csv_describe_header(csv, names[role], &header);
        fprintf(stderr, "perun %s: %s has no column \"%.*s\"; %s\n", file->reader.input.command,
                file->reader.input.path, TEXT_ARGS(names[role]), text_builder_cstr(&header));
        return ERR_INVALID;
    }
    return 0;
}

/* Without topics, the rows of all devices would share one key, or find no row in a table. */
static int check_topics(const struct event_file *file, const struct event_file_flags *flags,
                        const struct program *program)
{
    const struct event_input *input = &file->reader.input;
    bool is_json = text_starts_with(event_reader_peek(&file->reader), "{");
    bool is_export =
        input->is_csv || (is_json && flags->columns[COLUMN_TIME] != NULL && file->columns.recording == RECORDING_NONE);
    bool has_state = program->tables_count > 0;
    for (uint32_t i = 0; i < program->streams_count; i++) has_state |= program_stream_is_stateful(&program->streams[i]);
    if (!is_export || !has_state || !program->reads_topic) return 0;
    if (flags->columns[COLUMN_TOPIC] != NULL || file->columns.names[COLUMN_TOPIC].length > 0) return 0;
    fprintf(stderr,
            "perun %s: the rule calls topic(), but %s has no topics; add a column with each row's whole topic and "
            "select it with --topic-column NAME, or pass --topic-column='' to run with a null topic\n",
            input->command, input->path);
    return ERR_INVALID;
}

/* The topic was not part of the published payload, so it becomes a field only if the program reads that field. */
static void omit_topic_field(struct event_file *file, const struct program *program)
{
    struct text name = file->columns.names[COLUMN_TOPIC];
    uint32_t column = csv_find_column(&file->reader.csv, name);
    for (uint32_t i = 0; i < program->fields_count; i++)
        if (text_equal(program->fields[i], name)) return;
    if (column != CSV_NO_COLUMN) file->reader.csv.columns[column].is_omitted = true;
}

/* ---- Order ---- */
static void show_progress(const struct event_reader *reader, const char *unit, uint64_t count)
{
    progress_update(reader->input.progress, unit, count, event_reader_position(reader), reader->lines.bytes_total);
}

static bool can_read_twice(const struct event_file *file)
{
    return file->reader.lines.bytes_total > 0 && !is_flag(file->reader.input.path, "-");
}

static int sort_events(struct event_file *file)
{
    struct event_batch batch;
    int rc;
    file->sort = event_sort_create();
    while ((rc = event_reader_next(&file->reader, &batch)) == 0 && (rc = event_sort_add(file->sort, &batch)) == 0) {
        file->sorted += batch.count;
        show_progress(&file->reader, "rows sorted", file->sorted);
    }
    return rc == ERR_NOT_FOUND ? event_sort_finish(file->sort) : rc;
}

int event_file_open(struct event_file *out, struct event_input input, const struct event_file_flags *flags,
                    const struct program *program)
{
    OWNED(map) expected = {0};
    *out = (struct event_file){0};
    expect_columns(&expected, flags, program);
    input.expected = &expected;
    input.is_csv = is_csv(input.path, flags->format);
    int rc = event_reader_open(&out->reader, &input);
    if (rc != 0) return rc;
    select_columns(out, flags, program);
    if ((input.is_csv && check_csv_columns(out) != 0) || check_topics(out, flags, program) != 0) return ERR_INVALID;
    if (!out->has_arrival_times &&
        (flags->time_unit != NULL || flags->time_format != NULL || flags->time_zone != NULL)) {
        fprintf(stderr, "perun %s: --time-unit, --time-format and --time-zone require --time\n", input.command);
        return ERR_INVALID;
    }
    if (flags->time_zone != NULL && load_zone(out, flags->time_zone) != 0) return ERR_INVALID;
    omit_topic_field(out, program);
    bool has_time = out->columns.names[COLUMN_TIME].length > 0;
    bool is_export = input.is_csv || (out->has_arrival_times && can_read_twice(out));
    out->is_in_time_order = flags->order == NULL ? is_export && has_time : is_flag(flags->order, "time");
    if (out->is_in_time_order && !has_time) {
        fprintf(stderr, "perun %s: cannot sort %s; name its time column with --time\n", input.command, input.path);
        return ERR_INVALID;
    }
    bool is_sorted = false; /* Reading the times once more is cheaper than sorting, and needs no disk space. */
    event_reader_select(&out->reader, &out->columns);
    if (input.is_csv || out->is_in_time_order)
        rc = event_survey(&out->reader, program, is_flag(flags->order, "file"), &is_sorted);
    bool must_sort = rc == 0 && out->is_in_time_order && !is_sorted;
    struct event_columns needed = out->columns;
    if (!must_sort && !out->has_arrival_times) needed.names[COLUMN_TIME] = TEXT("");
    event_reader_select(&out->reader, &needed);
    if (must_sort) rc = sort_events(out);
    progress_clear(input.progress);
    return rc;
}

int event_file_next(struct event_file *file, struct event_batch *batch)
{
    if (file->sort == NULL)
        show_progress(&file->reader, "events", file->returned);
    else
        progress_update(file->reader.input.progress, "events", file->returned, file->returned, file->sorted);
    int rc = file->sort == NULL ? event_reader_next(&file->reader, batch) : event_sort_next(file->sort, batch);
    if (rc != 0) return rc;
    file->returned += batch->count;
    for (uint32_t i = 0; file->lacks_times && i < batch->count; i++)
        file->lacks_times = batch->events[i].offset_ms == EVENT_NO_TIME;
    for (uint32_t i = 0; file->has_arrival_times && i < batch->count; i++)
        if (batch->events[i].time_ms == EVENT_NO_TIME && file->untimed++ == 0)
            file->first_untimed_line = batch->events[i].line;
    return 0;
}

static bool has_no_valid_time(const struct event_file *file)
{
    return file->requires_times && file->untimed > 0 && file->untimed == file->returned;
}

bool event_file_check_times(const struct event_file *file)
{
    if (!has_no_valid_time(file)) return true;
    fprintf(stderr,
            "perun %s: %s: no valid time in `%.*s` in any event; check --time, or describe the times with "
            "--time-format or --time-unit\n",
            file->reader.input.command, file->reader.input.path, TEXT_ARGS(file->columns.names[COLUMN_TIME]));
    return false;
}

void event_file_print_summary(const struct event_file *file)
{
    struct text time = file->columns.names[COLUMN_TIME];
    event_reader_print_summary(&file->reader);
    if (file->reader.input.is_csv) event_survey_print_summary(&file->reader);
    if (file->untimed > 0 && !has_no_valid_time(file))
        fprintf(stderr,
                "no valid time in `%.*s`: %" PRIu64 ", first at line %" PRIu64
                ": the previous event's time was used; check --time, or describe the times with --time-format\n",
                TEXT_ARGS(time), file->untimed, file->first_untimed_line);
    const char *path = file->reader.input.path;
    bool is_ndjson = input_has_extension(path, ".ndjson") || input_has_extension(path, ".jsonl");
    if (file->columns.recording == RECORDING_VERBOSE && file->lacks_times)
        fprintf(stderr,
                "the recording has no times, so all messages arrived at once; record with mosquitto_sub -F %%j\n");
    else if (file->reader.input.is_csv ? time.length == 0 : is_ndjson && file->lacks_times)
        fprintf(stderr, "no time column found, so all rows arrived at once and in file order; name it with --time\n");
}

void event_file_free(struct event_file *file)
{
    event_reader_free(&file->reader);
    event_sort_free(file->sort);
    arena_free(&file->arena);
    text_builder_free(&file->program_time);
}
