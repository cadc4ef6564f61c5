/* With many partitions an event waits twice for memory: for the slot of its key, then for its cell. That takes longer than all the rest. So messages that
 * are there already are read once more, early, and what they will need is fetched while others run (software-pipelined prefetching: Chen, Ailamaki,
 * Gibbons, Mowry, "Improving hash join performance through prefetching", 2004). Nothing but time depends on it. */
#include "common/base/mem.h"
#include "worker/engine/streams.h"

#define CELLS_MANY 100000u               /* fewer are mostly in a cache, and reading twice costs more than it saves */

/* Of the message: the one that the stage's key mostly is. PROGRAM_NONE: it has none, or one that is computed. */
static uint32_t field_of_key(const struct pipeline *p, const struct stage *stage)
{
    if (stage->op == NULL) return PROGRAM_NONE;
    const struct program_operator *op = stage->op, *first = op - stage->index;
    bool has_own = op->kind == OPERATOR_MATCH;
    while (!has_own && op > first && op->kind != OPERATOR_PARTITION_BY) op--;
    if ((!has_own && op->kind != OPERATOR_PARTITION_BY) || op->code.count == 0 || op->path == PROGRAM_NONE) return PROGRAM_NONE;
    return p->program->paths[op->path].segments_count == 1 ? p->program->paths[op->path].field : PROGRAM_NONE;
}

bool pipeline_wants_prefetch(struct pipeline *p)
{
    struct prefetch *ahead = &p->ahead;
    uint32_t most = CELLS_MANY - 1;
    ahead->store = NULL;
    for (uint32_t i = 0; i < p->keepers_count; i++) {
        const struct stage *stage = p->keepers[i];
        if (stage->store.count <= most || field_of_key(p, stage) == PROGRAM_NONE) continue;
        most = stage->store.count;
        ahead->store = &stage->store;
        ahead->field = field_of_key(p, stage);
    }
    if (ahead->store != NULL && ahead->values == NULL) ahead->values = mem_zalloc_array(scan_keys_count(p->keys) + 1, sizeof *ahead->values);
    return ahead->store != NULL;
}

/* Without one if it cannot be read at once. */
static struct key coming_key(struct pipeline *p, struct bytes payload)
{
    struct prefetch *ahead = &p->ahead;
    struct scan_event event;
    if (scan_event(p->keys, text_slice((const char *)payload.data, payload.length), &event, ahead->values) != SCAN_OK) return (struct key){ 0 };
    const struct scan_value *field = &ahead->values[ahead->field];
    if (field->kind != SCAN_NUMBER && field->kind != SCAN_STRING) return (struct key){ 0 };        /* these spend nothing of the program's */
    return key_of(&p->vm.work, &ahead->key, field->kind == SCAN_NUMBER ? value_of_number(field->text) : value_string(field->text));
}

/* Both are asked for together: the processor stands still while it looks up their pages, and can do that for two at a time. */
void pipeline_prefetch(struct pipeline *p, struct bytes payload)
{
    struct prefetch *ahead = &p->ahead;
    if (ahead->store == NULL) return;
    uint32_t hash_before = ahead->hash;
    ahead->hash = store_fetch_slot(ahead->store, coming_key(p, payload));
    store_fetch_cell(ahead->store, hash_before);
}

void prefetch_free(struct prefetch *ahead)
{
    free(ahead->values);
    bytes_buffer_free(&ahead->key);
}
