/* Joins a Raft cluster. */
#include "coordinator/membership.h"

#include <stdlib.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/json/value.h"
#include "common/net/api.h"
#include "common/net/http_client.h"
#include "raft/replog.h"

#define JOIN_TIMEOUT_MS 5000u
#define RETRY_DELAY_MS 500u

struct join_response {
    bool is_done, is_key_refused;
    const char *error_detail; /* Static. May be NULL. */
    unsigned status; /* HTTP status, or 0 if there was no response. */
    struct text_builder body;
};

static void on_response(void *arg, const struct http_response *response)
{
    struct join_response *join_response = arg;
    join_response->status = response->error == 0 ? response->status : 0;
    join_response->is_key_refused = response->is_key_refused;
    join_response->error_detail = response->error_detail;
    text_append(&join_response->body, response->body);
    join_response->is_done = true;
}

static void request_join(struct net_loop *loop, const struct node_config *config, const char *member,
                         struct join_response *out)
{
    struct text_builder url = {0}, body = {0};
    struct json_writer w = json_writer_of(&body);
    json_begin_object(&w);
    if (config->options->raft_node_id != 0) json_field_u64(&w, "node_id", config->options->raft_node_id);
    json_field_cstr(&w, "address", config->own_url);
    json_field_cstr(&w, "raft_address", config->raft_address);
    json_end_object(&w);
    text_append_format(&url, "%s/internal/v1/members", member);
    struct http_call call = {.method = HTTP_POST,
                             .url = text_builder_cstr(&url),
                             .peer_keys = &config->secret.http,
                             .content_type = API_JSON,
                             .body = text_builder_view(&body),
                             .timeout_ms = JOIN_TIMEOUT_MS,
                             .on_done = on_response,
                             .arg = out};
    (void)http_client_start(loop, &call);
    while (!out->is_done) (void)!net_loop_run_until(loop, &out->is_done, 2 * JOIN_TIMEOUT_MS);
    text_builder_free(&url);
    text_builder_free(&body);
}

static void read_members(struct node_config *config, const struct json *join_response)
{
    config->id = (uint32_t)json_u64_or(join_response, "node_id", 0);
    for (const struct json *m = json_first(json_get(join_response, "members"));
         m != NULL && config->peers_count < LIMIT_RAFT_NODES_MAX; m = json_next(m)) {
        struct node_peer *peer = &config->peers[config->peers_count++];
        *peer = (struct node_peer){.id = (uint32_t)json_u64_or(m, "node_id", 0),
                                   .url = mem_strdup(json_text_or(m, "address", "")),
                                   .raft_address = mem_strdup(json_text_or(m, "raft_address", ""))};
    }
}

/* Returns 0 if this node was accepted, ERR_REFUSED if it was rejected, and ERR_BUSY if the request should be
 * retried. */
static int handle_join_response(struct node_config *config, const char *member,
                                const struct join_response *join_response, struct text_builder *why)
{
    struct json *body = NULL;
    int rc = json_parse(&body, text_builder_view(&join_response->body), NULL) != 0 ? ERR_BUSY : 0;
    bool is_refused = join_response->status >= 400 && join_response->status < 500 && join_response->status != 421 &&
                      join_response->status != 429;
    if (join_response->is_key_refused) {
        text_append_format(why,
                           "%s uses a different cluster secret. Give this coordinator the same --cluster-secret-file "
                           "or the same plain admin keys that it started with",
                           member);
        rc = ERR_REFUSED;
    } else if (is_refused) {
        text_append_format(why, "%s rejected the join request: %s", member,
                           json_text_or(body, "error", "no reason given"));
        rc = ERR_REFUSED;
    } else if (join_response->status != 202) {
        rc = ERR_BUSY;
    }
    if (rc == 0 && config->peers_count == 0) read_members(config, body);
    if (rc == 0) config->is_joining = true;
    json_free(body);
    return rc;
}

static int join_with_retries(struct net_loop *loop, struct node_config *config, struct text_builder *why)
{
    const struct option_list *members = &config->options->join;
    for (size_t i = 0;; i = (i + 1) % members->count) {
        struct join_response join_response = {0};
        request_join(loop, config, members->items[i], &join_response);
        int rc = handle_join_response(config, members->items[i], &join_response, why);
        if (rc == ERR_BUSY && config->is_joining)
            log_once(EVENT_JOIN_WAITING, "url=%s status=%u cause=%s", log_quote(members->items[i]),
                     join_response.status,
                     log_quote(join_response.error_detail == NULL ? "-" : join_response.error_detail));
        text_builder_free(&join_response.body);
        if (rc != ERR_BUSY) return rc;
        /* An initial member must start even if no cluster responds, because the cluster may not exist yet. */
        if (!config->is_joining && i + 1 == members->count) return 0;
        bool never_done = false;
        (void)!net_loop_run_until(loop, &never_done, RETRY_DELAY_MS);
    }
}

int join_cluster(struct node_config *config, struct text_builder *why)
{
    const struct coordinator_options *o = config->options;
    struct net_loop *loop;
    if (!o->ephemeral && replog_stored_id(o->data_dir) != 0) return 0;
    if (config->raft_address[0] == '\0' || config->raft_bind == NULL) {
        text_append_cstr(
            why,
            "other coordinators must be able to reach this coordinator. Set --advertise-address and a nonzero --port");
        return ERR_INVALID;
    }
    if (config->own_url == NULL) config->own_url = node_config_url(o, (unsigned)o->port);
    const struct tls_files *tls = &config->tls.client;
    int rc = net_loop_open(&loop, &(struct net_loop_options){
                                      .tls_ca_file = tls->ca, .tls_cert_file = tls->cert, .tls_key_file = tls->key});
    if (rc != 0) return rc;
    rc = join_with_retries(loop, config, why);
    net_loop_stop(loop);
    net_loop_run(loop);
    net_loop_close(loop);
    return rc;
}
