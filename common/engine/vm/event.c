/* Reads event fields and serializes events as JSON. */
#include "common/engine/vm/event.h"

#include "common/base/mem.h"
#include "common/json/number.h"
#include "common/engine/store/retained.h"
#include "common/engine/value/value_limits.h"

/* ---- Reading fields ---- */
static struct value read_number(struct value v)
{
    return v.kind == VALUE_UNSET ? value_of_number(value_text(v)) : v;
}

static struct value built_field(const struct event *event, struct text name)
{
    for (uint32_t i = 0; i < event->fields_count; i++)
        if (text_equal(event->fields[i].key, name)) return read_number(event->fields[i].value);
    return value_null();
}

static struct value follow_path(struct work *work, struct value value, const struct program_path *path)
{
    for (uint32_t i = 1; i < path->segments_count && value.kind != VALUE_NULL; i++)
        value = value_member(work, value, path->segments[i]);
    return value;
}

/* ---- Join and match results ---- */
/* Returns the last event of a repeated step. If `b` matched several events, `b.n` refers to the last one. */
static struct value last_event_of_part(struct work *work, struct value part)
{
    uint32_t count;
    if (part.kind != VALUE_ARRAY) return part;
    const struct value *items = value_items(work, part, &count);
    return count == 0 ? value_null() : items[count - 1];
}

static const struct value *find_field(const struct value_member *fields, uint32_t count, struct text name)
{
    for (uint32_t i = 0; i < count; i++)
        if (text_equal(fields[i].key, name)) return &fields[i].value;
    return NULL;
}

/* True for the aggregates and elements of repeated steps. A match carries them as fields that are never published. */
static bool is_hidden(const struct event *event, struct text name)
{
    return event->kind == EVENT_BUILT && event->has_parts && program_is_pseudo_field(name);
}

/* Resolves a path in a join or match result. If the first segment does not name a part, it refers to a field of the
 * first part that has such a field. */
static struct value part_path(struct work *work, const struct event *event, const struct program_path *path)
{
    uint32_t count;
    const struct value *part = find_field(event->fields, event->fields_count, path->segments[0]);
    if (part != NULL && path->segments_count == 2 && text_is(path->segments[1], PROGRAM_LENGTH_MEMBER))
        return value_int(part->count);
    if (path->segments_count == 2 && is_hidden(event, path->segments[1])) {
        const struct value *hidden = find_field(event->fields, event->fields_count, path->segments[1]);
        if (hidden != NULL) return *hidden;
    }
    if (part != NULL)
        return path->segments_count == 1 ? *part : follow_path(work, last_event_of_part(work, *part), path);
    for (uint32_t i = 0; i < event->fields_count; i++) {
        if (is_hidden(event, event->fields[i].key)) continue;
        struct value part_value = last_event_of_part(work, event->fields[i].value);
        if (part_value.kind != VALUE_MAP) continue; /* Skip plain fields added by `emit(*, x: 1)`. */
        const struct value_member *members = value_members(work, part_value, &count);
        const struct value *field = find_field(members, count, path->segments[0]);
        if (field != NULL) return follow_path(work, *field, path);
    }
    return value_null();
}

struct event_slot *event_slots_create(const struct program_part_read *reads, uint32_t count)
{
    uint32_t paths_count = 0;
    for (uint32_t i = 0; i < count; i++)
        if (reads[i].path >= paths_count) paths_count = reads[i].path + 1;
    struct event_slot *slots = mem_zalloc_array(paths_count + 1, sizeof *slots);
    for (uint32_t i = 0; i < count; i++)
        slots[reads[i].path] = (struct event_slot){.first = reads[i].capture, .count = reads[i].captures_count};
    return slots;
}

struct value event_captured(struct work *work, const struct event *event, uint32_t index)
{
    struct event_slot slot = event->captures->slots[index];
    const struct retained *retained = &event->captures->values[slot.first], *end = retained + slot.count;
    while (retained < end && retained_is_missing(retained)) retained++;
    return retained == end ? value_null() : retained_get(retained, work);
}

struct value event_as_part(struct work *work, const struct event *event)
{
    uint32_t total, count = 0;
    const struct value_member *fields = event_fields(work, event, &total);
    struct value_member *members = work_alloc_uncharged(work, (total + 1) * sizeof *members);
    if (members == NULL) return value_null();
    for (uint32_t i = 0; i < total; i++)
        if (!is_hidden(event, fields[i].key))
            members[count++] = (struct value_member){.key = fields[i].key, .value = read_number(fields[i].value)};
    members[count] = (struct value_member){.key = TEXT("timestamp"), .value = value_timestamp(event->time_ms)};
    return value_map_of_fields(work, members, count, true);
}

