/* Test fixture that runs the worker's API server and an HTTP client on one event loop. Pipelines run on the real
 * engine, but worker/host is replaced by stubs. */
#pragma once

#include "common/base/map.h"
#include "common/json/value.h"
#include "common/net/http_client.h"
#include "common/net/http_server.h"
#include "worker/api/api.h"
#include "common/engine/pipeline.h"

#define RIG_PIPELINES_MAX 64u

struct rig_pipeline {
    char id[37];
    char *name, *source;
    uint64_t epoch;
    bool is_running, is_stopped;
    struct program *program;
    struct pipeline *pipeline;
};
struct rig {
    struct net_loop *loop;
    struct metrics *metrics;
    struct worker_backend backend;
    struct worker_api *api;
    struct http_server *server;
    struct worker_status status;
    struct rig_pipeline pipelines[RIG_PIPELINES_MAX];
    uint32_t pipelines_count;
    struct host_injection injected; /* Result of the last injection, stored for the deferred callback. */
    struct host_output outputs[8];
    struct text_builder output_texts[8];
    host_injected_fn injected_done;
    void *injected_arg;
    bool is_server_closed;
};
struct rig_options {
    const char *api_key;
    uint32_t rate_limit;
};
void rig_open(struct rig *rig, const struct rig_options *options);
void rig_close(struct rig *rig);
/* Starts a pipeline and returns its id. */
const char *rig_add(struct rig *rig, const char *name, const char *source);

/* An HTTP response. The caller must free it with rig_reply_free(). */
struct rig_reply {
    bool is_done;
    int error;
    unsigned status;
    char *body;
    struct map headers; /* Maps each header name to its value (char *). */
    struct json *json; /* The parsed body, or NULL if the body is not JSON. */
};
struct rig_request {
    enum http_method method;
    const char *path;
    const char *body; /* NULL for a request without a body. */
    const char *key; /* Value of the x-api-key header, or NULL to omit the header. */
    const char *request_id;
    const char *content_type; /* Defaults to application/json. */
};
struct rig_reply rig_send(struct rig *rig, const struct rig_request *request);
struct rig_reply rig_get(struct rig *rig, const char *path);
struct rig_reply rig_post(struct rig *rig, const char *path, const char *body);
/* Returns the value of a response header, or "" if the header is missing. */
const char *rig_header(const struct rig_reply *reply, const char *name);
/* Returns the HTTP status and error code of a response, such as "404 not_found", and frees the response. */
const char *rig_error(struct rig_reply reply);
void rig_reply_free(struct rig_reply *reply);
