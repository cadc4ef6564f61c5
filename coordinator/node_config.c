/* Validates the coordinator's options and derives its configuration. */
#include "coordinator/node_config.h"

#include "common/base/file.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/site_policy.h"
#include "coordinator/control/state/connector_spec.h"
#include "coordinator/sessions/peer_http.h"
#include "raft/replog.h"

#define KEY_FILE_BYTES_MAX (1u << 20)

const struct option coordinator_option_table[] = {
#define X(field, names, kind, fallback, help) OPTION_ROW(struct coordinator_options, field, names, kind, fallback, help)
#include "coordinator/options.def"
#undef X
};
const size_t coordinator_option_count = ARRAY_COUNT(coordinator_option_table);

/* ---- Peers ---- */
static int read_peers(struct node_config *config, struct text_builder *why)
{
    const struct option_list *list = &config->options->raft_peers;
    const char *problem = "";
    /* A coordinator that is not listed relies on --join alone. */
    if (config->options->join.count > 0 && config->options->raft_node_id > list->count) return 0;
    if (list->count > LIMIT_RAFT_NODES_MAX) {
        text_append_format(why, "--raft-peers lists more than %u members", LIMIT_RAFT_NODES_MAX);
        return ERR_INVALID;
    }
    for (size_t i = 0; i < list->count; i++) {
        struct node_peer *peer = &config->peers[config->peers_count];
        if (peer_url_parse(list->items[i], &peer->url, &peer->raft_address, &problem) != 0) {
            text_append_format(why, "--raft-peers: '%s' %s. Use http://host:port or http://host:port#raft-port",
                               list->items[i], problem);
            return ERR_INVALID;
        }
        peer->id = (uint32_t)i + 1;
        config->peers_count++;
    }
    return 0;
}

/* ---- This node's id and address ---- */
static const struct node_peer *own_peer(const struct node_config *config)
{
    for (uint32_t i = 0; i < config->peers_count; i++)
        if (config->peers[i].id == config->id) return &config->peers[i];
    return NULL;
}

static int read_own_id(struct node_config *config, struct text_builder *why)
{
    const struct coordinator_options *o = config->options;
    uint64_t id = o->raft_node_id;
    uint32_t stored = o->ephemeral ? 0 : replog_stored_id(o->data_dir);
    if (config->peers_count > 0 && (id == 0 || id > config->peers_count)) {
        text_append_format(why, "--raft-node-id must be this node's position in --raft-peers, from 1 to %u",
                           config->peers_count);
        return ERR_INVALID;
    }
    if (id > LIMIT_RAFT_NODES_MAX) {
        text_append_format(why, "--raft-node-id must be from 1 to %u", LIMIT_RAFT_NODES_MAX);
        return ERR_INVALID;
    }
    if (o->raft_join && id == 0 && stored == 0) {
        text_append_cstr(why, "--raft-join requires --raft-node-id. Use the same id in `perun members add`");
        return ERR_INVALID;
    }
    config->id = id != 0 ? (uint32_t)id : stored != 0 ? stored : 1;
    config->is_joining = o->raft_join || (o->join.count > 0 && config->peers_count == 0);
    return 0;
}

/* Derives the Raft listen address and the advertised Raft address. The advertised address uses the host of this node's
 * URL. */
static void make_raft_address(struct node_config *config)
{
    const struct coordinator_options *o = config->options;
    const struct node_peer *peer = own_peer(config);
    struct url url;
    struct text_builder bind = {0}, address = {0};
    char host[URL_HOST_BYTES];
    uint16_t port = o->port == 0 || o->port >= UINT16_MAX ? 0 : (uint16_t)(o->port + 1);
    if (peer != NULL) INVARIANT(url_split_address(peer->raft_address, host, &port) == 0);
    if (o->raft_bind != NULL && url_split_address(o->raft_bind, host, &port) == 0)
        config->raft_bind = mem_strdup(o->raft_bind);
    else if (port != 0)
        url_append_address(&bind, o->bind, port);
    if (bind.length > 0) config->raft_bind = text_builder_take(&bind);
    bool is_wildcard = strcmp(o->bind, "0.0.0.0") == 0 || strcmp(o->bind, "::") == 0;
    if (peer != NULL)
        text_append_cstr(&address, peer->raft_address);
    else if (o->advertise_address != NULL && url_parse(&url, o->advertise_address, URL_HTTP, NULL) == 0)
        url_append_address(&address, url.host, port);
    else if (!is_wildcard)
        url_append_address(&address, o->bind, port);
    config->raft_address = text_builder_take(&address);
}

