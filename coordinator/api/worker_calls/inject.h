/* Routes injected events to a pipeline replica, and calls the HTTP API of the worker that runs it. All functions run on
 * the event loop. Returned instances and workers are borrowed from the replicated state. */
#pragma once

#include "common/json/value.h"
#include "common/net/http_client.h"
#include "coordinator/api/request.h"

/* Returns the target of the first route that matches the event type, as an index into group->spec->pipelines. Returns 0
 * if no route matches. */
uint32_t inject_pipeline(const struct group *group, struct text event_type);
/* Chooses a replica by the partition key's value in `fields`, with the same result on every coordinator. Without such a
 * value, the counter `round_robin` selects the replica. */
uint32_t inject_replica(const struct spec_pipeline *pipeline, const struct json *fields, uint64_t round_robin);
/* Returns the counter for inject_replica. With an idempotency key, it depends only on the key and on the event's index
 * in the request, so that a retry chooses the same replicas. */
uint64_t inject_round_robin(struct request *req, uint64_t index);
/* Returns the instance of a replica, or NULL if there is none. */
const struct instance *inject_instance(const struct group *group, uint32_t pipeline, uint32_t replica);
/* Returns the worker that runs the instance, or NULL if no reachable worker does. `instance` may be NULL. */
const struct worker *inject_runner(const struct instance *instance);
/* Returns why the instance cannot take injected events now, or NULL if it can. `instance` may be NULL. */
const char *inject_obstacle(const struct instance *instance);
/* True if an injection should wait for the instance to start. A pause has no expected end. `instance` may be NULL. */
bool inject_should_wait(const struct instance *instance);
/* Returns the error message for a failed call. */
const char *inject_error(const struct http_response *response);
/* Calls {address}/api/v1/pipelines/{pipeline_id}/{verb} with the worker's API key. The method is POST, or GET if the
 * body is empty. If a server other than that worker responds, `done` receives ERR_PROTOCOL. */
struct http_client_request *inject_call(struct request *req, const struct worker *worker, const char *pipeline_id,
                                        const char *verb, struct text body, http_done_fn done, void *arg);
/* Like inject_call, with a timeout of its own. If pipeline_id is NULL, it calls {address}/api/v1/{verb}. */
struct http_client_request *inject_call_within(struct request *req, const struct worker *worker,
                                               const char *pipeline_id, const char *verb, struct text body,
                                               uint32_t timeout_ms, http_done_fn done, void *arg);
/* Like inject_call_within, for the events of an injection. Passes on the request's idempotency key, if it has one. */
void inject_send(struct request *req, const struct worker *worker, const char *pipeline_id, const char *verb,
                 struct text body, uint32_t timeout_ms, http_done_fn done, void *arg);
/* Identifies the part of a request that inject_send sends to this instance as `body`. */
uint64_t inject_part_hash(const char *pipeline_id, struct text body);
/* Sends a GET to the worker of a running instance. `done` receives req as its argument. */
struct http_client_request *inject_get(struct request *req, const struct instance *instance, const char *verb,
                                       uint32_t timeout_ms, http_done_fn done);
