/* Compares the fields that the rules read with the fields that the events have. */
#include "common/engine/diagnose/field_watch.h"

#include <ctype.h>
#include <strings.h>

#include "common/base/mem.h"
#include "common/base/nearest.h"
#include "common/engine/streams.h"

#define SAMPLES_PER_PERIOD 64u
#define SAMPLES_MIN 3u /* Before a field is reported. */
#define SEARCHED_SAMPLES 16u /* Only the first events are searched for similar names. */
#define SEARCHED_BYTES_MAX 8192u
#define FIELDS_MAX 64u /* Per source or table. */
#define SIMILAR_BYTES_MIN 4u /* Shorter names resemble each other by chance. */

struct unseen_field {
    const struct program_path *path;
    struct text owner; /* The name of the stream that reads the field, or of the table. */
    char *similar; /* The dotted path of a field that the events have instead, or NULL. Owned. */
};

/* ---- Fields that the rules read ---- */

static void watch_path(struct field_watch *watch, const struct program_path *path, struct text owner)
{
    for (uint32_t i = 0; i < watch->count; i++)
        if (watch->fields[i].path == path) return;
    if (watch->count == FIELDS_MAX) return;
    watch->fields = mem_realloc_array(watch->fields, watch->count + 1, sizeof *watch->fields);
    watch->fields[watch->count++] = (struct unseen_field){.path = path, .owner = owner};
}

static void watch_code(struct field_watch *watch, const struct program *program, const struct program_stream *stream,
                       struct program_code code)
{
    for (uint32_t i = 0; i < code.count; i++) {
        const struct instruction *instruction = &program->instructions[code.start + i];
        if (instruction->opcode == OP_FIELD) watch_path(watch, &program->paths[instruction->a], stream->name);
    }
}

static bool passes_events_unchanged(enum operator_kind kind)
{
    return kind == OPERATOR_WHERE || kind == OPERATOR_PARTITION_BY || kind == OPERATOR_DISTINCT ||
           kind == OPERATOR_LIMIT || kind == OPERATOR_PREV || kind == OPERATOR_CHANGED || kind == OPERATOR_DEBOUNCE ||
           kind == OPERATOR_THROTTLE || kind == OPERATOR_TO || kind == OPERATOR_PRINT || kind == OPERATOR_LOG ||
           kind == OPERATOR_TAP || kind == OPERATOR_LOOKUP || kind == OPERATOR_DELAY;
}

/* Follows the source's events until they are replaced, or mixed with events that may have other fields. */
static void watch_stream(struct field_watch *watch, const struct program *program, uint32_t index)
{
    const struct program_stream *stream = &program->streams[index];
    if (stream->inputs_count - stream->tables_count != 1) return;
    for (uint32_t at = 0; at < stream->operators_count; at++) {
        const struct program_operator *op = &stream->operators[at];
        watch_code(watch, program, stream, op->code);
        for (uint32_t i = 0; op->window == NULL && i < op->items_count; i++)
            watch_code(watch, program, stream, op->items[i].code);
        for (uint32_t i = 0; op->window != NULL && i < op->window->arguments_count; i++)
            watch_code(watch, program, stream, op->window->arguments[i].code);
        for (uint32_t i = 0; op->changed != NULL && i < op->changed->values_count; i++)
            watch_code(watch, program, stream, op->changed->values[i].code);
        for (uint32_t i = 0; op->lookup != NULL && i < op->lookup->fields_count; i++)
            watch_code(watch, program, stream, op->lookup->values[i].code);
        if (op->alarm != NULL) watch_code(watch, program, stream, op->alarm->clear);
        if (!passes_events_unchanged(op->kind)) return;
    }
    for (uint32_t i = 0; i < stream->consumers_count; i++)
        if (stream->consumers[i].input == 0) watch_stream(watch, program, stream->consumers[i].stream);
}

