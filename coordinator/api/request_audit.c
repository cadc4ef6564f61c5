/* Describes API requests for the audit log. */
#include <inttypes.h>
#include <stdio.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/net/audit.h"
#include "coordinator/api/api.h"

#define DESTINATIONS_MAX 1024u /* For one request. */
#define DESTINATIONS_LINE_BYTES 600u /* Further destinations continue in another line. */
/* Writes with an effect cannot be summarized, so their rate is limited for each operator key. */
#define OPERATOR_LINES_BURST 5000u
#define OPERATOR_LINE_MS 100u

/* Ignores values that are not names, because a body can contain anything. */
static void append_body_field(struct text_builder *object, const struct request *req, const char *name)
{
    const struct json *value = json_get(req->body, name);
    char digits[24];
    uint64_t number;
    struct text text;
    if (json_as_text(value, &text) == 0) {
        if (text_is_name(text, LIMIT_NAME_BYTES_MAX)) audit_append_name(object, text);
    } else if (json_as_u64(value, &number) == 0) {
        (void)snprintf(digits, sizeof digits, "%" PRIu64, number);
        audit_append_name(object, text_of(digits));
    }
}

static void append_object(struct text_builder *object, const struct request *req)
{
    static const char *const parameters[] = {"group", "pipeline"}, *const fields[] = {"name", "worker_id", "node_id"};
    struct text value;
    for (size_t i = 0; i < API_PARAMS_MAX; i++) audit_append_name(object, text_of(req->args[i]));
    for (size_t i = 0; i < ARRAY_COUNT(parameters); i++)
        if (http_request_query(req->received, parameters[i], &value)) audit_append_name(object, value);
    for (size_t i = 0; i < ARRAY_COUNT(fields) && object->length == 0; i++) append_body_field(object, req, fields[i]);
    append_body_field(object, req, "connector");
    /* The cluster may have chosen the name of a new object. */
    for (size_t i = 0; i < req->headers.count && object->length == 0; i++)
        if (strcmp(req->headers.items[i].name, "location") == 0)
            audit_append_name(object, text_of(basename(req->headers.items[i].value)));
}

/* An error can come from a job or from a stored response, so only its body has the code (api_append_error). */
static const char *result_of(struct request *req, unsigned status, struct text body)
{
    static const char field[] = ",\"code\":\"";
    struct text code, rest;
    if (status < 400) return AUDIT_OK;
    const char *at = body.length == 0 ? NULL : memmem(body.data, body.length, field, strlen(field));
    if (at == NULL) return "failed";
    at += strlen(field);
    (void)text_cut(text_slice(at, (size_t)(body.data + body.length - at)), '"', &code, &rest);
    return arena_text(&req->arena, code).data;
}

static bool is_from_files(const struct request *req)
{
    const char *key = req->api->files_key;
    return key != NULL && text_equal_constant_time(text_of(key), api_presented_key(req->received));
}

/* ---- The allowance of an operator key ---- */
bool request_audit_admit(struct request *req)
{
    if (req->role != API_ROLE_OPERATOR) return true;
    const uint64_t *full_ms = map_get_cstr(&req->api->audit_full_ms, req->actor);
    if (full_ms == NULL || *full_ms < clock_monotonic_ms() + OPERATOR_LINES_BURST * OPERATOR_LINE_MS) return true;
    request_fail_extra(req, 429, "rate_limited", ",\"retry_after_seconds\":1",
                       "The key '%s' has made too many changes and connector tests. Try again later", req->actor);
    return false;
}

static void charge(const struct request *req, uint64_t lines)
{
    if (req->role != API_ROLE_OPERATOR) return;
    uint64_t *full_ms = map_get_cstr(&req->api->audit_full_ms, req->actor), now_ms = clock_monotonic_ms();
    if (full_ms == NULL)
        (void)map_put_cstr(&req->api->audit_full_ms, req->actor, full_ms = mem_zalloc(sizeof *full_ms));
    *full_ms = (*full_ms > now_ms ? *full_ms : now_ms) + lines * OPERATOR_LINE_MS;
}

/* ---- Destinations ---- */
static const char *param_of(const struct connector_def *connector, const char *name)
{
    for (uint32_t i = 0; i < connector->params_count; i++)
        if (strcmp(connector->params[i].name, name) == 0) return connector->params[i].value;
    return NULL;
}

