/* The count_distinct() aggregate. Values are stored in their normalized key encoding.
 *
 * A batch is a sorted list of values. A total stores each value with the serial number of the newest pane that contains
 * it, in one list ordered by value and in one ordered by pane. A pane that has entered keeps only its serial number, so
 * the size of the state depends on the number of distinct values. */
#include <endian.h>

#include "common/engine/aggregates/holistic.h"
#include "common/engine/store/key.h"
#include "common/engine/aggregates/sorted_list.h"

#define SERIAL_BYTES sizeof(uint64_t)

/* Adds a value from key_normalize() to a batch. */
static void distinct_insert(struct pool *pool, struct holistic batch, struct text value)
{
    struct sorted_position at = sorted_list_seek(&batch.values[DISTINCT_BY_VALUE], value.length, value);
    if (sorted_list_matches(&batch.values[DISTINCT_BY_VALUE], at, value.length, value)) return;
    sorted_list_insert(pool, &batch.values[DISTINCT_BY_VALUE], at, value);
    batch.words[DISTINCT_COUNT]++;
}
static void distinct_add(struct pool *pool, struct holistic batch, struct work *work, struct value v)
{
    if (v.kind == VALUE_NULL) return;
    struct bytes_buffer *memory = &work->encode_buffer;
    uint32_t length = key_of(work, memory, key_unquoted(v)).length;
    struct text value = text_slice((const char *)memory->data, length);
    if (v.kind == VALUE_ARRAY || v.kind == VALUE_MAP) {
        void *out = bytes_buffer_reserve(memory, KEY_NORMALIZED_BYTES_MAX(length));
        value = key_normalize((struct key){.data = (const char *)memory->data, .length = length}, out);
    }
    distinct_insert(pool, batch, value);
}
static struct text next_value(struct holistic batch, struct sorted_position *at)
{
    struct text value = sorted_list_get(&batch.values[DISTINCT_BY_VALUE], *at);
    *at = sorted_list_skip(&batch.values[DISTINCT_BY_VALUE], *at, value.length);
    return value;
}
static void distinct_merge(struct pool *pool, struct holistic batch, struct holistic other)
{
    struct sorted_position at = {0};
    for (uint64_t i = 0; i < other.words[DISTINCT_COUNT]; i++) distinct_insert(pool, batch, next_value(other, &at));
    batch.words[DISTINCT_SERIAL] = other.words[DISTINCT_SERIAL];
}

/* Assigns a value from key_normalize() to a pane, unless a newer pane has it. */
static void distinct_refresh(struct pool *pool, struct holistic total, struct bytes_buffer *scratch, struct text value,
                             uint64_t pane_serial)
{
    uint64_t serial = htobe64(pane_serial);
    size_t length = value.length + SERIAL_BYTES;
    /* The two entries overlap in a buffer that holds a serial number, the value and another serial number. */
    scratch->length = 0;
    char *data = (char *)bytes_buffer_reserve(scratch, length + SERIAL_BYTES);
    struct text by_pane = text_slice(data, length), by_value = text_slice(data + SERIAL_BYTES, length);
    memcpy(data + SERIAL_BYTES, value.data, value.length);
    memcpy(data + length, &serial, SERIAL_BYTES);
    struct retained *values = &total.values[DISTINCT_BY_VALUE], *panes = &total.values[DISTINCT_BY_PANE];
    struct sorted_position at = sorted_list_seek(values, length, value);
    if (sorted_list_matches(values, at, length, value)) {
        memcpy(data, sorted_list_get(values, at).data + value.length, SERIAL_BYTES);
        if (memcmp(data, &serial, SERIAL_BYTES) >= 0) return;
        (void)sorted_list_remove(pool, panes, length, by_pane);
        sorted_list_replace(pool, values, at, by_value);
    } else {
        sorted_list_insert(pool, values, at, by_value);
        total.words[DISTINCT_COUNT]++;
    }
    memcpy(data, &serial, SERIAL_BYTES);
    sorted_list_insert(pool, panes, sorted_list_seek(panes, length, by_pane), by_pane);
}
static void distinct_enter(struct pool *pool, struct holistic total, struct work *work, struct holistic pane,
                           uint64_t serial)
{
    struct sorted_position at = {0};
    pane.words[DISTINCT_SERIAL] = serial != 0 ? serial : ++total.words[DISTINCT_SERIAL];
    for (; pane.words[DISTINCT_COUNT] > 0; pane.words[DISTINCT_COUNT]--)
        distinct_refresh(pool, total, &work->encode_buffer, next_value(pane, &at), pane.words[DISTINCT_SERIAL]);
    retained_clear(pool, &pane.values[DISTINCT_BY_VALUE]);
}
/* Removes the values whose newest pane is `pane`. They are the first entries of each length. */
static void distinct_leave(struct pool *pool, struct holistic total, struct holistic pane)
{
    struct retained *panes = &total.values[DISTINCT_BY_PANE];
    uint64_t serial = htobe64(pane.words[DISTINCT_SERIAL]);
    struct text entry = sorted_list_get(panes, (struct sorted_position){0});
    while (entry.length > 0) {
        struct text value = text_slice(entry.data + SERIAL_BYTES, entry.length - SERIAL_BYTES);
        bool is_expired = memcmp(entry.data, &serial, SERIAL_BYTES) <= 0;
        if (is_expired) {
            total.words[DISTINCT_COUNT] -=
                sorted_list_remove(pool, &total.values[DISTINCT_BY_VALUE], entry.length, value);
            (void)sorted_list_remove(pool, panes, entry.length, entry);
        }
        entry = sorted_list_get(panes, sorted_list_seek(panes, entry.length + !is_expired, TEXT("")));
    }
}

/* Returns true if the two lists of a total hold the same pairs, and no value repeats. */
static bool are_lists_consistent(struct holistic total)
{
    OWNED(text_builder) rotated = {0};
    const struct retained *panes = &total.values[DISTINCT_BY_PANE];
    struct sorted_position at = {0};
    struct text previous = TEXT("");
    for (uint64_t i = 0; i < total.words[DISTINCT_COUNT]; i++) {
        struct text value = next_value(total, &at);
        value.length -= SERIAL_BYTES;
        text_builder_clear(&rotated);
        text_append(&rotated, text_slice(value.data + value.length, SERIAL_BYTES));
        text_append(&rotated, value);
        struct text entry = text_builder_view(&rotated);
        if (text_equal(value, previous) ||
            !sorted_list_matches(panes, sorted_list_seek(panes, entry.length, entry), entry.length, entry))
            return false;
        previous = value;
    }
    return true;
}
static bool distinct_is_valid(struct holistic state, bool is_total)
{
    size_t length_min = is_total ? SERIAL_BYTES + 1 : 1;
    return sorted_list_is_valid(&state.values[DISTINCT_BY_VALUE], state.words[DISTINCT_COUNT], length_min, SIZE_MAX) &&
           sorted_list_is_valid(&state.values[DISTINCT_BY_PANE], is_total ? state.words[DISTINCT_COUNT] : 0, length_min,
                                SIZE_MAX) &&
           (!is_total || are_lists_consistent(state));
}

const struct holistic_class distinct_count_class = {distinct_add, distinct_merge, distinct_enter, distinct_leave,
                                                    distinct_is_valid};

struct value distinct_count_result(struct holistic state)
{
    return value_int((int64_t)state.words[DISTINCT_COUNT]);
}
