/* Keeps the union of the readers' fields and the scan results of the current message. A reader that cannot use a shared
 * result scans the text itself, so the limits in this file affect only speed. */
#include "common/json/shared_scan.h"

#include "common/base/arena.h"
#include "common/base/bytes.h"
#include "common/base/map.h"
#include "common/base/mem.h"
#include "common/json/scan_keys.h"

#define RESULTS_BYTES_MAX (4u << 20) /* The memory for the results of one message. */
/* The size of the objects in which paths are looked up for one message. A reader may never use such a path. */
#define LOOKUP_BYTES_MAX (1u << 20)

struct field_union {
    struct arena memory;
    struct bytes_buffer names, paths; /* Arrays of struct text and struct scan_path. */
    struct map name_indexes, path_indexes; /* The values point to uint32_t. */
    struct scan_keys *keys; /* NULL from a change of the union until the next message. */
};

struct result {
    struct text source;
    bool is_flat; /* The result is that of scan_fields. */
    enum scan_status status;
    struct scan_event event;
    struct scan_value values[];
};

struct shared_scan {
    struct field_union fields;
    uint64_t generation; /* Changes when the indexes of the readers become invalid. */
    struct arena memory; /* Holds the results. */
    struct bytes_buffer results; /* Pointers to struct result, in the order of precedes(). */
    size_t results_bytes, lookup_bytes;
    uint64_t hits;
};

struct shared_scan *shared_scan_create(void)
{
    return mem_zalloc(sizeof(struct shared_scan));
}

void shared_scan_free(struct shared_scan *scan)
{
    if (scan == NULL) return;
    shared_scan_forget_readers(scan);
    arena_free(&scan->memory);
    bytes_buffer_free(&scan->results);
    free(scan);
}

uint64_t shared_scan_hits(const struct shared_scan *scan)
{
    return scan->hits;
}

/* ---- The union of the fields ---- */

void shared_scan_forget_readers(struct shared_scan *scan)
{
    struct field_union *fields = &scan->fields;
    scan_keys_free(fields->keys);
    arena_free(&fields->memory);
    bytes_buffer_free(&fields->names);
    bytes_buffer_free(&fields->paths);
    map_free(&fields->name_indexes);
    map_free(&fields->path_indexes);
    *fields = (struct field_union){0};
    scan->generation++;
}

static uint32_t add_index(struct field_union *fields, struct map *indexes, struct text id)
{
    uint32_t *index = arena_alloc(&fields->memory, sizeof *index);
    *index = (uint32_t)indexes->count;
    (void)map_put(indexes, id, index);
    scan_keys_free(fields->keys);
    fields->keys = NULL;
    return *index;
}

static uint32_t index_of_name(struct field_union *fields, struct text name)
{
    const uint32_t *index = map_get(&fields->name_indexes, name);
    if (index != NULL) return *index;
    struct text copy = arena_text(&fields->memory, name);
    bytes_buffer_append(&fields->names, &copy, sizeof copy);
    return add_index(fields, &fields->name_indexes, name);
}

/* `field` is the index of the path's first segment among the shared names. */
static uint32_t index_of_path(struct field_union *fields, uint32_t field, const struct scan_path *path)
{
    OWNED(text_builder) id = {0};
    text_append_format(&id, "%u", field);
    for (uint32_t i = 1; i < path->segments_count; i++) {
        text_append_format(&id, " %zu ", path->segments[i].length);
        text_append(&id, path->segments[i]);
    }
    const uint32_t *index = map_get(&fields->path_indexes, text_builder_view(&id));
    if (index != NULL) return *index;
    struct text *segments = arena_zalloc(&fields->memory, path->segments_count * sizeof *segments);
    for (uint32_t i = 1; i < path->segments_count; i++) segments[i] = arena_text(&fields->memory, path->segments[i]);
    struct scan_path copy = {.field = field, .segments = segments, .segments_count = path->segments_count};
    bytes_buffer_append(&fields->paths, &copy, sizeof copy);
    return add_index(fields, &fields->path_indexes, text_builder_view(&id));
}

static void add_reader(struct shared_scan *scan, struct scan_keys *keys)
{
    uint32_t *indexes = mem_realloc_array(keys->shared.indexes, scan_keys_count(keys) + 1, sizeof *indexes);
    for (uint32_t i = 0; i < keys->count; i++) indexes[i] = index_of_name(&scan->fields, keys->names[i]);
    for (uint32_t i = 0; i < keys->paths_count; i++)
        indexes[keys->count + i] = index_of_path(&scan->fields, indexes[keys->paths[i].field], &keys->paths[i]);
    keys->shared.indexes = indexes;
    keys->shared.scan = scan;
    keys->shared.generation = scan->generation;
}

