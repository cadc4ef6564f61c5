/* Handlers for the state of replaced shards, standby connections, exports and restores. */
#include <inttypes.h>
#include <stdio.h>
#include <uv.h>

#include "common/base/base64.h"
#include "common/base/mem.h"
#include "common/base/version.h"
#include "common/net/ticket.h"
#include "common/model/state_budget.h"
#include "worker/api/call.h"

/* ---- Requests from other workers, authorized by a ticket from a coordinator ---- */
static bool has_ticket(struct call *call, const struct host_share_request *request)
{
    char ticket[TICKET_BYTES];
    struct text presented = TEXT("");
    if (call->api->keys_count == 0) return true;
    ticket_for_state(ticket, call->api->token, call->id, request->epoch, request->for_epoch);
    if (!http_request_query(call->http, "ticket", &presented) || !ticket_matches(ticket, presented)) return false;
    call->actor = "ticket";
    http_request_trust(call->http);
    return true;
}
static void respond_chunk(struct call *call, const struct host_share_chunk *chunk)
{
    char total[24];
    (void)snprintf(total, sizeof total, "%zu", chunk->total);
    api_headers_add(&call->headers, "x-perun-state-bytes", total);
    call_respond(call, 200, "application/octet-stream",
                 text_slice((const char *)chunk->bytes.data, chunk->bytes.length));
}
static bool is_reader_current(const struct call *call)
{
    struct text header;
    uint64_t protocol;
    return http_request_header(call->http, STANDBY_PROTOCOL_HEADER, &header) &&
           text_parse_u64(header, UINT32_MAX, &protocol) == 0 && protocol >= STANDBY_PROTOCOL;
}
void worker_api_pipeline_state(struct call *call)
{
    struct host_share_request request = {0};
    struct host_share_chunk chunk;
    if (!call_query_u64(call, "epoch", &request.epoch) || !call_query_u64(call, "for", &request.for_epoch) ||
        !call_query_u64(call, "from", &request.from)) {
        call_fail(call, 400, "invalid_parameter", "the query parameters `epoch`, `for` and `from` must be numbers");
        return;
    }
    if (!has_ticket(call, &request)) {
        call_fail(call, 401, "invalid_api_key", "this request requires a valid ticket from a coordinator");
        return;
    }
    /* After any other status, the requesting worker would continue without this state. */
    if (!is_reader_current(call)) {
        call_fail(call, 503, "not_ready", "the requesting worker runs an older version of perun; upgrade it");
        return;
    }
    switch (host_read_share(call->api->backend.host, call->id, &request, &chunk)) {
    case 0: respond_chunk(call, &chunk); return;
    case ERR_BUSY: call_fail(call, 503, "not_ready", "the pipeline is still running on this worker"); return;
    case ERR_TOO_BIG: call_fail(call, 413, "body_too_large", "the state is too large to transfer"); return;
    default:
        call_fail(call, 404, "pipeline_not_found", "this worker has no state of pipeline %s for that epoch", call->id);
        return;
    }
}

/* Accepts the replication connection from a pipeline's primary to its standby on this worker. */
void worker_api_pipeline_standby(struct call *call)
{
    struct host_share_request request = {0};
    const char *protocol = http_request_wants_protocol(call->http, REPLICATION_PROTOCOL_PREVIOUS)
                               ? REPLICATION_PROTOCOL_PREVIOUS
                               : REPLICATION_PROTOCOL;
    if (!call_query_u64(call, "epoch", &request.epoch) || !call_query_u64(call, "for", &request.for_epoch)) {
        call_fail(call, 400, "invalid_parameter", "the query parameters `epoch` and `for` must be numbers");
    } else if (!has_ticket(call, &request)) {
        call_fail(call, 401, "invalid_api_key", "this request requires a valid ticket from a coordinator");
    } else if (!http_request_wants_protocol(call->http, protocol)) {
        call_fail(call, 426, "upgrade_required",
                  "the workers run different versions; this worker requires the protocol %s", REPLICATION_PROTOCOL);
    } else {
        int rc = host_accept_replication(call->api->backend.host, call->id, request.for_epoch, call->http, protocol);
        if (rc == 0)
            call_upgraded(call);
        else if (rc == ERR_BUSY)
            call_fail(call, 503, "not_ready", "the standby is not ready yet");
        else
            call_fail(call, 404, "pipeline_not_found", "this worker is not a standby for pipeline %s", call->id);
    }
}

