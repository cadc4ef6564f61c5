/* Helpers shared by the request handlers. Unless noted otherwise, a function that returns false or NULL has sent an
 * error response, and the caller must not use req again. Call them from handlers only. */
#pragma once

#include "common/net/http_client.h"
#include "coordinator/api/api.h"
#include "coordinator/api/compile/compile.h"
#include "coordinator/api/views/view.h"
#include "coordinator/control/plan/plan.h"

struct plan_input api_plan_input(const struct request *req, const struct plan_policy *policy);

/* Returns a query parameter, or NULL if it is absent. The request owns the string. Sends no response. */
const char *api_query_text(struct request *req, const char *name);
/* Parsers for query parameters. On an invalid value they respond with 400 and return false. */
/* Leaves *out unchanged if the parameter is absent. */
bool api_query_u64(struct request *req, const char *name, uint64_t max, uint64_t *out);
bool api_query_bool(struct request *req, const char *name, bool *out); /* Defaults to false. */
bool api_query_wait(struct request *req, uint64_t *out_ms); /* Defaults to 5 s. Capped by the request deadline. */
bool api_query_page(struct request *req, struct api_page *out);

/* Writes one item of a list as JSON. */
typedef void (*api_put_fn)(struct json_writer *w, const void *item, const struct request *req);
/* Responds with one page of `items` in the form {"<key>":[...],"total":..,"pagination":{..}}. */
void api_respond_page(struct request *req, const char *key, void *const *items, size_t count, struct api_page page,
                      api_put_fn put);

/* Writes the "host" field of /health, with the clock, the certificates and the disk of this node. */
void api_put_host(struct json_writer *w, const struct api *api);
/* Writes the "pipelines" field with the counters of each pipeline that changed after telemetry revision `since`. */
void api_put_metrics(struct json_writer *w, const struct backend *backend, uint64_t since);
/* Copies the fields "events_late", "operators_total" and "operators" from a worker's metrics response. The fields are
 * null if `response` is NULL or the call failed. */
void api_put_operators(struct json_writer *w, const struct http_response *response);

#define API_STREAM_UNSENT_BYTES_MAX (1u << 20) /* A stream with more unsent data than this is closed. */
/* Starts a stream of server-sent events. The caller must decrement api->streams_count when req is freed. Responds and
 * returns false for a HEAD request, or if too many streams are open. */
bool api_stream_begin(struct request *req);
bool api_stream_begin_as(struct request *req, const char *content_type);
void api_stream_end(struct request *req); /* Closes the stream and frees req. */

/* Each of these returns the object named in the path, or responds with 404 and returns NULL. */
struct group *api_group(struct request *req);
struct group *api_unpaused_group(struct request *req); /* Also responds with 409 if the group is paused. */
const struct instance *api_find_instance(struct request *req);
struct worker *api_worker(struct request *req);
void api_respond_group(struct request *req, unsigned status, const struct group *group);
#define DISCARD_FIX ", or accept the loss with discard_backlog=true (--discard-backlog in the CLI)"
/* Checks that the pipelines that `next` does not have can deliver `removed` for their active alarms. `next` is NULL if
 * the group is deleted. With `may_discard`, only sets req->warning. On false the handler must return without touching
 * req. The request then either fails, or its handler runs again. */
bool api_check_alarms(struct request *req, const struct group *group, const struct spec *next, bool may_discard);
/* Sets req->warning if a reset abandons a state with alarms. `pipeline` is NULL if the whole group is reset. */
void api_warn_of_abandoned_alarms(struct request *req, const struct group *group, const char *pipeline);
/* Checks the if-match header against the group's version. `group` is NULL if the group does not exist. On failure,
 * responds with 400 or 412 and returns false. */
bool api_check_if_match(struct request *req, const struct group *group);
/* Checks that the body has only the fields in `known`, a space-separated list. Otherwise responds with 400 and returns
 * false, so that a misspelled field is not silently ignored. */
bool api_body_fields(struct request *req, const char *known);
/* Reads a required string field of the body. On error, responds with 400 and returns false. */
bool api_body_text(struct request *req, const char *key, struct text *out);
/* Copies the program in the body fields "source" and "files", and that of `deployed` unless it is NULL. On error,
 * responds with 400 and returns false. */
bool api_read_programs(struct request *req, const struct spec_pipeline *deployed, struct backend_programs *out);
/* Parses `body` as a group spec, which the caller owns. On error, responds with 400 or 422 and returns NULL. */
struct spec *api_read_spec(struct request *req, const struct json *body, const char *path_name);
/* Replaces "***" in the spec's programs with the passwords stored in `group`, so that a client can send back a program
 * that it read from the API. Does nothing if `group` is NULL. */
void api_restore_secrets(struct spec *spec, const struct group *group);
/* A deployed pipeline keeps its number of Kafka shards unless the spec divides it. `group` may be NULL. */
void api_inherit_shards(struct spec *spec, const struct group *group);
/* Keeps the stored `rule` of each pipeline that omits it. A rollback always keeps it, because it renames no file. */
void api_inherit_rules(struct spec *spec, const struct group *group, bool is_rollback);
struct api_compiled { /* Owned by the request. */
    const struct plan_use *uses; /* The connectors that each pipeline uses. */
    const char **zones; /* One list per pipeline (zone_rules.h). */
    const char **outlines; /* One per pipeline (outline.h). */
    const uint8_t *shard_changes; /* An enum shard_change for each pipeline. */
    const bool *has_alarms; /* For each pipeline. */
    const char *diagnostics; /* A JSON array. */
};
/* Compiles the spec of a write. On NULL the handler must return without touching req. The request then either fails, or
 * its handler runs again when the result is ready. On success, the spec has its reads and its feeds. */
const struct api_compiled *api_compile(struct request *req, struct spec *spec);
/* Responds with the effect that a PUT of this spec would have. Call it only in a job (job.h). */
void api_respond_dry_run(struct request *req, struct spec *spec, const struct group *group);
/* Responds with 422 and the compiler's diagnostics. Frees the contents of *why. */
void api_fail_compile(struct request *req, struct compile_failure *why);
/* Returns true and sets *out if the value is a non-negative JSON integer. Numeric strings are not accepted. Sends no
 * response. */
bool api_is_u64(const struct json *value, uint64_t *out);
