/* Transfers pipeline state in parts. An export is relayed from a worker to a client, one part per request. The state in
 * a restored backup is served from the data directory to the worker that starts the pipeline. */
#include <inttypes.h>

#include "common/base/base64.h"
#include "common/base/file.h"
#include "common/base/rng.h"
#include "coordinator/api/routes/backup.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/worker_calls/inject.h"
#include "coordinator/control/state/copies.h"

#define NO_PART UINT64_MAX
#define POLL_MS 10u

/* ---- Exports ---- */

struct export_call {
    uint64_t id;
    uint64_t part; /* NO_PART requests the description. */
    bool is_engine_only;
};

/* `worker` is NULL if no worker can export the state. */
static void call_worker(struct request *req, const struct instance *instance, const struct worker *worker,
                        struct export_call call, http_done_fn done)
{
    OWNED(text_builder) verb = {0};
    if (worker == NULL || worker->address == NULL) {
        request_fail(req, 502, "routing_failed", "No connected worker has the state: %s",
                     view_reason(instance) != NULL ? view_reason(instance) : "the pipeline is not running");
        return;
    }
    text_append_format(&verb, "export?export=%" PRIu64 "%s", call.id, call.is_engine_only ? "&engine_only=true" : "");
    if (call.part != NO_PART) text_append_format(&verb, "&part=%" PRIu64, call.part);
    (void)inject_call_within(req, worker, instance->pipeline_id, verb.data, TEXT(""),
                             (uint32_t)request_left_ms(req) + 1, done, req);
}

/* Responds with an error and returns false unless the worker's call succeeded. */
static bool check_response(struct request *req, const struct http_response *response)
{
    struct json *error = NULL;
    if (response->error == 0 && response->status == 200) return true;
    if (response->error != 0 || json_parse(&error, response->body, NULL) != 0) error = NULL;
    if (response->error != 0)
        request_fail(req, 502, "routing_failed", "Cannot reach the pipeline's worker: %s", inject_error(response));
    else
        request_fail(req, 502, "routing_failed", "The export failed: %s",
                     json_text_or(error, "error", "the worker sent an invalid response"));
    json_free(error);
    return false;
}

static void on_relayed(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    bool is_part = http_request_query(req->received, "part", &(struct text){0});
    if (check_response(req, response))
        request_respond_as(req, 200, is_part ? "application/octet-stream" : API_JSON, response->body);
}

static void relay(struct request *req, const struct instance *instance, const struct worker *worker,
                  bool is_engine_only)
{
    struct export_call call = {.part = NO_PART, .is_engine_only = is_engine_only};
    if (api_query_u64(req, "export", UINT64_MAX, &call.id) && api_query_u64(req, "part", UINT32_MAX, &call.part))
        call_worker(req, instance, worker, call, on_relayed);
}

void api_pipeline_export(struct request *req)
{
    const struct instance *instance = api_find_instance(req);
    if (instance != NULL) relay(req, instance, inject_runner(instance), true);
}

/* While shards are replaced, the state is partly in copies that a restored cluster could not import. */
void api_backup_state(struct request *req)
{
    const struct instance *instance = control_instance(backend_control(req->backend), req->args[0]);
    if (instance == NULL)
        request_fail(req, 404, "pipeline_not_found", "The pipeline was deleted or replaced");
    else if (instance->reshard != RESHARD_NONE)
        request_fail(req, 502, "routing_failed", "The pipeline's replicas or shards are being changed");
    else
        relay(req, instance, copies_source(backend_control(req->backend), instance), false);
}

/* ---- Checkpoints, which are complete exports in one JSON response ---- */

struct checkpoint {
    struct export_call call;
    uint64_t parts;
};

static void on_checkpoint_part(void *arg, const struct http_response *response);

static bool continue_checkpoint(struct request *req, bool is_late)
{
    const struct checkpoint *checkpoint = req->state;
    if (is_late) {
        request_fail(req, 502, "routing_failed", "The worker did not take the snapshot in time");
        return true;
    }
    const struct instance *instance = api_find_instance(req);
    if (instance != NULL) call_worker(req, instance, inject_runner(instance), checkpoint->call, on_checkpoint_part);
    return true;
}

