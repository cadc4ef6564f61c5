/* Pairs the results of two programs, counts their differences and keeps the first examples. */
#include "common/engine/diagnose/comparison.h"

#include "common/base/list.h"
#include "common/base/map.h"
#include "common/base/mem.h"
#include "common/base/payload_text.h"
#include "common/engine/streams.h"
#include "common/engine/value/sort.h"
#include "common/json/scan.h"

#define EXAMPLES_MAX 3u /* For each row and kind of difference. */
#define FIELDS_MAX 20u /* Changed fields that are listed for a row or an example. */
#define SHOWN_BYTES_MAX 500u /* Length of a payload, value or name in the report. */
#define INDEX_BYTES 320u /* Estimated memory of a waiting result in the indexes. */
#define PAST_SHARE 16u /* Results that both clocks have passed get this fraction of the memory. */
#define NANOSECOND_DIGITS 6u /* The digits of a point's time below one millisecond. */

enum verdict { SAME, ONLY_OLD, ONLY_NEW, CHANGED, VERDICTS };
static const char *const verdict_names[VERDICTS] = {"same", "only_old", "only_new", "changed"};

struct row { /* The outputs of one stream to one sink, or the raises or clears of one alarm. */
    bool is_alarm;
    char *stream;
    char *target; /* The sink or the transition. Empty for a stream without a sink. */
    uint64_t counts[VERDICTS];
    struct map fields; /* From the name of a field to the uint64_t count of results in which it changed. */
    struct text_builder examples; /* Comma-separated JSON objects. */
    int64_t unpaired_ms[COMPARISON_SIDES]; /* The latest time of a result that was counted without a counterpart. */
};

enum index { BY_BOTH, BY_IDENTITY, BY_CONTENT, INDEXES }; /* The ways to find a counterpart, best first. */
struct result {
    struct list by_age;
    struct list equals[INDEXES]; /* Rings of the waiting results with the same hash and side, ordered by age. */
    uint64_t hashes[INDEXES];
    struct row *row;
    enum comparison_side side;
    uint64_t input;
    int64_t time_ms;
    struct text topic, headers, payload; /* The payload of an alarm is its key. A waiting result owns these strings. */
};

struct comparison {
    struct comparison_options options;
    struct map rows;
    struct list waiting; /* Oldest first. */
    size_t waiting_bytes;
    struct map indexes[INDEXES][COMPARISON_SIDES]; /* From a hash to the oldest member of its ring. */
    bool is_approximate;
    struct text_builder scratch;
};

/* ---- Waiting results ---- */
static struct text hash_key(const struct result *result, enum index index)
{
    return text_slice((const char *)&result->hashes[index], sizeof result->hashes[index]);
}

static size_t result_bytes(const struct result *result)
{
    return sizeof *result + result->topic.length + result->headers.length + result->payload.length;
}

static void move_text(struct text *text, char **to)
{
    if (text->length > 0) memcpy(*to, text->data, text->length);
    text->data = *to;
    *to += text->length;
}

static void start_waiting(struct comparison *c, const struct result *borrowed)
{
    struct result *result = mem_alloc(result_bytes(borrowed));
    char *strings = (char *)(result + 1);
    *result = *borrowed;
    move_text(&result->topic, &strings);
    move_text(&result->headers, &strings);
    move_text(&result->payload, &strings);
    list_append(&c->waiting, &result->by_age);
    c->waiting_bytes += result_bytes(result) + INDEX_BYTES;
    for (enum index i = 0; i < INDEXES; i++) {
        struct list *oldest = map_get(&c->indexes[i][result->side], hash_key(result, i));
        list_init(&result->equals[i]);
        if (oldest != NULL)
            list_insert_before(oldest, &result->equals[i]);
        else
            map_put(&c->indexes[i][result->side], hash_key(result, i), &result->equals[i]);
    }
}

