/* A program before it is deployed: does it compile, what would it do with some messages, and what does the one that runs now? Nothing is stored or
 * published. A viewer learns nothing by it: programs are tried as they are shown, from their beginning, and with the messages that were sent. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/vpl/secrets.h"
#include "coordinator/api/api_common.h"
#include "coordinator/api/inject.h"

#define ASK_MS 100u                      /* between two questions for live inputs */
#define LAST_ANSWER_MS 200u              /* behind their time */

/* ---- "against": "group/pipeline" ---- */
struct against {
    const struct group *group;           /* NULL: none is named */
    const struct spec_pipeline *pipeline;
};

/* False: req is answered. */
static bool read_against(struct request *req, struct against *out)
{
    struct text path, name, pipeline;
    const struct json *against = json_get(req->body, "against");
    *out = (struct against){ 0 };
    if (against == NULL || json_is(against, JSON_NULL)) return true;
    if (!api_body_text(req, "against", &path)) return false;
    (void)text_cut(path, '/', &name, &pipeline);
    out->group = control_group(backend_control(req->backend), arena_text(&req->arena, name).data);
    out->pipeline = out->group == NULL ? NULL : spec_pipeline_find(out->group->spec, pipeline);
    if (out->pipeline == NULL) request_fail(req, 404, "pipeline_not_found", "There is no pipeline '%.*s'", TEXT_ARGS(path));
    return out->pipeline != NULL;
}

void api_validate(struct request *req)
{
    OWNED(text_builder) restored = { 0 };
    struct against against;
    struct text source;
    if (!api_body_text(req, "source", &source) || !read_against(req, &against)) return;
    if (against.pipeline != NULL) vpl_append_stood_in(&restored, source, text_of(against.pipeline->source));
    compile_validate(request_json(req)->out, backend_control(req->backend), against.pipeline != NULL ? text_builder_view(&restored) : source);
    request_respond_json(req, 200);
}

/* ---- the trial ---- */
struct trying {
    struct backend_trial trial;
    struct backend_message messages[LIMIT_TRIAL_EVENTS_MAX];
    bool is_live;                        /* all below is of this */
    const char *pipeline_id;             /* whose inputs are taken */
    uint64_t until_ms, epoch, count;     /* the last two as its worker said last */
    const char *last_at;                 /* of the input before */
    uint32_t too_long;
    const char *problem;                 /* why nobody has answered; NULL: somebody has */
};

static void put_live(struct json_writer *w, const struct trying *t)
{
    json_begin_object(w);
    json_field_array(w, "events");
    for (uint32_t i = 0; i < t->trial.messages_count; i++) {
        json_begin_object(w);
        json_field_text(w, "topic", t->messages[i].topic);
        json_field_text(w, "payload", t->messages[i].payload);
        json_end_object(w);
    }
    json_end_array(w);
    json_field_u64(w, "too_long", t->too_long);
    json_end_object(w);
}

static void run_in_sandbox(struct request *req)
{
    const struct trying *t = req->state;
    struct json_writer *w = request_json(req);
    req->backend->trial(req->backend->self, &t->trial, w->out);
    if (t->is_live) {
        w->out->length--;                /* reopen the object to add a field */
        text_append_cstr(w->out, ",\"live\":");
        put_live(w, t);
        text_append_char(w->out, '}');
    }
    request_respond_json(req, 200);
}

/* ---- live inputs: the next ones that the worker shows to a trace ---- */
/* A message with several events is told once for each. */
static bool is_told_again(const struct trying *t, const char *at, struct backend_message message)
{
    if (t->trial.messages_count == 0 || strcmp(at, t->last_at) != 0) return false;
    const struct backend_message *last = &t->messages[t->trial.messages_count - 1];
    return text_equal(last->topic, message.topic) && text_equal(last->payload, message.payload);
}

static void take_input(struct request *req, const struct json *input)
{
    struct trying *t = req->state;
    struct backend_message message;
    const char *at = json_text_or(input, "at", "");
    if (json_as_text(json_get(input, "topic"), &message.topic) != 0 || json_as_text(json_get(input, "payload"), &message.payload) != 0) return;
    if (json_bool_or(input, "truncated", false)) {
        t->too_long++;
    } else if (!is_told_again(t, at, message)) {
        t->messages[t->trial.messages_count++] = (struct backend_message){ arena_text(&req->arena, message.topic), arena_text(&req->arena, message.payload) };
        t->last_at = request_copy(req, at);
    }
}

static bool poll_live(struct request *req, bool is_late);

static void on_inputs(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    struct trying *t = req->state;
    struct json *answer = NULL;
    if (response->error == 0 && response->status == 200 && json_parse(&answer, response->body, NULL) == 0) {
        for (const struct json *input = json_first(json_get(answer, "inputs")); input != NULL; input = json_next(input))
            if (t->trial.messages_count < LIMIT_TRIAL_LIVE_EVENTS_MAX) take_input(req, input);
        t->epoch = json_u64_or(answer, "epoch", 0);
        t->count = json_u64_or(answer, "count", 0);
        t->problem = NULL;
    } else if (t->problem != NULL) {
        t->problem = response->error != 0 ? request_copy(req, inject_error(response)) : "its worker does not trace it now";
    }
    json_free(answer);
    request_retry(req, ASK_MS, t->until_ms, poll_live);
}