/* Keeps only the scheme, the host and the port of a URL, because every other part can be a secret. */
static void add_destination(struct request *req, struct text address, const char *port)
{
    OWNED(text_builder) plain = {0}, encoded = {0};
    struct text rest;
    const char *scheme_end = memmem(address.data, address.length, "://", 3);
    if (scheme_end != NULL) {
        text_append(&plain, text_slice(address.data, (size_t)(scheme_end + 3 - address.data)));
        address = text_slice(address.data + plain.length, address.length - plain.length);
        (void)text_cut(address, '/', &address, &rest);
        (void)text_cut(address, '?', &address, &rest);
    }
    for (struct text user; text_cut(address, '@', &user, &rest);) address = rest;
    bool is_ipv6 = port != NULL && memchr(address.data, ':', address.length) != NULL;
    text_append_format(&plain, is_ipv6 ? "[%.*s]" : "%.*s", TEXT_ARGS(address));
    if (port != NULL) text_append_format(&plain, ":%s", port);
    audit_append_value(&encoded, text_builder_view(&plain));
    (void)map_put_cstr(&req->destinations, text_builder_cstr(&encoded), req);
}

bool request_audit_destinations(struct request *req, const struct connector_def *connector)
{
    static const char *const urls[] = {"url", "proxy"}, *const lists[] = {"host", "servers", "brokers"};
    size_t known = req->destinations.count;
    if (known == 0 && !request_audit_admit(req)) return false;
    for (size_t i = 0; i < ARRAY_COUNT(urls); i++)
        if (param_of(connector, urls[i]) != NULL) add_destination(req, text_of(param_of(connector, urls[i])), NULL);
    for (size_t i = 0; i < ARRAY_COUNT(lists); i++) {
        for (struct text rest = text_of(param_of(connector, lists[i])), address; rest.length > 0;) {
            (void)text_cut(rest, ',', &address, &rest);
            add_destination(req, text_trim(address), param_of(connector, "port"));
        }
    }
    /* Each address is charged as a line at once, because many requests can wait for workers at the same time. */
    charge(req, req->destinations.count - known);
    if (req->destinations.count <= DESTINATIONS_MAX) return true;
    map_free(&req->destinations); /* No worker has been called. */
    request_fail(req, 400, "invalid_request",
                 "The request has more than %u addresses to check. Change fewer connectors at a time",
                 DESTINATIONS_MAX);
    return false;
}

/* ---- Logging ---- */
/* A long list is split instead of truncated, so that other addresses cannot hide one. */
static void log_destinations(struct request *req, struct audit_record record)
{
    OWNED(text_builder) list = {0};
    size_t left = req->destinations.count;
    MAP_EACH (entry, &req->destinations) {
        text_append_format(&list, "%s%s", list.length == 0 ? " destination=" : ",", entry->key);
        if (--left > 0 && list.length < DESTINATIONS_LINE_BYTES) continue;
        record.fields = list.data;
        audit_log(record.status == 0 ? NULL : req->backend->loop, &record);
        text_builder_clear(&list);
    }
}

/* Writes without an effect are summarized. The routes for admins can act without a command. */
static enum audit_class class_of(const struct request *req, unsigned status, const char *result)
{
    if (req->destinations.count > 0) return AUDIT_WRITE;
    if (audit_is_refusal(status)) return AUDIT_REFUSAL;
    if (req->audit_class != AUDIT_WRITE) return req->audit_class;
    bool is_admin_action = req->route->role == API_ROLE_ADMIN && (status < 400 || status >= 500);
    return req->may_have_effect || is_admin_action || strcmp(result, "outcome_unknown") == 0 ? AUDIT_WRITE
                                                                                             : AUDIT_FREQUENT_WRITE;
}

void request_audit(struct request *req, unsigned status, struct text body)
{
    OWNED(text_builder) object = {0};
    bool was_audited = req->is_audited, has_destinations = req->destinations.count > 0;
    req->is_audited = true;
    /* After a 421, the forwarding coordinator tries again or logs the failure. */
    if (was_audited || (req->is_forwarded && status == 421 && !has_destinations)) return;
    const char *result = status == 0 ? "outcome_unknown" : result_of(req, status, body);
    enum audit_class class = class_of(req, status, result);
    if (class == AUDIT_NONE) return;
    bool is_file_edit = is_from_files(req);
    /* `perun run` sends all its files again until each is accepted. An unchanged file proposes no command. */
    if (req->audit_class == AUDIT_WRITE && class != AUDIT_WRITE && is_file_edit && status == 200) return;
    append_object(&object, req);
    struct audit_record record = {.class = class,
                                  .action = req->handler == NULL ? NULL : req->handler->name,
                                  .object = text_builder_cstr(&object),
                                  .actor = req->actor,
                                  .address = req->address,
                                  .via = is_file_edit ? "files" : NULL,
                                  .result = result,
                                  .status = status,
                                  .method = http_method_name(req->method),
                                  .path = req->path,
                                  .request_id = req->request_id,
                                  .fields = req->audit_fields.data};
    if (has_destinations) {
        log_destinations(req, record);
        return;
    }
    audit_log(status == 0 ? NULL : req->backend->loop, &record);
    if (class == AUDIT_WRITE) charge(req, 1);
}