/* ---- API keys ---- */
static int read_key_file(const char *path, uint64_t *file_hash, struct auth_keys *keys, struct text_builder *why)
{
    OWNED(text_builder) file = {0}, cause = {0};
    int rc = file_load_text(path, KEY_FILE_BYTES_MAX, &file, &cause);
    uint64_t hash = text_hash(BYTES_HASH_SEED, text_builder_view(rc == 0 ? &file : &cause));
    if (rc != 0)
        text_append_format(why, "--api-keys: the key file '%s' cannot be read: %s", path, text_builder_cstr(&cause));
    else if (hash != *file_hash)
        rc = auth_keys_parse(keys, text_builder_view(&file), why);
    *file_hash = hash;
    if (file.data != NULL) explicit_bzero(file.data, file.length);
    return rc;
}

int node_config_read_keys(const struct coordinator_options *options, uint64_t *file_hash, struct auth_keys *keys,
                          struct text_builder *why)
{
    if (options->api_keys == NULL) auth_keys_single(keys, text_of(options->api_key));
    int rc = options->api_keys == NULL ? 0 : read_key_file(options->api_keys, file_hash, keys, why);
    if (keys->count == 0) return rc;
    for (; keys->internal_count < options->internal_keys_count; keys->internal_count++)
        auth_keys_add(keys, &options->internal_keys[keys->internal_count]);
    return 0;
}

bool node_config_has_peers(const struct coordinator_options *options)
{
    return options->raft_peers.count > 1 || options->raft_join || options->join.count > 0;
}

static int read_secret(struct node_config *config, struct text_builder *why)
{
    const char *path = config->options->cluster_secret_file;
    if (path != NULL) return cluster_secret_read_or_create(&config->secret, path, why);
    cluster_secret_derive(&config->secret, &config->keys);
    return node_config_has_peers(config->options) ? cluster_secret_check_shared(&config->secret, why) : 0;
}

/* ---- Option validation ---- */
static const char *times_problem(const struct coordinator_options *o)
{
    if (o->heartbeat_interval < 0.001 || o->heartbeat_timeout <= o->heartbeat_interval ||
        o->heartbeat_timeout > LIMIT_OPTION_SECONDS_MAX)
        return "--heartbeat-timeout must be greater than --heartbeat-interval, and both must be from 1ms to 30d";
    if (o->reconnect_grace > LIMIT_OPTION_SECONDS_MAX) return "--reconnect-grace must be at most 30d";
    if (o->worker_forget_after > LIMIT_OPTION_SECONDS_MAX) return "--worker-forget-after must be at most 30d";
    if (o->worker_remove_after > LIMIT_OPTION_SECONDS_MAX) return "--worker-remove-after must be at most 30d";
    if (o->state_wait > LIMIT_OPTION_SECONDS_MAX) return "--state-wait must be at most 30d";
    if (o->rebalance_after > LIMIT_OPTION_SECONDS_MAX) return "--rebalance-after must be at most 30d";
    if (o->ping_interval_ms < 10 || o->ping_interval_ms > 60000) return "--ping-interval-ms must be from 10ms to 1m";
    if (o->ping_misses == 0 || o->ping_misses > 1000) return "--ping-misses must be from 1 to 1000";
    if (o->raft_snapshot_entries == 0 || o->raft_snapshot_entries > 1000000)
        return "--raft-snapshot-entries must be from 1 to 1000000";
    if (o->raft_heartbeat_ms == 0 || o->raft_heartbeat_ms > 10000) return "--raft-heartbeat-ms must be from 1ms to 10s";
    if (o->raft_election_ms < 5 * o->raft_heartbeat_ms || o->raft_election_ms > 60000)
        return "--raft-election-ms must be at least 5 times --raft-heartbeat-ms, and at most 1m";
    return NULL;
}

static const char *options_problem(const struct coordinator_options *o)
{
    struct url url;
    if (o->advertise_address != NULL && url_parse(&url, o->advertise_address, URL_HTTP, NULL) != 0)
        return "--advertise-address must be a URL such as http://c1:9100";
    if (o->port > UINT16_MAX) return "--port must be from 0 to 65535";
    if (o->rate_limit > LIMIT_RATE_LIMIT_MAX) return "--rate-limit must be at most 1000000";
    if (o->scaling_min_workers > o->scaling_max_workers || o->scaling_max_workers > LIMIT_WORKERS_MAX)
        return "--scaling-max-workers must be at least --scaling-min-workers and at most 1000";
    if (o->scaling_down_threshold < 0 || o->scaling_up_threshold <= o->scaling_down_threshold)
        return "--scaling-up-threshold must be greater than --scaling-down-threshold, and neither may be negative";
    if (o->join.count > 0 && o->raft_join) return "--join and --raft-join are mutually exclusive";
    char host[URL_HOST_BYTES];
    uint16_t port;
    return o->raft_bind != NULL && url_split_address(o->raft_bind, host, &port) != 0
               ? "--raft-bind must be an address and a port"
               : NULL;
}

