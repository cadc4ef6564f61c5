/* Stores the keys in a map. Two lists give the eviction order, one for keys and one for outputs. */
#include "worker/runtime/input/injection_keys.h"

#include "common/base/limits.h"
#include "common/base/mem.h"

/* ---- Tags ---- */

void injection_tag_write(struct text_builder *out, const struct host_request *request)
{
    struct injection_tag tag = {request->hash, request->part, request->caller};
    if (request->key.length == 0) return;
    text_append(out, text_slice((const char *)&tag, sizeof tag));
    text_append(out, request->key);
}

/* Returns the end of a serialized tag, which consists of the caller and the key. */
static struct text id_of(struct text tag)
{
    size_t at = offsetof(struct injection_tag, caller);
    return text_slice(tag.data + at, tag.length - at);
}

/* ---- Eviction ---- */

/* Keys do not expire if the clock moves backwards. */
static bool is_expired(const struct injection_key *key, uint64_t now_ms)
{
    return now_ms > key->at_ms && now_ms - key->at_ms >= LIMIT_IDEMPOTENCY_RETENTION_MS;
}

static void drop_outputs(struct injection_keys *keys, struct injection_key *key)
{
    keys->outputs_bytes -= key->outputs.length;
    text_builder_free(&key->outputs);
    list_remove(&key->with_outputs);
    key->has_lost_outputs = true;
}

static void evict(struct injection_keys *keys, struct injection_key *key)
{
    drop_outputs(keys, key);
    list_remove(&key->by_age);
    (void)map_remove(&keys->by_id, text_builder_view(&key->id));
    text_builder_free(&key->id);
    free(key);
}

static void evict_old(struct injection_keys *keys, uint64_t now_ms)
{
    LIST_EACH (node, &keys->by_age) {
        struct injection_key *oldest = container_of(node, struct injection_key, by_age);
        if (keys->by_id.count <= LIMIT_IDEMPOTENCY_KEYS_MAX && !is_expired(oldest, now_ms)) return;
        evict(keys, oldest);
    }
}

void injection_keys_init(struct injection_keys *keys)
{
    *keys = (struct injection_keys){0};
    list_init(&keys->by_age);
    list_init(&keys->with_outputs);
}

void injection_keys_clear(struct injection_keys *keys)
{
    LIST_EACH (node, &keys->by_age) evict(keys, container_of(node, struct injection_key, by_age));
    map_free(&keys->by_id);
}

/* ---- Lookup and insertion ---- */

const struct injection_key *injection_keys_find(const struct injection_keys *keys, struct text tag, uint64_t now_ms)
{
    const struct injection_key *key = tag.length == 0 ? NULL : map_get(&keys->by_id, id_of(tag));
    return key == NULL || is_expired(key, now_ms) ? NULL : key;
}

static struct injection_key *insert(struct injection_keys *keys, struct list *before, struct text id, uint64_t at_ms)
{
    struct injection_key *key = mem_zalloc(sizeof *key);
    key->at_ms = at_ms;
    text_append(&key->id, id);
    list_init(&key->with_outputs);
    list_insert_before(before, &key->by_age);
    (void)map_put(&keys->by_id, id, key);
    return key;
}

static void add_result(struct injection_keys *keys, struct injection_key *key, struct injection_counts counts,
                       struct text outputs)
{
    injection_counts_add(&key->counts, counts);
    if (key->outputs.length + outputs.length > LIMIT_IDEMPOTENCY_BODY_BYTES_MAX) drop_outputs(keys, key);
    if (outputs.length == 0 || key->has_lost_outputs) return;
    if (key->outputs.length == 0) list_append(&keys->with_outputs, &key->with_outputs);
    text_append(&key->outputs, outputs);
    keys->outputs_bytes += outputs.length;
    while (keys->outputs_bytes > LIMIT_INJECTION_OUTPUTS_BYTES_MAX)
        drop_outputs(keys, container_of(keys->with_outputs.next, struct injection_key, with_outputs));
}

void injection_keys_add(struct injection_keys *keys, struct text tag, uint64_t index, uint64_t now_ms,
                        struct injection_counts counts, struct text outputs)
{
    if (tag.length <= sizeof(struct injection_tag)) return;
    struct injection_key *key = map_get(&keys->by_id, id_of(tag));
    if (key == NULL || index == 0) {
        if (key != NULL) evict(keys, key);
        key = insert(keys, &keys->by_age, id_of(tag), now_ms);
        memcpy(&key->tag, tag.data, sizeof key->tag);
        evict_old(keys, now_ms);
    }
    add_result(keys, key, counts, outputs);
}

/* ---- Snapshots ---- */

struct stored_key { /* Followed by the id and the outputs. */
    struct injection_tag tag;
    struct injection_counts counts;
    uint64_t at_ms, has_lost_outputs;
    uint32_t id_bytes, outputs_bytes;
};

void injection_keys_write(const struct injection_keys *keys, struct bytes_buffer *out)
{
    LIST_EACH (node, &keys->by_age) {
        const struct injection_key *key = container_of(node, struct injection_key, by_age);
        struct stored_key head = {key->tag,
                                  key->counts,
                                  key->at_ms,
                                  key->has_lost_outputs,
                                  (uint32_t)key->id.length,
                                  (uint32_t)key->outputs.length};
        bytes_buffer_append(out, &head, sizeof head);
        bytes_buffer_append(out, key->id.data, key->id.length);
        bytes_buffer_append(out, key->outputs.data, key->outputs.length);
    }
}

/* A key that is already present comes from another replaced shard. That shard processed another part of the request, or
 * both shards inherited the same part. */
bool injection_keys_read(struct injection_keys *keys, struct bytes in)
{
    struct list *newer = keys->by_age.next;
    while (in.length > 0) {
        struct stored_key head;
        struct bytes id_bytes, outputs;
        if (!bytes_take(&in, &head, sizeof head) || !bytes_cut(&in, head.id_bytes, &id_bytes) ||
            !bytes_cut(&in, head.outputs_bytes, &outputs))
            return false;
        while (newer != &keys->by_age && container_of(newer, struct injection_key, by_age)->at_ms <= head.at_ms)
            newer = newer->next;
        struct text id = text_slice((const char *)id_bytes.data, id_bytes.length);
        struct injection_key *key = map_get(&keys->by_id, id);
        if (key != NULL && key->tag.part == head.tag.part) continue;
        if (key == NULL) key = insert(keys, newer, id, head.at_ms);
        head.tag.part += key->tag.part;
        key->tag = head.tag;
        if (head.has_lost_outputs) drop_outputs(keys, key);
        add_result(keys, key, head.counts, text_slice((const char *)outputs.data, outputs.length));
    }
    evict_old(keys, 0);
    return true;
}
