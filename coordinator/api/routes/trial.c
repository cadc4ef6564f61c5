/* Handlers for /validate and /trial. Validation compiles a program. A trial runs a program on sample messages,
 * optionally next to the deployed program for comparison. Nothing is stored or published. A trial leaks no data to a
 * viewer, because programs run with masked secrets, empty state and only the messages in the request. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/payload_text.h"
#include "common/json/scan.h"
#include "common/vpl/syntax/secrets.h"
#include "coordinator/api/compile/compile.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/routes/trial.h"
#include "coordinator/api/worker_calls/inject.h"

#define AFTER_MS_MAX (366ull * 24 * 3600 * 1000) /* Latest arrival time of a sample message. */
#define POLL_INTERVAL_MS 100u /* Interval between polls for live inputs. */
#define LAST_RESPONSE_GRACE_MS 200u /* Extra time for the last response after the sampling period ends. */

/* ---- Validation and the "against" field ---- */
struct against {
    const struct group *group; /* NULL if the request has no "against" field. */
    const struct spec_pipeline *pipeline;
};

/* Looks up the deployed pipeline that the "against" field names. On error, responds and returns false. */
static bool read_against(struct request *req, struct against *out)
{
    struct text path, name, pipeline;
    const struct json *against = json_get(req->body, "against");
    *out = (struct against){0};
    if (against == NULL || json_is(against, JSON_NULL)) return true;
    if (!api_body_text(req, "against", &path)) return false;
    (void)text_cut(path, '/', &name, &pipeline);
    req->args[0] = arena_text(&req->arena, name).data; /* The arguments are the object in the audit log. */
    req->args[1] = arena_text(&req->arena, pipeline).data;
    out->group = control_group(backend_control(req->backend), req->args[0]);
    out->pipeline = out->group == NULL ? NULL : spec_pipeline_find(out->group->spec, pipeline);
    if (out->pipeline == NULL)
        request_fail(req, 404, "pipeline_not_found", "There is no pipeline '%.*s'", TEXT_ARGS(path));
    return out->pipeline != NULL;
}

static struct file_bundle copy_files(struct request *req, const struct label_list *files)
{
    return file_bundle_copy(spec_bundle(files, &req->arena), &req->arena);
}

/* Reads the "files" field, which defaults to the files of the deployed pipeline. On error, responds and returns false.
 */
static bool read_files(struct request *req, const struct spec_pipeline *deployed, struct file_bundle *out)
{
    OWNED(text_builder) why = {0};
    struct label_list files = {0};
    int rc = spec_parse_files(&files, req->body, &why);
    if (rc == 0) *out = copy_files(req, files.count == 0 && deployed != NULL ? &deployed->files : &files);
    spec_files_free(&files);
    if (rc != 0) request_fail(req, 400, "invalid_request", "%s", text_builder_cstr(&why));
    return rc == 0;
}

void api_validate(struct request *req)
{
    OWNED(text_builder) restored = {0};
    struct against against;
    struct text source;
    struct file_bundle files;
    if (!api_body_text(req, "source", &source) || !read_against(req, &against) ||
        !read_files(req, against.pipeline, &files))
        return;
    if (against.pipeline != NULL) vpl_append_dummy_secrets(&restored, source, text_of(against.pipeline->source));
    compile_validate(request_json(req)->out, backend_control(req->backend),
                     against.pipeline != NULL ? text_builder_view(&restored) : source, files);
    request_respond_json(req, 200);
}

/* ---- Running a trial ---- */
struct trial_state {
    struct backend_trial trial;
    struct backend_message messages[LIMIT_TRIAL_EVENTS_MAX];
    bool is_live; /* The messages are sampled from a running pipeline. The fields below apply only in that case. */
    const char *pipeline_id; /* The pipeline whose inputs are sampled. */
    /* End of the sampling period, and the trace cursor from the worker's last response. */
    uint64_t until_ms, epoch, count;
    const char *last_at; /* Timestamp of the previous input. */
    uint32_t too_long;
    const char *problem; /* The error to report if the worker never responds. NULL after a successful response. */
};

static void put_live(struct json_writer *w, const struct trial_state *t)
{
    json_begin_object(w);
    json_field_array(w, "events");
    for (uint32_t i = 0; i < t->trial.messages_count; i++) {
        json_begin_object(w);
        json_field_text(w, "topic", t->messages[i].topic);
        OWNED(text_builder) payload = {0};
        payload_text_append(&payload, t->messages[i].payload);
        json_field_text(w, "payload", text_builder_view(&payload));
        if (t->messages[i].metadata.is_retained) json_field_bool(w, "retained", true);
        if (t->messages[i].metadata.headers.length > 0) json_field_text(w, "headers", t->messages[i].metadata.headers);
        json_end_object(w);
    }
    json_end_array(w);
    json_field_u64(w, "too_long", t->too_long);
    json_end_object(w);
}

