/* What the handlers of routes.def share. */
#pragma once

#include "common/net/http_client.h"
#include "coordinator/api/api.h"
#include "coordinator/api/compile.h"
#include "coordinator/api/view.h"
#include "coordinator/control/plan.h"

struct plan_input api_plan_input(const struct request *req, const struct plan_policy *policy);

/* Parameters of the query. False: req is answered with 400; what is not there has its default. */
bool api_query_u64(struct request *req, const char *name, uint64_t max, uint64_t *out);                  /* as *out was */
bool api_query_bool(struct request *req, const char *name, bool *out);                                   /* false */
bool api_query_wait(struct request *req, uint64_t *out_ms);                                              /* ?wait=5, cut to the deadline */
bool api_query_page(struct request *req, struct api_page *out);

/* {"<key>":[...],"total":..,"pagination":{..}} of what is in `items`; `put` writes one. Answers req. */
typedef void (*api_put_fn)(struct json_writer *w, const void *item, const struct request *req);
void api_respond_page(struct request *req, const char *key, void *const *items, size_t count, struct api_page page, api_put_fn put);

/* "pipelines": what each counts, if that has changed since this revision of the telemetry. */
void api_put_metrics(struct json_writer *w, const struct backend *backend, uint64_t since);
/* "events_late", "operators_total" and "operators" out of a worker's answer to "metrics"; null without one (NULL), or if it failed. */
void api_put_operators(struct json_writer *w, const struct http_response *response);

#define API_STREAM_UNSENT_BYTES_MAX (1u << 20)     /* a slower reader is closed */
/* Server-sent events follow, and who frees req counts api->streams_count down. False: req is answered. */
bool api_stream_begin(struct request *req);
void api_stream_end(struct request *req);          /* frees it */

/* The object named in the path, or req is answered with 404. */
struct group *api_group(struct request *req);
const struct instance *api_instance(struct request *req);
struct worker *api_worker(struct request *req);
void api_respond_group(struct request *req, unsigned status, const struct group *group);
/* if-match against the group's version; false: req is answered (400, 412). NULL group: nothing is there. */
bool api_is_match(struct request *req, const struct group *group);
/* `known`: names separated by blanks. False: the body has another member, which would change nothing; req is answered with 400. */
bool api_body_fields(struct request *req, const char *known);
/* Text of a member of the body; false: req is answered with 400. */
bool api_body_text(struct request *req, const char *key, struct text *out);
/* The body as a group spec; NULL: req is answered (400, 422). The caller owns it. */
struct spec *api_read_spec(struct request *req, const char *path_name);
/* Sources come back as they were shown: with "***" for passwords that are stored in `group`. NULL: there is none. */
void api_restore_secrets(struct spec *spec, const struct group *group);
struct api_compiled {                    /* owned by the request */
    const struct plan_use *uses;         /* one per pipeline */
    const char *diagnostics;             /* a JSON array */
};
/* Compiles the spec of a write. On NULL the handler must return without touching req. The request then either fails, or
 * its handler runs again when the result is ready. */
const struct api_compiled *api_compile(struct request *req, const struct spec *spec);
/* Responds with the effect that a PUT of this spec would have. Call it only in a job (job.h). */
void api_respond_dry_run(struct request *req, struct spec *spec, const struct group *group);
/* 422 with what the compiler said; frees *why. */
void api_fail_compile(struct request *req, struct compile_failure *why);
/* A JSON number without fraction from 0; decimal text is none. */
bool api_is_u64(const struct json *value, uint64_t *out);
