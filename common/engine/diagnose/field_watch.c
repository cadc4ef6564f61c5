/* Compares the fields that the rules read with the fields that the events have. */
#include "common/engine/diagnose/field_watch.h"

#include <ctype.h>
#include <strings.h>

#include "common/base/mem.h"
#include "common/base/nearest.h"
#include "common/engine/diagnose/cadence.h"
#include "common/engine/streams.h"

#define SAMPLES_PER_PERIOD 64u
#define SAMPLES_MIN 3u /* Before a field is reported. */
#define SEARCHED_SAMPLES 16u /* Only the first events without a field are searched for similar names. */
#define REGULAR_PERCENT 90u /* A field that appears in fewer periods is optional. */
#define SAMPLES_PER_WEIGHT 4u /* This many events that all have a field are as good evidence as one more period. */
/* A field that was not yet steady counts as renamed if a similar one replaces it for this long. */
#define LAPSED_MS 45000u
/* After a field has been watched for this long, it affects field_watch_digest only while it has lapsed. Otherwise a
 * field whose presence stays near REGULAR_PERCENT would keep changing the digest. */
#define LEARNING_MS 900000u
#define SEARCHED_BYTES_MAX 8192u
#define COALESCE_DISTANCE_MAX 4u /* Instructions between an argument of coalesce() and the call. */
#define FIELDS_MAX 64u /* Per source or table. */
#define SIMILAR_BYTES_MIN 4u /* Shorter names resemble each other by chance. */

struct watched_field {
    const struct program_path *path;
    struct text owner; /* The name of the stream that reads the field, or of the table. */
    char *similar; /* The dotted path of a field that the events have instead, or NULL. Owned. */
    uint32_t searches_left;
    bool is_direct; /* The rule certainly reads the field from this source or table. */
    bool is_optional; /* The rule tests the field for null or supplies a default. */
    bool has_appeared; /* Even with the value null. */
    uint32_t period_values; /* The samples of this period in which the field has a value. */
    uint64_t present_ms, absent_ms; /* The periods with and without a value, up to the latest value. */
    struct cadence cadence; /* Of the periods with a value, in the time of the watch. */
};

/* ---- Values that the rules expect to be null ---- */

/* True if the value that the instruction at `index` pushes is tested for null, has a default or is a default. */
static bool tolerates_null(const struct program *program, uint32_t index)
{
    const struct instruction *at = &program->instructions[index]; /* OP_RETURN ends each code range. */
    if (at[1].opcode == OP_IS_NULL || at[1].opcode == OP_IS_NOT_NULL || at[1].opcode == OP_COALESCE) return true;
    if (index > 0 && at[-1].opcode == OP_COALESCE) return true;
    if (at[1].opcode == OP_NULL && (at[2].opcode == OP_EQUAL || at[2].opcode == OP_NOT_EQUAL)) return true;
    for (uint32_t distance = 1; distance <= COALESCE_DISTANCE_MAX && at[distance].opcode != OP_RETURN; distance++)
        if (at[distance].opcode == OP_BUILTIN && at[distance].a == BUILTIN_COALESCE) return distance <= at[distance].b;
    return false;
}

bool field_watch_is_table_optional(const struct program *program, struct text table)
{
    for (uint32_t i = 0; i < program->instructions_count; i++) {
        const struct instruction *at = &program->instructions[i];
        if (at->opcode != OP_LOOKED_UP || !text_equal(program->tables[at->a]->name, table)) continue;
        if (tolerates_null(program, i)) return true;
    }
    return false;
}

/* ---- Fields that the rules read ---- */

static void watch_path(struct field_watch *watch, const struct program_path *path, struct text owner, bool is_direct)
{
    if (watch->count == FIELDS_MAX) return;
    for (uint32_t i = 0; i < watch->count; i++)
        if (watch->fields[i].path == path) return;
    watch->fields = mem_realloc_array(watch->fields, watch->count + 1, sizeof *watch->fields);
    watch->fields[watch->count++] =
        (struct watched_field){.path = path, .owner = owner, .searches_left = SEARCHED_SAMPLES, .is_direct = is_direct};
}