static void watch_tables(struct row_watches *rows, const struct program *program)
{
    rows->count = program->tables_count;
    rows->tables = mem_zalloc_array(rows->count, sizeof *rows->tables);
    for (uint32_t t = 0; t < rows->count; t++) {
        const struct program_table *table = program->tables[t];
        for (uint32_t i = 0; i < table->columns_count; i++) {
            if (table->columns[i] == PROGRAM_NONE) continue;
            const struct program_path *path = &program->paths[table->columns[i]];
            /* A row has an implicit `timestamp`. */
            if (!text_is(path->segments[0], "timestamp")) watch_path(&rows->tables[t], path, table->name);
        }
    }
}

void field_watch_sample(struct pipeline *p)
{
    struct row_watches *rows = &p->row_watches;
    if (rows->count < p->program->tables_count) watch_tables(rows, p->program);
    for (uint32_t i = 0; i < rows->count; i++)
        rows->tables[i].samples_left = rows->tables[i].count > 0 ? SAMPLES_PER_PERIOD : 0;
    for (struct source *source = p->routes.sources; source < p->routes.sources + p->routes.sources_count; source++) {
        struct field_watch *watch = &source->canonical->field_watch;
        if (!source->field_watch.is_started && source->from == &p->program->streams[source->stream].inputs[0].from)
            watch_stream(watch, p->program, source->stream);
        source->field_watch.is_started = true;
        watch->samples_left = watch->count > 0 ? SAMPLES_PER_PERIOD : 0;
    }
}

/* ---- Similar names ---- */

void field_watch_append_path(struct text_builder *out, const struct program_path *path)
{
    for (uint32_t i = 0; i < path->segments_count; i++)
        text_append_format(out, "%s%.*s", i > 0 ? "." : "", TEXT_ARGS(path->segments[i]));
}

static bool is_read(const struct program *program, struct text dotted)
{
    OWNED(text_builder) name = {0};
    for (uint32_t i = 0; i < program->paths_count; i++) {
        text_builder_clear(&name);
        field_watch_append_path(&name, &program->paths[i]);
        if (text_equal(text_builder_view(&name), dotted)) return true;
    }
    return false;
}

/* Accepts another letter case, an abbreviation such as "temp", and a single typing error. Names in a series, such as
 * "relay1" and "relay2" or "accel_x" and "accel_y", are different fields. */
static bool is_similar(struct text a, struct text b)
{
    if (a.length > b.length) return is_similar(b, a);
    bool is_prefix = strncasecmp(a.data, b.data, a.length) == 0;
    if (is_prefix && a.length == b.length) return true;
    if (a.length < SIMILAR_BYTES_MIN) return false;
    if (is_prefix) return islower((uint8_t)b.data[a.length]);
    size_t same = 0;
    while (a.data[same] == b.data[same]) same++;
    if (isdigit((uint8_t)b.data[same]) || (a.length == b.length && (same == 0 || same + 1 == a.length))) return false;
    struct nearest nearest = nearest_start(a);
    nearest_offer(&nearest, b);
    return nearest.distance == 1;
}

/* Searches `object` for the path's segments from `matched` on. The path may also start in a nested object. A field that
 * the program reads too is a deliberate alternative, as in `temp ?? temperature`. */
static void find_similar(const struct program *program, struct unseen_field *field, struct text object,
                         struct text parent, uint32_t matched)
{
    struct scan_cursor cursor = scan_cursor_of(object);
    struct scan_value key, value;
    while (field->similar == NULL && scan_next_member(&cursor, &key, &value)) {
        uint32_t next = is_similar(key.text, field->path->segments[matched]) ? matched + 1 : 0;
        if (next == 0 && value.kind != SCAN_OBJECT) continue;
        OWNED(text_builder) name = {0};
        text_append_format(&name, "%.*s%s%.*s", TEXT_ARGS(parent), parent.length > 0 ? "." : "", TEXT_ARGS(key.text));
        if (next == field->path->segments_count) {
            if (!is_read(program, text_builder_view(&name))) field->similar = text_builder_take(&name);
        } else if (value.kind == SCAN_OBJECT) {
            find_similar(program, field, value.text, text_builder_view(&name), next);
        }
    }
}

