/* Plans the subscriptions and client ids of MQTT sessions. */
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "worker/connectors/mqtt/options.h"
#include "worker/connectors/mqtt/shared_ops.h"

static void add_filter(struct source_session *session, struct text filter, struct text group, enum delivery delivery)
{
    struct text_builder full = {0};
    if (group.length > 0) text_append_format(&full, "$share/%.*s/", TEXT_ARGS(group));
    uint32_t topic_at = (uint32_t)full.length;
    text_append(&full, filter);
    source_session_add_filter(session, (struct connection_filter){.filter = text_builder_take(&full),
                                                                  .topic_at = topic_at,
                                                                  .delivery = (uint8_t)delivery});
}

static uint32_t hash_of(struct text_builder *text)
{
    uint64_t hash = bytes_hash(BYTES_HASH_SEED, text_builder_cstr(text), text->length);
    text_builder_free(text);
    return (uint32_t)(hash ^ hash >> 32) | 1;
}

static void locate(struct source_session *session, const struct connector_params *params)
{
    OWNED(mqtt_options) options = {0};
    struct text_builder address = {0}, broker = {0};
    if (mqtt_options_read(&options, params, &broker) == 0) {
        text_append_cstr(&address, options.address);
        text_append_format(&broker, "%s %s", options.address, options.username == NULL ? "" : options.username);
    }
    session->address = hash_of(&address);
    session->broker = hash_of(&broker);
}

static bool has_persistent_session(const struct session_request *request)
{
    OWNED(text_builder) why = {0};
    bool is_clean = false, has_acknowledged = false;
    for (uint32_t i = 0; i < request->session->filters_count; i++)
        has_acknowledged |= request->session->filters[i].delivery > 0;
    bool is_known = connector_param_bool(request->params, "mqtt", "clean", &is_clean, &why) == 0;
    return has_acknowledged && is_known && !is_clean;
}

static const char *client_id_prefix(const struct connector_params *params)
{
    return connector_param_or_default(params, "mqtt", "client_id");
}

static uint32_t count_with_prefix(const struct session_request *requests, uint32_t count, const char *prefix)
{
    uint32_t found = 0;
    for (uint32_t i = 0; i < count; i++)
        found +=
            requests[i].session != NULL && strcmp(connector_param(requests[i].params, "client_id", ""), prefix) == 0;
    return found;
}

/* A broker identifies a session by its client id and allows one connection per id. Every session gets its own id,
 * because two addresses may lead to one broker. `keeps_ids` uses a client_id unchanged unless it is ambiguous. */
static void identify(const struct session_request *requests, uint32_t count, const char *pipeline_id, bool keeps_ids)
{
    for (uint32_t i = 0; i < count; i++) {
        struct source_session *session = requests[i].session;
        if (session == NULL) continue;
        struct text_builder id = {0};
        const char *prefix = client_id_prefix(requests[i].params);
        bool is_given = keeps_ids && connector_param(requests[i].params, "client_id", NULL) != NULL;
        bool needs_suffix = !is_given || count_with_prefix(requests, count, prefix) > 1;
        text_append_cstr(&id, prefix);
        if (!is_given) text_append_format(&id, "-%s", pipeline_id);
        if (needs_suffix && session->filters_count == 0) text_append_format(&id, "-to-%s", requests[i].connector);
        if (needs_suffix && session->tag != 0) text_append_format(&id, "-%08x", session->tag);
        session->id = text_builder_take(&id);
        session->is_persistent = has_persistent_session(&requests[i]);
        if (session->filters_count > 0) locate(session, requests[i].params);
    }
}

/* Overlapping filters need separate connections. If a message matches several filters, a broker may send one copy or
 * one per filter, without always identifying the filter (MQTT 3.1.1 and 5, section 3.3.4). */
const struct session_ops mqtt_session_ops = {.filters_conflict = topic_filters_overlap,
                                             .add_filter = add_filter,
                                             .locate = locate,
                                             .identify = identify,
                                             .client_id_prefix = client_id_prefix};
