/* Converts the aggregates of release 0.3. */
#include "common/engine/aggregates/release_0_3.h"

#include <endian.h>

#include "common/engine/aggregates/sorted_list.h"
#include "common/engine/store/key.h"

void release_0_3_convert_distinct(struct pool *pool, struct holistic state)
{
    OWNED(bytes_buffer) memory = {0}, scratch = {0};
    bool is_total = state.values[DISTINCT_BY_PANE].kind != VALUE_NULL;
    if (!distinct_count_class.is_valid(state, is_total)) return;
    struct retained old = state.values[DISTINCT_BY_VALUE];
    uint64_t count = state.words[DISTINCT_COUNT];
    state.values[DISTINCT_BY_VALUE] = (struct retained){0};
    retained_clear(pool, &state.values[DISTINCT_BY_PANE]);
    state.words[DISTINCT_COUNT] = 0;
    for (struct sorted_position at = {0}; count > 0; count--) {
        struct text entry = sorted_list_get(&old, at);
        uint64_t serial = 0;
        at = sorted_list_skip(&old, at, entry.length);
        if (is_total) {
            entry.length -= sizeof serial;
            memcpy(&serial, entry.data + entry.length, sizeof serial);
        }
        struct text value = key_normalize((struct key){.data = entry.data, .length = (uint32_t)entry.length},
                                          bytes_buffer_reserve(&memory, KEY_NORMALIZED_BYTES_MAX(entry.length)));
        if (is_total)
            distinct_count_refresh(pool, state, &scratch, value, be64toh(serial));
        else
            distinct_count_insert(pool, state, value);
    }
    retained_clear(pool, &old);
}
