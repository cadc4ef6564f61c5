/* Discards the queue of a connector. The replicas of the pipeline are requested one after another. */
#include <inttypes.h>

#include "common/json/known_fields.h"
#include "common/model/state_budget.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/worker_calls/inspect.h"
#include "coordinator/control/state/formats.h"

#define OLDEST_FORMAT 11u /* An earlier worker ignores `oldest`, and would discard the whole queue. */

struct discard {
    const char *connector;
    uint32_t replica; /* The replica that is being requested. */
    uint64_t discarded, remaining;
    bool is_partial, has_queue;
    struct text_builder failure; /* Describes the first replica that could not be reached. */
};

static void discard_free(void *state)
{
    text_builder_free(&((struct discard *)state)->failure);
}

static void note_failure(struct discard *discard, const char *why)
{
    if (discard->failure.length == 0) text_append_format(&discard->failure, "replica %u: %s", discard->replica, why);
}

static void respond(struct request *req)
{
    struct discard *discard = req->state;
    if (discard->failure.length > 0) {
        request_fail(req, 502, "routing_failed",
                     "Repeat the request, because it failed on %s. The other replicas discarded %" PRIu64 " outputs",
                     text_builder_cstr(&discard->failure), discard->discarded);
    } else if (!discard->has_queue) {
        request_fail(req, 404, "connector_not_found", "Pipeline '%s' has no queue for the connector '%s'", req->args[1],
                     discard->connector);
    } else {
        struct json_writer *w = request_json(req);
        json_begin_object(w);
        json_field_u64(w, "discarded", discard->discarded);
        json_field_u64(w, "remaining", discard->remaining);
        json_end_object(w);
        request_respond_json(req, 200);
    }
}

static bool lacks_queue(const struct http_response *response)
{
    struct json *error = NULL;
    if (response->error != 0 || response->status != 404 || json_parse(&error, response->body, NULL) != 0) return false;
    bool is_missing = strcmp(json_text_or(error, "code", ""), "connector_not_found") == 0;
    json_free(error);
    return is_missing;
}

static void request_from(struct request *req, uint32_t replica);

static void on_reply(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    struct discard *discard = req->state;
    OWNED(text_builder) why = {0};
    struct json *reply = inspect_parse_reply(response, &why);
    if (reply == NULL && !lacks_queue(response)) note_failure(discard, text_builder_cstr(&why));
    discard->has_queue |= reply != NULL;
    discard->discarded += json_u64_or(reply, "discarded", 0);
    discard->remaining += json_u64_or(reply, "remaining", 0);
    json_free(reply);
    request_from(req, discard->replica + 1);
}

static void request_from(struct request *req, uint32_t replica)
{
    struct discard *discard = req->state;
    OWNED(text_builder) body = {0};
    struct json_writer w = json_writer_of(&body);
    json_put_value(&w, req->body);
    for (const struct instance *instance = inspect_replica_from(req, replica); instance != NULL;
         instance = inspect_replica_from(req, instance->replica + 1)) {
        discard->replica = instance->replica;
        const struct worker *worker = instance->current.worker;
        if (!inspect_is_reachable(worker)) {
            note_failure(discard, "it has no connected worker");
        } else if (discard->is_partial && !worker_supports_format(worker, OLDEST_FORMAT)) {
            note_failure(discard, "its worker must be upgraded before it can discard a part of a queue");
        } else {
            (void)inject_call(req, worker, instance->pipeline_id, "discard-queue", text_builder_view(&body), on_reply,
                              req);
            return;
        }
    }
    respond(req);
}

void api_pipeline_discard_queue(struct request *req)
{
    OWNED(text_builder) why = {0};
    struct discard *discard = request_state(req, sizeof *discard);
    req->free_state = discard_free;
    discard->connector = json_text_or(req->body, "connector", NULL);
    discard->is_partial = json_get(req->body, "oldest") != NULL;
    if (known_fields_check(req->body, "connector oldest", "", &why) != 0)
        request_fail(req, 400, "invalid_request", "%s", text_builder_cstr(&why));
    else if (discard->connector == NULL)
        request_fail(req, 400, "invalid_request", "connector must be a string");
    else if (discard->is_partial && discard_size_parse(json_text_or(req->body, "oldest", "")) == 0)
        request_fail(req, 400, "invalid_request", "oldest " DISCARD_SIZE_SYNTAX);
    else if (inspect_check_pipeline(req))
        request_from(req, 0);
}
