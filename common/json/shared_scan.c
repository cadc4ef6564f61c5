/* Keeps the union of the readers' fields and the scan results of the current message. A reader that cannot use a shared
 * result scans the text itself, so the limit in this file affects only speed. */
#include "common/json/shared_scan.h"

#include "common/base/arena.h"
#include "common/base/bytes.h"
#include "common/base/mem.h"
#include "common/json/scan_keys.h"

#define RESULTS_BYTES_MAX (4u << 20) /* The memory for the results of one message. */

struct result {
    struct text source;
    bool is_flat; /* The result is that of scan_fields. */
    enum scan_status status;
    struct scan_event event;
    struct scan_value values[];
};

struct shared_scan {
    struct scan_keys *keys; /* The union of the readers' fields. */
    uint64_t generation; /* Changes when the indexes of the readers become invalid. */
    struct arena memory; /* Holds the results. */
    struct bytes_buffer results; /* Pointers to struct result, in the order of precedes(). */
    size_t results_bytes;
    uint64_t hits;
};

struct shared_scan *shared_scan_create(void)
{
    struct shared_scan *scan = mem_zalloc(sizeof *scan);
    shared_scan_forget_readers(scan);
    return scan;
}

void shared_scan_free(struct shared_scan *scan)
{
    if (scan == NULL) return;
    scan_keys_free(scan->keys);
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
    scan_keys_free(scan->keys);
    scan->keys = scan_keys_create(NULL, 0);
    scan->generation++;
}

static void add_reader(struct shared_scan *scan, struct scan_keys *keys)
{
    uint32_t *indexes = mem_realloc_array(keys->shared.indexes, keys->count + 1, sizeof *indexes);
    uint32_t count_before = scan->keys->count;
    for (uint32_t i = 0; i < keys->count; i++) {
        const struct scan_key *key = &keys->by_id[i + 1];
        indexes[i] = scan_keys_add(scan->keys, key->parent == 0 ? SCAN_TOP_LEVEL : indexes[key->parent - 1], key->name);
    }
    if (scan->keys->count != count_before) scan->results.length = 0; /* The results lack the new fields. */
    keys->shared.indexes = indexes;
    keys->shared.scan = scan;
    keys->shared.generation = scan->generation;
}

/* ---- The results of a message ---- */

void shared_scan_begin(struct shared_scan *scan)
{
    arena_reset(&scan->memory);
    scan->results.length = scan->results_bytes = 0;
}

static bool precedes(const struct result *result, struct text source, bool is_flat)
{
    if (result->source.data != source.data) return (uintptr_t)result->source.data < (uintptr_t)source.data;
    return result->source.length != source.length ? result->source.length < source.length : result->is_flat < is_flat;
}

/* Scans the text and inserts its result at `position`. Returns NULL if the memory is used up. */
static struct result *add_result(struct shared_scan *scan, size_t position, struct text source, bool is_flat)
{
    struct scan_keys *keys = scan->keys;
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

static enum scan_status copy_values(const struct scan_keys *keys, const struct result *result,
                                    struct scan_value *values)
{
    if (result->status != SCAN_OK) return result->status;
    for (uint32_t i = 0; i < keys->count; i++) values[i] = result->values[keys->shared.indexes[i]];
    return SCAN_OK;
}

enum scan_status shared_scan_event(struct shared_scan *scan, struct scan_keys *keys, struct text payload,
                                   struct scan_event *event, struct scan_value *values)
{
    struct result *result = result_for(scan, keys, payload, false);
    if (result == NULL) return scan_event(keys, payload, event, values);
    *event = result->event;
    return copy_values(keys, result, values);
}

enum scan_status shared_scan_fields(struct shared_scan *scan, struct scan_keys *keys, struct text source,
                                    struct text *body, struct scan_value *values)
{
    struct result *result = result_for(scan, keys, source, true);
    if (result == NULL) return scan_fields(keys, source, body, values);
    *body = result->event.body;
    return copy_values(keys, result, values);
}