/* ---- Exports ---- */
static void fail_export(struct call *call, int rc)
{
    if (rc == ERR_NOT_FOUND)
        call_fail(call, 404, "pipeline_not_found", "the worker has no usable state of the pipeline");
    else if (rc == ERR_BUSY)
        call_fail(call, 503, "not_ready", "the pipeline is being stopped, moved or updated");
    else if (rc == ERR_IO)
        call_fail(call, 503, "not_ready", "the worker cannot read a file of the pipeline's queues");
    else
        call_fail(call, 503, "overloaded", "the worker lacks the memory for a snapshot, or has too many in progress");
}
static int describe_export(struct call *call, struct host_export_request request)
{
    struct host_export export;
    int rc = host_export(call->api->backend.host, call->id, request, &export);
    if (rc != 0) return rc;
    struct json_writer *w = call_json(call);
    json_begin_object(w);
    json_field_cstr(w, "pipeline_id", call->id);
    json_field_u64(w, "parts", export.parts);
    json_field_u64(w, "epoch", export.version.epoch);
    json_field_u64(w, "index", export.version.index);
    json_field_u64(w, "taken_at_ms", export.taken_at_ms);
    json_field_u64(w, "events_processed", export.events);
    if (export.exposed != NULL && export.exposed->count > 0) {
        json_field_array(w, "exposed");
        MAP_EACH (entry, export.exposed) json_put_cstr(w, entry->key);
        json_end_array(w);
    }
    json_end_object(w);
    call_respond_json(call, 200);
    return 0;
}
static int send_part(struct call *call, struct host_export_request request, uint64_t number)
{
    OWNED(bytes_buffer) part = {0};
    int rc = host_export_part(call->api->backend.host, call->id, request, number, &part);
    if (rc == 0) call_respond(call, 200, "application/octet-stream", text_slice((const char *)part.data, part.length));
    return rc;
}
void worker_api_pipeline_export(struct call *call)
{
    struct host_export_request request = {0};
    struct text flag;
    uint64_t part;
    if (!call_query_u64(call, "export", &request.id)) {
        call_fail(call, 400, "invalid_parameter", "the query parameter `export` must be a number");
        return;
    }
    request.is_engine_only = http_request_query(call->http, "engine_only", &flag) && text_is(flag, "true");
    int rc = call_query_u64(call, "part", &part) ? send_part(call, request, part) : describe_export(call, request);
    if (rc != 0) fail_export(call, rc);
}

/* ---- Restoring a checkpoint ---- */
static void on_restored(void *arg, int result)
{
    struct call *call = arg;
    struct json_writer *w = call_json(call);
    if (!call_resume(call)) return;
    if (result == ERR_BUSY) {
        call_fail(call, 503, "not_ready",
                  "the pipeline stopped on this worker before its standby confirmed the restore; "
                  "repeat the request on the pipeline's current worker");
        return;
    }
    if (result != 0) {
        call_fail(call, 422, "invalid_checkpoint",
                  "the checkpoint is corrupt or belongs to a different program; the pipeline's state is unchanged");
        return;
    }
    json_begin_object(w);
    json_field_cstr(w, "pipeline_id", call->id);
    json_field_bool(w, "restored", true);
    json_field_u64(w, "events_restored", call->events_restored);
    json_end_object(w);
    call_respond_json(call, 200);
}
/* The thread pool decodes the body. On the control loop, a large one would delay the pings until the standby takes
 * over. */