static void stop_waiting(struct comparison *c, struct result *result)
{
    for (enum index i = 0; i < INDEXES; i++) {
        struct map *index = &c->indexes[i][result->side];
        if (list_is_empty(&result->equals[i]))
            map_remove(index, hash_key(result, i));
        else if (map_get(index, hash_key(result, i)) == &result->equals[i])
            map_put(index, hash_key(result, i), result->equals[i].next);
        list_remove(&result->equals[i]);
    }
    list_remove(&result->by_age);
    c->waiting_bytes -= result_bytes(result) + INDEX_BYTES;
    free(result);
}

/* Returns the oldest waiting result of the other program with the same hash, or NULL. */
static struct result *find_counterpart(const struct comparison *c, const struct result *result, enum index index)
{
    struct list *node = map_get(&c->indexes[index][!result->side], hash_key(result, index));
    return node == NULL ? NULL : container_of(node - index, struct result, equals[0]);
}

/* ---- Changed fields ---- */
struct changes { /* The differences between two outputs. */
    struct row *row;
    struct text_builder path; /* The name of the current field, such as "motor.rpm". */
    struct json_writer *w; /* Receives the fields of an example, or is NULL. */
    uint32_t count;
};

static void put_shown(struct json_writer *w, const char *key, struct text text)
{
    OWNED(text_builder) shown = {0};
    payload_text_append(&shown, text_prefix(text, SHOWN_BYTES_MAX));
    if (text.length > SHOWN_BYTES_MAX) text_append_cstr(&shown, "...");
    json_field_text(w, key, text_builder_view(&shown));
}

/* A missing value has no `data`. */
static void compare_texts(struct changes *changes, struct text name, struct text old, struct text new)
{
    if (text_equal(old, new)) return;
    name = text_prefix(name, SHOWN_BYTES_MAX);
    uint64_t *count = map_get(&changes->row->fields, name);
    if (count == NULL && changes->row->fields.count < FIELDS_MAX)
        map_put(&changes->row->fields, name, count = mem_zalloc(sizeof *count));
    if (count != NULL) ++*count;
    if (changes->count++ >= FIELDS_MAX || changes->w == NULL) return;
    json_begin_object(changes->w);
    json_field_text(changes->w, "name", name);
    if (old.data != NULL) put_shown(changes->w, "old", old);
    if (new.data != NULL) put_shown(changes->w, "new", new);
    json_end_object(changes->w);
}

static struct text as_json(struct scan_value value)
{
    if (value.kind == SCAN_MISSING) return text_slice(NULL, 0);
    bool is_string = value.kind == SCAN_STRING || value.kind == SCAN_ESCAPED;
    return is_string ? text_slice(value.text.data - 1, value.text.length + 2) : value.text;
}

struct object_field {
    struct text name; /* As it is written, with its escapes. */
    struct scan_value value;
};

static bool is_name_before(const void *a, const void *b)
{
    return text_compare(((const struct object_field *)a)->name, ((const struct object_field *)b)->name) < 0;
}

/* Fills `members` with an array of struct object_field that is sorted by name. */
static void sort_members(struct text object, struct bytes_buffer *members)
{
    struct scan_value name, value;
    for (struct scan_cursor cursor = scan_cursor_of(object); scan_next_member(&cursor, &name, &value);)
        bytes_buffer_append(members, &(struct object_field){name.text, value}, sizeof(struct object_field));
    void *scratch = bytes_buffer_reserve(members, members->length + 1);
    sort_stable(members->data, scratch, members->length / sizeof(struct object_field), sizeof(struct object_field),
                is_name_before);
}

/* Returns the last field that has this name. */
static struct scan_value find_member(const struct bytes_buffer *members, struct text name)
{
    const struct object_field *items = (const void *)members->data;
    size_t low = 0, high = members->length / sizeof *items;
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (text_compare(items[middle].name, name) <= 0)
            low = middle + 1;
        else
            high = middle;
    }
    bool is_found = low > 0 && text_equal(items[low - 1].name, name);
    return is_found ? items[low - 1].value : (struct scan_value){.kind = SCAN_MISSING};
}

static void compare_objects(struct changes *changes, struct text old, struct text new);

