/* Handlers that list, drain, undrain and delete workers. */
#include <stdio.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/api/handler.h"
#include "coordinator/sessions/ws_hub.h"
#include "coordinator/control/state/sharing.h"

/* ---- Reading workers ---- */
static void put_worker(struct json_writer *w, const void *item, const struct request *req)
{
    view_worker(w, item, req->backend->telemetry);
}

static void respond_worker(struct request *req, const struct worker *worker)
{
    struct json_writer *w = request_json(req);
    view_worker(w, worker, req->backend->telemetry);
    request_respond_json(req, 200);
}

void api_workers_list(struct request *req)
{
    struct api_page page;
    struct text wanted;
    int status = -1;
    if (!api_query_page(req, &page)) return;
    if (http_request_query(req->received, "status", &wanted) && !names_find(&worker_status_names, wanted, &status)) {
        request_fail(req, 400, "invalid_parameter", "status must be registering, ready, draining, unhealthy or dead");
        return;
    }
    size_t count, matched = 0;
    void **workers = view_sorted(&backend_control(req->backend)->workers, &count);
    for (size_t i = 0; i < count; i++)
        if (status < 0 || ((const struct worker *)workers[i])->status == (enum worker_status)status)
            workers[matched++] = workers[i];
    api_respond_page(req, "workers", workers, matched, page, put_worker);
    free((void *)workers);
}

void api_worker_get(struct request *req)
{
    const struct worker *worker = api_worker(req);
    if (worker != NULL) respond_worker(req, worker);
}

/* ---- Draining, undraining and deleting workers ---- */
struct drain { /* State of a drain or delete request. */
    const char *id;
    uint64_t wait_ms;
    uint32_t pipelines; /* Number of pipelines on the worker when the drain started. */
    bool is_delete;
};

static struct drain *drain_begin(struct request *req, const struct worker *worker, bool is_delete)
{
    struct drain *drain = request_state(req, sizeof *drain);
    drain->id = request_copy(req, worker->id);
    drain->pipelines = sharing_count_pipelines(worker);
    drain->is_delete = is_delete;
    return drain;
}

static void respond_drained(struct request *req, const struct drain *drain, const struct worker *worker)
{
    struct json_writer *w = request_json(req);
    uint32_t remaining = worker == NULL ? 0 : sharing_count_pipelines(worker) + worker->incoming_count;
    bool is_done = drain->is_delete ? worker == NULL : remaining == 0;
    json_begin_object(w);
    if (drain->is_delete) {
        json_field_bool(w, "deleted", is_done);
    } else {
        json_field_cstr(w, "worker_id", drain->id);
        json_field_u64(w, "pipelines_migrated", drain->pipelines > remaining ? drain->pipelines - remaining : 0);
        if (is_done) json_field_cstr(w, "status", "drained");
    }
    if (!is_done) {
        json_field_cstr(w, "status", "draining");
        json_field_u64(w, "pipelines_left", remaining);
    }
    json_end_object(w);
    if (!is_done) request_location(req, "workers", drain->id);
    request_respond_json(req, is_done ? 200 : 202);
}

static bool poll_drained(struct request *req, bool is_late)
{
    const struct drain *drain = req->state;
    const struct worker *worker = control_worker(backend_control(req->backend), drain->id);
    bool is_done = worker == NULL || (!drain->is_delete && worker_pipelines(worker) == 0);
    if (!is_done && !is_late) return false;
    respond_drained(req, drain, worker);
    return true;
}

static void on_draining(struct request *req, uint64_t index, int result)
{
    const struct drain *drain = req->state;
    (void)index;
    if (result == 0 || result == ERR_EXISTS)
        request_wait(req, clock_monotonic_ms() + drain->wait_ms, poll_drained);
    else if (result == ERR_NOT_FOUND)
        request_fail(req, 404, "worker_not_found", "There is no worker '%s'", drain->id);
    else
        request_fail_refused(req, result);
}

