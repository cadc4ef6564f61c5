/* Formats audit events, and runs the timer of their summaries. */
#include "common/net/audit.h"

#include <ctype.h>
#include <inttypes.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/net/audit_summary.h"
#include "common/net/internal.h"

#define NAME_BYTES_MAX 160u /* The limit for one encoded part. Three parts fit in a log field. */
#define VALUE_BYTES_MAX 400u /* The limit for another encoded value. Every host name fits. */
#define PATH_BYTES_MAX 400u /* No further segment is added to an encoded path of this length. */

struct audit { /* Exists only while its summary has entries, so an idle process has no timer. */
    struct net_loop *loop;
    struct loop_member member;
    struct net_timer *timer;
    struct audit_summary summary;
};

static void append_field(struct text_builder *line, const char *name, const char *value)
{
    text_append_format(line, " %s=%s", name, log_quote(text_of(value).length == 0 ? NULL : value));
}

static void append_request(struct text_builder *line, const struct audit_record *record)
{
    OWNED(text_builder) path = {0};
    struct text rest = text_of(record->path), segment;
    while (rest.length > 0 && path.length < PATH_BYTES_MAX) {
        (void)text_cut(rest, '/', &segment, &rest);
        audit_append_name(&path, segment);
    }
    text_append_format(line, " method=%s path=/%s", record->method, text_builder_cstr(&path));
    append_field(line, "request_id", record->request_id);
}

static void print(const struct audit_record *record)
{
    static const char *const categories[] = {
        [AUDIT_WRITE] = "write",        [AUDIT_FREQUENT_WRITE] = "write", [AUDIT_READ] = "read",
        [AUDIT_FREQUENT_READ] = "read", [AUDIT_REFUSAL] = "refusal",      [AUDIT_KEYS] = "keys"};
    OWNED(text_builder) line = {0};
    text_append_format(&line, "category=%s", categories[record->class]);
    append_field(&line, "action", record->action);
    append_field(&line, "object", record->object);
    append_field(&line, "actor", record->actor);
    append_field(&line, "address", record->address);
    if (record->via != NULL) append_field(&line, "via", record->via);
    append_field(&line, "result", record->result);
    if (record->status != 0) text_append_format(&line, " status=%u", record->status);
    if (record->count != 0) text_append_format(&line, " count=%" PRIu64, record->count);
    if (record->detail != NULL) append_field(&line, "detail", record->detail);
    if (record->method != NULL) append_request(&line, record);
    if (record->fields != NULL) text_append_cstr(&line, record->fields);
    bool is_warning =
        record->class == AUDIT_REFUSAL || (record->class == AUDIT_KEYS && strcmp(record->result, AUDIT_OK) != 0);
    log_event_at(is_warning ? LOG_WARN : LOG_INFO, EVENT_AUDIT, "%s", text_builder_cstr(&line));
}

static void close_audit(struct loop_member *member)
{
    struct audit *audit = container_of(member, struct audit, member);
    audit_summary_flush(&audit->summary, print);
    audit_summary_free(&audit->summary);
    net_timer_stop(&audit->timer);
    loop_member_remove(member);
    audit->loop->audit = NULL;
    free(audit);
}

static void on_period(void *arg)
{
    struct audit *audit = arg;
    audit_summary_flush(&audit->summary, print);
    if (audit_summary_is_empty(&audit->summary)) close_audit(&audit->member);
}

static bool is_counted(struct net_loop *loop, const struct audit_record *record)
{
    if (loop == NULL || loop->is_stopping || record->class == AUDIT_WRITE || record->class == AUDIT_KEYS) return false;
    if (loop->audit == NULL) {
        loop->audit = mem_zalloc(sizeof *loop->audit);
        loop->audit->loop = loop;
        loop->audit->timer = net_timer_start(loop, AUDIT_PERIOD_MS, AUDIT_PERIOD_MS, on_period, loop->audit);
        loop_member_add(loop, &loop->audit->member, close_audit);
    }
    return !audit_summary_add(&loop->audit->summary, record, net_loop_now_ms(loop));
}

void audit_log(struct net_loop *loop, const struct audit_record *record)
{
    if (record->class != AUDIT_NONE && !is_counted(loop, record)) print(record);
}

void audit_log_handshake(struct net_loop *loop, const char *action, const char *address, const char *detail)
{
    audit_log(loop, &(struct audit_record){.class = AUDIT_REFUSAL,
                                           .action = action,
                                           .actor = AUDIT_ANONYMOUS,
                                           .address = address,
                                           .result = "handshake_failed",
                                           .detail = detail});
}

bool audit_is_refusal(unsigned http_status)
{
    return http_status == 401 || http_status == 403 || http_status == 429;
}

void audit_log_keys(const char *action, const char *object, bool is_ok, const char *detail)
{
    print(&(struct audit_record){.class = AUDIT_KEYS,
                                 .action = action,
                                 .object = object,
                                 .result = is_ok ? AUDIT_OK : "failed",
                                 .detail = detail});
}

/* Quoting would not be enough, because tools search the log for phrases and for `name=value`. */
static void append_encoded(struct text_builder *out, struct text value, const char *plain, size_t bytes_max)
{
    size_t end = out->length + bytes_max;
    for (size_t i = 0; i < value.length && out->length < end; i++) {
        unsigned char c = (unsigned char)value.data[i];
        if (isalnum(c) || (c != '\0' && strchr(plain, c) != NULL))
            text_append_char(out, (char)c);
        else
            text_append_format(out, "%%%02X", c);
    }
}

void audit_append_name(struct text_builder *object, struct text part)
{
    if (part.length > 0 && object->length > 0) text_append_char(object, '/');
    append_encoded(object, part, "._-#@:", NAME_BYTES_MAX);
}

void audit_append_value(struct text_builder *out, struct text value)
{
    append_encoded(out, value, "._-#@:/[]", VALUE_BYTES_MAX);
}
