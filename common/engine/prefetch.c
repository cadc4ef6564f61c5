/* Prefetches operator state for upcoming messages.
 *
 * With many partitions, each event causes three cache misses: the hash slot, the cell and the cell's rows. These misses
 * dominate the processing time. This module guesses the keys of queued messages and prefetches their state while
 * earlier messages are processed. A wrong guess affects only performance.
 *
 * The technique is software-pipelined prefetching from Chen, Ailamaki, Gibbons and Mowry, "Improving hash join
 * performance through prefetching" (2004). */
#include "common/json/number_short.h"
#include "common/engine/streams.h"

#define PREFETCH_CELLS_MIN 100000u /* Smaller stores mostly fit in the CPU cache, so prefetching does not pay off. */

/* Returns the name of the message field that probably holds the stage's key. The result is empty if the stage has no
 * key or a computed key. */
static struct text field_of_key(const struct pipeline *p, const struct stage *stage)
{
    if (stage->op == NULL) return TEXT("");
    const struct program_operator *op = stage->op, *first = op - stage->index;
    bool has_own_key = op->kind == OPERATOR_MATCH;
    while (!has_own_key && op > first && op->kind != OPERATOR_PARTITION_BY) op--;
    if ((!has_own_key && op->kind != OPERATOR_PARTITION_BY) || op->code.count == 0 || op->path == PROGRAM_NONE)
        return TEXT("");
    const struct program_path *path = &p->program->paths[op->path];
    return path->segments[path->segments_count - 1];
}

bool pipeline_should_prefetch(struct pipeline *p)
{
    struct prefetch *prefetch = &p->prefetch;
    const struct stage *largest = NULL;
    uint32_t max_cells = PREFETCH_CELLS_MIN;
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        if (p->stages.stateful[i]->owner != NULL) continue;
        if (p->stages.stateful[i]->store.count < max_cells || field_of_key(p, p->stages.stateful[i]).length == 0)
            continue;
        largest = p->stages.stateful[i];
        max_cells = largest->store.count;
    }
    prefetch->store = largest == NULL ? NULL : &largest->store;
    if (largest == NULL) return false;
    text_builder_clear(&prefetch->name);
    text_append_char(&prefetch->name, '"');
    text_append(&prefetch->name, field_of_key(p, largest));
    text_append(&prefetch->name, TEXT("\":"));
    return true;
}

/* Returns the payload text after the key's field name. Tries the offset from the previous message first. */
static struct text text_after_name(struct prefetch *prefetch, struct text payload)
{
    struct text name = text_builder_view(&prefetch->name);
    if (prefetch->name_offset + name.length > payload.length ||
        !text_equal_short(name, text_slice(payload.data + prefetch->name_offset, name.length))) {
        const char *found = memmem(payload.data, payload.length, name.data, name.length);
        if (found == NULL) return TEXT("");
        prefetch->name_offset = (size_t)(found - payload.data);
    }
    size_t at = prefetch->name_offset + name.length;
    at += at < payload.length && payload.data[at] == ' ';
    return text_slice(payload.data + at, payload.length - at);
}

/* Guesses the JSON value at the start of `rest`, which may be arbitrary bytes. The guess is correct for unescaped
 * strings and non-negative integers. */
static struct value guess_value(struct text rest)
{
    if (rest.length > 0 && rest.data[0] == '"') {
        const char *end = memchr(rest.data + 1, '"', rest.length - 1);
        return end == NULL ? value_null() : value_string(text_slice(rest.data + 1, (size_t)(end - rest.data - 1)));
    }
    uint64_t number = 0;
    if (rest.length >= NUMBER_SHORT_DIGITS) {
        uint64_t digits = number_load_digits(rest.data, NUMBER_SHORT_DIGITS), others = number_non_digits(digits);
        if (others != 0) return value_int(number_join_digits(digits << 8 << (63 - __builtin_ctzll(others))));
    }
    for (size_t i = 0; i < rest.length && rest.data[i] >= '0' && rest.data[i] <= '9'; i++)
        number = number * 10 + (uint64_t)(rest.data[i] - '0');
    return value_int((int64_t)number);
}

/* The prefetches are issued together because each one can stall on a TLB miss, and the CPU can resolve several misses
 * in parallel. */
void pipeline_prefetch(struct pipeline *p, struct bytes payload)
{
    struct prefetch *prefetch = &p->prefetch;
    if (prefetch->store == NULL) return;
    struct value value = guess_value(text_after_name(prefetch, text_slice((const char *)payload.data, payload.length)));
    store_prefetch_key(prefetch->store, key_of(&p->vm.work, &prefetch->key, value), prefetch->hashes);
}

void prefetch_free(struct prefetch *prefetch)
{
    text_builder_free(&prefetch->name);
    bytes_buffer_free(&prefetch->key);
}
