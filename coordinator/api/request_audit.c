/* Describes API requests for the audit log. */
#include <inttypes.h>
#include <stdio.h>

#include "common/net/audit.h"
#include "coordinator/api/api.h"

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

void request_audit(struct request *req, unsigned status, struct text body)
{
    OWNED(text_builder) object = {0};
    bool was_audited = req->is_audited;
    req->is_audited = true;
    /* After a 421, the forwarding coordinator tries again or logs the failure. */
    if (was_audited || (req->is_forwarded && status == 421)) return;
    enum audit_class class = audit_is_refusal(status) ? AUDIT_REFUSAL : req->audit_class;
    if (class == AUDIT_NONE) return;
    bool is_file_edit = is_from_files(req);
    /* `perun run` sends all its files again until each is accepted. An unchanged file proposes no command. */
    if (class == AUDIT_WRITE && is_file_edit && status == 200 && req->on_applied == NULL) return;
    if (class == AUDIT_WRITE && is_file_edit && status >= 400) class = AUDIT_FREQUENT_WRITE;
    append_object(&object, req);
    audit_log(status == 0 ? NULL : req->backend->loop,
              &(struct audit_record){.class = class,
                                     .action = req->handler == NULL ? NULL : req->handler->name,
                                     .object = text_builder_cstr(&object),
                                     .actor = req->actor,
                                     .address = req->address,
                                     .via = is_file_edit ? "files" : NULL,
                                     .result = status == 0 ? "outcome_unknown" : result_of(req, status, body),
                                     .status = status,
                                     .method = http_method_name(req->method),
                                     .path = req->path,
                                     .request_id = req->request_id});
}