static void watch_code(struct field_watch *watch, const struct program *program, const struct program_stream *stream,
                       struct program_code code)
{
    for (uint32_t i = 0; i < code.count; i++) {
        const struct instruction *instruction = &program->instructions[code.start + i];
        if (instruction->opcode == OP_FIELD) watch_path(watch, &program->paths[instruction->a], stream->name, true);
    }
}

static bool passes_events_unchanged(enum operator_kind kind)
{
    return kind == OPERATOR_WHERE || kind == OPERATOR_PARTITION_BY || kind == OPERATOR_DISTINCT ||
           kind == OPERATOR_LIMIT || kind == OPERATOR_PREV || kind == OPERATOR_CHANGED || kind == OPERATOR_DEBOUNCE ||
           kind == OPERATOR_THROTTLE || kind == OPERATOR_TO || kind == OPERATOR_PRINT || kind == OPERATOR_LOG ||
           kind == OPERATOR_TAP || kind == OPERATOR_LOOKUP || kind == OPERATOR_DELAY || kind == OPERATOR_REORDER;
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
            if (!text_is(path->segments[0], "timestamp")) watch_path(&rows->tables[t], path, table->name, true);
        }
    }
}

/* The source of the other fields is unknown, as after a merge or in a sequence. They matter wherever they appear. */
static void watch_other_paths(struct pipeline *p)
{
    const struct program *program = p->program;
    struct source *end = p->routes.sources + p->routes.sources_count;
    bool *is_direct = mem_zalloc(program->paths_count + 1);
    for (const struct source *source = p->routes.sources; source < end; source++)
        for (uint32_t i = 0; i < source->field_watch.count; i++)
            is_direct[source->field_watch.fields[i].path - program->paths] = true;
    for (struct source *source = p->routes.sources; source < end; source++)
        for (uint32_t i = 0; source->canonical == source && !source->from->is_table_only && i < program->paths_count;
             i++)
            if (!is_direct[i])
                watch_path(&source->field_watch, &program->paths[i], program->streams[source->stream].name, false);
    free(is_direct);
}

static void mark_optional_fields(struct pipeline *p)
{
    const struct program *program = p->program;
    bool *is_optional = mem_zalloc(program->paths_count + 1);
    for (uint32_t i = 0; i < program->instructions_count; i++)
        if (program->instructions[i].opcode == OP_FIELD)
            is_optional[program->instructions[i].a] |= tolerates_null(program, i);
    for (uint32_t s = 0; s < p->routes.sources_count; s++) {
        const struct field_watch *watch = &p->routes.sources[s].field_watch;
        for (uint32_t i = 0; i < watch->count; i++)
            watch->fields[i].is_optional = is_optional[watch->fields[i].path - program->paths];
    }
    free(is_optional);
}

static void watch_sources(struct pipeline *p)
{
    for (struct source *source = p->routes.sources; source < p->routes.sources + p->routes.sources_count; source++) {
        if (source->from == &p->program->streams[source->stream].inputs[0].from)
            watch_stream(&source->canonical->field_watch, p->program, source->stream);
        source->field_watch.is_started = true;
    }
    watch_other_paths(p);
    mark_optional_fields(p);
}

/* ---- Periods ---- */

static bool is_expected(const struct watched_field *field)
{
    return !field->is_optional && 100 * field->present_ms >= REGULAR_PERCENT * (field->present_ms + field->absent_ms);
}

static bool has_vanished(const struct field_watch *watch, const struct watched_field *field)
{
    return is_expected(field) && cadence_is_overdue(&field->cadence, watch->now_ms);
}

/* Unlike has_vanished, this does not require that the field was steady, so it is no problem without a similar field. */
static bool has_lapsed(const struct field_watch *watch, const struct watched_field *field)
{
    return is_expected(field) && field->period_values == 0 &&
           watch->now_ms - field->cadence.last_ms >= (uint64_t)LAPSED_MS << field->cadence.usual_classes;
}

