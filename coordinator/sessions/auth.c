/* Parses API keys and authorizes workers. */
#include "coordinator/sessions/auth.h"

#include "common/base/mem.h"

static void keys_add(struct auth_keys *keys, const struct api_key *key)
{
    keys->items = mem_realloc_array((void *)keys->items, keys->count + 1, sizeof *keys->items);
    keys->items[keys->count++] = (struct api_key){.key = mem_strdup(key->key),
                                                  .role = key->role,
                                                  .name = mem_strdup(key->name),
                                                  .workers = key->workers == NULL ? NULL : mem_strdup(key->workers)};
}

/* A valid pattern is a worker id, or an id prefix followed by "*". */
static bool is_worker_pattern(const char *workers)
{
    struct text name = text_of(workers);
    if (text_is(name, "*")) return true;
    if (text_ends_with(name, "*")) name.length--;
    return text_is_name(name, LIMIT_NAME_BYTES_MAX);
}

static const char *entry_problem(const struct auth_keys *keys, const struct json *entry, struct api_key *out)
{
    const char *role = json_text_or(entry, "role", NULL);
    *out = (struct api_key){.key = json_text_or(entry, "key", ""),
                            .name = json_text_or(entry, "name", role),
                            .workers = json_text_or(entry, "workers", NULL)};
    if (out->key[0] == '\0' || api_key_find(keys->items, keys->count, text_of(out->key)) != NULL)
        return "needs a unique, non-empty \"key\"";
    if (role == NULL || !api_role_parse(role, &out->role))
        return "needs a \"role\" of worker, viewer, operator or admin";
    if (!text_is_name(text_of(out->name), LIMIT_NAME_BYTES_MAX)) return "has an invalid \"name\"";
    if ((out->role == API_ROLE_WORKER) != (json_get(entry, "workers") != NULL))
        return "must have \"workers\" if and only if its role is worker";
    if (out->role == API_ROLE_WORKER && (out->workers == NULL || !is_worker_pattern(out->workers)))
        return "has an invalid \"workers\" value. Use a worker id or a prefix such as \"press-*\"";
    return NULL;
}

static int keys_add_json(struct auth_keys *keys, const struct json *entry, struct text_builder *why)
{
    struct api_key key;
    const char *problem = entry_problem(keys, entry, &key);
    if (problem == NULL)
        keys_add(keys, &key);
    else
        text_append_format(why, "entry %zu of the key file %s", keys->count + 1, problem);
    return problem == NULL ? 0 : ERR_INVALID;
}

int auth_keys_parse(struct auth_keys *out, struct text file, struct text_builder *why)
{
    struct json *root = NULL;
    struct json_error error = {0};
    struct auth_keys keys = {0};
    int rc = json_parse(&root, file, &error);
    if (rc != 0) {
        text_append_format(why, "the key file is not valid JSON: %s at line %u", error.message, error.line);
        return ERR_PARSE;
    }
    const struct json *list = json_get(root, "keys");
    if (json_count(list) == 0 || !json_is(list, JSON_ARRAY)) {
        text_append_cstr(why, "the key file has no \"keys\"");
        rc = ERR_INVALID;
    }
    for (const struct json *entry = json_first(list); rc == 0 && entry != NULL; entry = json_next(entry))
        rc = keys_add_json(&keys, entry, why);
    json_free(root);
    if (rc == 0 && auth_strongest_role(&keys) == API_ROLE_WORKER) {
        text_append_cstr(why,
                         "the key file contains only worker keys. Add a viewer, operator or admin key to use the API");
        rc = ERR_INVALID;
    }
    if (rc != 0) {
        auth_keys_free(&keys);
        return rc;
    }
    *out = keys;
    return 0;
}

void auth_keys_single(struct auth_keys *out, struct text key)
{
    *out = (struct auth_keys){0};
    if (key.length > 0) keys_add(out, &(struct api_key){.key = key.data, .role = API_ROLE_ADMIN, .name = "admin"});
}

bool auth_has_role(const struct auth_keys *keys, enum api_role role)
{
    for (size_t i = 0; i < keys->count; i++)
        if (keys->items[i].role == role) return true;
    return false;
}

static bool matches_worker_pattern(const char *workers, const char *id)
{
    struct text prefix = text_of(workers);
    if (!text_ends_with(prefix, "*")) return strcmp(workers, id) == 0;
    prefix.length--;
    return prefix.length <= strlen(id) && memcmp(prefix.data, id, prefix.length) == 0;
}

const char *auth_worker_refusal(const struct auth_keys *keys, struct text presented, const char *id,
                                const char *registered, struct text_builder *why)
{
    const struct api_key *key = api_key_find(keys->items, keys->count, presented);
    if (keys->count == 0 || (key != NULL && key->role == API_ROLE_ADMIN)) return NULL;
    if (key == NULL) {
        text_append_cstr(why, "Invalid API key");
        return "invalid_api_key";
    }
    if (key->role == API_ROLE_WORKER) {
        if (matches_worker_pattern(key->workers, id)) return NULL;
        text_append_format(why, "The key is for worker %s, not for %s", key->workers, id);
    } else if (key->role != API_ROLE_OPERATOR || auth_has_role(keys, API_ROLE_WORKER)) {
        text_append_cstr(why, "The API key is not a worker key. Use a key with the worker role");
    } else {
        bool is_known = registered != NULL && api_key_find(keys->items, keys->count, text_of(registered)) != NULL;
        if (!is_known || text_is(presented, registered)) return NULL;
        text_append_format(why, "Worker %s was registered with a different API key", id);
    }
    return "forbidden";
}

enum api_role auth_strongest_role(const struct auth_keys *keys)
{
    enum api_role best = API_ROLE_NONE;
    for (size_t i = 0; i < keys->count; i++)
        if (keys->items[i].role > best) best = keys->items[i].role;
    return best;
}

void auth_keys_free(struct auth_keys *keys)
{
    for (size_t i = 0; i < keys->count; i++) {
        char *key = (char *)(uintptr_t)keys->items[i].key;
        explicit_bzero(key, strlen(key));
        free(key);
        free((char *)(uintptr_t)keys->items[i].name);
        free((char *)(uintptr_t)keys->items[i].workers);
    }
    free((void *)keys->items);
    *keys = (struct auth_keys){0};
}
