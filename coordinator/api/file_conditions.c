/* Collects the conditions of the files of `perun run` and of the coordinators' own files. */
#include "coordinator/api/file_conditions.h"

#include "common/base/clock.h"
#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "coordinator/api/api.h"
#include "coordinator/sessions/gossip.h"

#define PEER_SILENCE_MS (5 * GOSSIP_INTERVAL_MS) /* The conditions of a silent coordinator are dropped. */
#define SHARED_PER_TYPE_MAX 20u /* Gossip is also the heartbeat, so it must stay small. */

static const char *copy_field(struct file_conditions *out, const struct json *object, const char *name)
{
    const char *value = json_text_or(object, name, NULL);
    return value == NULL ? NULL : arena_text(&out->arena, text_of(value)).data;
}

/* `source` is an array of conditions, or an object with such an array in the field `name`. */
static void add_conditions(struct file_conditions *out, const struct text_builder *source, const char *name)
{
    struct json *root = NULL;
    if (source->length == 0 || json_parse_trusted(&root, text_builder_view(source)) != 0) return;
    for (const struct json *o = json_first(name == NULL ? root : json_get(root, name)); o != NULL; o = json_next(o)) {
        enum condition_type type = condition_find(json_text_or(o, "condition", NULL));
        if (type == CONDITION_TYPES) continue;
        const char *file = copy_field(out, o, "file");
        out->items = mem_realloc_array(out->items, out->count + 1, sizeof *out->items);
        out->items[out->count++] = (struct file_condition){type, file == NULL ? "" : file, copy_field(out, o, "cause"),
                                                           copy_field(out, o, "fix"), json_u64_or(o, "since_ms", 0)};
    }
    json_free(root);
}

static struct file_conditions read_own(const struct api *api)
{
    OWNED(text_builder) record = {0}, why = {0};
    struct file_conditions out = {0};
    add_conditions(&out, &api->backend->own_conditions, NULL);
    if (api->file_record != NULL && file_load(api->file_record, LIMIT_FILE_RECORD_BYTES_MAX, &record, &why) == 0)
        add_conditions(&out, &record, "objects");
    return out;
}

static bool is_heard(const struct api *api, size_t node_id)
{
    return clock_monotonic_ms() - api->peers[node_id].received_ms < PEER_SILENCE_MS;
}

struct file_conditions file_conditions_read(const struct api *api)
{
    struct file_conditions out = read_own(api);
    for (size_t i = 0; i < ARRAY_COUNT(api->peers); i++)
        if (is_heard(api, i)) add_conditions(&out, &api->peers[i].own_conditions, NULL);
    return out;
}

void file_conditions_share(const struct api *api, struct text_builder *out)
{
    OWNED(file_conditions) own = read_own(api);
    uint32_t counts[CONDITION_TYPES] = {0};
    struct json_writer w = json_writer_of(out);
    text_builder_clear(out);
    json_begin_array(&w);
    for (uint32_t i = 0; i < own.count; i++) {
        const struct file_condition *c = &own.items[i];
        if (c->type == CONDITION_KEYS_DIFFER || ++counts[c->type] > SHARED_PER_TYPE_MAX) continue;
        json_begin_object(&w);
        json_field_cstr(&w, "condition", condition_def(c->type).key);
        json_field_cstr(&w, "file", c->file);
        json_field_cstr(&w, "cause", c->cause);
        json_field_cstr(&w, "fix", c->fix);
        json_field_u64(&w, "since_ms", c->since_ms);
        json_end_object(&w);
    }
    json_end_array(&w);
}

/* Returns NULL unless the node is a running member that reports its keys. */
static const char *keys_digest_of(const struct api *api, uint32_t node_id)
{
    const struct backend *backend = api->backend;
    if (node_id == backend->node_id) return backend->keys_digest;
    const char *digest = api->peers[node_id].keys_digest;
    return digest[0] != '\0' && is_heard(api, node_id) && backend->address(backend->self, node_id) != NULL ? digest
                                                                                                           : NULL;
}

static const char *most_common_digest(const struct api *api)
{
    const char *best = api->backend->keys_digest;
    unsigned best_count = 0;
    for (uint32_t id = 1; id <= LIMIT_RAFT_NODES_MAX; id++) {
        const char *digest = keys_digest_of(api, id);
        unsigned count = 0;
        for (uint32_t other = id; digest != NULL && other <= LIMIT_RAFT_NODES_MAX; other++)
            count += text_is(text_of(keys_digest_of(api, other)), digest);
        if (count <= best_count) continue;
        best = digest;
        best_count = count;
    }
    return best;
}

void file_conditions_compare_keys(const struct api *api, struct text_builder *out)
{
    OWNED(text_builder) most = {0}, others = {0};
    const struct backend *backend = api->backend;
    const char *common = most_common_digest(api);
    for (uint32_t id = 1; id <= LIMIT_RAFT_NODES_MAX; id++) {
        const char *digest = keys_digest_of(api, id);
        if (digest == NULL) continue;
        struct text_builder *list = strcmp(digest, common) == 0 ? &most : &others;
        text_append_format(list, "%scoordinator %u (%s)", list->length == 0 ? "" : " and ", id,
                           id == backend->node_id ? backend->own_url : backend->address(backend->self, id));
    }
    if (others.length > 0) text_append_format(out, "the keys of %s differ from those of %s", others.data, most.data);
}

void file_conditions_free(struct file_conditions *conditions)
{
    free(conditions->items);
    arena_free(&conditions->arena);
}
