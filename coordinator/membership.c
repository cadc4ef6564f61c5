#include "coordinator/membership.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/json/value.h"
#include "common/net/api.h"
#include "common/net/http_client.h"
#include "coordinator/control/format.h"

#define ASK_MS 5000u
#define PAUSE_MS 500u

struct answer {
    bool is_done;
    unsigned status;                     /* 0: none came */
    struct text_builder body;
};

static void on_answer(void *arg, const struct http_response *response)
{
    struct answer *answer = arg;
    bool is_hello_refused = response->error == ERR_UNREACHABLE && response->status >= 400;
    answer->status = response->error == 0 || is_hello_refused ? response->status : 0;
    text_append(&answer->body, response->body);
    answer->is_done = true;
}

static void ask(struct net_loop *loop, const struct node_config *config, const char *member, struct answer *out)
{
    struct text_builder url = { 0 }, body = { 0 };
    struct json_writer w = json_writer_of(&body);
    json_begin_object(&w);
    if (config->options->raft_node_id != 0) json_field_u64(&w, "node_id", config->options->raft_node_id);
    json_field_cstr(&w, "address", config->own_url);
    json_field_cstr(&w, "raft_address", config->raft_address);
    json_end_object(&w);
    text_append_format(&url, "%s/internal/v1/members", member);
    struct http_call call = { .method = HTTP_POST, .url = text_builder_cstr(&url), .seal_keys = &config->secret.http,
                              .content_type = API_JSON, .body = text_builder_view(&body), .timeout_ms = ASK_MS, .on_done = on_answer, .arg = out };
    (void)http_client_start(loop, &call);
    while (!out->is_done) (void)!net_loop_run_until(loop, &out->is_done, 2 * ASK_MS);
    text_builder_free(&url);
    text_builder_free(&body);
}

static void take_members(struct node_config *config, const struct json *answer)
{
    config->id = (uint32_t)json_u64_or(answer, "node_id", 0);
    for (const struct json *m = json_first(json_get(answer, "members")); m != NULL && config->peers_count < LIMIT_RAFT_NODES_MAX; m = json_next(m)) {
        struct node_peer *peer = &config->peers[config->peers_count++];
        *peer = (struct node_peer){ .id = (uint32_t)json_u64_or(m, "node_id", 0), .url = mem_strdup(json_text_or(m, "address", "")),
                                    .raft_address = mem_strdup(json_text_or(m, "raft_address", "")) };
    }
}

/* 0: it is taken in; ERR_BUSY: to be asked again. */
static int judge(struct node_config *config, const char *member, const struct answer *answer, struct text_builder *why)
{
    struct json *body = NULL;
    int rc = json_parse(&body, text_builder_view(&answer->body), NULL) != 0 ? ERR_BUSY : 0;
    bool is_refused = answer->status >= 400 && answer->status < 500 && answer->status != 421 && answer->status != 429;
    if (answer->status == 401 || answer->status == 403) {
        text_append_format(why, "%s has another secret: give this coordinator the same --cluster-secret-file, or the same admin key", member);
        rc = ERR_REFUSED;
    } else if (is_refused) {
        text_append_format(why, "%s does not take this coordinator in: %s", member, json_text_or(body, "error", "it does not say why"));
        rc = ERR_REFUSED;
    } else if (answer->status != 202) {
        rc = ERR_BUSY;
    }
    if (rc == 0) take_members(config, body);
    json_free(body);
    return rc;
}

static int ask_all(struct net_loop *loop, struct node_config *config, struct text_builder *why)
{
    const struct option_list *members = &config->options->join;
    for (size_t i = 0, rounds = 0;; i = (i + 1) % members->count, rounds++) {
        struct answer answer = { 0 };
        ask(loop, config, members->items[i], &answer);
        int rc = judge(config, members->items[i], &answer, why);
        if (rc == ERR_BUSY && rounds % 20 == 0) log_event(EVENT_JOIN_WAITS, "url=%s status=%u", log_quote(members->items[i]), answer.status);
        text_builder_free(&answer.body);
        if (rc != ERR_BUSY) return rc;
        bool is_over = false;
        (void)!net_loop_run_until(loop, &is_over, PAUSE_MS);
    }
}

int join_group(struct node_config *config, struct text_builder *why)
{
    const struct coordinator_options *o = config->options;
    struct net_loop *loop;
    if (!o->ephemeral && replog_stored_id(o->data_dir) != 0) return 0;
    if (config->raft_address[0] == '\0' || config->raft_bind == NULL) {
        text_append_cstr(why, "the others must be able to reach this coordinator: give it --advertise-address, and a --port that is not 0");
        return ERR_INVALID;
    }
    if (config->own_url == NULL) config->own_url = node_config_url(o, (unsigned)o->port);
    bool has_client_cert = o->tls_client_cert != NULL;
    int rc = net_loop_open(&loop, &(struct net_loop_options){ .tls_ca_file = o->tls_ca_cert,
                                                              .tls_cert_file = has_client_cert ? o->tls_client_cert : o->tls_cert,
                                                              .tls_key_file = has_client_cert ? o->tls_client_key : o->tls_key });
    if (rc != 0) return rc;
    rc = ask_all(loop, config, why);
    net_loop_stop(loop);
    net_loop_run(loop);
    net_loop_close(loop);
    return rc;
}

int coordinator_recover(const char *data_dir, const char *raft_address, bool is_loss_accepted)
{
    OWNED(text_builder) damage = { 0 }, why = { 0 };
    uint64_t index = 0, term = 0;
    if (check_stored_format(data_dir, &why) != 0 ||
        replog_recover(data_dir, is_loss_accepted ? raft_address : NULL, &index, &term, &damage, &why) != 0) {
        fprintf(stderr, "perun coordinator recover: %s\n", text_builder_cstr(&why));
        return 1;
    }
    uint32_t id = replog_stored_id(data_dir);
    printf("The log of coordinator %u in %s ends at entry %" PRIu64 " of term %" PRIu64 ".\n", id, data_dir, index, term);
    if (damage.length > 0) printf("It is damaged: %s. What came behind that is not in it.\n", text_builder_cstr(&damage));
    if (is_loss_accepted) {
        printf("The coordinator is a group of its own now, with everything up to there. Start it as before; the others join when they start with an\n"
               "empty data directory. What was there before is in %s/raft.old-*.\n", data_dir);
        return 0;
    }
    printf("\nThis is for a group of which more than half is gone for good, disks included. This coordinator would become a group of its own, with what\n"
           "its log has; writes that only others had are lost. So look at each one that is left in this way, and take the one with the highest term, of\n"
           "these the one with the highest entry. All others must be stopped, and empty when they start again. Then add --accept-loss.\n");
    return 2;
}

/* ---- the format of the data directory ---- */

static void on_stored(void *scan, bool is_snapshot, struct bytes data)
{
    if (is_snapshot) format_scan_snapshot(scan, data);
    else format_scan_command(scan, data);
}

int check_stored_format(const char *data_dir, struct text_builder *why)
{
    struct format_scan scan = { 0 };
    replog_inspect(data_dir, on_stored, &scan);
    if (!scan.is_obsolete) return 0;
    text_append_format(why, "data directory %s was written by an older perun (format %u, oldest supported: %u). %s",
                       data_dir, scan.format, CONTROL_FORMAT_MIN, REPLOG_OBSOLETE_ADVICE);
    return ERR_OBSOLETE;
}
