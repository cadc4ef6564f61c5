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
    source_session_add_filter(session,
                              (struct connection_filter){text_builder_take(&full), topic_at, (uint8_t)delivery});
}

/* A broker identifies a session by its client id and allows one connection per id. The id is derived from the pipeline
 * id, so that later versions find the session on any worker, even if connectors are renamed.
 *
 * Sessions at different brokers have the same id, so that adding or removing a broker does not affect the others. If a
 * program reads from one broker with several listeners or users, a hash of the address and user is appended. Sessions
 * with the same address and user are distinguished by a hash of their filters. Messages queued for one filter then
 * cannot reach the streams of another. */
struct session_key { /* All hashes are 0 if the channel is not a source. */
    uint32_t address, broker, filters, host;
    uint16_t port;
    bool is_tls, is_websocket;
};

/* Two ports of one host are taken for listeners of one broker if they use different transports. */
static bool is_same_server(const struct session_key *a, const struct session_key *b)
{
    return a->host == b->host && (a->port == b->port || a->is_tls != b->is_tls || a->is_websocket != b->is_websocket);
}

static const char *canonical_host(const char *host)
{
    return text_starts_with(text_of(host), "127.") || strcmp(host, "::1") == 0 ? "localhost" : host;
}

static uint32_t hash_of(struct text_builder *text)
{
    uint64_t hash = bytes_hash(BYTES_HASH_SEED, text_builder_cstr(text), text->length);
    text_builder_free(text);
    return (uint32_t)(hash ^ hash >> 32) | 1;
}

static struct session_key session_key_of(const struct session_request *request)
{
    OWNED(mqtt_options) options = {0};
    struct text_builder address = {0}, broker = {0}, filters = {0}, host = {0};
    if (request->session == NULL || request->session->filters_count == 0) return (struct session_key){0};
    if (mqtt_options_read(&options, request->params, &broker) == 0) {
        text_append_cstr(&host, canonical_host(options.host));
        text_append_cstr(&address, options.address);
        text_append_format(&broker, "%s %s", options.address, options.username == NULL ? "" : options.username);
    }
    for (uint32_t i = 0; i < request->session->filters_count; i++)
        text_append_format(&filters, "%s ", request->session->filters[i].filter);
    return (struct session_key){.address = hash_of(&address),
                                .broker = hash_of(&broker),
                                .filters = hash_of(&filters),
                                .host = hash_of(&host),
                                .port = options.port,
                                .is_tls = options.is_tls,
                                .is_websocket = options.websocket_path != NULL};
}

static void append_session(struct text_builder *id, const struct session_key *keys, uint32_t count, uint32_t index)
{
    uint32_t other_logins = 0, at_this = 0, same_before = 0;
    for (uint32_t i = 0; i < count; i++) {
        bool is_same_broker = keys[i].broker == keys[index].broker;
        other_logins += !is_same_broker && is_same_server(&keys[i], &keys[index]);
        at_this += is_same_broker;
        same_before += is_same_broker && i < index && keys[i].filters == keys[index].filters;
    }
    if (other_logins > 0) text_append_format(id, "-%08x", keys[index].broker);
    if (at_this > 1) text_append_format(id, "-%08x", keys[index].filters);
    if (same_before > 0) text_append_format(id, "-%u", same_before + 1);
}

static bool has_persistent_session(const struct session_request *request)
{
    OWNED(text_builder) why = {0};
    bool is_clean = false, has_acknowledged = false;
    for (uint32_t i = 0; i < request->session->filters_count; i++)
        has_acknowledged |= request->session->filters[i].delivery > 0;
    bool is_known = connector_param_bool(request->params, "clean", false, &is_clean, &why) == 0;
    return has_acknowledged && is_known && !is_clean;
}

static void identify(const struct session_request *requests, uint32_t count, const char *pipeline_id, bool is_local)
{
    struct session_key *keys = mem_zalloc_array(count, sizeof *keys);
    uint32_t sources = 0;
    for (uint32_t i = 0; i < count; i++) sources |= (keys[i] = session_key_of(&requests[i])).broker;
    for (uint32_t i = 0; i < count; i++) {
        struct source_session *session = requests[i].session;
        if (session == NULL) continue;
        struct text_builder id = {0};
        const char *prefix = connector_param(requests[i].params, "client_id", NULL);
        bool is_given = prefix != NULL && is_local;
        text_append_cstr(&id, prefix == NULL ? "perun" : prefix);
        if (!is_given) text_append_format(&id, "-%s", pipeline_id);
        if (keys[i].broker != 0)
            append_session(&id, keys, count, i);
        else if (!is_given || sources != 0 || i > 0)
            text_append_format(&id, "-to-%s", requests[i].connector);
        session->id = text_builder_take(&id);
        session->address = keys[i].address;
        session->broker = keys[i].broker;
        session->is_persistent = has_persistent_session(&requests[i]);
    }
    free(keys);
}

/* Overlapping filters need separate connections. If a message matches several filters, a broker may send one copy or
 * one per filter, without always identifying the filter (MQTT 3.1.1 and 5, section 3.3.4). */
const struct session_ops mqtt_session_ops = {
    .filters_conflict = topic_filters_overlap, .add_filter = add_filter, .identify = identify};
