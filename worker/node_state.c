/* States of pipelines that come from the workers they ran on before: fetched by HTTP, piece after piece, so that nobody else waits long. */

#include "common/base/mem.h"
#include "common/net/http_client.h"
#include "worker/node_internal.h"

#define PIECE_TIMEOUT_MS 5000u
#define PIECE_BYTES_MIN (64u << 10)          /* but for the last one: who gives byte after byte would be asked without end */
#define AGAIN_MS 10u                         /* its former owner is just closing */
#define PATIENCE_MS 10000u                   /* a close takes up to 6 s, writing a large state some more */
#define PATIENCE_AWAY_MS 1000u               /* with a worker that cannot be reached: it has ended, as a rule */

struct fetch {
    struct list node;                        /* in node->fetches */
    struct node *owner;
    char *pipeline_id;
    char *urls;                              /* of workers that may have it, separated by blanks: asked one after the other, */
    struct text left;                        /* those behind `url`, */
    struct text url;
    uint64_t patience_ms;                    /* and all of them again for so long, if one of them may have it soon */
    uint64_t patience_away_ms;               /* or is not reached */
    const char *error;                       /* the first answer that says why not */
    struct bytes_buffer state;
    uint64_t begun_ms;
    struct http_client_request *request;     /* NULL: it waits to ask again */
    struct net_timer *timer;
};

static void fetch_end(struct fetch *fetch, const char *error)
{
    list_remove(&fetch->node);
    net_timer_stop(&fetch->timer);
    host_take_state(fetch->owner->host, fetch->pipeline_id, &fetch->state, error);
    free(fetch->pipeline_id);
    free(fetch->urls);
    free(fetch);
}

static void ask(void *arg);
static void ask_first(void *arg)
{
    struct fetch *fetch = arg;
    (void)text_cut(text_of(fetch->urls), ' ', &fetch->url, &fetch->left);
    fetch->patience_ms = 0;
    ask(fetch);
}

/* This one does not have it, or not yet: it may for so long. */
static void ask_next(struct fetch *fetch, uint64_t patience_ms, const char *error)
{
    if (fetch->error == NULL) fetch->error = error;
    if (patience_ms > fetch->patience_ms) fetch->patience_ms = patience_ms;
    fetch->state.length = 0;
    if (fetch->left.length > 0) {
        (void)text_cut(fetch->left, ' ', &fetch->url, &fetch->left);
        ask(fetch);
    } else if (fetch->owner->is_closing || net_loop_now_ms(fetch->owner->loop) - fetch->begun_ms >= fetch->patience_ms) {
        fetch_end(fetch, fetch->error);
    } else {
        fetch->timer = net_timer_start(fetch->owner->loop, AGAIN_MS, 0, ask_first, fetch);
    }
}

static void take_piece(struct fetch *fetch, const struct http_response *response)
{
    struct text total = text_of(http_response_header(response, "x-perun-state-bytes"));
    uint64_t bytes = 0;
    bytes_buffer_append(&fetch->state, response->body.data, response->body.length);
    bool is_state = text_parse_u64(total, LIMIT_STATE_WRITTEN_BYTES_MAX, &bytes) == 0 && fetch->state.length <= bytes;
    bool is_piece = response->body.length >= PIECE_BYTES_MIN || fetch->state.length == bytes;
    if (!is_state || !is_piece) fetch_end(fetch, "its former worker gave something else");
    else if (fetch->state.length == bytes) fetch_end(fetch, NULL);
    else ask(fetch);
}

static void on_done(void *arg, const struct http_response *response)
{
    struct fetch *fetch = arg;
    fetch->request = NULL;
    bool has_others = strchr(fetch->urls, ' ') != NULL;
    if (response->error == ERR_TIMEOUT) ask_next(fetch, 0, "its former worker did not answer in time");
    else if (response->error != 0) ask_next(fetch, fetch->patience_away_ms, "its former worker could not be reached");
    else if (response->status == 503) ask_next(fetch, PATIENCE_MS, "its former worker did not let go of it in time");
    else if (response->status == 409) ask_next(fetch, has_others ? PATIENCE_AWAY_MS : 0, "its former worker gave it to another one");
    else if (response->status == 200) take_piece(fetch, response);
    else if (response->status == 413) fetch_end(fetch, "it was too large to be handed over");
    else ask_next(fetch, 0, "its former worker does not have it any more");
}

static void ask(void *arg)
{
    struct fetch *fetch = arg;
    OWNED(text_builder) url = { 0 };
    net_timer_stop(&fetch->timer);
    text_append_format(&url, "%.*s&from=%zu", TEXT_ARGS(fetch->url), fetch->state.length);
    fetch->request = http_client_start(fetch->owner->loop, &(struct http_call){ .method = HTTP_GET, .url = text_builder_cstr(&url),
                                                                                .timeout_ms = PIECE_TIMEOUT_MS, .on_done = on_done, .arg = fetch });
}

void node_fetch_state(void *self, const char *pipeline_id, const struct run_origin *from)
{
    struct node *node = self;
    struct fetch *fetch = mem_zalloc(sizeof *fetch);
    *fetch = (struct fetch){ .owner = node, .pipeline_id = mem_strdup(pipeline_id), .urls = mem_strdup(from->urls), .begun_ms = net_loop_now_ms(node->loop),
                              .patience_away_ms = from->is_followed ? 0 : PATIENCE_AWAY_MS };
    list_append(&node->fetches, &fetch->node);
    ask_first(fetch);
}

void node_cancel_fetches(struct node *node)
{
    LIST_EACH(at, &node->fetches) {
        struct fetch *fetch = container_of(at, struct fetch, node);
        if (fetch->request != NULL) http_client_cancel(fetch->request);
        else fetch_end(fetch, "the worker stops");
    }
}
