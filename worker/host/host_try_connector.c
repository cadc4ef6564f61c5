/* Tests a connector or samples its messages. Each attempt has a random session id and a thread of its own, so it
 * neither takes over a pipeline's session nor delays its data thread. */
#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "common/catalog/connector_type.h"
#include "worker/connectors/registry.h"
#include "worker/host/host_inspect.h"
#include "worker/host/host_internal.h"
#include "worker/runtime/inspect/preview.h"

#define ATTEMPTS_MAX 8u
#define SECONDS_MAX 8u
#define RECEIVED_MAX 100000u /* Sampling ends early after this many messages. */
#define TOPICS_MAX 20000u
#define TOPICS_BYTES_MAX (8u << 20)
#define MESSAGES_BYTES_MAX (2u << 20)

struct sampled_topic {
    struct text_builder json; /* An open JSON object with the topic's latest message. */
    uint64_t count; /* Live messages. */
    uint64_t last_wall_ms; /* Arrival time of the last live message, or 0. */
    bool has_retained;
};

struct sample {
    char *filter; /* NULL for a test. */
    uint64_t seconds, limit, received;
    struct loader *loader;
    struct text_builder messages; /* The elements of a JSON array. */
    struct map topics; /* The values are struct sampled_topic. */
    size_t topics_bytes; /* Total length of sampled_topic.json. */
    bool has_more_topics;
};

struct attempt { /* Belongs to its thread from on_start until on_result. */
    struct thread_task task;
    struct host *host;
    struct data_thread *thread;
    const struct connection_class *class;
    struct connector_params params;
    char *name;
    struct text_builder session_id;
    struct probe *probe;
    char *scratch_topic, *capabilities; /* See probe.h. Both may be NULL. */
    struct sample sample;
    struct text_builder error;
    uint64_t started_ms;
    host_reply_fn done;
    void *arg;
};

/* ---- The reply ---- */

/* Writes null for 0. A retained message has no time, because the broker does not send the time of its publication. */
static void put_arrival(struct json_writer *w, uint64_t wall_ms)
{
    if (wall_ms == 0)
        json_field_null(w, "at");
    else
        json_field_time(w, "at", wall_ms);
}

static void put_sample(struct json_writer *w, const struct sample *sample)
{
    json_field_u64(w, "received", sample->received);
    json_field_array(w, "topics");
    MAP_EACH (entry, &sample->topics) {
        const struct sampled_topic *topic = entry->value;
        json_put_raw(w, text_builder_view(&topic->json));
        json_field_u64(w, "count", topic->count);
        json_field_bool(w, "has_retained", topic->has_retained);
        put_arrival(w, topic->last_wall_ms);
        json_end_object(w);
    }
    json_end_array(w);
    json_field_bool(w, "topics_truncated", sample->has_more_topics);
    json_field_array(w, "messages");
    text_append(w->out, text_builder_view(&sample->messages));
    json_end_array(w);
}

static void attempt_free(struct attempt *attempt)
{
    MAP_EACH (entry, &attempt->sample.topics) {
        text_builder_free(&((struct sampled_topic *)entry->value)->json);
        free(entry->value);
    }
    map_free(&attempt->sample.topics);
    text_builder_free(&attempt->sample.messages);
    free(attempt->sample.filter);
    free(attempt->scratch_topic);
    free(attempt->capabilities);
    connector_params_free(&attempt->params);
    free(attempt->name);
    text_builder_free(&attempt->session_id);
    text_builder_free(&attempt->error);
    free(attempt);
}

/* Runs on the thread pool, because the thread may still wait for a name lookup. */
static void join_thread(uv_work_t *work)
{
    data_thread_join(((struct attempt *)work->data)->thread);
}

static void on_joined(uv_work_t *work, int status UNUSED)
{
    struct host *host = ((struct attempt *)work->data)->host;
    attempt_free(work->data);
    free(work);
    host->connector_attempts--;
    host->jobs--;
    host_finish_if_closed(host);
}

