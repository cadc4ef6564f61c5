/* Selects replicas and reads the replies of their workers. See inspect.h. */
#include "coordinator/api/worker_calls/inspect.h"

#include "coordinator/api/handler.h"

const struct instance *inspect_replica_from(const struct request *req, uint32_t from)
{
    const struct group *group = control_group(backend_control(req->backend), req->args[0]);
    const struct instance *found = NULL;
    for (uint32_t i = 0; group != NULL && i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        struct text pipeline, number;
        if (instance->replica < from || (found != NULL && found->replica <= instance->replica)) continue;
        (void)text_cut(text_of(instance->name), '#', &pipeline, &number);
        if (text_is(pipeline, req->args[1]) || strcmp(instance->name, req->args[1]) == 0) found = instance;
    }
    return found;
}

bool inspect_is_reachable(const struct worker *worker)
{
    return worker != NULL && worker->address != NULL && !worker_is_lost(worker);
}

bool inspect_check_pipeline(struct request *req)
{
    return inspect_replica_from(req, 0) != NULL || api_find_instance(req) != NULL;
}

void inspect_put_filters(const struct request *req, struct json_writer *w)
{
    struct text value;
    if (http_request_query(req->received, "stream", &value)) json_field_text(w, "stream", value);
    if (http_request_query(req->received, "key", &value)) json_field_text(w, "key", value);
}

bool inspect_check_stream(const struct request *req, const struct json *reply, struct text_builder *why)
{
    OWNED(text_builder) names = {0};
    struct text wanted, name;
    const struct json *stream = json_first(json_get(reply, "streams"));
    if (stream == NULL || !http_request_query(req->received, "stream", &wanted)) return true;
    for (; json_as_text(stream, &name) == 0; stream = json_next(stream)) {
        if (text_equal(name, wanted)) return true;
        text_append_format(&names, "%s%s", names.length == 0 ? "" : ", ", name.data);
    }
    text_append_format(why, "Pipeline '%s' has no stream '%.*s'; its streams are %s", req->args[1], TEXT_ARGS(wanted),
                       text_builder_cstr(&names));
    return false;
}

struct json *inspect_parse_reply(const struct http_response *response, struct text_builder *why)
{
    struct json *reply = NULL;
    if (response->error != 0) {
        text_append_format(why, "cannot reach the worker: %s", inject_error(response));
        return NULL;
    }
    if (json_parse_bounded(&reply, response->body, LIMIT_JSON_NODES_BATCH_MAX, NULL) == 0 && response->status == 200)
        return reply;
    text_append_cstr(why, json_text_or(reply, "error", "the worker sent an invalid response"));
    json_free(reply);
    return NULL;
}