/* ---- The results of a message ---- */

/* The keys are built here, so that many new readers cause only one rebuild. */
void shared_scan_begin(struct shared_scan *scan)
{
    struct field_union *fields = &scan->fields;
    arena_reset(&scan->memory);
    scan->results.length = scan->results_bytes = scan->lookup_bytes = 0;
    if (LIKELY(fields->keys != NULL)) return;
    fields->keys = scan_keys_create((const void *)fields->names.data, (uint32_t)fields->name_indexes.count);
    scan_keys_add_paths(fields->keys, (const void *)fields->paths.data, (uint32_t)fields->path_indexes.count);
}

static bool precedes(const struct result *result, struct text source, bool is_flat)
{
    if (result->source.data != source.data) return (uintptr_t)result->source.data < (uintptr_t)source.data;
    return result->source.length != source.length ? result->source.length < source.length : result->is_flat < is_flat;
}

/* Scans the text and inserts its result at `position`. Returns NULL if the memory is used up. */
static struct result *add_result(struct shared_scan *scan, size_t position, struct text source, bool is_flat)
{
    struct scan_keys *keys = scan->fields.keys;
    size_t bytes = sizeof(struct result) + scan_keys_count(keys) * sizeof(struct scan_value);
    if (scan->results_bytes + bytes > RESULTS_BYTES_MAX) return NULL;
    scan->results_bytes += bytes;
    struct result *result = arena_zalloc(&scan->memory, bytes);
    result->source = source;
    result->is_flat = is_flat;
    result->status = is_flat ? scan_fields(keys, source, &result->event.body, result->values)
                             : scan_event(keys, source, &result->event, result->values);
    size_t later_bytes = scan->results.length - position * sizeof(struct result *);
    bytes_buffer_append(&scan->results, &result, sizeof(struct result *));
    struct result **results = (void *)scan->results.data;
    memmove(results + position + 1, results + position, later_bytes);
    return results[position] = result;
}

/* Returns NULL if the reader must scan the text itself. */
static struct result *result_for(struct shared_scan *scan, struct scan_keys *keys, struct text source, bool is_flat)
{
    if (UNLIKELY(keys->shared.scan != scan || keys->shared.generation != scan->generation)) add_reader(scan, keys);
    if (UNLIKELY(scan->fields.keys == NULL)) return NULL;
    struct result **results = (void *)scan->results.data;
    size_t low = 0, high = scan->results.length / sizeof(struct result *);
    while (low < high) {
        size_t middle = (low + high) / 2;
        struct result *result = results[middle];
        if (result->source.data == source.data && result->source.length == source.length &&
            result->is_flat == is_flat) {
            scan->hits++;
            return result;
        }
        if (precedes(result, source, is_flat))
            low = middle + 1;
        else
            high = middle;
    }
    return add_result(scan, low, source, is_flat);
}

/* Also looks up the reader's paths that the scan has left unread, so that the next reader need not. */
static enum scan_status copy_values(struct shared_scan *scan, const struct scan_keys *keys, struct result *result,
                                    struct scan_value *values)
{
    if (result->status != SCAN_OK) return result->status;
    for (uint32_t i = 0; i < keys->count; i++) values[i] = result->values[keys->shared.indexes[i]];
    for (uint32_t i = 0; i < keys->paths_count; i++) {
        const struct scan_path *path = &keys->paths[i];
        struct scan_value *value = &result->values[scan->fields.keys->count + keys->shared.indexes[keys->count + i]];
        if (value->kind == SCAN_UNREAD && values[path->field].kind == SCAN_OBJECT &&
            (scan->lookup_bytes += values[path->field].text.length) <= LOOKUP_BYTES_MAX)
            *value = scan_path(&values[path->field], path->segments, path->segments_count);
        values[keys->count + i] = *value;
    }
    return SCAN_OK;
}

enum scan_status shared_scan_event(struct shared_scan *scan, struct scan_keys *keys, struct text payload,
                                   struct scan_event *event, struct scan_value *values)
{
    struct result *result = result_for(scan, keys, payload, false);
    if (result == NULL) return scan_event(keys, payload, event, values);
    *event = result->event;
    return copy_values(scan, keys, result, values);
}

enum scan_status shared_scan_fields(struct shared_scan *scan, struct scan_keys *keys, struct text source,
                                    struct text *body, struct scan_value *values)
{
    struct result *result = result_for(scan, keys, source, true);
    if (result == NULL) return scan_fields(keys, source, body, values);
    *body = result->event.body;
    return copy_values(scan, keys, result, values);
}
