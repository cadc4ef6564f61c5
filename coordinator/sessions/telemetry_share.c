/* Sends pipeline counters to the other coordinators. */
#include "coordinator/sessions/telemetry_share.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/sessions/peer_http.h"
#include "coordinator/sessions/telemetry.h"

#define INTERVAL_MS 1000u
#define PAUSE_ROUNDS 4u
#define TIMEOUT_MS 5000u

struct recipient { /* A coordinator that receives telemetry. */
    struct telemetry_share *share;
    uint32_t node_id;
    size_t sent_count; /* Number of messages sent in this round. */
    struct http_client_request *call; /* The call in flight, or NULL. */
};

struct telemetry_share {
    const struct backend *backend;
    struct net_timer *timer;
    struct text *messages; /* The messages of the current round. Owned. */
    size_t count;
    struct recipient recipients[LIMIT_RAFT_NODES_MAX + 1];
    uint64_t started_ms;
    uint64_t next_ms;
    bool is_stopped;
};

static void free_round(struct telemetry_share *share)
{
    for (size_t i = 0; i < share->count; i++) free((void *)(uintptr_t)share->messages[i].data);
    free(share->messages);
    share->messages = NULL;
    share->count = 0;
}

static void add_message(void *arg, struct text message)
{
    struct telemetry_share *share = arg;
    share->messages = mem_realloc_array(share->messages, share->count + 1, sizeof *share->messages);
    share->messages[share->count++] = text_slice(mem_strndup(message.data, message.length), message.length);
}

static bool is_in_flight(const struct telemetry_share *share)
{
    for (uint32_t id = 1; id <= LIMIT_RAFT_NODES_MAX; id++)
        if (share->recipients[id].call != NULL) return true;
    return false;
}

static void send_next(struct recipient *recipient);

/* Sends the peer's next message. After a failure, the peer is skipped until the next round. */
static void on_response(void *arg, const struct http_response *response)
{
    struct recipient *recipient = arg;
    struct telemetry_share *share = recipient->share;
    recipient->call = NULL;
    if (share->is_stopped) return;
    if (response->status == 200) send_next(recipient);
    uint64_t now = clock_monotonic_ms();
    if (!is_in_flight(share)) share->next_ms = now + PAUSE_ROUNDS * (now - share->started_ms);
}

static void send_next(struct recipient *recipient)
{
    const struct telemetry_share *share = recipient->share;
    const struct backend *backend = share->backend;
    const char *address =
        recipient->node_id == share->backend->node_id ? NULL : backend->address(backend->self, recipient->node_id);
    if (address == NULL || recipient->sent_count == share->count) return;
    recipient->call = peer_http_post(share->backend, address, TELEMETRY_PATH, share->messages[recipient->sent_count++],
                                     TIMEOUT_MS, on_response, recipient);
}

static void on_timer(void *arg)
{
    struct telemetry_share *share = arg;
    uint64_t now = clock_monotonic_ms();
    if (now < share->next_ms || is_in_flight(share)) return;
    free_round(share);
    telemetry_export(share->backend->telemetry, share->backend->node_id, add_message, share);
    share->started_ms = now;
    for (uint32_t id = 1; id <= LIMIT_RAFT_NODES_MAX; id++) {
        share->recipients[id].sent_count = 0;
        send_next(&share->recipients[id]);
    }
}

struct telemetry_share *telemetry_share_new(const struct backend *backend)
{
    struct telemetry_share *share = mem_zalloc(sizeof *share);
    share->backend = backend;
    for (uint32_t id = 1; id <= LIMIT_RAFT_NODES_MAX; id++)
        share->recipients[id] = (struct recipient){.share = share, .node_id = id};
    share->timer = net_timer_start(backend->loop, INTERVAL_MS, INTERVAL_MS, on_timer, share);
    return share;
}

void telemetry_share_stop(struct telemetry_share *share)
{
    share->is_stopped = true;
    net_timer_stop(&share->timer);
}

void telemetry_share_free(struct telemetry_share *share)
{
    if (share == NULL) return;
    free_round(share);
    free(share);
}