static void run_in_sandbox(struct request *req)
{
    const struct trial_state *t = req->state;
    struct json_writer *w = request_json(req);
    req->backend->trial(req->backend->self, &t->trial, w->out);
    if (t->is_live) {
        w->out->length--; /* Reopen the object to add a field. */
        text_append_cstr(w->out, ",\"live\":");
        put_live(w, t);
        text_append_char(w->out, '}');
    }
    request_respond_json(req, 200);
}

/* ---- Sampling live inputs through the worker's trace endpoint ---- */
/* Detects duplicates. The trace repeats a message once for each event that the message contains. */
static bool is_duplicate(const struct trial_state *t, const char *at, struct backend_message message)
{
    if (t->trial.messages_count == 0 || strcmp(at, t->last_at) != 0) return false;
    const struct backend_message *last = &t->messages[t->trial.messages_count - 1];
    return text_equal(last->topic, message.topic) && text_equal(last->payload, message.payload) &&
           text_equal(last->metadata.headers, message.metadata.headers);
}

/* Copies a sample message or a traced input. Returns false if it is invalid, or if its headers were truncated. */
static bool read_message(struct request *req, const struct json *from, const char *payload_field,
                         struct backend_message *out)
{
    struct text topic, payload, headers = TEXT("");
    struct scan_value object;
    if (json_as_text(json_get(from, "topic"), &topic) != 0 ||
        json_as_text(json_get(from, payload_field), &payload) != 0)
        return false;
    if (json_get(from, "headers") != NULL && (json_as_text(json_get(from, "headers"), &headers) != 0 ||
                                              scan_document(headers, &object) != SCAN_OK || object.kind != SCAN_OBJECT))
        return false;
    *out =
        (struct backend_message){.topic = arena_text(&req->arena, topic),
                                 .payload = arena_text(&req->arena, payload),
                                 .metadata = {arena_text(&req->arena, headers), json_bool_or(from, "retained", false)}};
    if (!payload_text_decode(&out->payload, &req->arena)) return false;
    const struct json *after = json_get(from, "after_ms");
    return after == NULL || (api_is_u64(after, &out->after_ms) && out->after_ms <= AFTER_MS_MAX);
}

static void add_live_input(struct request *req, const struct json *input)
{
    struct trial_state *t = req->state;
    struct backend_message message;
    const char *at = json_text_or(input, "at", "");
    if (!json_is(json_get(input, "payload"), JSON_STRING)) return;
    bool is_resolved = json_get(input, "resolved") != NULL;
    if ((!is_resolved && json_bool_or(input, "truncated", false)) ||
        !read_message(req, input, is_resolved ? "resolved" : "payload", &message)) {
        t->too_long++;
    } else if (!is_duplicate(t, at, message)) {
        t->messages[t->trial.messages_count++] = message;
        t->last_at = request_copy(req, at);
    }
}

static bool poll_live(struct request *req, bool is_late);

static void on_inputs(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    struct trial_state *t = req->state;
    struct json *body = NULL;
    if (response->error == 0 && response->status == 200 && json_parse(&body, response->body, NULL) == 0) {
        for (const struct json *input = json_first(json_get(body, "inputs")); input != NULL; input = json_next(input))
            if (t->trial.messages_count < LIMIT_TRIAL_LIVE_EVENTS_MAX) add_live_input(req, input);
        t->epoch = json_u64_or(body, "epoch", 0);
        t->count = json_u64_or(body, "count", 0);
        t->problem = NULL;
    } else if (t->problem != NULL) {
        t->problem =
            response->error != 0 ? request_copy(req, inject_error(response)) : "the worker is not tracing the pipeline";
    }
    json_free(body);
    request_retry(req, POLL_INTERVAL_MS, t->until_ms, poll_live);
}

static bool poll_live(struct request *req, bool is_late)
{
    const struct trial_state *t = req->state;
    const struct instance *instance = control_instance(backend_control(req->backend), t->pipeline_id);
    OWNED(text_builder) verb = {0};
    if (is_late && t->problem != NULL) {
        request_fail(req, 502, "routing_failed", "Cannot sample live inputs: %s. Try again, or provide sample events",
                     t->problem);
        return true;
    }
    if (is_late || t->trial.messages_count == LIMIT_TRIAL_LIVE_EVENTS_MAX) {
        job_start(req, JOB_TRIAL, run_in_sandbox, NULL);
        return true;
    }
    if (inject_runner(instance) == NULL) return false;
    uint64_t now_ms = clock_monotonic_ms();
    text_append_format(&verb, "trace?epoch=%" PRIu64 "&after=%" PRIu64, t->epoch, t->count);
    (void)inject_get(req, instance, text_builder_cstr(&verb),
                     (uint32_t)(t->until_ms > now_ms ? t->until_ms - now_ms : 0) + LAST_RESPONSE_GRACE_MS, on_inputs);
    return true;
}

