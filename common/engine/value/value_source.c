/* Creates arrays, maps and values from JSON. Containers in an input are parsed lazily, one level at a time, and the
 * result is cached. They are serialized from their original text. */
#include "common/json/number.h"
#include "common/engine/value/mistyped.h"
#include "common/engine/value/value.h"
#include "common/engine/value/value_limits.h"

/* ---- Arrays and maps ---- */
static uint8_t depth_with(uint8_t depth, struct value v)
{
    bool is_container = v.kind == VALUE_ARRAY || v.kind == VALUE_MAP;
    return is_container && v.depth >= depth ? (uint8_t)(v.depth + 1) : depth;
}

struct value value_array(const struct value *items, size_t count)
{
    uint8_t depth = 1;
    for (size_t i = 0; i < count; i++) depth = depth_with(depth, items[i]);
    if (depth > VALUE_DEPTH_MAX) return value_null();
    return (struct value){.kind = VALUE_ARRAY, .depth = depth, .count = (uint32_t)count, .items = items};
}

struct value value_map(const struct value_member *members, size_t count)
{
    uint8_t depth = 1;
    for (size_t i = 0; i < count; i++) depth = depth_with(depth, members[i].value);
    if (depth > VALUE_DEPTH_MAX) return value_null();
    return (struct value){.kind = VALUE_MAP, .depth = depth, .count = (uint32_t)count, .members = members};
}

/* Returns an empty map if the memory budget is exhausted. */
static struct value fields_within_depth(struct work *work, const struct value_member *fields, uint32_t count,
                                        bool has_time, uint32_t depth_max)
{
    struct value_member *kept = work_alloc_uncharged(work, (count + 1) * sizeof *kept);
    if (kept == NULL) return value_map(NULL, 0);
    for (uint32_t i = 0; i < count + has_time; i++)
        kept[i] = (struct value_member){fields[i].key, value_within_depth(work, fields[i].value, depth_max - 1)};
    struct value map = value_map(kept, count);
    map.has_time = has_time;
    return map;
}

struct value value_within_depth(struct work *work, struct value v, uint32_t depth_max)
{
    if (LIKELY(v.depth <= depth_max)) return v;
    if (depth_max == 0 || !value_is_part(v)) {
        mistyped_count(work, "a value is nested too deeply and was stored as null, so store it as a string");
        return value_null();
    }
    if (v.kind == VALUE_MAP) return fields_within_depth(work, v.members, v.count, true, depth_max);
    struct value *parts = work_alloc_uncharged(work, v.count * sizeof *parts);
    if (parts == NULL) return value_null();
    for (uint32_t i = 0; i < v.count; i++) parts[i] = value_within_depth(work, v.items[i], depth_max - 1);
    return value_array(parts, v.count);
}

struct value value_map_of_fields(struct work *work, const struct value_member *fields, uint32_t count, bool has_time)
{
    struct value map = value_map(fields, count);
    if (UNLIKELY(value_is_null(map))) return fields_within_depth(work, fields, count, has_time, VALUE_DEPTH_MAX);
    map.has_time = has_time;
    return map;
}

/* ---- Scalars ---- */
static struct text unescaped(struct work *work, const struct scan_value *string)
{
    if (string->kind == SCAN_STRING) return string->text;
    char *decoded = work_alloc(work, string->text.length);
    return decoded == NULL ? text_slice(NULL, 0) : text_slice(decoded, scan_unescape(string->text, decoded));
}

static struct value container_value(struct work *work, const struct scan_value *source)
{
    struct value_source *lazy = work_alloc(work, sizeof *lazy);
    if (lazy == NULL) return value_null();
    *lazy = (struct value_source){.text = source->text};
    return (struct value){
        .kind = source->kind == SCAN_ARRAY ? VALUE_ARRAY : VALUE_MAP, .is_source = true, .source = lazy};
}

