/* Which pipeline, and which of its replicas, an injected event goes to, and calls to the HTTP port of the worker that runs it. */
#pragma once

#include "common/json/value.h"
#include "common/net/http_client.h"
#include "coordinator/api/request.h"

/* Pipeline of the first route that takes this type, else the first pipeline: index in group->spec->pipelines. */
uint32_t inject_pipeline(const struct group *group, struct text event_type);
/* Replica by the value of partition_key in `fields` (the same on every coordinator), else by `turn`. */
uint32_t inject_replica(const struct spec_pipeline *pipeline, const struct json *fields, uint64_t turn);
/* The instance, and the worker that runs it now; NULL: nobody does. */
const struct instance *inject_instance(const struct group *group, uint32_t pipeline, uint32_t replica);
const struct worker *inject_runner(const struct instance *instance);
/* Of an answer with an error, in words. */
const char *inject_error(const struct http_response *response);
/* POST, or without a body GET, {address}/api/v1/pipelines/{pipeline_id}/{verb} with the worker's own key. An answer of anybody
 * else is an error with a `refusal`. */
struct http_client_request *inject_call(struct request *req, const struct worker *worker, const char *pipeline_id, const char *verb, struct text body,
                                        http_done_fn done, void *arg);
/* A GET that is given up after `timeout_ms`. */
struct http_client_request *inject_look(struct request *req, const struct instance *instance, const char *verb, uint32_t timeout_ms, http_done_fn done);
