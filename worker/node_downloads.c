/* Downloads the state of a replaced shard from a worker, and the state in a restored backup from a coordinator. Both
 * are fetched over HTTP in chunks, so that a large transfer does not delay other work. */

#include <stdio.h>

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/version.h"
#include "common/net/http_client.h"
#include "worker/node_internal.h"

#define CHUNK_TIMEOUT_MS LIMIT_CONNECT_TIMEOUT_MS
#define PART_TIMEOUT_MS 30000u
/* Minimum size of every chunk but the last. Prevents a peer from prolonging the transfer with tiny chunks. */
#define CHUNK_BYTES_MIN (64u << 10)
#define RETRY_DELAY_MS 10u /* Delay between attempts while the previous worker is stopping the pipeline. */
/* Stopping a pipeline takes up to 6 s, and serializing a large state adds more time. */
#define BUSY_TIMEOUT_MS 10000u

struct state_download {
    struct list node; /* Link in node->fetches. */
    struct worker_node *owner;
    char *pipeline_id;
    char *url; /* For a part of a backup, only the path. */
    uint32_t attempts; /* The coordinators that were asked for the part. */
    struct bytes_buffer state;
    uint64_t started_ms;
    struct http_client_request *request; /* NULL while waiting to retry. */
    struct net_timer *timer;
};

static void fetch_end(struct state_download *fetch, int rc, const char *error)
{
    list_remove(&fetch->node);
    net_timer_stop(&fetch->timer);
    host_end_download(fetch->owner->host, fetch->pipeline_id, &fetch->state, rc, error);
    free(fetch->pipeline_id);
    free(fetch->url);
    free(fetch);
}

static struct state_download *fetch_new(struct worker_node *node, const char *pipeline_id, const char *url)
{
    struct state_download *fetch = mem_zalloc(sizeof *fetch);
    *fetch = (struct state_download){.owner = node,
                                     .pipeline_id = mem_strdup(pipeline_id),
                                     .url = mem_strdup(url),
                                     .started_ms = net_loop_now_ms(node->loop)};
    list_append(&node->fetches, &fetch->node);
    return fetch;
}

/* ---- The state of a replaced shard ---- */

static void request_chunk(void *arg);

static void retry(struct state_download *fetch)
{
    fetch->state.length = 0;
    if (fetch->owner->is_closing || net_loop_now_ms(fetch->owner->loop) - fetch->started_ms >= BUSY_TIMEOUT_MS)
        fetch_end(fetch, ERR_BUSY, "the previous worker did not release the state in time");
    else
        fetch->timer = net_timer_start(fetch->owner->loop, RETRY_DELAY_MS, 0, request_chunk, fetch);
}

static void receive_chunk(struct state_download *fetch, const struct http_response *response)
{
    struct text total = text_of(http_response_header(response, "x-perun-state-bytes"));
    uint64_t bytes = 0;
    bytes_buffer_append(&fetch->state, response->body.data, response->body.length);
    bool is_total_valid =
        text_parse_u64(total, LIMIT_STATE_SERIALIZED_BYTES_MAX, &bytes) == 0 && fetch->state.length <= bytes;
    bool is_chunk_valid = response->body.length >= CHUNK_BYTES_MIN || fetch->state.length == bytes;
    if (!is_total_valid || !is_chunk_valid)
        fetch_end(fetch, ERR_PROTOCOL, "the previous worker sent an invalid response");
    else if (fetch->state.length == bytes)
        fetch_end(fetch, 0, NULL);
    else
        request_chunk(fetch);
}

