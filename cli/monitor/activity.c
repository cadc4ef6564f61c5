/* Describes history events for `perun top`. */
#include "cli/monitor/activity.h"

#include <inttypes.h>

#include "cli/client/history.h"
#include "common/base/clock.h"
#include "common/model/condition.h"

static int64_t parse_time_ms(const char *at)
{
    int64_t at_ms;
    return clock_parse_time(text_of(at), 0, &at_ms) == 0 ? at_ms : 0;
}

int64_t activity_age_ms(const char *at)
{
    return parse_time_ms(at) == 0 ? INT64_MAX : (int64_t)clock_wall_ms() - parse_time_ms(at);
}

void activity_append_age(struct text_builder *out, const char *at)
{
    int64_t elapsed_s = activity_age_ms(at) / 1000;
    if (elapsed_s < 100)
        text_append_format(out, "%" PRId64 " s", elapsed_s < 0 ? 0 : elapsed_s);
    else if (elapsed_s < 6000)
        text_append_format(out, "%" PRId64 " m", elapsed_s / 60);
    else
        text_append_format(out, "%" PRId64 " h", elapsed_s / 3600);
}

static bool is_kind(const struct json *event, const char *kind)
{
    return strcmp(json_text_or(event, "kind", ""), kind) == 0;
}
static const char *detail(const struct json *event, const char *key)
{
    return json_text_or(json_get(event, "detail"), key, "");
}
static const char *subject(const struct json *event)
{
    return json_text_or(json_get(event, "subject"), "id", "");
}
static bool is_failover(const struct json *event)
{
    return is_kind(event, "migration_completed") && strcmp(detail(event, "reason"), "failover") == 0;
}

bool activity_is_notable(const struct json *event)
{
    static const char *const steps[] = {"placement_assigned", "placement_running", "migration_started",
                                        "standby_in_sync", "worker_unhealthy"};
    for (size_t i = 0; i < ARRAY_COUNT(steps); i++)
        if (is_kind(event, steps[i])) return false;
    return !is_failover(event);
}

/* ---- Lost workers ---- */
static uint64_t pipeline_count(const struct worker_loss *loss)
{
    return json_u64_or(json_get(loss->event, "detail"), "pipelines", 0);
}

void activity_count_failover(void *arg, const struct json *event)
{
    struct worker_loss *loss = arg;
    if (!is_failover(event) || strcmp(detail(event, "source_worker"), subject(loss->event)) != 0 ||
        loss->moved == pipeline_count(loss))
        return;
    uint64_t members = json_count(json_get(json_get(event, "detail"), "members"));
    loss->moved += members > 0 ? members : 1;
    if (loss->moved > pipeline_count(loss)) loss->moved = pipeline_count(loss);
    int64_t silent_ms = (int64_t)json_u64_or(json_get(loss->event, "detail"), "silent_ms", 0);
    int64_t start_ms = parse_time_ms(json_text_or(loss->event, "at", "")) - silent_ms;
    loss->failover_ms = parse_time_ms(json_text_or(event, "at", "")) - start_ms;
}

void activity_append_loss(struct text_builder *out, const struct worker_loss *loss)
{
    uint64_t total = pipeline_count(loss);
    text_append_format(out, ": %s; ", json_text_or(loss->event, "why", ""));
    if (total == 0)
        text_append_cstr(out, "it had no pipelines");
    else if (loss->moved < total)
        text_append_format(out, "%" PRIu64 " of %" PRIu64 " pipelines failed over", loss->moved, total);
    else if (total == 1)
        text_append_cstr(out, "1 pipeline failed over");
    else
        text_append_format(out, "%" PRIu64 " pipelines failed over", total);
    if (loss->moved > 0) text_append_format(out, " in %" PRId64 " ms", loss->failover_ms);
}

