/* Parses API keys and authorizes workers. */
#include "coordinator/sessions/auth.h"

#include <ctype.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/nearest.h"

#define LETTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
#define DIGITS "0123456789"
#define FIELD_SHOWN_BYTES_MAX 16u

static const char *const file_fields[] = {"keys", NULL};
static const char *const entry_fields[] = {"key", "sha256", "role", "name", "workers", "expires", NULL};

void auth_keys_add(struct auth_keys *keys, const struct api_key *key)
{
    keys->items = mem_realloc_array((void *)keys->items, keys->count + 1, sizeof *keys->items);
    struct api_key *copy = &keys->items[keys->count++];
    *copy = *key;
    copy->name = mem_strdup(key->name);
    if (key->workers != NULL) copy->workers = mem_strdup(key->workers);
    if (key->key == NULL) return;
    copy->key = mem_strdup(key->key);
    api_key_hash(text_of(key->key), copy->hash);
}

/* ---- The key file ---- */
/* A valid pattern is a worker id, or an id prefix followed by "*". */
static bool is_worker_pattern(const char *workers)
{
    struct text name = text_of(workers);
    if (text_is(name, "*")) return true;
    if (text_ends_with(name, "*")) name.length--;
    return text_is_name(name, LIMIT_NAME_BYTES_MAX);
}

/* A valid name is an identifier or an email address. */
static bool is_key_name(const char *name)
{
    struct text text = text_of(name), user, domain;
    if (!text_cut(text, '@', &user, &domain)) return text_is_name(text, LIMIT_NAME_BYTES_MAX);
    return text.length <= LIMIT_NAME_BYTES_MAX && user.length > 0 && text_is_name(domain, LIMIT_NAME_BYTES_MAX) &&
           strspn(name, LETTERS DIGITS ".!#$%&'*+-/=?^_`{|}~") == user.length;
}

/* Sets the key and the hash. */
static const char *key_problem(const struct auth_keys *keys, const struct json *entry, struct api_key *out)
{
    const char *hash = json_text_or(entry, "sha256", "");
    char empty_hash[API_KEY_HASH_BYTES];
    if ((json_get(entry, "key") == NULL) == (json_get(entry, "sha256") == NULL))
        return "needs either a \"key\" or a \"sha256\"";
    if (json_get(entry, "key") != NULL) {
        out->key = json_text_or(entry, "key", "");
        api_key_hash(text_of(out->key), out->hash);
    } else if (strlen(hash) == API_KEY_HASH_BYTES - 1 && strspn(hash, DIGITS "abcdefABCDEF") == strlen(hash)) {
        for (size_t i = 0; i < API_KEY_HASH_BYTES; i++) out->hash[i] = (char)tolower(hash[i]);
    } else {
        return "has an invalid \"sha256\". Use the 64 hexadecimal digits from: printf %s \"$KEY\" | sha256sum";
    }
    api_key_hash(TEXT(""), empty_hash);
    if (strcmp(out->hash, empty_hash) == 0)
        return out->key != NULL ? "needs a non-empty string as its \"key\"" : "has the \"sha256\" of an empty key";
    for (size_t i = 0; i < keys->count; i++)
        if (strcmp(keys->items[i].hash, out->hash) == 0) return "repeats the key of an earlier entry";
    return NULL;
}

static bool read_expiry(const struct json *entry, uint64_t *expires_ms)
{
    int64_t ms;
    if (json_kind(json_get(entry, "expires")) == JSON_NULL) return true;
    if (clock_parse_time(text_of(json_text_or(entry, "expires", "")), 0, &ms) != 0) return false;
    *expires_ms = ms < 1 ? 1 : (uint64_t)ms;
    return true;
}

