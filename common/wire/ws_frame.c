/* Encodes and decodes the WebSocket messages between workers and coordinators. */
#include "common/wire/ws_frame.h"

#include "common/base/url.h"
#include "common/wire/fields.h"

static const char *const kind_names[] = {
#define X(name, word) word,
    WS_FRAMES(X)
#undef X
        "unknown",
};

const char *ws_frame_kind_name(enum ws_frame_kind kind)
{
    return kind_names[kind];
}

static enum ws_frame_kind kind_of(struct text word)
{
    for (unsigned i = 0; i < WS_FRAME_UNKNOWN; i++)
        if (text_is(word, kind_names[i])) return (enum ws_frame_kind)i;
    return WS_FRAME_UNKNOWN;
}

/* ---- Message bodies ---- */
static const struct wire_field bye_rows[] = {
    {.key = "code", WIRE_U32, offsetof(struct ws_bye, code), WIRE_REQUIRED, .min = 1000, .max = 4999},
    {.key = "message", WIRE_TRUNCATED, offsetof(struct ws_bye, message), WIRE_ALWAYS_WRITTEN},
};
static const struct wire_field error_rows[] = {
    {.key = "message", WIRE_TRUNCATED, offsetof(struct ws_error, message), WIRE_ALWAYS_WRITTEN},
    {.key = "code", WIRE_STRING, offsetof(struct ws_error, code), WIRE_REQUIRED},
    {.key = "incarnation", WIRE_U64, offsetof(struct ws_error, incarnation)},
};
static const struct wire_field assign_rows[] = {
    {.key = "index", WIRE_U64, offsetof(struct ws_assign, index), WIRE_REQUIRED},
    {.key = "assignment",
     WIRE_OBJECT,
     offsetof(struct ws_assign, assignment),
     WIRE_REQUIRED,
     .inner = &wire_assignment_fields},
};
static const struct wire_field revoke_rows[] = {
    {.key = "index", WIRE_U64, offsetof(struct ws_revoke, index), WIRE_REQUIRED},
    {.key = "pipeline_id", WIRE_NAME, offsetof(struct ws_revoke, pipeline_id), WIRE_REQUIRED},
    {.key = "epoch", WIRE_U64, offsetof(struct ws_revoke, epoch), WIRE_REQUIRED, .min = 1},
    {.key = "undeployed", WIRE_BOOL, offsetof(struct ws_revoke, is_undeployed)},
};
static const struct wire_field probe_rows[] = {
    {.key = "session", WIRE_U64, offsetof(struct ws_probe_peer, session), WIRE_REQUIRED},
    {.key = "address", WIRE_STRING, offsetof(struct ws_probe_peer, address), WIRE_REQUIRED},
    {.key = "timeout_ms", WIRE_U32, offsetof(struct ws_probe_peer, timeout_ms), WIRE_REQUIRED, .min = 1},
    {.key = "pipeline_id", WIRE_NAME, offsetof(struct ws_probe_peer, pipeline_id)},
};
static const struct wire_field unreachable_rows[] = {
    {.key = "session", WIRE_U64, offsetof(struct ws_peer_unreachable, session), WIRE_REQUIRED},
    {.key = "error", WIRE_TRUNCATED, offsetof(struct ws_peer_unreachable, error), WIRE_ALWAYS_WRITTEN},
};
static const struct wire_fields bye_fields = WIRE_FIELDS(ws_bye, bye_rows),
                                error_fields = WIRE_FIELDS(ws_error, error_rows),
                                assign_fields = WIRE_FIELDS(ws_assign, assign_rows),
                                revoke_fields = WIRE_FIELDS(ws_revoke, revoke_rows),
                                probe_fields = WIRE_FIELDS(ws_probe_peer, probe_rows),
                                unreachable_fields = WIRE_FIELDS(ws_peer_unreachable, unreachable_rows),
                                no_fields = {0};

/* Returns the field table for a message type. All members of the union in struct ws_frame share one address, so callers
 * can use any member as the base. */
