/* Keeps the API keys equal to the key file, and ends the access of keys that are no longer valid.
 *
 * The file is compared by its content, which detects every way of replacing it. Only SIGHUP changes the cluster secret,
 * because coordinators that notice a new key file at different times could otherwise lose their quorum. */
#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/net/audit.h"
#include "coordinator/node_internal.h"

bool node_has_other_coordinators(struct node *node)
{
    struct replog_peer_status peers[LIMIT_RAFT_NODES_MAX];
    return node_config_has_peers(node->config.options) || node->control->members_count > 1 ||
           node->backend.peers(node, peers, ARRAY_COUNT(peers)) > 0;
}

static void log_warning(struct text cause)
{
    char *copy = mem_strndup(cause.data, cause.length);
    log_event(EVENT_CONFIG_WARNING, "cause=%s", log_quote(copy));
    free(copy);
}

static void log_unknown_fields(const struct auth_keys *keys)
{
    for (size_t i = 0; i < keys->warnings.count; i++) log_warning(text_of(keys->warnings.items[i].message));
}

/* A single coordinator needs no peers, so it does not let the holder of a removed admin key act as one. */
static const char *peer_refusal(struct node *node)
{
    const struct cluster_secret *derived = &node->keys.derived, *used = &node->config.secret;
    if (node->config.options->cluster_secret_file != NULL || node_has_other_coordinators(node)) return NULL;
    if (derived->omits_admin_key)
        return "its admin keys are hashed or expire, so a cluster requires --cluster-secret-file. Restart it with that "
               "flag, and copy the generated file to the other coordinators";
    if (used->is_random || cluster_secret_includes(derived, used)) return NULL;
    return "its cluster secret derives from an admin key that was removed. Restart it, preferably with "
           "--cluster-secret-file";
}

/* ---- Reloading ---- */
static const struct api_key *find_same(const struct auth_keys *keys, const struct api_key *key)
{
    for (size_t i = 0; i < keys->count; i++)
        if (strcmp(keys->items[i].hash, key->hash) == 0) return &keys->items[i];
    return NULL;
}

static void append_rights(struct text_builder *out, const struct api_key *key)
{
    char at[CLOCK_RFC3339_BYTES];
    clock_format_rfc3339((int64_t)key->expires_ms, at);
    text_append_cstr(out, api_role_name(key->role));
    if (key->workers != NULL) text_append_format(out, " %s", key->workers);
    if (key->expires_ms != 0) text_append_format(out, " until %s", at);
}

/* A rotation appears as the removal and the addition of a key with the same name. */
static void audit_changes(const struct auth_keys *before, const struct auth_keys *after)
{
    for (size_t i = 0; i < before->count; i++)
        if (find_same(after, &before->items[i]) == NULL)
            audit_log_keys("key_removed", before->items[i].name, true, NULL);
    for (const struct api_key *key = after->items; key < after->items + after->count; key++) {
        OWNED(text_builder) rights = {0}, old_rights = {0};
        const struct api_key *old = find_same(before, key);
        append_rights(&rights, key);
        if (old != NULL) append_rights(&old_rights, old);
        if (old == NULL || strcmp(old->name, key->name) != 0 || strcmp(old_rights.data, rights.data) != 0)
            audit_log_keys(old == NULL ? "key_added" : "key_changed", key->name, true, text_builder_cstr(&rights));
    }
}

static void reload_file(struct node *node, bool is_forced)
{
    struct node_keys *state = &node->keys;
    struct auth_keys keys = {0};
    OWNED(text_builder) why = {0};
    uint64_t known_hash = node->config.key_file_hash;
    if (is_forced) node->config.key_file_hash = known_hash = 0;
    int rc = node_config_read_keys(node->config.options, &node->config.key_file_hash, &keys, &why);
    if (node->config.key_file_hash == known_hash) return;
    audit_log_keys("keys_reload", node->config.options->api_keys, rc == 0, rc == 0 ? NULL : text_builder_cstr(&why));
    text_builder_clear(&state->error);
    if (rc != 0) {
        text_append(&state->error, text_builder_view(&why));
        text_append_cstr(&why, ". The previous keys remain in force");
        log_warning(text_builder_view(&why));
        return;
    }
    audit_changes(&node->backend.keys, &keys);
    auth_keys_free(&node->backend.keys);
    node->backend.keys = keys;
    cluster_secret_derive(&state->derived, &keys);
    auth_keys_digest(&keys, node->backend.keys_digest);
    log_unknown_fields(&keys);
    state->expired_count = SIZE_MAX; /* Makes check_keys examine all sessions. */
}

static void check_keys(struct node *node)
{
    size_t expired_count = 0;
    for (size_t i = 0; i < node->backend.keys.count; i++)
        expired_count += api_key_is_expired(&node->backend.keys.items[i]);
    if (expired_count != node->keys.expired_count) {
        api_end_streams(node->api, API_STREAMS_REVOKED);
        ws_hub_end_revoked(node->hub);
    }
    node->keys.expired_count = expired_count;
    node->backend.peer_refusal = peer_refusal(node);
}

static void reload_secret(struct node *node)
{
    const char *path = node->config.options->cluster_secret_file;
    const struct cluster_secret *derived = &node->keys.derived;
    OWNED(text_builder) why = {0};
    if (path != NULL) {
        bool is_read = cluster_secret_read(&node->config.secret, path, &why) == 0;
        audit_log_keys("keys_reload", path, is_read, is_read ? NULL : text_builder_cstr(&why));
        if (!is_read) log_warning(text_builder_view(&why));
    } else if (!node_has_other_coordinators(node) || cluster_secret_can_be_shared(derived)) {
        node->config.secret = *derived;
    }
    node->backend.peer_keys = node->config.secret.http;
    if (node->log != NULL) replog_set_keys(node->log, &node->config.secret.raft);
}

int node_keys_open(struct node *node, struct text_builder *why)
{
    cluster_secret_derive(&node->keys.derived, &node->backend.keys);
    auth_keys_digest(&node->backend.keys, node->backend.keys_digest);
    log_unknown_fields(&node->backend.keys);
    /* The options do not show that other coordinators have joined this one. */
    return node_has_other_coordinators(node) ? cluster_secret_check_shared(&node->config.secret, why) : 0;
}

void node_keys_poll(struct node *node)
{
    if (node->config.options->api_keys == NULL) return;
    reload_file(node, false);
    check_keys(node);
}

void node_keys_reload(struct node *node)
{
    bool has_file = node->config.options->api_keys != NULL;
    if (has_file) reload_file(node, true);
    reload_secret(node);
    if (has_file) check_keys(node);
    api_end_streams(node->api, API_STREAMS_ALL);
}

void node_keys_free(struct node *node)
{
    auth_keys_free(&node->backend.keys);
    text_builder_free(&node->keys.error);
    cluster_secret_wipe(&node->keys.derived);
}