/* The time stands still without events, so that a silent source does not make its fields vanish. */
static void end_period(struct field_watch *watch, uint32_t period_ms)
{
    if (watch->period_samples == 0) return;
    watch->now_ms += period_ms;
    for (struct watched_field *field = watch->fields; field < watch->fields + watch->count; field++) {
        if (field->period_values == 0) continue;
        if (!has_vanished(watch, field)) field->absent_ms += watch->now_ms - period_ms - field->cadence.last_ms;
        field->present_ms += period_ms;
        bool is_in_all = field->period_values == watch->period_samples;
        cadence_arrive(&field->cadence, watch->now_ms, 1 + (is_in_all ? field->period_values / SAMPLES_PER_WEIGHT : 0));
        field->period_values = 0;
    }
    watch->period_samples = 0;
}

static bool has_unseen_field(const struct field_watch *watch)
{
    for (uint32_t i = 0; i < watch->count; i++)
        if (!watch->fields[i].has_appeared) return true;
    return false;
}

void field_watch_sample(struct pipeline *p, uint32_t period_ms)
{
    struct row_watches *rows = &p->row_watches;
    if (rows->count < p->program->tables_count) watch_tables(rows, p->program);
    for (uint32_t i = 0; i < rows->count; i++)
        rows->tables[i].samples_left = has_unseen_field(&rows->tables[i]) ? SAMPLES_PER_PERIOD : 0;
    if (p->routes.sources_count > 0 && !p->routes.sources->field_watch.is_started) watch_sources(p);
    for (uint32_t i = 0; i < p->routes.sources_count; i++) {
        struct field_watch *watch = &p->routes.sources[i].field_watch;
        end_period(watch, period_ms);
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
static void find_similar(const struct program *program, struct watched_field *field, struct text object,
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

static enum scan_kind kind_of_field(const struct pipeline *p, struct text body, const struct scan_value *scanned,
                                    const struct program_path *path)
{
    if (scanned != NULL) return scanned[p->scanner.value_indexes[path - p->program->paths]].kind;
    struct scan_value top = scan_member(body, path->segments[0]);
    return scan_path(&top, path->segments, path->segments_count).kind;
}

/* `scanned` holds the scanned fields of `body`, or is NULL. */
static void examine(const struct pipeline *p, struct field_watch *watch, struct text body,
                    const struct scan_value *scanned)
{
    for (struct watched_field *field = watch->fields; field < watch->fields + watch->count; field++) {
        enum scan_kind kind = kind_of_field(p, body, scanned, field->path);
        if (kind != SCAN_MISSING) {
            field->has_appeared = true;
            field->period_values += kind != SCAN_NULL;
            field->searches_left = SEARCHED_SAMPLES;
            mem_free_at(&field->similar);
        } else if (field->searches_left > 0 && (field->has_appeared ? has_lapsed(watch, field) : field->is_direct)) {
            field->searches_left--;
            if (body.length <= SEARCHED_BYTES_MAX) find_similar(p->program, field, body, TEXT(""), 0);
        }
    }
    watch->samples++;
    watch->period_samples++;
    watch->samples_left--;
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

/* ---- History ---- */

struct saved_field {
    uint64_t id;
    uint64_t now_ms; /* The time of the source's watch. */
    uint64_t has_appeared;
    uint64_t present_ms, absent_ms;
    struct cadence cadence;
};

/* An edit that changes which messages the source accepts also changes the id. */
static uint64_t field_id(const struct pipeline *p, const struct source *source, const struct watched_field *field)
{
    const struct program_from *from = source->from;
    OWNED(text_builder) name = {0};
    text_append_format(&name, "%.*s %d %.*s ", TEXT_ARGS(p->program->types[source->type].name),
                       from->typing == PROGRAM_TYPING_DEFAULT, TEXT_ARGS(from->type_field));
    field_watch_append_path(&name, field->path);
    return SCHEMA_ID(source->id, from->format_id, text_hash(BYTES_HASH_SEED, text_builder_view(&name)));
}

void field_watch_save(const struct pipeline *p, struct bytes_buffer *out)
{
    for (const struct source *source = p->routes.sources; source < p->routes.sources + p->routes.sources_count;
         source++) {
        const struct field_watch *watch = &source->field_watch;
        for (uint32_t i = 0; watch->now_ms > 0 && i < watch->count; i++) {
            const struct watched_field *field = &watch->fields[i];
            struct saved_field saved = {field_id(p, source, field), watch->now_ms,    field->has_appeared,
                                        field->present_ms,          field->absent_ms, field->cadence};
            bytes_buffer_append(out, &saved, sizeof saved);
        }
    }
}

static bool find_saved_field(struct bytes history, uint64_t id, struct saved_field *out)
{
    while (bytes_take(&history, out, sizeof *out))
        if (out->id == id)
            return out->cadence.last_ms <= out->now_ms && out->cadence.usual_classes <= CADENCE_PAUSE_CLASSES;
    return false;
}

static void restore_source(const struct pipeline *p, struct source *source, struct bytes history)
{
    struct field_watch *watch = &source->field_watch;
    struct saved_field saved;
    for (uint32_t i = 0; watch->now_ms == 0 && i < watch->count; i++)
        if (find_saved_field(history, field_id(p, source, &watch->fields[i]), &saved)) watch->now_ms = saved.now_ms;
    for (uint32_t i = 0; i < watch->count; i++) {
        struct watched_field *field = &watch->fields[i];
        if (!find_saved_field(history, field_id(p, source, field), &saved) || saved.now_ms != watch->now_ms) {
            cadence_excuse(&field->cadence, watch->now_ms); /* The field was not watched before. */
            continue;
        }
        field->has_appeared = saved.has_appeared != 0;
        field->present_ms = saved.present_ms;
        field->absent_ms = saved.absent_ms;
        field->cadence = saved.cadence;
    }
}

void field_watch_restore(struct pipeline *p, struct bytes history)
{
    for (uint32_t i = 0; i < p->routes.sources_count; i++) restore_source(p, &p->routes.sources[i], history);
}

uint64_t field_watch_digest(const struct pipeline *p)
{
    uint64_t digest = BYTES_HASH_SEED;
    for (uint32_t s = 0; s < p->routes.sources_count; s++) {
        const struct field_watch *watch = &p->routes.sources[s].field_watch;
        for (uint32_t i = 0; i < watch->count; i++) {
            const struct watched_field *field = &watch->fields[i];
            bool is_new = field->present_ms + field->absent_ms < LEARNING_MS;
            if (!field->has_appeared || !(is_new ? is_expected(field) : has_lapsed(watch, field))) continue;
            uint32_t facts[] = {s, i, cadence_is_steady(&field->cadence), field->cadence.usual_classes,
                                has_lapsed(watch, field)};
            digest = bytes_hash(digest, facts, sizeof facts);
        }
    }
    return digest;
}

/* ---- Reports ---- */

/* Returns FIELD_PROBLEMS if the field has no problem. */
static enum field_problem problem_of(const struct field_watch *watch, const struct watched_field *field)
{
    if (field->has_appeared && field->similar != NULL) return FIELD_VANISHED;
    if (field->has_appeared)
        return field->period_values == 0 && has_vanished(watch, field) ? FIELD_VANISHED : FIELD_PROBLEMS;
    if (!field->is_direct || watch->samples < SAMPLES_MIN) return FIELD_PROBLEMS;
    return field->similar != NULL ? FIELD_MISSPELLED : FIELD_MISSING;
}

static bool describe(const struct field_watch *watch, bool is_table, enum field_problem problem,
                     struct text_builder *out)
{
    for (const struct watched_field *field = watch->fields; field < watch->fields + watch->count; field++) {
        if (problem_of(watch, field) != problem) continue;
        if (field->is_direct)
            text_append_format(out, is_table ? "a rule reads `%.*s." : "stream %.*s reads `", TEXT_ARGS(field->owner));
        else
            text_append_format(out, "stream %.*s lacks `", TEXT_ARGS(field->owner));
        field_watch_append_path(out, field->path);
        text_append_cstr(out, "`");
        if (field->similar != NULL)
            text_append_format(out, ", but the %s have `%s`", is_table ? "rows" : "events", field->similar);
        return true;
    }
    return false;
}

bool field_watch_describe(const struct pipeline *p, enum field_problem problem, struct text_builder *out)
{
    for (uint32_t i = 0; i < p->routes.sources_count; i++)
        if (describe(&p->routes.sources[i].field_watch, false, problem, out)) return true;
    for (uint32_t i = 0; i < p->row_watches.count; i++)
        if (describe(&p->row_watches.tables[i], true, problem, out)) return true;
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