/* Not inlined, so that the fast path for numbers in event_read_path() needs no stack frame. */
__attribute__((noinline)) static struct value find_path(struct work *work, const struct event *event,
                                                        const struct program *program, uint32_t index)
{
    const struct program_path *path = &program->paths[index];
    if (event->kind != EVENT_BUILT) return event->cache[index] = value_of_scan(work, event_scanned(event, index));
    if (event->has_parts && event->captures != NULL) return read_number(event_captured(work, event, index));
    struct value found = event->has_parts ? part_path(work, event, path) : built_field(event, path->segments[0]);
    if (UNLIKELY(event->is_unnested)) work_record_reread(work, value_size_bytes(found));
    return event->has_parts ? found : follow_path(work, found, path);
}

__attribute__((noinline)) static struct value read_long_number(struct text text, struct value *cached)
{
    return *cached = value_of_parsed(number_parse(text));
}

struct value event_read_path(struct work *work, const struct event *event, const struct program *program,
                             uint32_t index)
{
    bool is_number = event->kind != EVENT_BUILT && event_scanned(event, index)->kind == SCAN_NUMBER;
    if (UNLIKELY(!is_number)) return find_path(work, event, program, index);
    struct text text = event_scanned(event, index)->text;
    struct number_short simple;
    if (UNLIKELY(!number_read_short(text, &simple))) return read_long_number(text, &event->cache[index]);
    return event->cache[index] = value_of_parsed(number_of_short(&simple));
}

bool event_has_field(const struct event *event, const struct program *program, uint32_t index)
{
    const struct program_path *path = &program->paths[index];
    if (event->kind == EVENT_BUILT) return find_field(event->fields, event->fields_count, path->segments[0]) != NULL;
    return event->values[path->field].kind != SCAN_MISSING;
}

struct value event_item(struct work *work, const struct event *event, const struct program *program, uint32_t index)
{
    const struct program_path *path = &program->paths[index];
    if (event->kind != EVENT_BUILT && path->segments_count == 1) {
        const struct scan_value *found = &event->values[path->field];
        if (found->kind == SCAN_MISSING) return retained_missing();
        if (found->kind == SCAN_STRING) return value_string_of_input(found->text);
        if (found->kind == SCAN_NUMBER && number_is_shortest(found->text)) return value_unparsed(found->text);
    } else if (event->kind == EVENT_BUILT && event->has_parts && event->captures != NULL) {
        return event_captured(work, event, index);
    }
    struct value v = event_path(work, event, program, index);
    return v.kind == VALUE_NULL && !event_has_field(event, program, index) ? retained_missing() : v;
}

struct value event_capture(struct work *work, const struct event *event, const struct program *program,
                           const struct program_capture *capture)
{
    if (capture->kind == PROGRAM_CAPTURE_SOURCE_TIME) return value_int(event->time_ms);
    if (capture->kind == PROGRAM_CAPTURE_SOURCE && event->kind != EVENT_BUILT &&
        event->scan.timestamp.kind == SCAN_MISSING)
        return value_of_scan(work, &(struct scan_value){.kind = SCAN_OBJECT, .text = event->scan.body});
    if (capture->kind == PROGRAM_CAPTURE_EVENT || capture->kind == PROGRAM_CAPTURE_SOURCE)
        return event_as_part(work, event);
    if (capture->kind == PROGRAM_CAPTURE_ITEM) return event_item(work, event, program, capture->path);
    struct value v = event_path(work, event, program, capture->path);
    if (v.kind != VALUE_NULL) return v;
    if (capture->kind == PROGRAM_CAPTURE_TIME) return value_timestamp(event->time_ms);
    return event_has_field(event, program, capture->path) ? v : retained_missing();
}

struct value event_lookup_column(struct work *work, const struct event *event, const struct program *program,
                                 uint32_t table, uint32_t column)
{
    const struct event_lookup_result *found = event->lookups;
    while (found != NULL && found->table->number != table) found = found->previous;
    if (found == NULL || found->row.kind != VALUE_MAP) return value_null();
    if (column == PROGRAM_ROW_EXISTS) return value_bool(true);
    if (found->table->columns[column] == PROGRAM_NONE) return found->row;
    const struct program_path *path = &program->paths[found->table->columns[column]];
    if (!found->has_parts || text_is(path->segments[0], "timestamp"))
        return follow_path(work, value_member(work, found->row, path->segments[0]), path);
    struct event row;
    row.fields = value_members(work, found->row, &row.fields_count);
    return part_path(work, &row, path);
}