/* Returns the first running replica of the pipeline. On error, responds and returns NULL. */
static const struct instance *live_instance(struct request *req, struct against against)
{
    if (req->role < API_ROLE_OPERATOR) {
        request_fail(req, 403, "forbidden", "Live events contain payloads and require an operator key");
        return NULL;
    }
    if (against.pipeline == NULL) {
        request_fail(req, 400, "invalid_request",
                     "Live events are sampled from a running pipeline. Set against to \"GROUP/PIPELINE\"");
        return NULL;
    }
    for (uint32_t replica = 0; replica < spec_pipeline_instances(against.pipeline); replica++) {
        const struct instance *instance = inject_instance(
            against.group, (uint32_t)(against.pipeline - against.group->spec->pipelines.items), replica);
        if (inject_runner(instance) != NULL) return instance;
    }
    request_fail(req, 502, "routing_failed",
                 "Pipeline '%s' is not running, so it has no live inputs. Provide sample events",
                 against.pipeline->name);
    return NULL;
}

static void start_sampling(struct request *req, struct against against)
{
    struct trial_state *t = req->state;
    const struct instance *instance = live_instance(req, against);
    if (instance == NULL) return;
    t->is_live = true;
    t->pipeline_id = request_copy(req, instance->pipeline_id);
    t->problem = "the pipeline's worker did not respond";
    t->until_ms = clock_monotonic_ms() + LIMIT_TRIAL_LIVE_MS;
    request_wait(req, t->until_ms, poll_live);
}

/* ---- POST /trial ---- */
/* Copies the sample messages from the body. On error, responds with 400 and returns false. */
static bool read_messages(struct request *req, const struct json *events)
{
    struct trial_state *t = req->state;
    bool is_valid =
        json_is(events, JSON_ARRAY) && json_count(events) > 0 && json_count(events) <= LIMIT_TRIAL_EVENTS_MAX;
    for (const struct json *e = is_valid ? json_first(events) : NULL; e != NULL && is_valid; e = json_next(e))
        is_valid = read_message(req, e, "payload", &t->messages[t->trial.messages_count++]);
    if (!is_valid)
        request_fail(
            req, 400, "invalid_request",
            "events must be \"live\" or an array of 1 to %u objects like {\"topic\":\"..\",\"payload\":\"..\"}; "
            "a payload that starts with hex: or base64: must be valid in that encoding; "
            "after_ms must be at most 366 days",
            LIMIT_TRIAL_EVENTS_MAX);
    return is_valid;
}

void api_copy_deployed(struct request *req, const struct spec_pipeline *deployed, struct backend_programs *out)
{
    OWNED(text_builder) masked = {0};
    /* Mask secrets, because a stream could emit a global variable that holds a password. */
    vpl_append_masked(&masked, text_of(deployed->source));
    out->previous = arena_text(&req->arena, text_builder_view(&masked));
    out->previous_files = copy_files(req, &deployed->files);
}

bool api_read_programs(struct request *req, const struct spec_pipeline *deployed, struct backend_programs *out)
{
    if (!api_body_text(req, "source", &out->source) || !read_files(req, deployed, &out->files)) return false;
    out->source = arena_text(&req->arena, out->source);
    if (deployed != NULL) api_copy_deployed(req, deployed, out);
    return true;
}

void api_trial(struct request *req)
{
    struct against against;
    struct trial_state *t = request_state(req, sizeof *t);
    bool is_live = strcmp(json_text_or(req->body, "events", ""), "live") == 0;
    if (!is_live) req->audit_class = AUDIT_NONE;
    if (!api_body_fields(req, "source files against events") || !read_against(req, &against) ||
        !api_read_programs(req, against.pipeline, &t->trial.programs))
        return;
    t->trial.messages = t->messages;
    if (!is_live && !read_messages(req, json_get(req->body, "events"))) return;
    json_free(req->body); /* Free the parsed body before waiting. It can be ten times the size of the JSON text. */
    req->body = NULL;
    if (is_live)
        start_sampling(req, against);
    else
        job_start(req, JOB_TRIAL, run_in_sandbox, NULL);
}