static void compare_fields(struct changes *changes, struct text name, struct scan_value old, struct scan_value new)
{
    size_t parent_length = changes->path.length;
    if (parent_length > 0) text_append_char(&changes->path, '.');
    text_append(&changes->path, name);
    if (old.kind == SCAN_OBJECT && new.kind == SCAN_OBJECT)
        compare_objects(changes, old.text, new.text);
    else
        compare_texts(changes, text_builder_view(&changes->path), as_json(old), as_json(new));
    changes->path.length = parent_length;
}

static void compare_objects(struct changes *changes, struct text old, struct text new)
{
    OWNED(bytes_buffer) old_members = {0}, new_members = {0};
    struct scan_value key, value, missing = {.kind = SCAN_MISSING};
    if (text_equal(old, new)) return;
    sort_members(old, &old_members);
    sort_members(new, &new_members);
    for (struct scan_cursor cursor = scan_cursor_of(old); scan_next_member(&cursor, &key, &value);) {
        bool is_overridden = find_member(&old_members, key.text).text.data != value.text.data;
        if (!is_overridden) compare_fields(changes, key.text, value, find_member(&new_members, key.text));
    }
    for (struct scan_cursor cursor = scan_cursor_of(new); scan_next_member(&cursor, &key, &value);)
        if (find_member(&old_members, key.text).kind == SCAN_MISSING) compare_fields(changes, key.text, missing, value);
}

static bool read_object(struct text payload, struct text *object)
{
    struct scan_value value;
    if (scan_document(payload, &value) != SCAN_OK || value.kind != SCAN_OBJECT) return false;
    *object = value.text;
    return true;
}

/* Returns false if at most the order of the fields differs. `w` may be NULL. */
static bool compare_outputs(const struct result *old, const struct result *new, struct json_writer *w)
{
    struct changes changes = {.row = old->row, .w = w};
    struct text old_object, new_object;
    compare_texts(&changes, TEXT("(topic)"), old->topic, new->topic);
    compare_texts(&changes, TEXT("(headers)"), old->headers, new->headers);
    if (read_object(old->payload, &old_object) && read_object(new->payload, &new_object))
        compare_objects(&changes, old_object, new_object);
    else
        compare_texts(&changes, TEXT("(payload)"), old->payload, new->payload);
    text_builder_free(&changes.path);
    return changes.count > 0;
}

/* ---- Verdicts ---- */
/* `fields` is a comma-separated list of JSON objects. */
static void add_example(const struct result *result, enum verdict verdict, struct text fields)
{
    struct text_builder *out = &result->row->examples;
    struct json_writer w = {.out = out, .needs_comma = out->length > 0};
    json_begin_object(&w);
    json_field_cstr(&w, "kind", verdict_names[verdict]);
    json_field_time(&w, "time", (uint64_t)result->time_ms);
    if (result->topic.length > 0) put_shown(&w, "topic", result->topic);
    put_shown(&w, result->row->is_alarm ? "key" : "payload", result->payload);
    if (verdict == CHANGED) {
        json_field_array(&w, "fields");
        text_append(out, fields);
        json_end_array(&w);
    }
    json_end_object(&w);
}

static void count_difference(struct comparison *c, const struct result *result, enum verdict verdict,
                             struct text fields)
{
    if (result->row->counts[verdict]++ < EXAMPLES_MAX) add_example(result, verdict, fields);
    if (c->options.on_difference != NULL) c->options.on_difference(c->options.self, result->input);
}

static void count_pair(struct comparison *c, const struct result *old, const struct result *new)
{
    OWNED(text_builder) fields = {0};
    struct json_writer w = json_writer_of(&fields);
    if (compare_outputs(old, new, old->row->counts[CHANGED] < EXAMPLES_MAX ? &w : NULL))
        count_difference(c, new, CHANGED, text_builder_view(&fields));
    else
        old->row->counts[SAME]++;
}

