/* Stores births, accounts for their size, and serializes them. */
#include "common/codec/sparkplug/registry.h"

#include "common/base/mem.h"

/* Estimates of the memory that a node and a birth need besides their content. */
#define NODE_BYTES 768u
#define BIRTH_BYTES 192u
#define LAYOUT_WITH_WILLS UINT64_MAX /* Starts the saved data. The layout of 0.6.0 starts with a time instead. */

/* ---- Births ---- */
void spb_birth_free(struct spb_birth *birth)
{
    bytes_buffer_free(&birth->definitions);
    bytes_buffer_free(&birth->names);
    *birth = (struct spb_birth){0};
}

static int compare_keys(struct spb_key a, struct spb_key b)
{
    return a.scope != b.scope ? (a.scope < b.scope ? -1 : 1) : (a.id > b.id) - (a.id < b.id);
}

static int compare_definitions(const void *a, const void *b)
{
    const struct spb_definition *x = a, *y = b;
    int order = compare_keys(x->key, y->key);
    return order != 0 ? order : memcmp(x, y, sizeof *x);
}

const struct spb_definition *spb_birth_find(const struct spb_birth *birth, struct spb_key key)
{
    if (birth == NULL) return NULL;
    const struct spb_definition *items = (const void *)birth->definitions.data;
    for (size_t low = 0, high = birth->definitions.length / sizeof *items; low < high;) {
        size_t middle = (low + high) / 2;
        int order = compare_keys(key, items[middle].key);
        if (order == 0) return &items[middle];
        if (order < 0)
            high = middle;
        else
            low = middle + 1;
    }
    return NULL;
}

static bool is_same_metric(const struct spb_birth *birth, const struct spb_definition *a,
                           const struct spb_definition *b)
{
    return a->datatype == b->datatype && a->name_length == b->name_length &&
           memcmp(spb_name_of(birth, a).data, spb_name_of(birth, b).data, a->name_length) == 0;
}

/* Sorts the definitions, merges duplicates and removes ambiguous keys. */
static void build_index(struct spb_birth *birth)
{
    struct spb_definition *items = (void *)birth->definitions.data;
    size_t count = birth->definitions.length / sizeof *items, kept = 0;
    qsort(items, count, sizeof *items, compare_definitions);
    for (size_t i = 0, end; i < count; i = end) {
        bool is_unique = true;
        for (end = i + 1; end < count && compare_keys(items[i].key, items[end].key) == 0; end++)
            is_unique &= is_same_metric(birth, &items[i], &items[end]);
        if (is_unique) items[kept++] = items[i];
    }
    birth->definitions.length = kept * sizeof *items;
}

static uint64_t content_bytes(const struct spb_birth *birth)
{
    return birth->definitions.length + birth->names.length;
}

/* Unlike bytes_buffer_append(), this reserves no space for growth. */
static struct bytes_buffer copy_of(struct bytes data)
{
    struct bytes_buffer copy = {mem_alloc(data.length + 1), data.length, data.length};
    if (data.length > 0) memcpy(copy.data, data.data, data.length);
    return copy;
}

/* ---- Nodes ---- */
struct spb_node *spb_registry_node(struct spb_registry *registry, struct text name, uint64_t bytes_max)
{
    struct spb_node *node = map_get(&registry->nodes, name);
    if (node != NULL || registry->size_bytes + NODE_BYTES + name.length > bytes_max) return node;
    registry->size_bytes += NODE_BYTES + name.length;
    node = mem_zalloc(sizeof *node);
    map_put(&registry->nodes, name, node);
    return node;
}

static void insert_birth(struct spb_registry *registry, struct spb_node *node, struct text device,
                         struct spb_birth birth)
{
    registry->size_bytes += BIRTH_BYTES + device.length + content_bytes(&birth);
    map_put(&node->births, device, memcpy(mem_alloc(sizeof birth), &birth, sizeof birth));
}

bool spb_registry_add_birth(struct spb_registry *registry, struct spb_node *node, struct text device,
                            const struct spb_birth *birth, uint64_t bytes_max)
{
    if (registry->size_bytes + BIRTH_BYTES + device.length + content_bytes(birth) > bytes_max) return false;
    struct spb_birth copy = {copy_of(bytes_buffer_view(&birth->definitions)),
                             copy_of(bytes_buffer_view(&birth->names))};
    build_index(&copy);
    copy.definitions.capacity = copy.definitions.length + 1;
    copy.definitions.data = mem_realloc_array(copy.definitions.data, copy.definitions.capacity, 1);
    insert_birth(registry, node, device, copy);
    return true;
}

