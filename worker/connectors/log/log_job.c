/* Names and runs the clients of a log, and probes its servers. */
#include "worker/connectors/log/log_job.h"

#include "common/base/arena.h"
#include "common/base/mem.h"
#include "common/catalog/nats_syntax.h"

#define CONSUMER_END "~" /* A session id starts with the name of its consumer. */

/* ---- Sessions ---- */

static void add_filter(struct source_session *session, struct text filter, struct text group UNUSED,
                       enum delivery delivery UNUSED)
{
    source_session_add_filter(session, (struct connection_filter){.filter = mem_strndup(filter.data, filter.length),
                                                                  .delivery = DELIVERY_AT_LEAST_ONCE});
}

/* Positions do not depend on the user, unlike the sessions of a broker. */
static void locate(struct source_session *session, const struct connector_params *params)
{
    OWNED(text_builder) address = {0};
    (void)session->class->probe->address(params, &address);
    session->address = session->broker = bytes_crc32c(0, text_builder_cstr(&address), address.length) | 1;
}

static void identify(const struct session_request *requests, uint32_t count, const char *pipeline_id,
                     bool keeps_ids UNUSED)
{
    for (const struct session_request *request = requests; request < requests + count; request++) {
        struct source_session *session = request->session;
        if (session == NULL) continue;
        struct text_builder id = {0};
        text_append_format(&id, LOG_CONSUMER_PREFIX "%s" CONSUMER_END "%s-", pipeline_id, session->class->type);
        session->is_persistent = session->filters_count > 0;
        if (session->is_persistent) {
            text_append_format(&id, "%08x", session->tag);
            locate(session, request->params);
        } else {
            text_append_format(&id, "to-%s", request->connector);
        }
        session->id = text_builder_take(&id);
    }
}

/* For topic names without wildcards, subjects_overlap tests equality. */
const struct session_ops log_session_ops = {
    .filters_conflict = subjects_overlap, .add_filter = add_filter, .locate = locate, .identify = identify};

/* ---- Jobs ---- */

bool log_fail(struct log_client *client, enum connection_end end, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    client->end = end;
    text_builder_clear(&client->error);
    text_append_format_list(&client->error, format, args);
    va_end(args);
    return false;
}

bool log_watch_login(struct log_client *client, int fd)
{
    return job_thread_watch_socket(&container_of(client, struct log_job, client)->thread, fd);
}

static void disconnect(struct job_thread *thread)
{
    struct log_client *client = &container_of(thread, struct log_job, thread)->client;
    if (client->handle != NULL) client->driver->disconnect(client);
    client->handle = NULL;
    client->is_connected = false;
}

void log_job_disconnect(struct log_job *job)
{
    disconnect(&job->thread);
}

static const char *work(struct job_thread *thread)
{
    struct log_job *job = container_of(thread, struct log_job, thread);
    struct log_client *client = &job->client;
    if (!client->is_connected) {
        connector_params_reload(&client->params);
        client->is_connected = client->driver->connect(client);
    }
    if (client->is_connected && (job->work == NULL || job->work(job))) return NULL;
    disconnect(thread);
    return text_builder_cstr(&client->error);
}

static void on_done(struct job_thread *thread, const char *error)
{
    const struct log_job *job = container_of(thread, struct log_job, thread);
    job->on_done(job->self, error);
}

static void on_closed(struct job_thread *thread)
{
    struct log_job *job = container_of(thread, struct log_job, thread);
    connector_params_free(&job->client.params);
    text_builder_free(&job->client.error);
    free(job->client.consumer);
    job->free(job);
}

void log_job_open(struct log_job *job, uv_loop_t *loop, const struct connection_class *class,
                  const struct connector_params *params, const char *session_id)
{
    static const struct job_thread_ops ops = {work, disconnect, on_done, on_closed};
    job->type = class->type;
    job->client.driver = class->log;
    job->client.params = connector_params_copy(params);
    job->client.consumer = mem_strndup(session_id, strcspn(session_id, CONSUMER_END));
    job->client.timeout_ms = connector_param_number(params, class->type, "timeout_ms");
    job_thread_open(&job->thread, loop, &ops);
}

/* ---- Probes ---- */

struct log_probe {
    struct probe base;
    struct log_job job;
    struct probe_request request;
    struct arena arena; /* Owns `items`. */
    struct probe_item *items; /* The thread's copy of request.items. */
};

static bool find_topics(struct log_job *job)
{
    struct log_probe *probe = container_of(job, struct log_probe, job);
    struct log_client *client = &job->client;
    uint32_t partitions;
    for (uint32_t i = 0; i < probe->request.items_count && !job_thread_is_closing(&job->thread); i++) {
        if (client->handle == NULL && !client->driver->connect(client)) return false;
        client->lacks_topic = false;
        if (client->driver->count_partitions(client, probe->items[i].filter, &partitions)) continue;
        if (client->end != CONNECTION_REFUSED && !client->lacks_topic) return false;
        probe->items[i].refusal = arena_text(&probe->arena, text_builder_view(&client->error)).data;
        log_job_disconnect(job);
    }
    return true;
}

static void on_probed(void *self, const char *error)
{
    struct log_probe *probe = self;
    probe->base.is_rejected = error != NULL && probe->job.client.end == CONNECTION_REFUSED;
    for (uint32_t i = 0; i < probe->request.items_count; i++) probe->request.items[i].refusal = probe->items[i].refusal;
    probe->request.on_result(probe->request.self, error);
}

static void free_probe(struct log_job *job)
{
    struct log_probe *probe = container_of(job, struct log_probe, job);
    arena_free(&probe->arena);
    free(probe);
}

static void drop_probe(struct probe *probe)
{
    job_thread_close(&container_of(probe, struct log_probe, base)->job.thread);
}

struct probe *log_probe(const struct probe_request *request)
{
    struct log_probe *probe = mem_alloc(sizeof *probe);
    *probe = (struct log_probe){.base.drop = drop_probe,
                                .job = {.work = find_topics, .on_done = on_probed, .free = free_probe, .self = probe},
                                .request = *request};
    probe->items = arena_zalloc(&probe->arena, (request->items_count + 1) * sizeof *probe->items);
    for (uint32_t i = 0; i < request->items_count; i++)
        probe->items[i].filter = arena_text(&probe->arena, text_of(request->items[i].filter)).data;
    log_job_open(&probe->job, request->loop, request->class, request->params, request->session_id);
    if (request->timeout_ms > 0) probe->job.client.timeout_ms = request->timeout_ms;
    job_thread_run(&probe->job.thread);
    return &probe->base;
}