static void on_finished(struct thread_task *task)
{
    struct attempt *attempt = container_of(task, struct attempt, task);
    OWNED(text_builder) reply = {0}, address = {0};
    struct json_writer w = json_writer_of(&reply);
    if (attempt->class != NULL && attempt->class->probe != NULL)
        (void)attempt->class->probe->address(&attempt->params, &address);
    json_begin_object(&w);
    json_field_bool(&w, "ok", attempt->error.length == 0);
    json_field_cstr(&w, "error", attempt->error.length == 0 ? NULL : attempt->error.data);
    json_field_cstr(&w, "address", address.data);
    json_field_cstr(&w, "worker_id", attempt->host->worker_id);
    json_field_u64(&w, "elapsed_ms", clock_monotonic_ms() - attempt->started_ms);
    if (attempt->capabilities != NULL) json_field_raw(&w, "broker", text_of(attempt->capabilities));
    if (attempt->sample.filter != NULL) put_sample(&w, &attempt->sample);
    json_end_object(&w);
    attempt->done(attempt->arg, text_builder_view(&reply));

    uv_work_t *work = mem_zalloc(sizeof *work);
    work->data = attempt;
    INVARIANT(uv_queue_work(attempt->host->control_loop, work, join_thread, on_joined) == 0);
}

/* ---- The attempt's thread ---- */

static void on_result(void *self, const char *error)
{
    struct attempt *attempt = self;
    if (error != NULL) text_append_cstr(&attempt->error, error);
    if (attempt->probe != NULL) mem_replace(&attempt->capabilities, attempt->probe->capabilities);
    probe_drop(attempt->probe);
    attempt->task.run = on_finished;
    mailbox_post(attempt->host->mailbox, &attempt->task.item);
}

static void count_topic(struct sample *sample, const struct connection_message *message, uint64_t wall_ms)
{
    struct sampled_topic *topic = map_get(&sample->topics, message->topic);
    if (topic == NULL && (sample->topics.count == TOPICS_MAX || sample->topics_bytes > TOPICS_BYTES_MAX)) {
        sample->has_more_topics = true;
        return;
    }
    if (topic == NULL) {
        topic = mem_zalloc(sizeof *topic);
        (void)map_put(&sample->topics, message->topic, topic);
    }
    topic->has_retained |= message->is_retained;
    if (message->is_retained && topic->count > 0) return;
    topic->count += !message->is_retained;
    topic->last_wall_ms = wall_ms;
    sample->topics_bytes -= topic->json.length;
    text_builder_clear(&topic->json);
    struct json_writer w = json_writer_of(&topic->json);
    json_begin_object(&w);
    preview_message(&w, message->topic, message->payload, PREVIEW_SHORT_BYTES);
    sample->topics_bytes += topic->json.length;
}

static void on_message(void *self, const struct connection_message *message)
{
    struct sample *sample = &((struct attempt *)self)->sample;
    uint64_t wall_ms = message->is_retained ? 0 : clock_wall_ms();
    count_topic(sample, message, wall_ms);
    if (++sample->received == RECEIVED_MAX) sample->loader->cancel(sample->loader, NULL);
    if (sample->received > sample->limit || sample->messages.length > MESSAGES_BYTES_MAX) return;
    struct json_writer w = {.out = &sample->messages, .needs_comma = sample->received > 1};
    json_begin_object(&w);
    put_arrival(&w, wall_ms);
    json_field_bool(&w, "retained", message->is_retained);
    preview_message(&w, message->topic, message->payload, PREVIEW_BYTES);
    json_end_object(&w);
}

static void start_sample(struct attempt *attempt)
{
    struct sample *sample = &attempt->sample;
    struct text filter = text_of(sample->filter);
    const char *hint = NULL;
    struct connection like = {
        .class = attempt->class,
        .options = {.thread = attempt->thread, .params = &attempt->params, .session_id = attempt->session_id.data}};
    struct load_request request = {.connection = &like,
                                   .filters = &filter,
                                   .filters_count = 1,
                                   .live_ms = (uint32_t)sample->seconds * 1000,
                                   .on_message = on_message,
                                   .on_done = on_result,
                                   .self = attempt};
    if (attempt->class->source == NULL || attempt->class->source->load == NULL ||
        connector_has_capability(text_of(attempt->class->type), NULL, CONNECTOR_TABLES))
        text_append_format(&attempt->error, "%s connectors have no messages to sample", attempt->class->type);
    else if (attempt->class->log != NULL &&
             connector_topic_syntax(text_of(attempt->class->type))->filter_problem(filter, &hint) != NULL)
        text_append_format(&attempt->error, "topic is missing or invalid; %s", hint);
    else if (!topic_is_filter(filter))
        text_append_cstr(&attempt->error, "topic is not a valid topic filter, such as plant/+/temperature or plant/#");
    else if (attempt->class->log == NULL && text_starts_with(filter, "$") && !text_starts_with(filter, "$SYS/"))
        text_append_cstr(&attempt->error,
                         "only $SYS/ topics may start with $, because a shared subscription would take "
                         "messages from pipelines; remove the prefix");
    else if (sample->seconds == 0 || sample->seconds > SECONDS_MAX)
        text_append_format(&attempt->error, "seconds must be from 1 to %u", SECONDS_MAX);
    else
        sample->loader = attempt->class->source->load(&request, &attempt->error);
}

