/* Implements the server, client and backend for the worker API tests. See rig.h. */
#include "tests/unit/worker/api/rig.h"

#include <stdio.h>
#include <stdlib.h>

#include "common/base/mem.h"
#include "common/vpl/program/program.h"
#include "tests/unit/test.h"
#include "worker/host/host_inspect.h"

/* ---- Backend that runs the real engine without connectors ---- */
static struct rig_pipeline *find(struct rig *rig, const char *id)
{
    for (uint32_t i = 0; i < rig->pipelines_count; i++)
        if (!rig->pipelines[i].is_stopped && strcmp(rig->pipelines[i].id, id) == 0) return &rig->pipelines[i];
    return NULL;
}
static void view(const struct rig_pipeline *p, struct host_view *out)
{
    const struct pipeline_counters *c = pipeline_counters(p->pipeline);
    *out = (struct host_view){.pipeline_id = p->id,
                              .name = p->name,
                              .group = "",
                              .state = p->is_stopped   ? RUN_STOPPED
                                       : p->is_running ? RUN_RUNNING
                                                       : RUN_STARTING,
                              .error = p->is_running ? NULL : "broker b1:1883: connection refused",
                              .source = text_of(p->source),
                              .epoch = p->epoch,
                              .counts = {.events_in = c->events_in,
                                         .events_out = c->outputs_published + c->outputs_terminal,
                                         .events_filtered = c->events_filtered}};
}
static void on_status(void *self, struct worker_status *out)
{
    *out = ((struct rig *)self)->status;
}
/* The host_* functions below are stubs for worker/host. Their `host` argument points to the rig. */
static struct rig *rig_of(struct host *host)
{
    return (struct rig *)(void *)host;
}
void host_each(struct host *host, void (*fn)(void *arg, const struct host_view *view), void *arg)
{
    struct rig *rig = rig_of(host);
    for (uint32_t i = 0; i < rig->pipelines_count; i++) {
        struct host_view pipeline;
        view(&rig->pipelines[i], &pipeline);
        fn(arg, &pipeline);
    }
}
void host_each_aside(struct host *host UNUSED, void (*fn)(void *arg, const char *path) UNUSED, void *arg UNUSED)
{
}

