/* Probes other workers at the request of a coordinator that has lost contact with them
 * (docs/internals/control-protocol.md). */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "worker/agent/agent_internal.h"

struct peer_probe {
    struct list node; /* Link in agent->peer_probes. */
    struct agent *agent;
    uint64_t session;
    char *pipeline_id; /* See ws_probe_peer. */
    uint64_t late_ms; /* A later error counts as a timeout. A connect that times out yields ERR_UNREACHABLE. */
    struct http_client_request *call;
};

/* Any response shows that the worker is alive, regardless of its status. */
static bool is_unreachable(const struct peer_probe *probe, const struct http_response *response)
{
    const struct agent_work *work = &probe->agent->work;
    if (response->error != ERR_UNREACHABLE && response->error != ERR_CLOSED) return response->error == ERR_TIMEOUT;
    return probe->pipeline_id == NULL || clock_monotonic_ms() >= probe->late_ms ||
           !work->has_primary(work->self, probe->pipeline_id);
}

static void on_response(void *arg, const struct http_response *response)
{
    struct peer_probe *probe = arg;
    struct agent *agent = probe->agent;
    uint64_t session = probe->session;
    bool has_failed = is_unreachable(probe, response);
    list_remove(&probe->node);
    free(probe->pipeline_id);
    free(probe);
    if (has_failed) {
        const char *error = response->error_detail != NULL ? response->error_detail : err_text(response->error);
        struct ws_frame frame = {.kind = WS_FRAME_PEER_UNREACHABLE,
                                 .peer_unreachable = {.session = session, .error = error}};
        agent_step(agent, (struct session_event){.kind = SESSION_PEER_UNREACHABLE, .frame = &frame});
    }
    agent_free_if_idle(agent);
}

static bool is_probing(const struct agent *agent, uint64_t session)
{
    LIST_EACH (node, &agent->peer_probes)
        if (container_of(node, struct peer_probe, node)->session == session) return true;
    return false;
}

void agent_probe_peer(struct agent *agent, const struct ws_probe_peer *request)
{
    if (agent->is_closing || is_probing(agent, request->session)) return;
    OWNED(text_builder) url = {0};
    text_append_format(&url, "%s/livez", request->address);
    struct peer_probe *probe = mem_zalloc(sizeof *probe);
    *probe = (struct peer_probe){
        .agent = agent, .session = request->session, .late_ms = clock_monotonic_ms() + request->timeout_ms * 3 / 4};
    mem_replace(&probe->pipeline_id, request->pipeline_id);
    list_append(&agent->peer_probes, &probe->node);
    probe->call = http_client_start(agent->loop, &(struct http_call){.method = HTTP_GET,
                                                                     .url = text_builder_cstr(&url),
                                                                     .timeout_ms = request->timeout_ms,
                                                                     .on_done = on_response,
                                                                     .arg = probe});
}

void agent_cancel_peer_probes(struct agent *agent)
{
    LIST_EACH (node, &agent->peer_probes) http_client_cancel(container_of(node, struct peer_probe, node)->call);
}