static const char *entry_problem(const struct auth_keys *keys, const struct json *entry, struct api_key *out)
{
    const char *role = json_text_or(entry, "role", NULL);
    bool has_name = json_kind(json_get(entry, "name")) != JSON_NULL;
    *out = (struct api_key){.name = json_text_or(entry, "name", has_name ? "" : role),
                            .workers = json_text_or(entry, "workers", NULL)};
    const char *problem = key_problem(keys, entry, out);
    if (problem != NULL) return problem;
    if (role == NULL || !api_role_parse(role, &out->role))
        return "needs a \"role\" of worker, viewer, operator or admin";
    if (!is_key_name(out->name))
        return "has an invalid \"name\". Use an email address, or up to 128 letters, digits, '_', '.' and '-'";
    if (!read_expiry(entry, &out->expires_ms))
        return "has an invalid \"expires\". Use a date such as \"2030-01-31\", or a time such as "
               "\"2030-01-31T18:00:00Z\"";
    if ((out->role == API_ROLE_WORKER) != (json_get(entry, "workers") != NULL))
        return "must have \"workers\" if and only if its role is worker";
    if (out->role == API_ROLE_WORKER && (out->workers == NULL || !is_worker_pattern(out->workers)))
        return "has an invalid \"workers\" value. Use a worker id or a prefix such as \"press-*\"";
    return NULL;
}

static void append_entry(struct text_builder *out, const struct json *entry, size_t number)
{
    const char *name = json_text_or(entry, "name", "");
    text_append_format(out, "entry %zu", number);
    if (is_key_name(name) && strcmp(name, json_text_or(entry, "key", "")) != 0) text_append_format(out, " (%s)", name);
    text_append_cstr(out, " of the key file");
}

static void auth_warnings_free(struct auth_warnings *warnings)
{
    for (size_t i = 0; i < warnings->count; i++) free(warnings->items[i].message);
    free(warnings->items);
}

/* Appends a warning for each field that is not in `known`. A name that could be a misplaced key is not shown. */
static void append_unknown_fields(struct auth_warnings *out, const struct auth_keys *keys, const char *owner,
                                  const struct json *object, const char *const *known)
{
    if (!json_is(object, JSON_OBJECT)) return;
    for (const struct json *field = json_first(object); field != NULL; field = json_next(field)) {
        struct text name = text_of(json_key(field));
        struct nearest nearest = nearest_start(name);
        const char *const *candidate = known;
        for (; *candidate != NULL && !text_is(name, *candidate); candidate++) {
            nearest_offer(&nearest, text_of(*candidate));
            /* "expires_at" and "expiration" are too distant for a typing error. */
            if (strncmp(name.data, *candidate, 3) == 0 && nearest.best.length == 0) nearest.best = text_of(*candidate);
        }
        if (*candidate != NULL) continue;
        bool is_word = name.length <= FIELD_SHOWN_BYTES_MAX && strspn(name.data, LETTERS "_-") == name.length;
        bool is_key =
            text_is(name, json_text_or(object, "key", "")) || api_key_find(keys->items, keys->count, name) != NULL;
        struct text_builder message = {0};
        text_append_format(&message, "%s has an unknown field", owner);
        if ((is_word || nearest.best.length > 0) && name.length <= FIELD_SHOWN_BYTES_MAX && !is_key) {
            text_append_cstr(&message, " ");
            json_append_text(&message, name);
        }
        nearest_append(&nearest, "", &message);
        out->items = mem_realloc_array(out->items, out->count + 1, sizeof *out->items);
        out->items[out->count++] = (struct auth_warning){text_builder_take(&message), nearest.best.length > 0};
    }
}

static int add_entry(struct auth_keys *keys, const struct json *entry, struct text_builder *why)
{
    OWNED(auth_warnings) unknown = {0};
    struct api_key key;
    const char *problem = entry_problem(keys, entry, &key);
    if (problem == NULL) {
        auth_keys_add(keys, &key);
        return 0;
    }
    append_entry(why, entry, keys->count + 1);
    text_append_format(why, " %s", problem);
    append_unknown_fields(&unknown, keys, "It", entry, entry_fields);
    if (unknown.count > 0) text_append_format(why, ". %s", unknown.items[0].message);
    return ERR_INVALID;
}

