/* The routes through which coordinators read outputs, state and alarms, try out connectors and check edits. */
#include "common/history/stream.h"
#include "common/json/known_fields.h"
#include "common/json/alarm_page.h"
#include "common/wire/assignment.h"
#include "worker/api/call.h"
#include "worker/host/host_inspect.h"

/* Responds with 400 and returns false if the body has a field that is not in `known`. */
static bool check_fields(struct call *call, const char *known)
{
    OWNED(text_builder) why = {0};
    if (known_fields_check(call->body, known, "", &why) == 0) return true;
    call_fail(call, 400, "invalid_request", "%s", text_builder_cstr(&why));
    return false;
}

static void on_reply(void *arg, struct text json)
{
    if (call_resume(arg)) call_respond(arg, 200, API_JSON, json);
}

void worker_api_pipeline_tail(struct call *call)
{
    if (!check_fields(call, "reader stream key rate recent")) return;
    int rc = host_tail(call->api->backend.host, call->id, call->body, call_json(call));
    if (rc == 0)
        call_respond_json(call, 200);
    else if (rc == ERR_FULL)
        call_fail(call, 503, "overloaded", "too many clients are reading this pipeline's outputs; close one of them");
    else
        call_fail(call, 404, "pipeline_not_found", "no pipeline with id %s on this worker", call->id);
}

void worker_api_pipeline_inspect(struct call *call)
{
    struct host_view pipeline;
    if (!check_fields(call, "stream key skips_replicated limit position") || !call_pipeline(call, &pipeline)) return;
    call_wait(call, &pipeline, host_inspect(call->api->backend.host, call->id, call->body, on_reply, call));
}

static void on_inputs(void *arg, struct text records)
{
    if (call_resume(arg)) call_respond(arg, 200, HISTORY_CONTENT_TYPE, records);
}

void worker_api_pipeline_inputs(struct call *call)
{
    if (!check_fields(call, "reader since_ms until_ms is_only_injected is_probe after_epoch after_index stop_epoch "
                            "stop_index wants_state feed_id history_ms takeovers wants_takeovers"))
        return;
    int rc = host_read_history(call->api->backend.host, call->id, call->body, on_inputs, call);
    if (rc == ERR_UNSUPPORTED)
        call_fail(call, 409, "no_history",
                  "its inputs are not stored on disk; start the worker with --state-dir, and remove `state.disk: off`");
    else if (rc == ERR_STALE)
        call_fail(call, 503, "not_ready", "the worker has restarted, or the download was too slow; start it again");
    else
        call_wait(call, NULL, rc);
}

void worker_api_alarms(struct call *call)
{
    if (!check_fields(call, "pipelines id alarm key search limit cursor omits_events transitions")) return;
    if (host_list_alarms(call->api->backend.host, call->body, on_reply, call) == 0)
        call_wait(call, NULL, 0);
    else
        call_fail(call, 400, "invalid_request", "pipelines, id, limit or cursor is malformed");
}

static void on_alarm_removed(void *arg, const struct host_injection *removal)
{
    if (!call_resume(arg)) return;
    if (removal->result != 0)
        call_fail(arg, 503, "not_ready", "the pipeline is stopping on this worker; repeat the request");
    else
        call_respond(arg, 200, API_JSON, text_of(removal->accepted > 0 ? "{\"removed\":true}" : "{\"removed\":false}"));
}

void worker_api_pipeline_remove_alarm(struct call *call)
{
    struct host_view pipeline;
    uint64_t id;
    if (!check_fields(call, "id") || !call_pipeline(call, &pipeline)) return;
    if (alarm_id_parse(text_of(json_text_or(call->body, "id", "")), &id))
        call_wait(call, &pipeline, host_remove_alarm(call->api->backend.host, call->id, id, on_alarm_removed, call));
    else
        call_fail(call, 400, "invalid_request", "id must be 16 hexadecimal digits");
}

/* Without an API key, any client could make the worker send its secrets to a server of the client's choice. */
void worker_api_connector_try(struct call *call)
{
    if (!check_fields(call, "connector topic seconds limit scratch_topic")) return;
    if (host_try_connector(call->api->backend.host, call->body, call->api->keys_count > 0, on_reply, call) == 0)
        call_wait(call, NULL, 0);
    else
        call_fail(call, 503, "overloaded", "too many connector tests are in progress; retry in a few seconds");
}

/* A check sends secrets to servers of the caller's choice. Without an API key, the cluster id shows that the caller has
 * access to the coordinators, where it could also deploy a program that does so. The worker never reveals that id. */
static bool may_check(const struct call *call, const struct run_check *request)
{
    struct worker_status status;
    if (call->api->keys_count > 0) return true;
    call->api->backend.status(call->api->backend.self, &status);
    return status.cluster_id != NULL && text_is(text_of(request->cluster_id), status.cluster_id);
}

void worker_api_check(struct call *call)
{
    OWNED(arena) arena = {0};
    OWNED(text_builder) why = {0};
    struct run_check request;
    if (wire_check_read(&request, &arena, call->body, &why) != 0)
        call_fail(call, 400, "invalid_request", "%s", text_builder_cstr(&why));
    else if (!may_check(call, &request))
        call_fail(call, 403, "forbidden", "cluster_id is not the id of this worker's cluster");
    else if (host_check_edits(call->api->backend.host, &request, &arena, on_reply, call) == 0)
        call_wait(call, NULL, 0);
    else
        call_fail(call, 503, "overloaded", "the worker is stopping, or too many checks are in progress");
}