static void on_done(void *arg, const struct http_response *response)
{
    struct state_download *fetch = arg;
    fetch->request = NULL;
    if (response->error == ERR_TIMEOUT)
        fetch_end(fetch, ERR_BUSY, "the previous worker did not respond in time");
    else if (response->error != 0)
        fetch_end(fetch, ERR_BUSY, "the previous worker could not be reached");
    else if (response->status == 401) /* A restart has changed its token. The next assignment has a new ticket. */
        fetch_end(fetch, ERR_BUSY, "the previous worker did not accept the ticket");
    else if (response->status == 503)
        retry(fetch);
    else if (response->status == 200)
        receive_chunk(fetch, response);
    else if (response->status == 413)
        fetch_end(fetch, ERR_TOO_BIG, "the state was too large to transfer");
    else
        fetch_end(fetch, ERR_NOT_FOUND, "the previous worker no longer has the state");
}

static void request_chunk(void *arg)
{
    struct state_download *fetch = arg;
    OWNED(text_builder) url = {0};
    net_timer_stop(&fetch->timer);
    text_append_format(&url, "%s&from=%zu", fetch->url, fetch->state.length);
    char number[16];
    (void)snprintf(number, sizeof number, "%u", STANDBY_PROTOCOL);
    struct http_header protocol = {STANDBY_PROTOCOL_HEADER, number};
    fetch->request = http_client_start(fetch->owner->loop, &(struct http_call){.method = HTTP_GET,
                                                                               .headers = &protocol,
                                                                               .headers_count = 1,
                                                                               .url = text_builder_cstr(&url),
                                                                               .timeout_ms = CHUNK_TIMEOUT_MS,
                                                                               .on_done = on_done,
                                                                               .arg = fetch});
}

void node_download_share(void *self, const char *pipeline_id, const char *url)
{
    request_chunk(fetch_new(self, pipeline_id, url));
}

/* ---- The state in a restored backup ---- */

static void request_part(void *arg);

/* Only the coordinator into which the backup was restored has the parts, so each is tried in turn. */
static void on_part(void *arg, const struct http_response *response)
{
    struct state_download *fetch = arg;
    struct worker_node *node = fetch->owner;
    fetch->request = NULL;
    if (response->error == 0 && response->status == 200) {
        bytes_buffer_append(&fetch->state, response->body.data, response->body.length);
        fetch_end(fetch, 0, NULL);
    } else if (node->is_closing || ++fetch->attempts >= agent_get_view(node->agent).urls_count) {
        fetch_end(fetch, ERR_BUSY, "the coordinator into which the backup was restored did not provide it");
    } else {
        node->backup_coordinator++;
        request_part(fetch);
    }
}

static void request_part(void *arg)
{
    struct state_download *fetch = arg;
    const struct worker_node *node = fetch->owner;
    net_timer_stop(&fetch->timer);
    if (node->is_closing) {
        fetch_end(fetch, ERR_BUSY, "the worker is shutting down");
        return;
    }
    struct session_view view = agent_get_view(node->agent);
    struct http_header key = {"x-api-key", node->options->api_key};
    OWNED(text_builder) url = {0};
    text_append_format(&url, "%s%s", view.urls[node->backup_coordinator % view.urls_count], fetch->url);
    fetch->request = http_client_start(node->loop, &(struct http_call){.method = HTTP_GET,
                                                                       .url = text_builder_cstr(&url),
                                                                       .headers = &key,
                                                                       .headers_count = text_of(key.value).length > 0,
                                                                       .timeout_ms = PART_TIMEOUT_MS,
                                                                       .on_done = on_part,
                                                                       .arg = fetch});
}

void node_download_backup(void *self, const char *pipeline_id, uint32_t part)
{
    OWNED(text_builder) path = {0};
    text_append_format(&path, "/api/v1/cluster/backup/restored/%s?part=%u", pipeline_id, part);
    struct state_download *fetch = fetch_new(self, pipeline_id, text_builder_cstr(&path));
    fetch->timer = net_timer_start(fetch->owner->loop, 0, 0, request_part, fetch);
}

void node_cancel_downloads(struct worker_node *node)
{
    LIST_EACH (at, &node->fetches) {
        struct state_download *fetch = container_of(at, struct state_download, node);
        if (fetch->request != NULL)
            http_client_cancel(fetch->request);
        else
            fetch_end(fetch, ERR_BUSY, "the worker is shutting down");
    }
}