static struct auth_warnings find_warnings(const struct auth_keys *keys, const struct json *root)
{
    struct auth_warnings warnings = {0};
    size_t number = 0;
    append_unknown_fields(&warnings, keys, "the key file", root, file_fields);
    for (const struct json *entry = json_first(json_get(root, "keys")); entry != NULL; entry = json_next(entry)) {
        OWNED(text_builder) owner = {0};
        append_entry(&owner, entry, ++number);
        append_unknown_fields(&warnings, keys, text_builder_cstr(&owner), entry, entry_fields);
    }
    return warnings;
}

int auth_keys_parse(struct auth_keys *out, struct text file, struct text_builder *why)
{
    struct json *root = NULL;
    struct json_error error = {0};
    struct auth_keys keys = {0};
    int rc = json_parse(&root, file, &error);
    if (rc != 0) {
        text_append_format(why, "the key file is not valid JSON: %s at line %u, column %u", error.message, error.line,
                           error.column);
        return ERR_PARSE;
    }
    const struct json *list = json_get(root, "keys");
    if (json_count(list) == 0 || !json_is(list, JSON_ARRAY)) {
        text_append_cstr(why, "the key file has no \"keys\"");
        rc = ERR_INVALID;
    }
    for (const struct json *entry = json_first(list); rc == 0 && entry != NULL; entry = json_next(entry))
        rc = add_entry(&keys, entry, why);
    if (rc == 0) keys.warnings = find_warnings(&keys, root);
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
    if (key.length > 0) auth_keys_add(out, &(struct api_key){.key = key.data, .role = API_ROLE_ADMIN, .name = "admin"});
}

static int compare_hashes(const void *a, const void *b)
{
    return strcmp(((const struct api_key *)a)->hash, ((const struct api_key *)b)->hash);
}

/* Coordinators of different versions compare this digest, so its input must not change. */
void auth_keys_digest(const struct auth_keys *keys, char out[API_KEY_HASH_BYTES])
{
    OWNED(text_builder) lines = {0};
    size_t count = keys->count - keys->internal_count;
    struct api_key *sorted = mem_zalloc_array(count + 1, sizeof *sorted);
    for (size_t i = 0; i < count; i++) sorted[i] = keys->items[i];
    qsort(sorted, count, sizeof *sorted, compare_hashes);
    for (const struct api_key *key = sorted; key < sorted + count; key++)
        text_append_format(&lines, "%s %s %llu %s\n", key->hash, api_role_name(key->role),
                           (unsigned long long)key->expires_ms, key->workers == NULL ? "" : key->workers);
    api_key_hash(text_builder_view(&lines), out);
    free(sorted);
}

/* ---- Authorization ---- */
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
    if (keys->count == 0) return NULL;
    if (key == NULL || api_key_is_expired(key)) {
        api_key_append_refusal(keys->items, keys->count, presented, why);
        return "invalid_api_key";
    }
    if (key->role == API_ROLE_ADMIN) return NULL;
    if (key->role == API_ROLE_WORKER) {
        if (matches_worker_pattern(key->workers, id)) return NULL;
        text_append_format(why, "The key is for worker %s, not for %s", key->workers, id);
    } else if (key->role != API_ROLE_OPERATOR || auth_has_role(keys, API_ROLE_WORKER)) {
        text_append_cstr(why, "The API key is not a worker key. Use a key with the worker role");
    } else {
        const struct api_key *owner = api_key_find(keys->items, keys->count, text_of(registered));
        if (owner == NULL || owner == key || api_key_is_expired(owner)) return NULL;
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
        if (key != NULL) explicit_bzero(key, strlen(key));
        free(key);
        free((char *)(uintptr_t)keys->items[i].name);
        free((char *)(uintptr_t)keys->items[i].workers);
    }
    free((void *)keys->items);
    auth_warnings_free(&keys->warnings);
    *keys = (struct auth_keys){0};
}
