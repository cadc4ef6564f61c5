/* Counts the distinct keys and rows of each table by sorting their hashes. */
#include "cli/local/upsert_keys.h"

#include "common/base/mem.h"
#include "common/json/scan.h"

struct row {
    uint64_t key, values;
};

/* A key column without a field is usually the time column, which receives the event's time. */
static struct row hash_row(const struct pipeline_output *output)
{
    struct row row = {BYTES_HASH_SEED, BYTES_HASH_SEED};
    struct text json = text_trim(text_slice((const char *)output->payload.data, output->payload.length)), column, rest;
    (void)text_cut(text_slice(output->topic.data, output->topic.length - 1), '(', &column, &rest);
    for (bool has_more = true; has_more;) {
        has_more = text_cut(rest, ',', &column, &rest);
        struct scan_value value = scan_member(json, column);
        row.key = value.kind == SCAN_MISSING ? bytes_hash(row.key, &output->time_ms, sizeof output->time_ms)
                                             : text_hash(row.key + value.kind, value.text);
    }
    struct scan_cursor cursor = scan_cursor_of(json);
    for (struct scan_value name, value; scan_next_member(&cursor, &name, &value);)
        if (!text_is(name.text, "timestamp")) row.values = text_hash(row.values + value.kind, value.text);
    return row;
}

void upsert_keys_add(struct upsert_keys *keys, const struct pipeline_output *output)
{
    struct bytes_buffer *rows = map_get(&keys->tables, output->topic);
    if (rows == NULL) (void)map_put(&keys->tables, output->topic, rows = mem_zalloc(sizeof *rows));
    struct row row = hash_row(output);
    bytes_buffer_append(rows, &row, sizeof row);
}

static int compare_rows(const void *a, const void *b)
{
    return memcmp(a, b, sizeof(struct row));
}

const char *upsert_keys_find_overwritten(struct upsert_keys *keys)
{
    MAP_EACH (entry, &keys->tables) {
        const struct bytes_buffer *buffer = entry->value;
        struct row *rows = (void *)buffer->data;
        size_t count = buffer->length / sizeof *rows, distinct_keys = 1, distinct_rows = 1;
        qsort(rows, count, sizeof *rows, compare_rows);
        for (size_t i = 1; i < count; i++) {
            distinct_keys += rows[i].key != rows[i - 1].key;
            distinct_rows += compare_rows(&rows[i], &rows[i - 1]) != 0;
        }
        if (distinct_rows >= 2 * distinct_keys) return entry->key;
    }
    return NULL;
}

void upsert_keys_free(struct upsert_keys *keys)
{
    MAP_EACH (entry, &keys->tables) {
        bytes_buffer_free(entry->value);
        free(entry->value);
    }
    map_free(&keys->tables);
}