struct value value_of_scan(struct work *work, const struct scan_value *source)
{
    switch (source->kind) {
    case SCAN_MISSING:
    case SCAN_NULL: return value_null();
    case SCAN_FALSE: return value_bool(false);
    case SCAN_TRUE: return value_bool(true);
    case SCAN_NUMBER: return value_of_number(source->text);
    case SCAN_STRING: return value_string_of_input(source->text);
    case SCAN_ESCAPED: {
        struct text text = unescaped(work, source);
        return text.data == NULL ? value_null() : value_string(text);
    }
    case SCAN_ARRAY:
    case SCAN_OBJECT: return container_value(work, source);
    }
    UNREACHABLE();
}

/* ---- Lazy parsing ---- */
static uint32_t count_elements(struct text container)
{
    uint32_t count = 0;
    struct scan_value value;
    for (struct scan_cursor cursor = scan_cursor_of(container); scan_next_element(&cursor, &value);) count++;
    return count;
}

static uint32_t count_members(struct scan_cursor cursor)
{
    uint32_t count = 0;
    struct scan_value key, value;
    while (scan_next_member(&cursor, &key, &value)) count++;
    return count;
}

static const struct value *parse_items(struct work *work, struct text array, uint32_t *count)
{
    *count = 0;
    if (!work_charge(work, array.length / WORK_BYTES_PER_STEP)) return NULL;
    uint32_t total = count_elements(array), done = 0;
    struct value *items = work_alloc(work, total * sizeof *items);
    if (items == NULL) return NULL;
    struct scan_value value;
    for (struct scan_cursor cursor = scan_cursor_of(array); done < total && scan_next_element(&cursor, &value);)
        items[done++] = value_of_scan(work, &value);
    *count = done;
    return items;
}

const struct value *value_items(struct work *work, struct value array, uint32_t *count)
{
    *count = array.count;
    if (!array.is_source) return array.items;
    struct value_source *source = array.source;
    if (source->parsed_generation != work->generation + 1) {
        source->parsed = parse_items(work, source->text, &source->count);
        source->parsed_generation = source->parsed == NULL ? 0 : work->generation + 1;
    }
    *count = source->count;
    return source->parsed;
}

#define KEYS_SEARCHED_MAX 12u

static bool key_index_init(struct value_key_index *index, struct work *work, uint32_t count_max)
{
    *index = (struct value_key_index){0};
    if (count_max <= KEYS_SEARCHED_MAX) return true;
    uint32_t size = 32;
    while (size < count_max * 2) size *= 2;
    index->mask = size - 1;
    index->slots = work_alloc(work, size * sizeof *index->slots);
    if (index->slots != NULL) memset(index->slots, 0, size * sizeof *index->slots);
    return index->slots != NULL;
}

/* Returns the slot of `key`, or the empty slot where it belongs. Each probe costs a step so that colliding keys cannot
 * block the thread. The same limit applies to one index while step accounting is suspended. Returns NULL once the
 * budget is exhausted. */
static uint32_t *key_index_find(struct value_key_index *index, struct work *work, const struct value_member *members,
                                struct text key)
{
    uint64_t hash = bytes_hash(BYTES_HASH_SEED, key.data, key.length);
    uint32_t slot = (uint32_t)(hash ^ hash >> 32) & index->mask;
    for (; index->slots[slot] != 0; slot = (slot + 1) & index->mask) {
        if (!work_charge(work, ++index->probes < LIMIT_EVALUATION_STEPS_MAX ? 1 : UINT64_MAX)) return NULL;
        if (text_equal_short(members[index->slots[slot] - 1].key, key)) break;
    }
    return &index->slots[slot];
}

/* Returns the index of `key`, or `count` if the key is new. The index is arbitrary once the budget is exhausted. */
static uint32_t key_index_add(struct value_key_index *index, struct work *work, const struct value_member *members,
                              uint32_t count, struct text key)
{
    if (index->slots == NULL) {
        for (uint32_t i = 0; i < count; i++)
            if (text_equal(members[i].key, key)) return i;
        return count;
    }
    uint32_t *slot = key_index_find(index, work, members, key);
    if (slot == NULL) return 0;
    if (*slot == 0) *slot = count + 1;
    return *slot - 1;
}

/* The fields must be counted before they are stored. Up to this many are cached, so most objects are scanned once. */
#define MEMBERS_CACHED_MAX 32u