/* ---- Events and rows ---- */

static bool has_field(struct text body, const struct scan_value *scanned, const struct program_path *path)
{
    struct scan_value top = scanned != NULL ? scanned[path->field] : scan_member(body, path->segments[0]);
    return top.kind != SCAN_MISSING &&
           (path->segments_count == 1 || scan_path(&top, path->segments, path->segments_count).kind != SCAN_MISSING);
}

/* `scanned` holds the top-level fields of `body`, or is NULL. */
static void examine(const struct pipeline *p, struct field_watch *watch, struct text body,
                    const struct scan_value *scanned)
{
    uint32_t unseen = 0;
    for (uint32_t i = 0; i < watch->count; i++) {
        struct unseen_field field = watch->fields[i];
        if (has_field(body, scanned, field.path)) {
            free(field.similar);
            continue;
        }
        if (watch->samples < SEARCHED_SAMPLES && body.length <= SEARCHED_BYTES_MAX)
            find_similar(p->program, &field, body, TEXT(""), 0);
        watch->fields[unseen++] = field;
    }
    watch->count = unseen;
    watch->samples++;
    watch->samples_left = unseen > 0 ? watch->samples_left - 1 : 0;
}

void field_watch_examine(struct pipeline *p, struct source *source)
{
    examine(p, &source->field_watch, p->input.original.scan.body, p->scanner.values);
}

void field_watch_offer_row(struct pipeline *p, uint32_t table, const struct value *row)
{
    struct row_watches *rows = &p->row_watches;
    if (LIKELY(rows->count == 0 || rows->tables[table].samples_left == 0) || row->kind != VALUE_MAP) return;
    text_builder_clear(&rows->json);
    if (value_append_json(&rows->json, *row, (struct value_text_limits){VALUE_DEPTH_MAX, SEARCHED_BYTES_MAX}))
        examine(p, &rows->tables[table], text_builder_view(&rows->json), NULL);
    else
        rows->tables[table].samples_left--;
}

/* ---- Reports ---- */

static bool describe(const struct field_watch *watch, bool is_table, bool is_misspelled, struct text_builder *out)
{
    for (uint32_t i = 0; watch->samples >= SAMPLES_MIN && i < watch->count; i++) {
        const struct unseen_field *field = &watch->fields[i];
        if ((field->similar != NULL) != is_misspelled) continue;
        text_append_format(out, is_table ? "a rule reads `%.*s." : "stream %.*s reads `", TEXT_ARGS(field->owner));
        field_watch_append_path(out, field->path);
        text_append_cstr(out, "`");
        if (is_misspelled)
            text_append_format(out, ", but the %s have `%s`", is_table ? "rows" : "events", field->similar);
        return true;
    }
    return false;
}

bool field_watch_describe(const struct pipeline *p, bool is_misspelled, struct text_builder *out)
{
    for (uint32_t i = 0; i < p->routes.sources_count; i++)
        if (describe(&p->routes.sources[i].field_watch, false, is_misspelled, out)) return true;
    for (uint32_t i = 0; i < p->row_watches.count; i++)
        if (describe(&p->row_watches.tables[i], true, is_misspelled, out)) return true;
    return false;
}

static void watch_free(struct field_watch *watch)
{
    for (uint32_t i = 0; i < watch->count; i++) free(watch->fields[i].similar);
    free(watch->fields);
}

void field_watch_close(struct pipeline *p)
{
    for (uint32_t i = 0; i < p->routes.sources_count; i++) watch_free(&p->routes.sources[i].field_watch);
    for (uint32_t i = 0; i < p->row_watches.count; i++) watch_free(&p->row_watches.tables[i]);
    free(p->row_watches.tables);
    text_builder_free(&p->row_watches.json);
}