static void propose_drain(struct request *req, const struct worker *worker, enum worker_reason reason,
                          uint64_t timeout_ms)
{
    struct command *command = request_command(req, COMMAND_WORKER_DRAINING);
    command->worker_draining.id = command_text(command, text_of(worker->id));
    command->worker_draining.reason = reason;
    if (reason == WORKER_REASON_DRAIN) {
        char pipelines[16];
        (void)snprintf(pipelines, sizeof pipelines, "%u", sharing_count_pipelines(worker));
        request_claim(req, command, pipelines);
    }
    command->worker_draining.deadline_ms = timeout_ms == 0 ? 0 : clock_wall_ms() + timeout_ms;
    request_propose(req, command, on_draining);
}

void api_worker_drain(struct request *req)
{
    double timeout_s = 0;
    uint64_t wait_ms;
    const struct json *timeout = json_get(req->body, "timeout_secs");
    if (!api_body_fields(req, "timeout_secs")) return;
    if (timeout != NULL && !json_is(timeout, JSON_NULL) &&
        (json_as_f64(timeout, &timeout_s) != 0 || timeout_s <= 0 || timeout_s > 1e6)) {
        request_fail(req, 400, "invalid_request", "timeout_secs must be a number above 0");
        return;
    }
    if (!api_query_wait(req, &wait_ms)) return;
    const struct worker *worker = api_worker(req);
    if (worker == NULL) return;
    struct drain *drain = drain_begin(req, worker, false);
    drain->wait_ms = wait_ms;
    if (req->key.subject != NULL) { /* An earlier request with this idempotency key already started the drain. */
        uint64_t pipelines = 0;
        (void)!text_parse_u64(text_of(req->key.subject), UINT32_MAX, &pipelines);
        drain->pipelines = (uint32_t)pipelines;
        request_wait(req, clock_monotonic_ms() + wait_ms, poll_drained);
        return;
    }
    if (worker->drain == WORKER_REASON_DRAIN && worker_pipelines(worker) == 0)
        respond_drained(req, drain, worker);
    else
        propose_drain(req, worker, WORKER_REASON_DRAIN, (uint64_t)(timeout_s * 1000));
}

static void on_removed(struct request *req, uint64_t index, int result)
{
    (void)index;
    if (result == 0)
        request_respond(req, 200, TEXT("{\"deleted\":true}"));
    else if (result == ERR_NOT_FOUND)
        request_fail(req, 404, "worker_not_found", "The worker no longer exists");
    else
        request_fail_refused(req, result);
}

void api_worker_delete(struct request *req)
{
    bool is_forced;
    uint64_t wait_ms;
    if (!api_query_bool(req, "force", &is_forced) || !api_query_wait(req, &wait_ms)) return;
    const struct worker *worker = api_worker(req);
    if (worker == NULL) return;
    if (is_forced) {
        struct command *command = request_command(req, COMMAND_WORKER_REMOVED);
        command->worker_removed.id = command_text(command, text_of(worker->id));
        request_propose(req, command, on_removed);
        return;
    }
    drain_begin(req, worker, true)->wait_ms = wait_ms;
    propose_drain(req, worker, WORKER_REASON_DELETE, 0);
}

static void on_undrained(struct request *req, uint64_t index, int result)
{
    (void)index;
    if (result != 0 && result != ERR_NOT_FOUND) {
        request_fail_refused(req, result);
        return;
    }
    const struct worker *worker = api_worker(req);
    if (worker != NULL) respond_worker(req, worker);
}

void api_worker_undrain(struct request *req)
{
    const struct worker *worker = api_worker(req);
    if (worker == NULL) return;
    if (worker->drain == WORKER_REASON_NONE || req->key.subject != NULL) {
        respond_worker(req, worker);
        return;
    }
    struct command *command = request_command(req, COMMAND_WORKER_UNDRAINED);
    command->worker_undrained.id = command_text(command, text_of(worker->id));
    command->worker_undrained.why = command_text(command, TEXT("requested through the API"));
    request_claim(req, command, worker->id);
    request_propose(req, command, on_undrained);
}
