/* Queries the instances in parallel, each with an empty batch. */
#include "coordinator/api/worker_calls/inject_lookup.h"

#include "coordinator/api/handler.h"
#include "coordinator/api/worker_calls/inject.h"

#define LOOKUP_TIMEOUT_MS 2000u /* An unresponsive instance must not block the others for long. */

struct query {
    struct request *req;
    struct inject_lookup *lookup;
    struct inject_attempt attempt;
};

static void end_query(struct request *req, struct inject_lookup *lookup)
{
    if (--lookup->pending > 0) return;
    if (lookup->is_mismatch)
        request_fail(req, 409, "idempotency_mismatch", API_IDEMPOTENCY_MISMATCH);
    else
        lookup->done(req);
}

static void add_attempt(struct inject_lookup *lookup, struct inject_attempt attempt)
{
    for (uint32_t i = 0; i < lookup->count; i++)
        if (lookup->attempts[i].part == attempt.part) return;
    lookup->attempts[lookup->count++] = attempt;
}

static void on_response(void *arg, const struct http_response *response)
{
    struct query *query = arg;
    struct inject_lookup *lookup = query->lookup;
    uint64_t numbers[2];
    lookup->is_incomplete |= response->error != 0 || response->status != 200;
    lookup->is_mismatch |= response->error == 0 && response->status == 409;
    if (response->error == 0 && api_parse_numbers(text_of(http_response_header(response, API_INJECTED_HEADER)), numbers,
                                                  ARRAY_COUNT(numbers))) {
        query->attempt.events_count = numbers[0];
        query->attempt.part = numbers[1];
        add_attempt(lookup, query->attempt);
    }
    end_query(query->req, lookup);
}

static void start_query(struct request *req, struct inject_lookup *lookup, const struct instance *instance)
{
    const struct worker *worker = inject_runner(instance);
    if (!instance_has_feed(instance) || instance->reshard == RESHARD_PREDECESSOR) return;
    lookup->is_incomplete |= worker == NULL;
    if (worker == NULL) return;
    struct query *query = arena_alloc(&req->arena, sizeof *query);
    *query = (struct query){
        req,
        lookup,
        {.pipeline_id = request_copy(req, instance->pipeline_id), .name = request_copy(req, instance->name)}};
    lookup->pending++;
    inject_send(req, worker, instance->pipeline_id, "events-batch", TEXT(INJECT_NO_EVENTS), LOOKUP_TIMEOUT_MS,
                on_response, query);
}

void inject_lookup_start(struct request *req, struct inject_lookup *lookup, void (*done)(struct request *req))
{
    const struct group *group = api_unpaused_group(req);
    if (group == NULL) return;
    /* A single instance recognizes the key when it receives the events. */
    uint32_t count = req->key.text[0] == '\0' || group->instances.count == 1 ? 0 : group->instances.count;
    *lookup = (struct inject_lookup){.is_started = true,
                                     .attempts = arena_alloc(&req->arena, (count + 1) * sizeof *lookup->attempts),
                                     .done = done,
                                     .pending = 1}; /* An extra count prevents completion before the loop ends. */
    for (uint32_t i = 0; i < count; i++) start_query(req, lookup, group->instances.items[i]);
    end_query(req, lookup);
}
