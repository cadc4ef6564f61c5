/* HTTP calls for the REST fallback and for probing whether the home coordinator is ready. */
#include "worker/agent/agent_internal.h"

#define ASSIGNMENTS_BYTES_MAX (1u << 30) /* Each assignment in a response has its own copy of its files. */
#define WORKERS_PATH "/api/v1/cluster/workers/"

struct rest_reply {
    struct json *body; /* NULL if the body is missing or is not JSON. */
    const char *code;
    uint64_t incarnation;
};

static struct rest_reply parse_reply(const struct http_response *response)
{
    struct rest_reply reply = {0};
    if (response->status == 0 || json_parse(&reply.body, response->body, NULL) != 0) return reply;
    reply.code = json_text_or(reply.body, "code", NULL);
    reply.incarnation = json_u64_or(reply.body, "incarnation", 0);
    return reply;
}

static void on_probed(void *arg, const struct http_response *response)
{
    struct agent *agent = arg;
    agent->probe = NULL;
    agent_step(agent, (struct session_event){.kind = SESSION_PROBED, .http_status = response->status});
    agent_free_if_idle(agent);
}

void agent_probe(struct agent *agent, const char *url)
{
    text_builder_clear(&agent->text);
    text_append_format(&agent->text, "%s/readyz", url);
    agent->probe = http_client_start(agent->loop, &(struct http_call){.method = HTTP_GET,
                                                                      .url = text_builder_cstr(&agent->text),
                                                                      .timeout_ms = PROBE_TIMEOUT_MS,
                                                                      .on_done = on_probed,
                                                                      .arg = agent});
}

static void post(struct agent *agent, const char *url, const char *path, struct text body, http_done_fn on_done)
{
    struct http_header key = {.name = "x-api-key", .value = agent->api_key};
    text_builder_clear(&agent->text);
    text_append_format(&agent->text, "%s" WORKERS_PATH "%s", url, path);
    if (agent->call != NULL) return; /* Only one request is in flight at a time. Its response also serves this call. */
    agent->call = http_client_start(agent->loop, &(struct http_call){.method = HTTP_POST,
                                                                     .url = text_builder_cstr(&agent->text),
                                                                     .headers = &key,
                                                                     .headers_count = agent->api_key == NULL ? 0 : 1,
                                                                     .content_type = "application/json",
                                                                     .body = body,
                                                                     .response_bytes_max = ASSIGNMENTS_BYTES_MAX,
                                                                     .timeout_ms = REST_TIMEOUT_MS,
                                                                     .on_done = on_done,
                                                                     .arg = agent});
}

static void on_registered(void *arg, const struct http_response *response)
{
    struct agent *agent = arg;
    struct wire_welcome welcome;
    agent->call = NULL;
    struct rest_reply reply = parse_reply(response);
    arena_reset(&agent->in);
    bool is_parsed = response->status == 201 && wire_welcome_read(&welcome, &agent->in, reply.body, NULL) == 0;
    agent_step(agent, (struct session_event){.kind = SESSION_REGISTERED,
                                             .http_status = response->status,
                                             .error_code = reply.code,
                                             .reason = json_text_or(reply.body, "error", NULL),
                                             .incarnation = reply.incarnation,
                                             .welcome = is_parsed ? &welcome : NULL});
    json_free(reply.body);
    agent_free_if_idle(agent);
}

void agent_register(struct agent *agent, const char *url, struct ws_frame *frame)
{
    OWNED(text_builder) body = {0};
    struct json_writer w = json_writer_of(&body);
    agent_complete_frame(agent, frame);
    wire_register_write(&w, &frame->identify);
    post(agent, url, "register", text_builder_view(&body), on_registered);
}

static void on_heartbeat_response(void *arg, const struct http_response *response)
{
    struct agent *agent = arg;
    struct wire_heartbeat_response content;
    agent->call = NULL;
    struct rest_reply reply = parse_reply(response);
    arena_reset(&agent->in);
    bool is_parsed =
        response->status == 200 && wire_heartbeat_response_read(&content, &agent->in, reply.body, NULL) == 0;
    agent_count_heartbeat(agent, "rest", is_parsed ? "ok" : "failed");
    agent_step(agent, (struct session_event){.kind = SESSION_HEARTBEAT_ANSWERED,
                                             .http_status = response->status,
                                             .incarnation = reply.incarnation,
                                             .response = is_parsed ? &content : NULL});
    json_free(reply.body);
    agent_free_if_idle(agent);
}

void agent_heartbeat(struct agent *agent, const char *url, struct ws_frame *frame)
{
    OWNED(text_builder) body = {0}, path = {0};
    struct json_writer w = json_writer_of(&body);
    struct wire_heartbeat part;
    agent_complete_frame(agent, frame);
    if (agent->heartbeat_cursor >= frame->heartbeat.pipelines_count) agent->heartbeat_cursor = 0;
    agent->heartbeat_cursor = wire_heartbeat_part(&frame->heartbeat, agent->heartbeat_cursor, &part);
    part.has_desired_index = frame->heartbeat.has_desired_index;
    part.copies_count = frame->heartbeat.copies_count;
    part.conditions_count = frame->heartbeat.conditions_count;
    wire_heartbeat_write(&w, &part);
    text_append_format(&path, "%s/heartbeat", agent->worker_id);
    post(agent, url, text_builder_cstr(&path), text_builder_view(&body), on_heartbeat_response);
}