static int check_options(const struct coordinator_options *o, struct text_builder *why)
{
    const char *problem = options_problem(o);
    if (problem == NULL) problem = times_problem(o);
    if (problem == NULL) return 0;
    text_append_cstr(why, problem);
    return ERR_INVALID;
}

/* A worker leaves a frozen coordinator only after its ping timeout. The default adds the time to reconnect. */
static double reconnect_grace_s(const struct coordinator_options *o)
{
    double ping_timeout_s = (double)(o->ping_interval_ms * o->ping_misses) / 1000;
    return o->reconnect_grace >= 0 ? o->reconnect_grace : (ping_timeout_s < 1 ? 1 : ping_timeout_s) + 2;
}

static int check_log(const struct coordinator_options *o, struct text_builder *why)
{
    enum log_level level;
    enum log_format format;
    if (log_level_parse(o->log_level, &level) && log_format_parse(o->log_format, &format)) return 0;
    text_append_cstr(why, "--log-level must be error, warn, info or debug, and --log-format must be text or json");
    return ERR_INVALID;
}

static struct tls_options tls_options_of(const struct coordinator_options *o)
{
    struct tls_options tls = {.cert = o->tls_cert,
                              .key = o->tls_key,
                              .ca_cert = o->tls_ca_cert,
                              .client_cert = o->tls_client_cert,
                              .client_key = o->tls_client_key,
                              .client_auth = o->tls_client_auth};
    if (tls.client_auth == NULL && tls.cert != NULL && tls.ca_cert != NULL) tls.client_auth = "required";
    return tls;
}

static int read_tls(struct node_config *config, struct text_builder *why)
{
    struct tls_options tls = tls_options_of(config->options);
    return tls_options_resolve(&config->tls, &tls, why);
}

int coordinator_check_connector(const struct json *definition, struct text_builder *why)
{
    return connector_spec_check(definition, why);
}

int coordinator_check_credentials(const struct coordinator_options *options, struct text_builder *why)
{
    OWNED(node_config) config = {.options = options};
    struct tls_options tls = tls_options_of(options);
    int rc = read_tls(&config, why);
    if (rc == 0) rc = node_config_read_keys(options, &config.key_file_hash, &config.keys, why);
    return rc != 0 ? rc : tls_options_try_files(&tls, why);
}

char *node_config_url(const struct coordinator_options *options, unsigned port)
{
    struct text_builder url = {0};
    text_append_cstr(&url, options->tls_cert == NULL ? "http://" : "https://");
    url_append_address(&url, options->bind, port);
    return text_builder_take(&url);
}

int node_config_read(struct node_config *out, const struct coordinator_options *options, struct text_builder *why)
{
    struct node_config config = {.options = options, .grace_s = reconnect_grace_s(options)};
    int rc = check_options(options, why);
    if (rc == 0) rc = check_log(options, why);
    if (rc == 0) rc = read_tls(&config, why);
    if (rc == 0) rc = site_policy_validate(options->allow_host, options->allow_origin, why);
    if (rc == 0) rc = read_peers(&config, why);
    if (rc == 0) rc = read_own_id(&config, why);
    if (rc == 0) rc = node_config_read_keys(options, &config.key_file_hash, &config.keys, why);
    if (rc == 0) rc = read_secret(&config, why);
    if (rc != 0) {
        node_config_free(&config);
        return rc;
    }
    make_raft_address(&config);
    if (options->advertise_address != NULL)
        config.own_url = mem_strdup(options->advertise_address);
    else if (config.peers_count > 0)
        config.own_url = mem_strdup(own_peer(&config)->url);
    *out = config;
    return 0;
}

void node_config_free(struct node_config *config)
{
    for (uint32_t i = 0; i < config->peers_count; i++) {
        free(config->peers[i].url);
        free(config->peers[i].raft_address);
    }
    free(config->own_url);
    free(config->raft_bind);
    free(config->raft_address);
    auth_keys_free(&config->keys);
    cluster_secret_wipe(&config->secret);
    *config = (struct node_config){0};
}