struct decoding {
    uv_work_t work;
    struct call *call; /* NULL if the API was freed. Not used on the thread pool. */
    struct bytes_buffer body, state;
    struct json_error why;
    uint64_t events;
    bool is_json, has_checkpoint, is_valid;
};
static void decode(uv_work_t *work)
{
    struct decoding *d = container_of(work, struct decoding, work);
    struct json *root = NULL;
    struct text source = text_slice((const char *)d->body.data, d->body.length);
    d->is_json = json_parse(&root, source, &d->why) == 0;
    bytes_buffer_free(&d->body);
    const struct json *checkpoint = json_get(root, "checkpoint");
    d->has_checkpoint = json_is(checkpoint, JSON_OBJECT);
    d->is_valid = json_u64_or(checkpoint, "version", 0) == API_CHECKPOINT_VERSION &&
                  json_as_u64(json_get(checkpoint, "events_processed"), &d->events) == 0 &&
                  json_as_text(json_get(checkpoint, "state"), &source) == 0 && base64_read(source, &d->state) == 0;
    json_free(root);
}
static void restore(struct call *call, struct decoding *d)
{
    struct host_view pipeline;
    call->events_restored = d->events;
    if (!d->is_json)
        call_fail_malformed(call, &d->why);
    else if (!d->has_checkpoint)
        call_fail(call, 400, "invalid_request", "checkpoint must be an object");
    else if (http_request_is_draining(call->http)) /* The host has closed meanwhile. */
        call_fail(call, 503, "shutting_down", "this process is shutting down");
    else if (!call_pipeline(call, &pipeline))
        return;
    else if (!d->is_valid)
        call_fail(call, 422, "invalid_checkpoint", "expected a valid checkpoint of version %u", API_CHECKPOINT_VERSION);
    else if (d->state.length > LIMIT_CHECKPOINT_BYTES_MAX)
        call_fail(
            call, 413, "body_too_large",
            "a checkpoint has at most %u MiB of state; for more, use 'perun backup save' and 'perun backup restore'",
            LIMIT_CHECKPOINT_BYTES_MAX >> 20);
    else
        call_wait(call, &pipeline,
                  host_restore_checkpoint(call->api->backend.host, call->id, &d->state, on_restored, call));
}
static void on_decoded(uv_work_t *work, int status UNUSED)
{
    struct decoding *d = container_of(work, struct decoding, work);
    if (d->call != NULL) {
        d->call->job_link = NULL;
        if (call_resume(d->call)) restore(d->call, d);
    }
    bytes_buffer_free(&d->state);
    free(d);
}
void worker_api_pipeline_restore(struct call *call)
{
    struct decoding *d = mem_zalloc(sizeof *d);
    *d = (struct decoding){.call = call, .body = http_request_release_body(call->http)};
    call->job_link = &d->call;
    INVARIANT(uv_queue_work(net_loop_uv(call->api->loop), &d->work, decode, on_decoded) == 0);
    call_wait(call, NULL, 0);
}

/* ---- Discarding a queue ---- */
static void on_discarded(void *arg, int result, struct host_discard outcome)
{
    struct call *call = arg;
    if (!call_resume(call)) return;
    if (result == ERR_NOT_FOUND) {
        call_fail(call, 404, "connector_not_found", "the pipeline has no queue for the connector %s",
                  json_text_or(call->body, "connector", ""));
        return;
    }
    if (result != 0) {
        call_fail(call, 503, "not_ready", "the pipeline is stopping on this worker; repeat the request");
        return;
    }
    struct json_writer *w = call_json(call);
    json_begin_object(w);
    json_field_u64(w, "discarded", outcome.discarded);
    json_field_u64(w, "remaining", outcome.remaining);
    json_end_object(w);
    call_respond_json(call, 200);
}
void worker_api_pipeline_discard_queue(struct call *call)
{
    struct host_view pipeline;
    const char *connector = json_text_or(call->body, "connector", NULL);
    uint64_t bytes = discard_size_parse(json_text_or(call->body, "oldest", NULL));
    if (connector == NULL)
        call_fail(call, 400, "invalid_request", "connector must be a string");
    else if (bytes == 0)
        call_fail(call, 400, "invalid_request", "oldest " DISCARD_SIZE_SYNTAX);
    else if (call_pipeline(call, &pipeline))
        call_wait(call, &pipeline,
                  host_discard_queue(call->api->backend.host, call->id, connector, bytes, on_discarded, call));
}