static const struct value_member *parse_members(struct work *work, struct text object, bool is_event,
                                                struct value_key_index *index, uint32_t *count)
{
    *count = 0;
    if (!work_charge(work, object.length / WORK_BYTES_PER_STEP)) return NULL;
    struct scan_value keys[MEMBERS_CACHED_MAX], values[MEMBERS_CACHED_MAX];
    struct scan_cursor cursor = scan_cursor_of(object);
    uint32_t cached = 0;
    while (cached < MEMBERS_CACHED_MAX && scan_next_member(&cursor, &keys[cached], &values[cached])) cached++;
    uint32_t total = cached + count_members(cursor);
    struct value_member *members = work_alloc(work, total * sizeof *members);
    if (members == NULL || !key_index_init(index, work, total)) return NULL;
    struct scan_value key, value;
    uint32_t done = 0;
    for (uint32_t i = 0; i < cached || scan_next_member(&cursor, &key, &value); i++) {
        if (i < cached) {
            key = keys[i];
            value = values[i];
        }
        struct text name = unescaped(work, &key);
        uint32_t at = key_index_add(index, work, members, done, name);
        if (at == done) members[done++].key = name;
        bool is_unparsed = is_event && value.kind == SCAN_NUMBER && number_is_shortest(value.text);
        members[at].value = is_unparsed ? value_unparsed(value.text) : value_of_scan(work, &value);
    }
    *count = done;
    return members;
}

const struct value_member *value_members_of_json(struct work *work, struct text object, bool is_event, uint32_t *count)
{
    return parse_members(work, object, is_event, &(struct value_key_index){0}, count);
}

const struct value_member *value_members(struct work *work, struct value map, uint32_t *count)
{
    *count = map.count;
    if (!map.is_source) return map.members;
    struct value_source *source = map.source;
    if (source->parsed_generation != work->generation + 1) {
        source->parsed = parse_members(work, source->text, false, &source->keys, &source->count);
        source->parsed_generation = source->parsed == NULL ? 0 : work->generation + 1;
    }
    *count = source->count;
    return source->parsed;
}

const struct value *value_find_member(struct work *work, struct value map, const struct value_member *members,
                                      uint32_t count, struct text key)
{
    if (map.is_source && count > KEYS_SEARCHED_MAX) {
        struct value_key_index index = {.slots = map.source->keys.slots, .mask = map.source->keys.mask};
        if (!work_charge(work, key.length / WORK_BYTES_PER_STEP)) return NULL;
        const uint32_t *slot = key_index_find(&index, work, members, key);
        return slot == NULL || *slot == 0 ? NULL : &members[*slot - 1].value;
    }
    if (!work_charge(work, count / 16 + count * (key.length / WORK_BYTES_PER_STEP))) return NULL;
    for (uint32_t i = 0; i < count; i++)
        if (text_equal(members[i].key, key)) return &members[i].value;
    return NULL;
}

/* Parses a value recursively for parse(), whose result must obey the same limits as any other expression result. */
static struct value materialize(struct work *work, struct value v)
{
    uint32_t count;
    if (v.kind == VALUE_STRING) return v.count > LIMIT_EXPRESSION_BYTES_MAX ? value_string_too_long(work) : v;
    if (v.kind == VALUE_ARRAY) {
        const struct value *items = value_items(work, v, &count);
        struct value *copies = work_alloc(work, count * sizeof *copies);
        if (copies == NULL) return value_null();
        for (uint32_t i = 0; i < count; i++) copies[i] = materialize(work, items[i]);
        return value_array(copies, count);
    }
    if (v.kind == VALUE_MAP) {
        const struct value_member *members = value_members(work, v, &count);
        struct value_member *copies = work_alloc(work, count * sizeof *copies);
        if (copies == NULL) return value_null();
        for (uint32_t i = 0; i < count; i++)
            copies[i] = (struct value_member){.key = members[i].key, .value = materialize(work, members[i].value)};
        return value_map(copies, count);
    }
    return v;
}

struct value value_parse(struct work *work, struct text json)
{
    struct scan_value root;
    if (!work_charge(work, json.length / WORK_BYTES_PER_STEP) || scan_document(json, &root) != SCAN_OK)
        return value_null();
    return materialize(work, value_of_scan(work, &root));
}