/* Starts the response up to the value of `state`. Leaves `parts` at 0 while the snapshot is being taken. */
static void begin_checkpoint(struct request *req, struct text description)
{
    struct checkpoint *checkpoint = req->state;
    struct json *json = NULL;
    if (json_parse(&json, description, NULL) != 0) return;
    struct json_writer *w = request_json(req);
    checkpoint->parts = json_u64_or(json, "parts", 0);
    json_begin_object(w);
    json_field_cstr(w, "pipeline_id", json_text_or(json, "pipeline_id", ""));
    json_field_u64(w, "events_processed", json_u64_or(json, "events_processed", 0));
    json_field_object(w, "checkpoint");
    json_field_u64(w, "version", API_CHECKPOINT_VERSION);
    json_field_u64(w, "events_processed", json_u64_or(json, "events_processed", 0));
    text_append_cstr(&req->response, ",\"state\":\"");
    json_free(json);
}

static void on_checkpoint_part(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    struct checkpoint *checkpoint = req->state;
    struct bytes chunk = bytes_of(response->body.data, response->body.length);
    if (!check_response(req, response)) return;
    if (checkpoint->call.part == NO_PART)
        begin_checkpoint(req, response->body);
    else if (bytes_take(&chunk, &(uint64_t){0}, sizeof(uint64_t)))
        base64_append(&req->response, chunk);
    if (checkpoint->parts > 0) checkpoint->call.part = checkpoint->call.part == NO_PART ? 0 : checkpoint->call.part + 1;
    if (checkpoint->parts > LIMIT_CHECKPOINT_BYTES_MAX / LIMIT_STATE_PART_BYTES) {
        request_fail(req, 413, "body_too_large",
                     "The state is too large for one response. Use 'perun backup save' or 'perun simulate'");
    } else if (checkpoint->call.part == checkpoint->parts) {
        text_append_cstr(&req->response, "\"}}");
        request_respond(req, 200, text_builder_view(&req->response));
    } else {
        request_retry(req, checkpoint->parts == 0 ? POLL_MS : 0, req->deadline_ms, continue_checkpoint);
    }
}

void api_pipeline_checkpoint(struct request *req)
{
    struct checkpoint *checkpoint = request_state(req, sizeof *checkpoint);
    checkpoint->call = (struct export_call){.id = rng_seed_from_system(), .part = NO_PART, .is_engine_only = true};
    (void)continue_checkpoint(req, false);
}

/* ---- The state in a restored backup ---- */

static bool is_from_assigned_worker(const struct request *req, const struct instance *instance)
{
    OWNED(text_builder) why = {0};
    const struct worker *worker = instance_next(instance)->worker;
    struct text key = api_presented_key(req->received);
    return worker != NULL && auth_worker_refusal(&req->backend->keys, key, worker->id, worker->api_key, &why) == NULL;
}

void api_backup_restored(struct request *req)
{
    OWNED(text_builder) path = {0}, content = {0}, why = {0};
    uint64_t part = 0;
    if (!api_query_u64(req, "part", UINT32_MAX, &part)) return;
    const struct instance *instance = control_instance(backend_control(req->backend), req->args[0]);
    bool is_worker_role = req->role == API_ROLE_WORKER || req->role == API_ROLE_ADMIN;
    if (instance == NULL ? !is_worker_role : !is_from_assigned_worker(req, instance))
        request_fail(req, 403, "forbidden", "Only the pipeline's worker may download its state");
    else if (instance == NULL || req->backend->data_dir == NULL ||
             file_load(backup_part_path(&path, req->backend->data_dir, instance->pipeline_id, part),
                       LIMIT_BACKUP_BYTES_MAX, &content, &why) != 0)
        request_fail(req, 404, "pipeline_not_found", "This coordinator does not have that part of a restored backup");
    else
        request_respond_as(req, 200, "application/octet-stream", text_builder_view(&content));
}
