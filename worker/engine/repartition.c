/* Repartitions state when the replica count changes. Each new replica reads the snapshots of all previous replicas,
 * taken after the same input. It keeps its share, which consists of the cells whose partition key it owns. */
#include <stdlib.h>

#include "common/base/partition.h"
#include "common/vpl/program_key.h"
#include "worker/engine/ordering.h"

uint32_t replica_of_value(struct value value, uint32_t replicas)
{
    switch (value.kind) {
    case VALUE_STRING: return partition_of_text(value_text(value), replicas);
    case VALUE_INT: return partition_of_number((double)value.integer, replicas);
    case VALUE_FLOAT: return partition_of_number(value.number, replicas);
    case VALUE_BOOL: return partition_of_bool(value.boolean, replicas);
    default: return 0;
    }
}

bool repartition_is_supported(const struct pipeline *p, const struct stage *stage)
{
    return stage_is_replicated(stage) || program_is_keyed(&p->program->streams[stage->stream]);
}

/* Extracts the value of the partition key from a cell. Returns false if the cell's key is malformed. */
static bool read_partition_value(struct pipeline *p, const struct stage *stage, const struct cell *cell,
                                 struct value *out)
{
    struct program_key_position place;
    struct key key = ordering_is_buffer(stage) ? ordering_key(p, cell) : cell_key(&stage->store, cell);
    (void)program_key_position(&p->program->streams[stage->stream], stage->index, &place);
    return key_read_at(key, place, out);
}

int repartition_write(struct pipeline *p, const struct stage *stage, struct store *imported, struct pipeline_share from,
                      struct bytes_buffer *out)
{
    struct cell **cells = store_cells_by_age(&stage->store);
    uint32_t owned_count = 0;
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < stage->store.count; i++) {
        struct value value;
        if (stage_is_replicated(stage)) {
            if (store_find(imported, cell_key(&stage->store, cells[i])) == NULL) cells[owned_count++] = cells[i];
            continue;
        }
        if (!read_partition_value(p, stage, cells[i], &value)) rc = ERR_CORRUPT;
        /* A timer() cell exists on every replica, so it is not a conflict. */
        else if (replica_of_value(value, from.replicas) != from.replica)
            rc = stage->class->start != NULL ? 0 : ERR_CONFLICT;
        else if (replica_of_value(value, p->options.replicas) == p->options.replica)
            cells[owned_count++] = cells[i];
        if (p->vm.work.bytes_used > WORK_RECLAIM_BYTES) work_batch_end(&p->vm.work);
    }
    if (rc == 0 && (owned_count > 0 || stage->store.losses != NULL))
        store_write_cells(&stage->store, cells, owned_count, out);
    free(cells);
    return rc;
}