/* Results that are not identical are paired as late as possible, because a better counterpart may still arrive. */
static void count_oldest(struct comparison *c)
{
    struct result *result = container_of(c->waiting.next, struct result, by_age);
    struct result *other = find_counterpart(c, result, BY_IDENTITY);
    if (other == NULL) other = find_counterpart(c, result, BY_CONTENT);
    bool is_old = result->side == COMPARISON_OLD;
    int64_t *unpaired_ms = &result->row->unpaired_ms[result->side];
    if (other != NULL) {
        count_pair(c, is_old ? result : other, is_old ? other : result);
        stop_waiting(c, other);
    } else {
        count_difference(c, result, is_old ? ONLY_OLD : ONLY_NEW, TEXT(""));
        *unpaired_ms = clock_later(*unpaired_ms, result->time_ms);
    }
    stop_waiting(c, result);
}

/* `identity` is a hash of what identifies the result among those of its row and time. */
static void add_result(struct comparison *c, struct result *result, uint64_t identity)
{
    uint64_t place = bytes_hash(text_hash(BYTES_HASH_SEED, text_builder_view(&c->scratch)), &result->time_ms,
                                sizeof result->time_ms);
    result->hashes[BY_IDENTITY] = bytes_hash(place, &identity, sizeof identity);
    result->hashes[BY_CONTENT] =
        text_hash(text_hash(text_hash(place, result->topic), result->headers), result->payload);
    result->hashes[BY_BOTH] = bytes_hash(result->hashes[BY_CONTENT], &identity, sizeof identity);
    struct result *same = find_counterpart(c, result, BY_BOTH);
    if (same != NULL) {
        result->row->counts[SAME]++;
        stop_waiting(c, same);
        return;
    }
    c->is_approximate |= result->time_ms <= result->row->unpaired_ms[!result->side];
    start_waiting(c, result);
    while (c->waiting_bytes > c->options.waiting_bytes_max) count_oldest(c);
}

/* Leaves the key of the row in c->scratch. */
static struct row *row_of(struct comparison *c, bool is_alarm, struct text stream, struct text target)
{
    text_builder_clear(&c->scratch);
    text_append(&c->scratch, stream);
    text_append_char(&c->scratch, is_alarm ? '!' : '>');
    text_append(&c->scratch, target);
    struct row *row = map_get(&c->rows, text_builder_view(&c->scratch));
    if (row != NULL) return row;
    row = mem_alloc(sizeof *row);
    *row = (struct row){.is_alarm = is_alarm,
                        .stream = mem_strndup(stream.data, stream.length),
                        .target = mem_strndup(target.data, target.length),
                        .unpaired_ms = {INT64_MIN, INT64_MIN}};
    map_put(&c->rows, text_builder_view(&c->scratch), row);
    return row;
}

/* ---- Public functions ---- */
struct comparison *comparison_create(struct comparison_options options)
{
    struct comparison *c = mem_zalloc(sizeof *c);
    c->options = options;
    list_init(&c->waiting);
    return c;
}

void comparison_free(struct comparison *c)
{
    if (c == NULL) return;
    LIST_EACH (node, &c->waiting) free(container_of(node, struct result, by_age));
    for (enum index i = 0; i < INDEXES; i++)
        for (enum comparison_side side = 0; side < COMPARISON_SIDES; side++) map_free(&c->indexes[i][side]);
    MAP_EACH (entry, &c->rows) {
        struct row *row = entry->value;
        MAP_EACH (field, &row->fields) free(field->value);
        map_free(&row->fields);
        text_builder_free(&row->examples);
        free(row->stream);
        free(row->target);
        free(row);
    }
    map_free(&c->rows);
    text_builder_free(&c->scratch);
    free(c);
}

/* The nanoseconds that make a point unique depend on the earlier points (point_clock.h), so they are left out. */
static struct text comparable_payload(const struct pipeline_output *output, struct text_builder *buffer)
{
    struct text payload = text_slice((const char *)output->payload.data, output->payload.length);
    if (!(codec_types[output->traits.format].traits & CODEC_WRITES_POINTS)) return payload;
    text_append(buffer, text_trim(payload));
    char *at = buffer->data + buffer->length;
    for (uint32_t i = 0; i < NANOSECOND_DIGITS && at > buffer->data && at[-1] >= '0' && at[-1] <= '9'; i++) *--at = '0';
    return text_builder_view(buffer);
}

