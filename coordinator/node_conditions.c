/* Reports the health conditions of this coordinator's key file and data directory (api/file_conditions.h). */
#include "common/base/clock.h"
#include "common/model/condition.h"
#include "common/base/log.h"
#include "coordinator/api/file_conditions.h"
#include "coordinator/node_internal.h"

#define EXPIRY_NOTICE_MS (30 * CLOCK_DAY_MS)
#define EXPIRY_WARNING_MS (7 * CLOCK_DAY_MS)
#define KEYS_DIFFER_MS 30000u /* The time that a change of the key file may take to reach all coordinators. */

/* Adds the condition unless `cause` is empty, and logs it when it appears. `cause` must be NUL-terminated. */
static void put_condition(struct node *node, struct json_writer *w, enum condition_type type, struct text cause,
                          uint64_t *since_ms)
{
    OWNED(text_builder) text = {0};
    if (cause.length == 0) {
        *since_ms = 0;
        return;
    }
    const char *key_file = node->config.options->api_keys;
    bool is_move = type == CONDITION_DIRECTORY_MOVED;
    bool is_logged_on_reload = type == CONDITION_KEYS_NEED_ATTENTION || type == CONDITION_KEYS_FIELD_UNKNOWN;
    if (*since_ms == 0 && is_move)
        log_event(EVENT_DIRECTORY_MOVED, "cause=%s", log_quote(cause.data));
    else if (*since_ms == 0 && !is_logged_on_reload)
        log_event_at(condition_def(type).severity == SEVERITY_INFO ? LOG_INFO : LOG_WARN, EVENT_CONFIG_WARNING,
                     "cause=%s", log_quote(cause.data));
    if (*since_ms == 0) *since_ms = clock_wall_ms();
    if (node_has_other_coordinators(node) && type != CONDITION_KEYS_DIFFER)
        text_append_format(&text, "coordinator %u: ", node->config.id);
    text_append(&text, cause);
    json_begin_object(w);
    json_field_cstr(w, "condition", condition_def(type).key);
    json_field_cstr(w, "file", is_move ? node->data_dir.path : key_file == NULL ? "--api-key" : key_file);
    json_field_text(w, "cause", text_prefix(text_builder_view(&text), CONDITION_TEXT_BYTES_MAX));
    json_field_u64(w, "since_ms", *since_ms);
    json_end_object(w);
}

/* Lists the keys that expire after `from_ms`, and no later than `to_ms`. */
static void append_expiring(const struct auth_keys *keys, uint64_t from_ms, uint64_t to_ms, struct text_builder *out)
{
    for (const struct api_key *key = keys->items; key < keys->items + keys->count; key++) {
        char at[CLOCK_RFC3339_BYTES];
        if (key->expires_ms <= from_ms || key->expires_ms > to_ms) continue;
        clock_format_rfc3339((int64_t)key->expires_ms, at);
        text_append_format(out, "%skey '%s' %s at %s", out->length == 0 ? "" : ", ", key->name,
                           api_key_is_expired(key) ? "expired" : "expires", at);
    }
}

/* Appends the warnings about unknown fields that do, or do not, resemble a known field. */
static void append_unknown(const struct auth_keys *keys, bool is_misspelled, struct text_builder *out)
{
    for (size_t i = 0; i < keys->warnings.count; i++)
        if (keys->warnings.items[i].is_misspelled == is_misspelled)
            text_append_format(out, "%s%s", out->length == 0 ? "" : "; ", keys->warnings.items[i].message);
}

static const char *restart_problem(struct node *node)
{
    const struct cluster_secret *derived = &node->keys.derived, *used = &node->config.secret;
    if (node->config.options->cluster_secret_file != NULL || !node_has_other_coordinators(node)) return NULL;
    if (!cluster_secret_can_be_shared(derived))
        return "a restart would change the cluster secret, and is refused without --cluster-secret-file because admin "
               "keys are hashed, expiring or missing";
    if (cluster_secret_includes(derived, used) && cluster_secret_includes(used, derived)) return NULL;
    return "the admin keys have changed, so a restart would change the cluster secret. Set --cluster-secret-file";
}

static void put_key_difference(struct node *node, struct json_writer *w)
{
    struct node_conditions *c = &node->conditions;
    OWNED(text_builder) difference = {0};
    uint64_t now_ms = clock_monotonic_ms();
    file_conditions_compare_keys(node->api, &difference);
    if (difference.length == 0)
        c->differ_seen_ms = 0;
    else if (c->differ_seen_ms == 0)
        c->differ_seen_ms = now_ms;
    if (now_ms - c->differ_seen_ms < KEYS_DIFFER_MS) text_builder_clear(&difference);
    put_condition(node, w, CONDITION_KEYS_DIFFER, text_builder_view(&difference), &c->differ_since_ms);
}

void node_conditions_update(struct node *node)
{
    struct node_conditions *c = &node->conditions;
    OWNED(text_builder) expiring = {0}, expired = {0}, unknown = {0}, move = {0};
    uint64_t now_ms = clock_wall_ms();
    const char *problem = node->config.options->api_keys == NULL ? NULL : restart_problem(node);
    if (directory_watch_is_moved(&node->data_dir))
        directory_watch_describe(&node->data_dir, &move);
    else if (c->moved_since_ms != 0)
        log_event(EVENT_DIRECTORY_RETURNED, "directory=%s", log_quote(node->data_dir.path));
    struct json_writer w = json_writer_of(&node->backend.own_conditions);
    append_expiring(&node->backend.keys, now_ms + EXPIRY_WARNING_MS, now_ms + EXPIRY_NOTICE_MS, &expiring);
    /* The keys that have expired come last, because the text may be truncated. */
    append_expiring(&node->backend.keys, now_ms, now_ms + EXPIRY_WARNING_MS, &expired);
    append_expiring(&node->backend.keys, 0, now_ms, &expired);
    /* A misspelled field comes first, so that truncation drops the harmless ones, such as a comment on each key. */
    append_unknown(&node->backend.keys, true, &unknown);
    append_unknown(&node->backend.keys, false, &unknown);
    text_builder_clear(w.out);
    json_begin_array(&w);
    put_condition(node, &w, CONDITION_KEYS_NEED_ATTENTION, text_builder_view(&node->keys.error), &c->error_since_ms);
    put_condition(node, &w, CONDITION_KEYS_EXPIRED, text_builder_view(&expired), &c->expired_since_ms);
    put_condition(node, &w, CONDITION_KEYS_EXPIRING, text_builder_view(&expiring), &c->expiring_since_ms);
    put_condition(node, &w, CONDITION_KEYS_CHANGE_SECRET, text_of(problem), &c->changed_since_ms);
    put_condition(node, &w, CONDITION_KEYS_FIELD_UNKNOWN, text_builder_view(&unknown), &c->unknown_since_ms);
    put_key_difference(node, &w);
    put_condition(node, &w, CONDITION_DIRECTORY_MOVED, text_builder_view(&move), &c->moved_since_ms);
    json_end_array(&w);
    if (node_has_other_coordinators(node)) file_conditions_share(node->api, &node->backend.shared_conditions);
}
