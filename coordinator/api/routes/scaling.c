/* Handlers for cluster-wide statistics, the scaling policy and scaling advice. */

#include "common/base/clock.h"
#include "common/catalog/connector_params.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/http_client.h"
#include "coordinator/api/handler.h"
#include "coordinator/control/plan/scaling.h"

void api_summary(struct request *req)
{
    struct control_counts counts;
    struct json_writer *w = request_json(req);
    control_count(backend_control(req->backend), &counts);
    json_begin_object(w);
    json_field_u64(w, "total_workers", counts.workers_total);
    json_field_u64(w, "healthy_workers", counts.workers[WORKER_READY]);
    json_field_u64(w, "unhealthy_workers", counts.workers[WORKER_UNHEALTHY]);
    json_field_u64(w, "draining_workers", counts.workers[WORKER_DRAINING]);
    json_field_u64(w, "total_pipeline_groups", counts.groups_total);
    json_field_u64(w, "active_pipeline_groups", counts.groups[GROUP_RUNNING] + counts.groups[GROUP_PARTIALLY_RUNNING]);
    json_field_u64(w, "total_events_processed", telemetry_total_events(req->backend->telemetry));
    json_field_f64(w, "events_per_second", req->backend->telemetry->events_per_second);
    telemetry_put_sums(w, req->backend->telemetry, backend_control(req->backend));
    json_end_object(w);
    request_respond_json(req, 200);
}

void api_pipeline_metrics(struct request *req)
{
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    view_pipeline_counters(w, req->backend, 0);
    json_end_object(w);
    request_respond_json(req, 200);
}

/* ---- Scaling policy and advice ---- */
void api_scaling_policy_get(struct request *req)
{
    struct json_writer *w = request_json(req);
    view_scaling_policy(w, &backend_control(req->backend)->scaling);
    request_respond_json(req, 200);
}

static void on_policy_set(struct request *req, uint64_t index, int result)
{
    (void)index;
    if (result == 0)
        api_scaling_policy_get(req);
    else
        request_fail_refused(req, result);
}

static const char *policy_problem(const struct command_scaling_policy_set *policy, uint64_t min_workers,
                                  uint64_t max_workers, uint64_t cooldown_s, struct text url)
{
    struct url parsed;
    char *plain = mem_strndup(url.data == NULL ? "" : url.data, url.length);
    bool is_url = url.length == 0 || url_parse(&parsed, plain, URL_HTTP, NULL) == 0;
    free(plain);
    if (min_workers > max_workers) return "min_workers must not exceed max_workers";
    if (max_workers > LIMIT_WORKERS_MAX) return "max_workers must not exceed 1000";
    if (policy->down_threshold < 0 || policy->up_threshold <= policy->down_threshold)
        return "up_threshold must be greater than down_threshold, and neither may be negative";
    if (cooldown_s > UINT32_MAX) return "cooldown_secs is too large";
    if (connector_param_is_masked(url))
        return "webhook_url contains the mask \"***\" but differs from the stored URL. Enter the secret again";
    return is_url ? NULL : "webhook_url must be an http or https URL";
}

/* Returns the stored webhook URL if `url` is its masked form. Otherwise returns `url`. */
static struct text stored_url(const struct request *req, struct text url)
{
    const char *stored = backend_control(req->backend)->scaling.webhook_url;
    OWNED(text_builder) masked = {0};
    url_append_masked(&masked, text_of(stored));
    return text_equal(text_builder_view(&masked), url) ? text_of(stored) : url;
}