static const struct wire_fields *fields_of(enum ws_frame_kind kind)
{
    switch (kind) {
    case WS_FRAME_IDENTIFY: return &wire_identity_fields;
    case WS_FRAME_IDENTIFY_ACK: return &wire_welcome_fields;
    case WS_FRAME_HEARTBEAT: return &wire_heartbeat_fields;
    case WS_FRAME_BYE: return &bye_fields;
    case WS_FRAME_ERROR: return &error_fields;
    case WS_FRAME_DESIRED: return &wire_desired_fields;
    case WS_FRAME_ASSIGN: return &assign_fields;
    case WS_FRAME_REVOKE: return &revoke_fields;
    case WS_FRAME_REPORT: return &wire_report_fields;
    case WS_FRAME_HEARTBEAT_ACK: return &wire_released_fields;
    case WS_FRAME_PROBE_PEER: return &probe_fields;
    case WS_FRAME_PEER_UNREACHABLE: return &unreachable_fields;
    case WS_FRAME_LIST_COPIES:
    case WS_FRAME_PING:
    case WS_FRAME_PONG:
    case WS_FRAME_LEAVING:
    case WS_FRAME_UNKNOWN: return &no_fields;
    }
    UNREACHABLE();
}

static const struct wire_field type_row = {.key = "type", WIRE_STRING, 0, WIRE_REQUIRED};
static const struct wire_fields type_fields = {&type_row, 1, sizeof(char *)};

int ws_frame_read(struct ws_frame *out, struct arena *arena, struct text message, struct text_builder *why)
{
    struct json *root;
    struct json_error error;
    int rc = json_parse(&root, message, &error);
    if (rc != 0) {
        if (why != NULL) text_append_format(why, "%s at line %u, column %u", error.message, error.line, error.column);
        return rc;
    }
    const char *type = "";
    struct ws_frame frame = {0};
    rc = wire_read(&type, &type_fields, arena, root, why);
    frame.kind = kind_of(text_of(type));
    if (rc == 0) rc = wire_read(&frame.identify, fields_of(frame.kind), arena, root, why);
    if (rc == 0) *out = frame;
    json_free(root);
    return rc;
}

void ws_frame_write(struct text_builder *out, const struct ws_frame *frame)
{
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_cstr(&w, "type", kind_names[frame->kind]);
    wire_write(&w, fields_of(frame->kind), &frame->identify);
    json_end_object(&w);
}

/* ---- Splitting assignments across messages ---- */
/* Reserves 128 bytes for the JSON around the assignments. */
#define PART_BYTES_MAX (LIMIT_WS_MESSAGE_BYTES_MAX - 128u)
#define UNDEPLOYED_BYTES_MAX (LIMIT_NAME_BYTES_MAX + sizeof "\"\",")

static size_t assignment_bytes(const struct run_assignment *assignment)
{
    OWNED(text_builder) measured = {0};
    struct json_writer w = json_writer_of(&measured);
    wire_write_object(&w, &wire_assignment_fields, assignment);
    return measured.length + sizeof ",";
}

/* Sends the assignments in [first, end). Only the last part includes the list of undeployed pipelines. */
static void send_part(const struct wire_desired *desired, const struct ws_desired_sink *sink, uint32_t first,
                      uint32_t end, bool is_last)
{
    OWNED(text_builder) message = {0};
    struct ws_frame part = {.kind = WS_FRAME_DESIRED, .desired = *desired};
    part.desired.assignments += first;
    part.desired.assignments_count = end - first;
    part.desired.has_more = !is_last;
    if (!is_last) part.desired.undeployed_count = 0;
    ws_frame_write(&message, &part);
    sink->send(sink->arg, text_builder_view(&message));
}

void ws_desired_send(const struct wire_desired *desired, const struct ws_desired_sink *sink)
{
    uint32_t first = 0, count = desired->assignments_count;
    size_t bytes = 0;
    for (uint32_t i = 0; i < count; i++) {
        size_t more = assignment_bytes(&desired->assignments[i]);
        if (bytes + more > PART_BYTES_MAX && i > first) {
            send_part(desired, sink, first, i, false);
            first = i;
            bytes = 0;
        }
        bytes += more;
        if (more <= PART_BYTES_MAX) continue;
        if (sink->on_oversized != NULL) sink->on_oversized(sink->arg, &desired->assignments[i]);
        first = i + 1;
        bytes = 0;
    }
    if (bytes + desired->undeployed_count * UNDEPLOYED_BYTES_MAX > PART_BYTES_MAX) {
        send_part(desired, sink, first, count, false);
        first = count;
    }
    send_part(desired, sink, first, count, true);
}

bool ws_url_of(const char *coordinator_url, struct text_builder *out)
{
    struct url url;
    if (url_parse(&url, coordinator_url, URL_HTTP, NULL) != 0) return false;
    struct text base = text_of(url.target);
    while (base.length > 0 && base.data[base.length - 1] == '/') base.length--;
    text_append_format(out, "%s://%s%.*s" WS_PATH, url.is_tls ? "wss" : "ws", url.authority, TEXT_ARGS(base));
    return true;
}
