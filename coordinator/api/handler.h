/* Helpers shared by the request handlers. Unless noted otherwise, a function that returns false or NULL has sent an
 * error response, and the caller must not use req again. Call them from handlers only. */
#pragma once

#include "common/net/http_client.h"
#include "coordinator/api/api.h"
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

/* Each of these returns the object named in the path, or responds with 404 and returns NULL. */
struct group *api_group(struct request *req);
struct group *api_unpaused_group(struct request *req); /* Also responds with 409 if the group is paused. */
const struct instance *api_find_instance(struct request *req);
struct worker *api_worker(struct request *req);
void api_respond_group(struct request *req, unsigned status, const struct group *group);
/* Checks the if-match header against the group's version. `group` is NULL if the group does not exist. On failure,
 * responds with 400 or 412 and returns false. */
bool api_check_if_match(struct request *req, const struct group *group);
/* Checks that the body has only the fields in `known`, a space-separated list. Otherwise responds with 400 and returns
 * false, so that a misspelled field is not silently ignored. */
bool api_body_fields(struct request *req, const char *known);
/* Reads a required string field of the body. On error, responds with 400 and returns false. */
bool api_body_text(struct request *req, const char *key, struct text *out);
/* Returns true and sets *out if the value is a non-negative JSON integer. Numeric strings are not accepted. Sends no
 * response. */
bool api_is_u64(const struct json *value, uint64_t *out);