void host_each_expiring_certificate(const struct host *host,
                                    void (*fn)(void *arg, const char *connector, uint64_t expires_ms), void *arg)
{
    (void)host;
    (void)fn;
    (void)arg;
}
bool host_get(struct host *host, const char *pipeline_id, struct host_view *out)
{
    struct rig_pipeline *pipeline = find(rig_of(host), pipeline_id);
    if (pipeline != NULL) view(pipeline, out);
    return pipeline != NULL;
}
static void on_output(void *self, const struct pipeline_output *output)
{
    struct rig *rig = self;
    if (output->kind == PIPELINE_OUTPUT_LINE || rig->injected.outputs_count == ARRAY_COUNT(rig->outputs)) return;
    size_t at = rig->injected.outputs_count++;
    text_builder_clear(&rig->output_texts[at]);
    text_append(&rig->output_texts[at], output->event_type);
    pipeline_output_fields(output, &rig->output_texts[at]);
    struct text all = text_builder_view(&rig->output_texts[at]);
    rig->outputs[at] = (struct host_output){
        .type = text_slice(all.data, output->event_type.length),
        .fields = text_slice(all.data + output->event_type.length, all.length - output->event_type.length),
        .timestamp_ms = output->time_ms};
}
static void complete_injection(void *arg)
{
    struct rig *rig = arg;
    rig->injected_done(rig->injected_arg, &rig->injected);
}
int host_inject(struct host *host, const char *id, struct host_request request, const struct host_event *events,
                size_t count, host_injected_fn done, void *arg)
{
    struct rig *rig = rig_of(host);
    struct rig_pipeline *pipeline = find(rig, id);
    if (pipeline == NULL) return ERR_NOT_FOUND;
    (void)request;
    if (!pipeline->is_running) return ERR_BUSY;
    rig->injected = (struct host_injection){.outputs = rig->outputs, .processing_us = 5};
    for (size_t i = 0; i < count; i++) {
        struct pipeline_result result;
        pipeline_inject(pipeline->pipeline, events[i].type, bytes_of(events[i].fields.data, events[i].fields.length),
                        1000, &result);
        if (result.outcome != PIPELINE_REJECTED) rig->injected.accepted++;
    }
    pipeline_batch_end(pipeline->pipeline);
    rig->injected_done = done;
    rig->injected_arg = arg;
    net_loop_defer(rig->loop, complete_injection, rig);
    return 0;
}
int host_discard_queue(struct host *host UNUSED, const char *pipeline_id UNUSED, const char *connector UNUSED,
                       uint64_t bytes UNUSED, host_discarded_fn done UNUSED, void *arg UNUSED)
{
    return ERR_BUSY;
}
int host_restore_checkpoint(struct host *host UNUSED, const char *id UNUSED, struct bytes_buffer *state UNUSED,
                            host_restored_fn done UNUSED, void *arg UNUSED)
{
    return ERR_BUSY;
}
int host_export(struct host *host UNUSED, const char *id UNUSED, struct host_export_request request UNUSED,
                struct host_export *out UNUSED)
{
    return ERR_NOT_FOUND;
}
int host_export_part(struct host *host UNUSED, const char *id UNUSED, struct host_export_request request UNUSED,
                     uint64_t part UNUSED, struct bytes_buffer *out UNUSED)
{
    return ERR_NOT_FOUND;
}
struct host_outputs host_poll_outputs(struct host *host UNUSED, const char *id UNUSED, const char *reader UNUSED)
{
    return (struct host_outputs){.is_stopped = true};
}
void host_end_outputs(struct host *host UNUSED, const char *id UNUSED, const char *reader UNUSED)
{
}
int host_accept_replication(struct host *host, const char *pipeline_id, uint64_t epoch, struct http_request *request,
                            const char *protocol UNUSED)
{
    (void)host, (void)pipeline_id, (void)epoch, (void)request;
    return ERR_BUSY;
}
int host_tail(struct host *host UNUSED, const char *pipeline_id UNUSED, const struct json *request UNUSED,
              struct json_writer *w UNUSED)
{
    return ERR_NOT_FOUND;
}
int host_inspect(struct host *host UNUSED, const char *pipeline_id UNUSED, const struct json *request UNUSED,
                 host_reply_fn done UNUSED, void *arg UNUSED)
{
    return ERR_BUSY;
}
int host_list_alarms(struct host *host UNUSED, const struct json *request UNUSED, host_reply_fn done UNUSED,
                     void *arg UNUSED)
{
    return ERR_INVALID;
}
int host_remove_alarm(struct host *host UNUSED, const char *pipeline_id UNUSED, uint64_t id UNUSED,
                      host_injected_fn done UNUSED, void *arg UNUSED)
{
    return ERR_BUSY;
}
int host_try_connector(struct host *host UNUSED, const struct json *request UNUSED, bool may_use_secrets UNUSED,
                       host_reply_fn done UNUSED, void *arg UNUSED)
{
    return ERR_FULL;
}
int host_check_edits(struct host *host UNUSED, const struct run_check *request UNUSED, struct arena *arena UNUSED,
                     host_reply_fn done UNUSED, void *arg UNUSED)
{
    return ERR_BUSY;
}
int host_read_history(struct host *host UNUSED, const char *pipeline_id UNUSED, const struct json *request UNUSED,
                      host_reply_fn done UNUSED, void *arg UNUSED)
{
    return ERR_NOT_FOUND;
}
int host_trace_rest(const struct host *host UNUSED, const char *pipeline_id UNUSED,
                    struct host_trace_cursor after UNUSED, struct json_writer *w UNUSED)
{
    return ERR_NOT_FOUND;
}
int host_trace(struct host *host UNUSED, const char *pipeline_id UNUSED, struct host_trace_cursor after UNUSED,
               struct json_writer *w UNUSED)
{
    return ERR_BUSY;
}
int host_read_share(struct host *host, const char *id, const struct host_share_request *request,
                    struct host_share_chunk *out)
{
    (void)host, (void)id, (void)request, (void)out;
    return ERR_NOT_FOUND;
}
static void on_collect(void *self)
{
    (void)self;
}
static void program_set(struct rig *rig, struct rig_pipeline *p, struct text source)
{
    struct diag_list why = {0};
    struct pipeline_options options = {.on_output = on_output, .self = rig};
    pipeline_free(p->pipeline);
    program_free(p->program);
    INVARIANT(vpl_compile(&p->program, source, &(struct vpl_options){.mode = VPL_DEPLOY}, &why) == 0);
    INVARIANT(pipeline_create(&p->pipeline, p->program, &options, &why) == 0);
    diag_list_free(&why);
    free(p->source);
    p->source = mem_strndup(source.data, source.length);
    p->epoch++;
}
const char *rig_add(struct rig *rig, const char *name, const char *source)
{
    INVARIANT(rig->pipelines_count < RIG_PIPELINES_MAX);
    struct rig_pipeline *p = &rig->pipelines[rig->pipelines_count];
    (void)snprintf(p->id, sizeof p->id, "id-%u", ++rig->pipelines_count);
    p->name = mem_strdup(name);
    p->is_running = true;
    program_set(rig, p, text_of(source));
    return p->id;
}

