/* Finds cells by a string without scanning the store. See string_index.h. */
#include "common/engine/store/string_index.h"

#include "common/base/mem.h"

struct string_link {
    uint32_t previous, next;
};

static struct text string_of(const struct string_index *index, const struct cell *cell)
{
    if (cell == NULL || cell->head[index->value].kind != VALUE_STRING) return TEXT("");
    return retained_text(&cell->head[index->value]);
}

static uint32_t bucket_of(const struct store *store, struct text string)
{
    return store->cells_capacity +
           (uint32_t)(key_hash_bytes(string, store->seed, ~store->seed) % store->cells_capacity);
}

static void unlink_node(struct string_link *links, uint32_t node)
{
    links[links[node].previous].next = links[node].next;
    links[links[node].next].previous = links[node].previous;
    links[node] = (struct string_link){node, node};
}

void string_index_update(struct string_index *index, const struct store *store, const struct cell *cell)
{
    if (index->links != NULL && index->capacity != store->cells_capacity) string_index_free(index);
    if (index->links == NULL) return;
    struct string_link *links = index->links;
    uint32_t head = bucket_of(store, string_of(index, cell));
    unlink_node(links, cell->index);
    links[cell->index] = (struct string_link){head, links[head].next};
    links[links[head].next].previous = cell->index;
    links[head].next = cell->index;
}

static void build(struct string_index *index, const struct store *store)
{
    index->capacity = store->cells_capacity;
    index->links = mem_realloc_array(index->links, 2 * (size_t)index->capacity, sizeof *index->links);
    for (uint32_t i = 0; i < 2 * index->capacity; i++) index->links[i] = (struct string_link){i, i};
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL) string_index_update(index, store, store->cells[i]);
}

struct cell *string_index_next(struct string_index *index, const struct store *store, struct text string,
                               const struct cell *previous)
{
    if (store->count == 0 || string.length == 0) return NULL;
    if (index->capacity != store->cells_capacity) build(index, store);
    uint32_t head = bucket_of(store, string);
    for (uint32_t node = index->links[previous == NULL ? head : previous->index].next; node != head;
         node = index->links[node].next)
        if (node < store->cells_used && text_equal(string_of(index, store->cells[node]), string))
            return store->cells[node];
    return NULL;
}

void string_index_remove(struct string_index *index, const struct cell *cell)
{
    unlink_node(index->links, cell->index);
}

struct cell *string_index_take(struct string_index *index, const struct store *store, struct text string)
{
    struct cell *cell = string_index_next(index, store, string, NULL);
    if (cell != NULL) unlink_node(index->links, cell->index);
    return cell;
}

void string_index_free(struct string_index *index)
{
    free(index->links);
    *index = (struct string_index){.value = index->value};
}