static bool poll_live(struct request *req, bool is_late)
{
    const struct trying *t = req->state;
    const struct instance *instance = control_instance(backend_control(req->backend), t->pipeline_id);
    OWNED(text_builder) verb = { 0 };
    if (is_late && t->problem != NULL) {
        request_fail(req, 502, "routing_failed", "No inputs can be taken: %s. Try again, or send events", t->problem);
        return true;
    }
    if (is_late || t->trial.messages_count == LIMIT_TRIAL_LIVE_EVENTS_MAX) {
        job_start(req, JOB_TRIAL, run_in_sandbox, NULL);
        return true;
    }
    if (inject_runner(instance) == NULL) return false;
    uint64_t now_ms = clock_monotonic_ms();
    text_append_format(&verb, "trace?epoch=%" PRIu64 "&after=%" PRIu64, t->epoch, t->count);
    (void)inject_look(req, instance, text_builder_cstr(&verb), (uint32_t)(t->until_ms > now_ms ? t->until_ms - now_ms : 0) + LAST_ANSWER_MS, on_inputs);
    return true;
}

/* Of replicas the first one that runs. NULL: req is answered. */
static const struct instance *live_instance(struct request *req, struct against against)
{
    if (req->role < API_ROLE_OPERATOR) {
        request_fail(req, 403, "forbidden", "This takes the key of an operator: payloads are data");
        return NULL;
    }
    if (against.pipeline == NULL) {
        request_fail(req, 400, "invalid_request", "Live events are inputs of a pipeline: name it in against, as \"GROUP/PIPELINE\"");
        return NULL;
    }
    for (uint32_t replica = 0; replica < against.pipeline->replicas; replica++) {
        const struct instance *instance = inject_instance(against.group, (uint32_t)(against.pipeline - against.group->spec->pipelines.items), replica);
        if (inject_runner(instance) != NULL) return instance;
    }
    request_fail(req, 502, "routing_failed", "Pipeline '%s' does not run now, so it has no inputs. Send events", against.pipeline->name);
    return NULL;
}

static void take_live(struct request *req, struct against against)
{
    struct trying *t = req->state;
    const struct instance *instance = live_instance(req, against);
    if (instance == NULL) return;
    t->is_live = true;
    t->pipeline_id = request_copy(req, instance->pipeline_id);
    t->problem = "its worker has not answered";
    t->until_ms = clock_monotonic_ms() + LIMIT_TRIAL_LIVE_MS;
    request_wait(req, t->until_ms, poll_live);
}

/* ---- the request ---- */
/* False: req is answered. */
static bool read_messages(struct request *req, const struct json *events)
{
    struct trying *t = req->state;
    bool is_good = json_is(events, JSON_ARRAY) && json_count(events) > 0 && json_count(events) <= LIMIT_TRIAL_EVENTS_MAX;
    for (const struct json *e = is_good ? json_first(events) : NULL; e != NULL && is_good; e = json_next(e)) {
        struct backend_message *message = &t->messages[t->trial.messages_count++];
        is_good = json_as_text(json_get(e, "topic"), &message->topic) == 0 && json_as_text(json_get(e, "payload"), &message->payload) == 0;
        if (is_good) *message = (struct backend_message){ arena_text(&req->arena, message->topic), arena_text(&req->arena, message->payload) };
    }
    if (!is_good)
        request_fail(req, 400, "invalid_request", "events must be \"live\", or 1 to %u of {\"topic\":\"..\",\"payload\":\"..\"}", LIMIT_TRIAL_EVENTS_MAX);
    return is_good;
}

void api_trial(struct request *req)
{
    OWNED(text_builder) shown = { 0 };
    struct against against;
    struct trying *t = request_state(req, sizeof *t);
    if (!api_body_fields(req, "source against events") || !api_body_text(req, "source", &t->trial.source) || !read_against(req, &against)) return;
    if (against.pipeline != NULL) {
        vpl_append_shown(&shown, text_of(against.pipeline->source));          /* a stream may emit the global that has a password */
        t->trial.former = arena_text(&req->arena, text_builder_view(&shown));
    }
    t->trial.messages = t->messages;
    t->trial.source = arena_text(&req->arena, t->trial.source);
    bool is_live = strcmp(json_text_or(req->body, "events", ""), "live") == 0;
    if (!is_live && !read_messages(req, json_get(req->body, "events"))) return;
    json_free(req->body);                                  /* it may have to wait, and a tree can be ten times its text */
    req->body = NULL;
    if (is_live) take_live(req, against);
    else job_start(req, JOB_TRIAL, run_in_sandbox, NULL);
}