static void start_probe(struct attempt *attempt)
{
    attempt->probe = attempt->class->probe->open(&(struct probe_request){.class = attempt->class,
                                                                         .loop = &attempt->thread->loop,
                                                                         .params = &attempt->params,
                                                                         .stored_name = attempt->name,
                                                                         .session_id = attempt->session_id.data,
                                                                         .timeout_ms = LIMIT_CONNECT_TIMEOUT_MS,
                                                                         .must_authenticate = true,
                                                                         .scratch_topic = attempt->scratch_topic,
                                                                         .on_result = on_result,
                                                                         .self = attempt});
    if (attempt->probe == NULL)
        text_append_cstr(&attempt->error, "a parameter is invalid; check the address and the values of its secrets");
}

static void on_start(struct thread_task *task)
{
    struct attempt *attempt = container_of(task, struct attempt, task);
    if (attempt->error.length == 0) (attempt->sample.filter != NULL ? start_sample : start_probe)(attempt);
    if (attempt->probe == NULL && attempt->sample.loader == NULL) on_result(attempt, NULL);
}

/* ---- Starting ---- */

/* Sets attempt->error on failure. */
static void resolve_connector(struct attempt *attempt, const struct json *connector, bool may_use_secrets)
{
    const char *type = json_text_or(connector, "connector_type", "");
    struct text_builder *why = &attempt->error;
    struct text value;
    mem_replace(&attempt->name, json_text_or(connector, "name", NULL));
    for (const struct json *param = json_first(json_get(connector, "params")); param != NULL;
         param = json_next(param)) {
        if (json_as_text(param, &value) != 0) continue;
        if (!may_use_secrets && (text_starts_with(value, "env:") || text_starts_with(value, "file:"))) {
            text_append_format(why, "cannot try a connector that uses %s on a worker without --api-key", value.data);
            return;
        }
        if (connector_params_add(&attempt->params, text_of(json_key(param)), value, attempt->host->secrets_dir, why) !=
            0)
            return;
    }
    const struct connection_class *class =
        connector_class_find(text_of(type), connector_param(&attempt->params, "client", NULL));
    if (class == NULL || class->probe == NULL)
        text_append_format(why, "this worker cannot test connectors of type %s", type);
    else if (connector_params_check_conflicts(&attempt->params, type, why) == 0)
        attempt->class = class;
}

int host_try_connector(struct host *host, const struct json *request, bool may_use_secrets, host_reply_fn done,
                       void *arg)
{
    struct data_thread *thread;
    if (host->is_closing || host->connector_attempts == ATTEMPTS_MAX || data_thread_start(&thread) != 0)
        return ERR_FULL;
    struct attempt *attempt = mem_zalloc(sizeof *attempt);
    *attempt = (struct attempt){
        .task.run = on_start,
        .host = host,
        .thread = thread,
        .sample = {.seconds = json_u64_or(request, "seconds", 0), .limit = json_u64_or(request, "limit", 0)},
        .started_ms = clock_monotonic_ms(),
        .done = done,
        .arg = arg};
    mem_replace(&attempt->sample.filter, json_text_or(request, "topic", NULL));
    const char *scratch_topic = json_text_or(request, "scratch_topic", "");
    if (topic_is_valid(text_of(scratch_topic))) attempt->scratch_topic = mem_strdup(scratch_topic);
    resolve_connector(attempt, json_get(request, "connector"), may_use_secrets);
    if (attempt->class != NULL) session_append_random_id(&attempt->session_id, attempt->class, &attempt->params);
    host->connector_attempts++;
    host->jobs++;
    data_thread_post(thread, &attempt->task);
    return 0;
}