/* ---- Event descriptions ---- */
static const struct sentence {
    const char *kind, *prefix, *suffix; /* The prefix and suffix surround the name of the event's subject. */
} sentences[] = {
    {"worker_registered", "", "joined"},
    {"worker_lost", "", "was lost"},
    {"worker_recovered", "", "recovered"},
    {"worker_removed", "", "was removed"},
    {"worker_dead", "", "was marked dead after being unreachable for too long"},
    {"worker_draining", "", "is draining"},
    {"worker_drained", "", "was drained"},
    {"worker_undrained", "", "accepts pipelines again"},
    {"worker_flapping", "", "keeps disconnecting"},
    {"worker_stable", "", "is stable again"},
    {"group_created", "Group ", "was created"},
    {"group_updated", "Group ", "was changed"},
    {"group_deleted", "Group ", "was deleted"},
    {"group_paused", "Group ", "was paused"},
    {"group_resumed", "Group ", "was resumed"},
    {"group_rolled_back", "Group ", "was rolled back to an earlier version"},
    {"connector_created", "Connector ", "was added"},
    {"connector_updated", "Connector ", "was changed"},
    {"connector_rolled_back", "Connector ", "was rolled back to its previous settings"},
    {"connector_deleted", "Connector ", "was deleted"},
    {"leader_changed", "Coordinator ", "became the leader"},
    {"member_added", "Coordinator ", "joined the cluster"},
    {"member_removed", "Coordinator ", "was removed"},
    {"placement_waiting", "", "is waiting"},
    {"placement_failed", "", "failed"},
    {"placement_quarantined", "", "was quarantined"},
    {"placement_released", "", "was released from quarantine"},
    {"placement_paused", "", "was paused"},
    {"placement_resumed", "", "was resumed"},
    {"session_lost", "", "may have lost inputs"},
    {"state_lost", "", "lost its state"},
    {"state_reset", "", "had its state reset on request"},
    {"standby_failed", "", "is running without a standby"},
};

static void append_migration(struct text_builder *out, const struct json *event)
{
    const char *from = detail(event, "source_worker"), *reason = detail(event, "reason");
    history_append_moved(out, json_get(event, "detail"));
    text_append_format(out, " moved%s%s to %s: %s, %" PRIu64 " ms", *from == '\0' ? "" : " from ", from,
                       detail(event, "target_worker"), strcmp(reason, "manual") == 0 ? "manual request" : reason,
                       json_u64_or(json_get(event, "detail"), "elapsed_ms", 0));
}

static void append_other(struct text_builder *out, const struct json *event)
{
    OWNED(text_builder) reason = {0};
    const struct sentence *sentence = sentences, *end = sentences + ARRAY_COUNT(sentences);
    const char *actor = json_text_or(event, "actor", "system");
    while (sentence < end && !is_kind(event, sentence->kind)) sentence++;
    if (sentence < end) {
        text_append_format(out, "%s%s %s", sentence->prefix,
                           *detail(event, "name") == '\0' ? subject(event) : detail(event, "name"), sentence->suffix);
    } else {
        history_append_subject(out, event);
        text_append_cstr(out, ", ");
        for (const char *at = json_text_or(event, "kind", ""); *at != '\0'; at++)
            text_append_char(out, *at == '_' ? ' ' : *at);
    }
    if (strcmp(actor, "system") != 0 && strcmp(actor, "anonymous") != 0 && !text_starts_with(text_of(actor), "worker:"))
        text_append_format(out, " by %s", actor);
    history_append_reason(&reason, event);
    if (reason.length > 0) text_append_format(out, ": %s", text_builder_cstr(&reason));
}

void activity_append(struct text_builder *out, const struct json *event, bool is_brief)
{
    if (history_is_stop(event)) {
        text_append_format(out, "%s was stopped", subject(event));
    } else if (is_kind(event, "worker_lost") && !is_brief) {
        struct worker_loss loss = {.event = event};
        for (const struct json *later = json_next(event); later != NULL; later = json_next(later))
            activity_count_failover(&loss, later);
        text_append_format(out, "%s was lost", subject(event));
        activity_append_loss(out, &loss);
    } else if (is_kind(event, "migration_completed")) {
        append_migration(out, event);
    } else if (text_starts_with(text_of(json_text_or(event, "why", "")), CONDITION_RESTORE_PREFIX)) {
        text_append_format(out, "%s: %s", subject(event), json_text_or(event, "why", ""));
    } else {
        append_other(out, event);
    }
}