/* ---- Listing all fields ---- */
static const struct value_member *scanned_fields(struct work *work, const struct event *event, uint32_t *count)
{
    uint32_t total, copied = 0;
    const struct value_member *members = value_members_of_json(work, event->scan.body, true, &total);
    struct value_member *fields = members == NULL ? NULL : work_alloc(work, ((size_t)total + 1) * sizeof *fields);
    *count = 0;
    if (fields == NULL) return NULL;
    for (uint32_t i = 0; i < total; i++)
        if (!text_is(members[i].key, "event_type")) fields[copied++] = members[i];
    if (event->scan.timestamp.kind != SCAN_MISSING)
        fields[copied++] =
            (struct value_member){.key = TEXT("timestamp"), .value = value_of_scan(work, &event->scan.timestamp)};
    *count = copied;
    return fields;
}

const struct value_member *event_share_fields(struct work *work, const struct event *event, uint32_t *count)
{
    if (event->kind != EVENT_BUILT) return scanned_fields(work, event, count);
    *count = event->fields_count;
    return event->fields;
}

const struct value_member *event_fields(struct work *work, const struct event *event, uint32_t *count)
{
    if (UNLIKELY(event->kind == EVENT_BUILT && event->is_unnested))
        work_record_reread(work, value_size_bytes((struct value){
                                     .kind = VALUE_MAP, .count = event->fields_count, .members = event->fields}));
    return event_share_fields(work, event, count);
}

/* ---- Serialization ---- */
static bool is_timestamp(struct text name)
{
    return name.length == 9 && memcmp(name.data, "timestamp", 9) == 0;
}

static const struct value *find_timestamp(const struct value_member *fields, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++)
        if (fields[i].value.kind != VALUE_NULL && is_timestamp(fields[i].key)) return &fields[i].value;
    return NULL;
}

static inline bool append_value(struct text_builder *out, struct value v, size_t length_max)
{
    if (out->length > length_max) return false;
    if (v.kind == VALUE_UNSET)
        text_append(out, value_text(v));
    else if (v.kind == VALUE_STRING && v.is_source)
        json_append_plain(out, value_text(v));
    else if (v.kind == VALUE_INT)
        out->length += number_format_i64(v.integer, text_builder_reserve(out, NUMBER_TEXT_BYTES));
    else if (v.kind == VALUE_FLOAT)
        out->length += number_format_f64(v.number, text_builder_reserve(out, NUMBER_TEXT_BYTES));
    else
        return value_append_json(
            out, v, (struct value_text_limits){.depth = LIMIT_PAYLOAD_DEPTH_MAX - 1, .length = length_max});
    return true;
}

static bool append_member(struct text_builder *out, struct text name, struct value value, size_t length_max)
{
    json_append_text(out, name);
    text_append_char(out, ':');
    return append_value(out, value, length_max);
}

/* Copies `length` bytes in whole blocks and returns to + length. The length must be positive, and both buffers must
 * extend to the end of the last block. */
static inline char *copy_blocks(char *to, const char *from, size_t length)
{
    size_t i = 0;
    do memcpy(to + i, from + i, EVENT_TEXT_BLOCK);
    while ((i += EVENT_TEXT_BLOCK) < length);
    return to + length;
}
static inline void append_blocks(struct text_builder *out, const char *from, size_t length)
{
    (void)copy_blocks(text_builder_reserve(out, length + EVENT_TEXT_BLOCK), from, length);
    out->length += length;
}

/* Appends the event time as a quoted RFC 3339 string. The text for the current second is cached to avoid repeated
 * calendar conversions. */
static void append_time(struct work *work, struct text_builder *out, int64_t ms)
{
    int64_t second = ms / 1000;
    if (second != work->second || work->second_text[0] == '\0') {
        clock_format_rfc3339(ms, work->second_text + 1);
        /* The closing quote overwrites the terminating NUL. */
        work->second_text[0] = work->second_text[CLOCK_RFC3339_BYTES] = '"';
        work->second = second;
    }
    unsigned rest = (unsigned)(ms - second * 1000);
    append_blocks(out, work->second_text, CLOCK_RFC3339_BYTES + 1);
    char *digits = out->data + out->length - 5; /* The milliseconds precede the Z and the closing quote. */
    digits[0] = (char)('0' + rest / 100);
    digits[1] = (char)('0' + rest / 10 % 10);
    digits[2] = (char)('0' + rest % 10);
}

