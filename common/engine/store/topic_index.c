/* Indexes table rows by topic, so that a deletion does not scan the table. */
#include "common/engine/store/topic_index.h"

#include "common/base/mem.h"

struct topic_link {
    uint32_t previous, next;
};

static struct text topic_of(const struct topic_index *index, const struct cell *cell)
{
    if (cell == NULL || cell->head[index->value].kind != VALUE_STRING) return TEXT("");
    return retained_text(&cell->head[index->value]);
}

static uint32_t bucket_of(const struct store *store, struct text topic)
{
    return store->cells_capacity + (uint32_t)(key_hash_bytes(topic, store->seed, ~store->seed) % store->cells_capacity);
}

static void unlink_node(struct topic_link *links, uint32_t node)
{
    links[links[node].previous].next = links[node].next;
    links[links[node].next].previous = links[node].previous;
    links[node] = (struct topic_link){node, node};
}

void topic_index_update(struct topic_index *index, const struct store *store, const struct cell *cell)
{
    if (index->links != NULL && index->capacity != store->cells_capacity) topic_index_free(index);
    if (index->links == NULL) return;
    struct topic_link *links = index->links;
    uint32_t head = bucket_of(store, topic_of(index, cell));
    unlink_node(links, cell->index);
    links[cell->index] = (struct topic_link){head, links[head].next};
    links[links[head].next].previous = cell->index;
    links[head].next = cell->index;
}

static void build(struct topic_index *index, const struct store *store)
{
    index->capacity = store->cells_capacity;
    index->links = mem_realloc_array(index->links, 2 * (size_t)index->capacity, sizeof *index->links);
    for (uint32_t i = 0; i < 2 * index->capacity; i++) index->links[i] = (struct topic_link){i, i};
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL) topic_index_update(index, store, store->cells[i]);
}

struct cell *topic_index_next(struct topic_index *index, const struct store *store, struct text topic,
                              const struct cell *previous)
{
    if (store->count == 0 || topic.length == 0) return NULL;
    if (index->capacity != store->cells_capacity) build(index, store);
    uint32_t head = bucket_of(store, topic);
    for (uint32_t node = index->links[previous == NULL ? head : previous->index].next; node != head;
         node = index->links[node].next)
        if (node < store->cells_used && text_equal(topic_of(index, store->cells[node]), topic))
            return store->cells[node];
    return NULL;
}

struct cell *topic_index_take(struct topic_index *index, const struct store *store, struct text topic)
{
    struct cell *cell = topic_index_next(index, store, topic, NULL);
    if (cell != NULL) unlink_node(index->links, cell->index);
    return cell;
}

void topic_index_free(struct topic_index *index)
{
    free(index->links);
    *index = (struct topic_index){.value = index->value};
}
