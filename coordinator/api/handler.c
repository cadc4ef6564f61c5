/* Parameter parsing, object lookup and responses shared by the request handlers. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/json/known_fields.h"
#include "coordinator/api/handler.h"

#define RESPONSE_RESERVE_MS 200u /* Time reserved before the deadline for responding after a wait. */

struct plan_input api_plan_input(const struct request *req, const struct plan_policy *policy)
{
    const struct backend *backend = req->backend;
    return (struct plan_input){.control = backend_control(req->backend),
                               .liveness = backend->liveness(backend->self),
                               .policy = policy,
                               .now_ms = clock_monotonic_ms(),
                               .wall_ms = clock_wall_ms(),
                               .node = req->backend->node_id,
                               .ids = &req->api->rng};
}

/* ---- Query parameters ---- */
bool api_query_u64(struct request *req, const char *name, uint64_t max, uint64_t *out)
{
    struct text value;
    if (!http_request_query(req->received, name, &value) || text_parse_u64(value, max, out) == 0) return true;
    request_fail(req, 400, "invalid_parameter", "%s must be a number", name);
    return false;
}

const char *api_query_text(struct request *req, const char *name)
{
    struct text value;
    return http_request_query(req->received, name, &value) ? arena_strndup(&req->arena, value.data, value.length)
                                                           : NULL;
}

bool api_query_bool(struct request *req, const char *name, bool *out)
{
    struct text value;
    bool has_value = http_request_query(req->received, name, &value);
    *out = has_value && (text_is(value, "true") || text_is(value, "1"));
    if (!has_value || *out || text_is(value, "false") || text_is(value, "0")) return true;
    request_fail(req, 400, "invalid_parameter", "%s must be true or false", name);
    return false;
}

bool api_query_wait(struct request *req, uint64_t *out_ms)
{
    struct text value;
    double seconds = 5;
    if (http_request_query(req->received, "wait", &value) &&
        (text_parse_f64(value, &seconds) != 0 || seconds < 0 || seconds > LIMIT_WAIT_S_MAX)) {
        request_fail(req, 400, "invalid_parameter", "wait must be a number of seconds from 0 to 9");
        return false;
    }
    uint64_t wait_ms = (uint64_t)(seconds * 1000), left_ms = request_left_ms(req),
             max_ms = left_ms > RESPONSE_RESERVE_MS ? left_ms - RESPONSE_RESERVE_MS : 0;
    *out_ms = wait_ms < max_ms ? wait_ms : max_ms;
    return true;
}

bool api_query_page(struct request *req, struct api_page *out)
{
    const char *why = "";
    if (api_page_parse(req->received, out, &why) == 0) return true;
    request_fail(req, 400, "invalid_parameter", "%s", why);
    return false;
}

/* ---- Paginated lists ---- */
void api_respond_page(struct request *req, const char *key, void *const *items, size_t count, struct api_page page,
                      api_put_fn put)
{
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_array(w, key);
    for (uint64_t i = page.offset; i < count && api_page_includes(&page, i, w->out->length); i++) put(w, items[i], req);
    json_end_array(w);
    api_page_write(w, page, count);
    json_end_object(w);
    request_respond_json(req, 200);
}

/* ---- Objects named in the path ---- */
struct group *api_group(struct request *req)
{
    struct group *group = control_group(backend_control(req->backend), req->args[0]);
    if (group == NULL) request_fail(req, 404, "group_not_found", "There is no pipeline group '%s'", req->args[0]);
    return group;
}

const struct instance *api_find_instance(struct request *req)
{
    const struct group *group = api_group(req);
    if (group == NULL) return NULL;
    const struct instance *instance = group_instance(group, req->args[1]);
    if (instance == NULL)
        request_fail(req, 404, "pipeline_not_found", "There is no pipeline '%s' in '%s'", req->args[1], group->name);
    return instance;
}

struct worker *api_worker(struct request *req)
{
    struct worker *worker = control_worker(backend_control(req->backend), req->args[0]);
    if (worker == NULL) request_fail(req, 404, "worker_not_found", "There is no worker '%s'", req->args[0]);
    return worker;
}

struct group *api_unpaused_group(struct request *req)
{
    struct group *group = api_group(req);
    if (group == NULL || group->paused_at_ms == 0) return group;
    request_fail(req, 409, "group_paused", "Pipeline group '%s' is paused. Resume it first", group->name);
    return NULL;
}

void api_respond_group(struct request *req, unsigned status, const struct group *group)
{
    struct json_writer *w = request_json(req);
    char etag[24];
    (void)snprintf(etag, sizeof etag, "\"%u\"", group->version);
    request_header(req, "etag", etag);
    if (status == 201) request_location(req, "pipeline-groups", group->id);
    json_begin_object(w);
    view_group_fields(w, backend_control(req->backend), group);
    if (req->warning != NULL) json_field_cstr(w, "warning", req->warning);
    json_end_object(w);
    request_respond_json(req, status);
}

bool api_check_if_match(struct request *req, const struct group *group)
{
    struct text value;
    uint64_t version = 0;
    char extra[64];
    if (!http_request_header(req->received, "if-match", &value) || text_is(value, "*")) return true;
    bool is_quoted = value.length > 2 && value.data[0] == '"' && value.data[value.length - 1] == '"';
    if (!is_quoted || text_parse_u64(text_slice(value.data + 1, value.length - 2), UINT32_MAX, &version) != 0) {
        request_fail(req, 400, "invalid_parameter", "if-match must be a version in quotes, such as \"3\"");
        return false;
    }
    if (group != NULL && group->version == version) return true;
    if (group == NULL) {
        request_fail_extra(req, 412, "version_mismatch", ",\"current_version\":null", "The group does not exist");
        return false;
    }
    (void)snprintf(extra, sizeof extra, ",\"current_version\":%u", group->version);
    request_fail_extra(req, 412, "version_mismatch", extra, "The group is at version %u, not %" PRIu64, group->version,
                       version);
    return false;
}

bool api_body_fields(struct request *req, const char *known)
{
    OWNED(text_builder) why = {0};
    int rc = known_fields_check(req->body, known, "", &why);
    if (rc != 0) request_fail(req, 400, "invalid_request", "%s", text_builder_cstr(&why));
    return rc == 0;
}

bool api_body_text(struct request *req, const char *key, struct text *out)
{
    if (json_as_text(json_get(req->body, key), out) == 0) return true;
    request_fail(req, 400, "invalid_request", "%s must be a string", key);
    return false;
}

bool api_is_u64(const struct json *value, uint64_t *out)
{
    return json_is(value, JSON_NUMBER) && json_as_u64(value, out) == 0;
}