/* Returns true if the event time is in the range that append_time() supports. */
static bool is_time_in_range(const struct event *event)
{
    return event->time_ms >= 0 && event->time_ms <= CLOCK_MS_MAX;
}

static void append_head(struct text_builder *out, struct text type)
{
    text_append(out, TEXT("{\"event_type\":"));
    json_append_text(out, type);
    text_append(out, TEXT(",\"timestamp\":"));
}

static inline bool is_short_unparsed(struct value v)
{
    return v.kind == VALUE_UNSET && v.count - 1 < sizeof(uint64_t);
}
/* Copies an unparsed number of up to 8 bytes and returns its length. Always writes 8 bytes. */
static inline size_t copy_short(char *to, struct value v)
{
    uint64_t word = value_short_text(v);
    memcpy(to, &word, sizeof word);
    return v.count;
}

/* Produces the same output as append_built(), but faster, by using the template prepared at load time. */
static inline bool append_from_template(struct work *work, const struct event *event, struct text_builder *out)
{
    const struct event_template *json_template = event->json_template;
    size_t length_max = out->length + LIMIT_PAYLOAD_BYTES_MAX;
    if (json_template->head.length > 0)
        append_blocks(out, json_template->head.data, json_template->head.length);
    else
        append_head(out, event->type);
    append_time(work, out, event->time_ms);
    bool is_ok = true;
    for (const struct value_member *field = event->fields, *end = field + event->fields_count; field < end && is_ok;
         field++) {
        size_t frame = field->key.length + 4, length = out->length + frame;
        char *at = copy_blocks(text_builder_reserve(out, frame + NUMBER_TEXT_BYTES), field->key.data - 2, frame);
        out->length = length;
        if (field->value.kind == VALUE_INT && length <= length_max)
            out->length = length + number_format_i64(field->value.integer, at);
        else if (field->value.kind == VALUE_FLOAT && length <= length_max)
            out->length = length + number_format_f64(field->value.number, at);
        else if (is_short_unparsed(field->value) && length <= length_max)
            out->length = length + copy_short(at, field->value);
        else
            is_ok = append_value(out, field->value, length_max);
    }
    text_append_char(out, '}');
    return is_ok;
}

__attribute__((noinline)) static bool append_built(struct work *work, const struct event *event,
                                                   struct text_builder *out)
{
    uint32_t count;
    uint64_t steps_left = work_suspend(work);
    const struct value_member *fields = event_share_fields(work, event, &count);
    const struct value *timestamp = find_timestamp(fields, count);
    size_t length_max = out->length + LIMIT_PAYLOAD_BYTES_MAX;
    bool is_ok = true;
    append_head(out, event->type);
    if (timestamp != NULL)
        is_ok = append_value(out, *timestamp, length_max);
    else if (is_time_in_range(event))
        append_time(work, out, event->time_ms);
    else
        is_ok = append_value(out, value_timestamp(event->time_ms), length_max);
    for (uint32_t i = 0; i < count && is_ok; i++) {
        if (fields[i].value.kind == VALUE_NULL || is_timestamp(fields[i].key) || is_hidden(event, fields[i].key))
            continue;
        text_append_char(out, ',');
        is_ok = append_member(out, fields[i].key, fields[i].value, length_max);
    }
    text_append_char(out, '}');
    work_resume(work, steps_left);
    return is_ok;
}

bool event_append_json(struct work *work, const struct event *event, struct text_builder *out)
{
    if (LIKELY(event->kind == EVENT_BUILT && event->json_template != NULL && is_time_in_range(event)))
        return append_from_template(work, event, out);
    if (event->kind != EVENT_ORIGINAL) return append_built(work, event, out);
    text_append(out, event->payload);
    return true;
}

bool event_append_fields(struct work *work, const struct event *event, struct text_builder *out)
{
    uint32_t count;
    uint64_t steps_left = work_suspend(work);
    const struct value_member *fields = event_share_fields(work, event, &count);
    size_t length_max = out->length + LIMIT_PAYLOAD_BYTES_MAX;
    bool is_ok = true;
    text_append_char(out, '{');
    for (uint32_t i = 0, written = 0; i < count && is_ok; i++) {
        if (is_hidden(event, fields[i].key)) continue;
        if (written++ > 0) text_append_char(out, ',');
        is_ok = append_member(out, fields[i].key, fields[i].value, length_max);
    }
    text_append_char(out, '}');
    work_resume(work, steps_left);
    return is_ok;
}
