/* Pages through the cluster history and formats its events. */
#include "cli/client/history.h"

#include <inttypes.h>

#include "common/base/limits.h"

#define MOVED_NAMES_MAX 3u
#define CHANGED_NAMES_MAX 5u

static void append_query(struct text_builder *path, uint64_t since, uint64_t last, const char *subject)
{
    text_append_format(path, "/events?since=%" PRIu64, since);
    if (last > 0)
        text_append_format(path, "&last=%" PRIu64, last);
    else
        text_append_format(path, "&limit=%u", LIMIT_PAGE_MAX);
    if (subject == NULL) return;
    text_append_cstr(path, "&subject=");
    client_append_segment(path, subject);
}

int history_each(struct client *client, uint64_t *since, uint64_t last, const char *subject,
                 void (*visit)(void *arg, const struct json *event), void *arg)
{
    for (bool has_more = true; has_more;) {
        OWNED(text_builder) path = {0};
        OWNED(client_response) response = {0};
        append_query(&path, *since, last, subject);
        int exit_code = client_call_checked(client, HTTP_GET, text_builder_cstr(&path), NULL, &response);
        if (exit_code != EXIT_OK) return exit_code;
        for (const struct json *e = json_first(json_get(response.json, "events")); e != NULL; e = json_next(e))
            visit(arg, e);
        uint64_t next = json_u64_or(response.json, "next_since", *since);
        has_more = next > *since && next < json_u64_or(response.json, "last_index", 0);
        *since = next;
    }
    return EXIT_OK;
}

static bool is_migration(const struct json *event)
{
    const struct json *detail = json_get(event, "detail");
    return strcmp(json_text_or(json_get(event, "subject"), "type", ""), "migration") == 0 &&
           json_get(detail, "pipeline") != NULL;
}

void history_append_moved(struct text_builder *out, const struct json *migration)
{
    const char *group = json_text_or(migration, "group", json_text_or(migration, "group_name", ""));
    const struct json *members = json_get(migration, "members"), *member = json_first(members);
    struct text name;
    if (member == NULL)
        text_append_format(out, "%s/%s", group,
                           json_text_or(migration, "pipeline", json_text_or(migration, "pipeline_name", "")));
    for (uint32_t i = 0; i < MOVED_NAMES_MAX && json_as_text(member, &name) == 0; i++, member = json_next(member))
        text_append_format(out, "%s%s/%.*s", i == 0 ? "" : ", ", group, TEXT_ARGS(name));
    if (member != NULL) text_append_format(out, " and %u more", json_count(members) - MOVED_NAMES_MAX);
}

void history_append_changes(struct text_builder *out, const struct json *edit)
{
    uint64_t listed = 0, count = json_u64_or(edit, "changes_count", 0);
    for (const struct json *c = json_first(json_get(edit, "changes")); c != NULL && listed < CHANGED_NAMES_MAX;
         c = json_next(c))
        text_append_format(out, "%s%s %s", listed++ == 0 ? "" : ", ", json_text_or(c, "pipeline", "?"),
                           json_text_or(c, "change", "?"));
    if (count > listed) text_append_format(out, " and %" PRIu64 " more", count - listed);
}

bool history_is_stop(const struct json *event)
{
    struct text why = text_of(json_text_or(event, "why", ""));
    /* The second reason applies if the end of the worker is committed before its last report. The coordinator
     * builds it in fail_waiting() and append_stop_reason(). */
    bool is_pipeline_stop = text_is(why, "stopped by the worker") ||
                            text_is(why, "its worker was stopped and no other worker is available");
    return text_is(why, "stopped gracefully") || (is_pipeline_stop && !is_migration(event));
}

bool history_is_shown(const struct json *event, bool is_brief)
{
    static const char *const kinds[] = {"placement_assigned", "leader_changed", "member_added", "worker_unhealthy"};
    const struct json *detail = json_get(event, "detail");
    const char *source = json_text_or(detail, "source_worker", "");
    for (size_t i = 0; is_brief && i < ARRAY_COUNT(kinds); i++)
        if (strcmp(json_text_or(event, "kind", ""), kinds[i]) == 0) return false;
    bool stays = source[0] == '\0' || strcmp(source, json_text_or(detail, "target_worker", "")) == 0;
    return !(is_brief && is_migration(event) && stays);
}

void history_append_kind(struct text_builder *out, const struct json *event, bool is_brief)
{
    const char *kind = json_text_or(event, "kind", "");
    if (history_is_stop(event)) kind = strcmp(kind, "worker_lost") == 0 ? "worker_stopped" : "placement_stopped";
    bool is_renamed = is_brief && text_starts_with(text_of(kind), "placement_");
    text_append_format(out, "%s%s", is_renamed ? "pipeline" : "", is_renamed ? strchr(kind, '_') : kind);
}

void history_append_subject(struct text_builder *out, const struct json *event)
{
    const struct json *subject = json_get(event, "subject"), *detail = json_get(event, "detail");
    text_append_format(out, "%s ", is_migration(event) ? "pipeline" : json_text_or(subject, "type", ""));
    if (is_migration(event))
        history_append_moved(out, detail);
    else
        text_append_cstr(out, json_text_or(subject, "id", ""));
}

void history_append_reason(struct text_builder *out, const struct json *event)
{
    const struct json *detail = json_get(event, "detail");
    const char *reason = json_text_or(event, "why", ""), *source = json_text_or(detail, "source_worker", "");
    if (is_migration(event)) {
        bool has_ended = json_get(detail, "elapsed_ms") != NULL;
        text_append_format(out, "%s%s%s, %s", source, source[0] == '\0' ? "to " : " -> ",
                           json_text_or(detail, "target_worker", ""), json_text_or(detail, "reason", ""));
        if (has_ended) text_append_format(out, ", %" PRIu64 " ms", json_u64_or(detail, "elapsed_ms", 0));
        if (strcmp(reason, json_text_or(detail, "reason", "")) == 0) return;
    }
    history_append_changes(out, detail);
    if (reason[0] != '\0') text_append_format(out, "%s%s", out->length > 0 ? ": " : "", reason);
}