void spb_registry_remove_birth(struct spb_registry *registry, struct spb_node *node, struct text device)
{
    struct spb_birth *birth = map_remove(&node->births, device);
    if (birth == NULL) return;
    registry->size_bytes -= BIRTH_BYTES + device.length + content_bytes(birth);
    spb_birth_free(birth);
    free(birth);
}

void spb_registry_remove_births(struct spb_registry *registry, struct spb_node *node)
{
    MAP_EACH (entry, &node->births)
        spb_registry_remove_birth(registry, node, text_slice(entry->key, entry->key_length));
    map_free(&node->births);
}

void spb_registry_end_session(struct spb_registry *registry, struct spb_node *node)
{
    node->session.is_online = node->session.is_over_limit = false;
    MAP_EACH (entry, &node->births) {
        registry->size_bytes -= content_bytes(entry->value);
        spb_birth_free(entry->value);
    }
}

static void remove_node(struct spb_registry *registry, const struct map_entry *entry)
{
    spb_registry_remove_births(registry, entry->value);
    registry->size_bytes -= NODE_BYTES + entry->key_length;
    free(map_remove(&registry->nodes, text_slice(entry->key, entry->key_length)));
}

void spb_registry_evict_offline(struct spb_registry *registry)
{
    MAP_EACH (entry, &registry->nodes)
        if (!((const struct spb_node *)entry->value)->session.is_online) remove_node(registry, entry);
}

void spb_registry_free(struct spb_registry *registry)
{
    MAP_EACH (entry, &registry->nodes) remove_node(registry, entry);
    map_free(&registry->nodes);
    *registry = (struct spb_registry){0};
}

/* ---- Serialization ---- */
static void put_number(struct bytes_buffer *out, uint64_t number)
{
    bytes_buffer_append(out, &number, sizeof number);
}

static void put_block(struct bytes_buffer *out, const void *data, size_t length)
{
    put_number(out, length);
    bytes_buffer_append(out, data, length);
}

void spb_registry_save(const struct spb_registry *registry, struct bytes_buffer *out)
{
    put_number(out, LAYOUT_WITH_WILLS);
    put_number(out, registry->newest_ms);
    put_number(out, registry->swept_ms);
    MAP_EACH (entry, &registry->nodes) {
        const struct spb_node *node = entry->value;
        put_block(out, entry->key, entry->key_length);
        bytes_buffer_append(out, &node->session, sizeof node->session);
        bytes_buffer_append(out, &node->wills, sizeof node->wills);
        put_number(out, node->births.count);
        MAP_EACH (device, &node->births) {
            const struct spb_birth *birth = device->value;
            put_block(out, device->key, device->key_length);
            put_block(out, birth->definitions.data, birth->definitions.length);
            put_block(out, birth->names.data, birth->names.length);
        }
    }
}

static bool take_number(struct bytes *in, uint64_t *out)
{
    return bytes_take(in, out, sizeof *out);
}

static bool take_block(struct bytes *in, struct bytes *out)
{
    uint64_t length;
    return take_number(in, &length) && bytes_cut(in, length, out);
}

static bool load_birth(struct spb_registry *registry, struct spb_node *node, struct bytes *in)
{
    struct bytes name, definitions, names;
    struct spb_definition one;
    if (!take_block(in, &name) || !take_block(in, &definitions) || !take_block(in, &names)) return false;
    for (struct bytes rest = definitions; rest.length > 0;)
        if (!bytes_take(&rest, &one, sizeof one) || (uint64_t)one.name_offset + one.name_length > names.length)
            return false;
    struct text device = text_slice((const char *)name.data, name.length);
    if (map_get(&node->births, device) != NULL) return false;
    insert_birth(registry, node, device, (struct spb_birth){copy_of(definitions), copy_of(names)});
    return true;
}

bool spb_registry_load(struct spb_registry *registry, struct bytes in)
{
    if (!take_number(&in, &registry->newest_ms)) return false;
    bool has_wills = registry->newest_ms == LAYOUT_WITH_WILLS;
    if ((has_wills && !take_number(&in, &registry->newest_ms)) || !take_number(&in, &registry->swept_ms)) return false;
    while (in.length > 0) {
        struct bytes name;
        uint64_t count;
        if (!take_block(&in, &name)) return false;
        struct spb_node *node =
            spb_registry_node(registry, text_slice((const char *)name.data, name.length), UINT64_MAX);
        if (!bytes_take(&in, &node->session, sizeof node->session) ||
            (has_wills && !bytes_take(&in, &node->wills, sizeof node->wills)) || !take_number(&in, &count))
            return false;
        for (; count > 0; count--)
            if (!load_birth(registry, node, &in)) return false;
    }
    return true;
}