/* ---- Server ---- */
void rig_open(struct rig *rig, const struct rig_options *options)
{
    struct text_builder why = {0};
    *rig = (struct rig){.metrics = metrics_new()};
    rig->status = (struct worker_status){.transport = "none", .is_identified = true, .has_desired = true};
    rig->backend = (struct worker_backend){
        .self = rig, .host = (struct host *)(void *)rig, .status = on_status, .collect_metrics = on_collect};
    INVARIANT(net_loop_open(&rig->loop, &(struct net_loop_options){0}) == 0);
    INVARIANT(worker_api_open(&rig->api, rig->loop,
                              &(struct worker_api_options){.worker_id = "w-1",
                                                           .api_key = options->api_key,
                                                           .rate_limit = options->rate_limit,
                                                           .metrics = rig->metrics,
                                                           .backend = &rig->backend}) == 0);
    INVARIANT(http_server_open(&rig->server, rig->loop, &(struct http_server_options){.bind = "127.0.0.1"},
                               worker_api_handler(rig->api), &why) == 0);
    worker_api_set_server(rig->api, rig->server);
}
static void on_server_closed(void *arg)
{
    ((struct rig *)arg)->is_server_closed = true;
}
void rig_close(struct rig *rig)
{
    worker_api_set_server(rig->api, NULL);
    http_server_close(rig->server, on_server_closed, rig);
    INVARIANT(net_loop_run_until(rig->loop, &rig->is_server_closed, TEST_TIMEOUT_MS) == 0);
    worker_api_free(rig->api);
    net_loop_stop(rig->loop);
    net_loop_run(rig->loop);
    net_loop_close(rig->loop);
    metrics_free(rig->metrics);
    for (uint32_t i = 0; i < rig->pipelines_count; i++) {
        pipeline_free(rig->pipelines[i].pipeline);
        program_free(rig->pipelines[i].program);
        free(rig->pipelines[i].name);
        free(rig->pipelines[i].source);
    }
    for (size_t i = 0; i < ARRAY_COUNT(rig->output_texts); i++) text_builder_free(&rig->output_texts[i]);
}

/* ---- Client ---- */
static void on_done(void *arg, const struct http_response *response)
{
    struct rig_reply *reply = arg;
    struct json_error why;
    reply->is_done = true;
    reply->error = response->error;
    reply->status = response->status;
    reply->body = mem_strndup(response->body.data == NULL ? "" : response->body.data, response->body.length);
    for (size_t i = 0; i < response->headers_count; i++)
        free(map_put_cstr(&reply->headers, response->headers[i].name, mem_strdup(response->headers[i].value)));
    if (json_parse(&reply->json, text_of(reply->body), &why) != 0) reply->json = NULL;
}
struct rig_reply rig_send(struct rig *rig, const struct rig_request *request)
{
    struct rig_reply reply = {0};
    struct text_builder url = {0};
    struct http_header headers[2];
    size_t count = 0;
    if (request->key != NULL) headers[count++] = (struct http_header){"x-api-key", request->key};
    if (request->request_id != NULL) headers[count++] = (struct http_header){"x-request-id", request->request_id};
    text_append_format(&url, "http://127.0.0.1:%u%s", http_server_port(rig->server), request->path);
    struct http_call call = {.method = request->method,
                             .url = text_builder_cstr(&url),
                             .headers = headers,
                             .headers_count = count,
                             .timeout_ms = TEST_TIMEOUT_MS / 2,
                             .on_done = on_done,
                             .arg = &reply};
    if (request->body != NULL) {
        call.content_type = request->content_type == NULL ? "application/json" : request->content_type;
        call.body = text_of(request->body);
    }
    (void)http_client_start(rig->loop, &call);
    INVARIANT(net_loop_run_until(rig->loop, &reply.is_done, TEST_TIMEOUT_MS) == 0);
    text_builder_free(&url);
    return reply;
}
struct rig_reply rig_get(struct rig *rig, const char *path)
{
    return rig_send(rig, &(struct rig_request){.method = HTTP_GET, .path = path});
}
struct rig_reply rig_post(struct rig *rig, const char *path, const char *body)
{
    return rig_send(rig, &(struct rig_request){.method = HTTP_POST, .path = path, .body = body});
}
const char *rig_header(const struct rig_reply *reply, const char *name)
{
    const char *value = map_get_cstr(&reply->headers, name);
    return value == NULL ? "" : value;
}
const char *rig_error(struct rig_reply reply)
{
    static char text[128];
    const char *id = json_text_or(reply.json, "request_id", "");
    bool has_shape =
        json_is(json_get(reply.json, "error"), JSON_STRING) && strcmp(id, rig_header(&reply, "x-request-id")) == 0;
    (void)snprintf(text, sizeof text, "%u %s%s", reply.status, json_text_or(reply.json, "code", "-"),
                   has_shape ? "" : " (shape)");
    rig_reply_free(&reply);
    return text;
}
void rig_reply_free(struct rig_reply *reply)
{
    MAP_EACH (at, &reply->headers) free(at->value);
    map_free(&reply->headers);
    json_free(reply->json);
    free(reply->body);
    *reply = (struct rig_reply){0};
}
