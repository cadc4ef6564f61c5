/* Reads the outputs and state of pipelines, tries out connectors and checks edits. Control loop only. Requests and
 * replies are the JSON objects of the worker API (docs/openapi.yaml). Requests are borrowed for the
 * call. */
#pragma once

#include "common/json/value.h"
#include "worker/host/host.h"

/* Receives a reply, which is valid during the call. Called once if the operation
 * returned 0, and never inside that call. */
typedef void (*host_reply_fn)(void *arg, struct text json);

/* Polls a pipeline's outputs and writes the reply to `w`. The pipeline need not be running. Returns ERR_NOT_FOUND for
 * an unknown pipeline, and ERR_FULL if it has too many readers. */
MUST_CHECK int host_tail(struct host *host, const char *pipeline_id, const struct json *request, struct json_writer *w);
struct host_outputs {
    struct text_builder events; /* Server-sent events. The caller frees them. */
    uint64_t count; /* Number of outputs in `events`. */
    uint64_t skipped; /* Number of later outputs that did not fit in the buffer. */
    bool is_stopped; /* The pipeline has stopped, so no further outputs follow. */
};
/* Returns the outputs since the last poll of `reader`, without a rate limit. The first poll registers the reader. */
struct host_outputs host_poll_outputs(struct host *host, const char *pipeline_id, const char *reader);
void host_end_outputs(struct host *host, const char *pipeline_id, const char *reader); /* Drops the reader. */
/* Reads one page of a pipeline's state. Returns ERR_NOT_FOUND for an unknown pipeline, and ERR_BUSY if it has no open
 * runner. */
MUST_CHECK int host_inspect(struct host *host, const char *pipeline_id, const struct json *request, host_reply_fn done,
                            void *arg);
/* Reads one page of a pipeline's history. The reply consists of its records instead of JSON. A request with `since_ms`
 * starts a download. Returns ERR_NOT_FOUND for an unknown pipeline, ERR_UNSUPPORTED if it has no history, and ERR_STALE
 * if the download cannot continue. */
MUST_CHECK int host_read_history(struct host *host, const char *pipeline_id, const struct json *request,
                                 host_reply_fn done, void *arg);
/* Reads one page of the active alarms. Returns ERR_INVALID if a field of the request is malformed. */
MUST_CHECK int host_list_alarms(struct host *host, const struct json *request, host_reply_fn done, void *arg);
/* Removes an alarm, with the order, durability and errors of host_inject. `accepted` is 0 if it was not active. */
MUST_CHECK int host_remove_alarm(struct host *host, const char *pipeline_id, uint64_t id, host_injected_fn done,
                                 void *arg);
/* Tests a connector, or samples its messages if the request has a topic. Secret references fail unless
 * `may_use_secrets` is set. Returns ERR_FULL if too many tests are in progress or the worker is shutting down. */
MUST_CHECK int host_try_connector(struct host *host, const struct json *request, bool may_use_secrets,
                                  host_reply_fn done, void *arg);
/* Builds edited pipelines and probes what they newly require. `request` points into *arena, which is moved on success.
 * Returns ERR_FULL if too many checks are in progress or the worker is shutting down. */
MUST_CHECK int host_check_edits(struct host *host, const struct run_check *request, struct arena *arena,
                                host_reply_fn done, void *arg);