/* The input that closes a window depends on the allowed lateness, so it does not identify the window's result. */
static uint64_t output_identity(const struct pipeline *p, uint64_t input)
{
    struct key key = attributes_at(p, &p->program->streams[p->vm.work.stream].attributes).key;
    uint64_t hash = bytes_hash(BYTES_HASH_SEED, key.data, key.length);
    uint64_t cause[] = {input, p->input.pending.elements_count, p->current.number % (1u << PIPELINE_ELEMENT_BITS)};
    return p->current.window_end_ms != STORE_NEVER ? hash : bytes_hash(hash, cause, sizeof cause);
}

void comparison_add_output(struct comparison *c, enum comparison_side side, uint64_t input,
                           const struct pipeline_output *output)
{
    if (output->kind == PIPELINE_OUTPUT_LINE || output->event == NULL) return;
    OWNED(text_builder) buffer = {0};
    const struct pipeline *p = ((const struct output_context *)output->event)->p;
    struct text sink =
        output->kind == PIPELINE_OUTPUT_PUBLISH ? p->program->connectors[output->connector].name : TEXT("");
    struct result result = {.row = row_of(c, false, output->stream, sink),
                            .side = side,
                            .input = input,
                            .time_ms = output->time_ms,
                            .topic = output->topic,
                            .headers = output->headers,
                            .payload = comparable_payload(output, &buffer)};
    add_result(c, &result, output_identity(p, input));
}

void comparison_add_alarm(struct comparison *c, enum comparison_side side, uint64_t input,
                          const struct alarm_change *alarm)
{
    struct result result = {.row = row_of(c, true, alarm->stream, alarm->is_raised ? TEXT("raised") : TEXT("cleared")),
                            .side = side,
                            .input = input,
                            .time_ms = alarm->time_ms,
                            .payload = alarm->key};
    add_result(c, &result, text_hash(BYTES_HASH_SEED, alarm->key));
}

void comparison_advance(struct comparison *c, int64_t time_ms)
{
    while (c->waiting_bytes > c->options.waiting_bytes_max / PAST_SHARE &&
           container_of(c->waiting.next, struct result, by_age)->time_ms < time_ms)
        count_oldest(c);
}

void comparison_finish(struct comparison *c)
{
    while (!list_is_empty(&c->waiting)) count_oldest(c);
}

bool comparison_is_exact(const struct comparison *c)
{
    return !c->is_approximate;
}

static void write_row(const struct row *row, struct json_writer *w)
{
    json_begin_object(w);
    json_field_cstr(w, "stream", row->stream);
    json_field_cstr(w, row->is_alarm ? "transition" : "sink", row->target[0] == '\0' ? NULL : row->target);
    for (enum verdict v = 0; v < (row->is_alarm ? CHANGED : VERDICTS); v++)
        json_field_u64(w, verdict_names[v], row->counts[v]);
    if (!row->is_alarm) {
        json_field_array(w, "fields");
        MAP_EACH (field, &row->fields) {
            json_begin_object(w);
            json_field_cstr(w, "name", field->key);
            json_field_u64(w, "changed", *(const uint64_t *)field->value);
            json_end_object(w);
        }
        json_end_array(w);
    }
    json_field_array(w, "examples");
    text_append(w->out, text_builder_view(&row->examples));
    json_end_array(w);
    json_end_object(w);
}

void comparison_write(const struct comparison *c, struct json_writer *w)
{
    bool differs = false;
    for (int is_alarm = 0; is_alarm <= 1; is_alarm++) {
        json_field_array(w, is_alarm ? "alarms" : "streams");
        MAP_EACH (entry, &c->rows) {
            const struct row *row = entry->value;
            if (row->is_alarm == is_alarm) write_row(row, w);
            differs |= row->examples.length > 0;
        }
        json_end_array(w);
    }
    json_field_bool(w, "differs", differs);
}