/* Parses and validates the policy in the body. On error, responds and returns false. */
static bool read_policy(struct request *req, struct command_scaling_policy_set *out, struct text *url)
{
    uint64_t min_workers, max_workers, cooldown;
    const struct json *webhook = json_get(req->body, "webhook_url");
    bool has_valid_types = api_is_u64(json_get(req->body, "min_workers"), &min_workers) &&
                           api_is_u64(json_get(req->body, "max_workers"), &max_workers) &&
                           json_as_f64(json_get(req->body, "up_threshold"), &out->up_threshold) == 0 &&
                           json_as_f64(json_get(req->body, "down_threshold"), &out->down_threshold) == 0 &&
                           api_is_u64(json_get(req->body, "cooldown_secs"), &cooldown) &&
                           (webhook == NULL || json_is(webhook, JSON_NULL) || json_as_text(webhook, url) == 0);
    if (!has_valid_types) {
        request_fail(req, 400, "invalid_request",
                     "min_workers, max_workers, up_threshold, down_threshold and cooldown_secs must be numbers, and "
                     "webhook_url must be a string or null");
        return false;
    }
    *url = stored_url(req, *url);
    const char *why = policy_problem(out, min_workers, max_workers, cooldown, *url);
    if (why != NULL) {
        request_fail(req, 422, "invalid_spec", "%s", why);
        return false;
    }
    out->min_workers = (uint32_t)min_workers;
    out->max_workers = (uint32_t)max_workers;
    out->cooldown_s = (uint32_t)cooldown;
    return true;
}

void api_scaling_policy_put(struct request *req)
{
    struct command_scaling_policy_set policy = {0};
    struct text url = {0};
    if (!read_policy(req, &policy, &url)) return;
    struct command *command = request_command(req, COMMAND_SCALING_POLICY_SET);
    command->scaling_policy_set = policy;
    command->scaling_policy_set.webhook_url = command_text(command, url);
    request_propose(req, command, on_policy_set);
}

static void write_advice(struct text_builder *out, const struct control *control)
{
    struct scaling_advice advice;
    struct json_writer w = json_writer_of(out);
    scaling_advise(control, &advice);
    json_begin_object(&w);
    json_field_cstr(&w, "action", scaling_action_name(advice.action));
    json_field_u64(&w, "current_workers", advice.current_workers);
    json_field_u64(&w, "target_workers", advice.target_workers);
    json_field_cstr(&w, "reason", advice.reason);
    json_field_f64(&w, "avg_pipelines_per_worker", advice.pipelines_per_worker);
    json_field_u64(&w, "total_pipelines", advice.pipelines);
    json_field_u64(&w, "lagging_pipelines", advice.lagging);
    json_field_time(&w, "timestamp", clock_wall_ms());
    json_end_object(&w);
}

void api_scaling_get(struct request *req)
{
    write_advice(request_json(req)->out, backend_control(req->backend));
    request_respond_json(req, 200);
}

/* ---- Scaling webhook ---- */
static void on_posted(void *arg, const struct http_response *response)
{
    (void)response; /* Errors are ignored, because the advice is posted again after the cooldown. */
    ((struct api *)arg)->webhook_call = NULL;
}

void api_scaling_tick(struct api *api, uint64_t now_ms)
{
    const struct control *control = backend_control(api->backend);
    const struct scaling_policy *policy = &control->scaling;
    struct scaling_advice advice;
    if (policy->webhook_url == NULL || api->webhook_call != NULL || !backend_is_leader(api->backend)) return;
    /* An unencrypted backup restores a masked URL, and lists it as missing. */
    if (connector_param_is_masked(text_of(policy->webhook_url))) return;
    if (api->webhook_posted_ms != 0 && now_ms - api->webhook_posted_ms < (uint64_t)policy->cooldown_s * 1000) return;
    scaling_advise(control, &advice);
    if (advice.action == SCALING_STABLE) return;
    OWNED(text_builder) body = {0};
    write_advice(&body, control);
    struct http_call call = {.method = HTTP_POST,
                             .url = policy->webhook_url,
                             .content_type = API_JSON,
                             .body = text_builder_view(&body),
                             .timeout_ms = LIMIT_CONNECT_TIMEOUT_MS,
                             .on_done = on_posted,
                             .arg = api};
    api->webhook_posted_ms = now_ms;
    api->webhook_call = http_client_start(api->backend->loop, &call);
}
