/* The rescale marker is a message on the topic that names the barrier. Route 0 uses that topic, which starts with $.
 * Route 1 omits the $ for brokers such as ejabberd, which forbid publishing to such topics. */
#include "common/base/mem.h"
#include "common/base/run_assignment.h"
#include "worker/connectors/mqtt/shared_ops.h"

#define ROUTES 2u
#define MARKER "[]" /* An empty batch is harmless to pipelines whose wildcard matches the topic of route 1. */

static const char *topic_of(const char *name, uint32_t route)
{
    return name + (route > 0 && name[0] == '$');
}

static const char *unsupported_reason(const struct source_session *session, const struct connector_params *params)
{
    if (strcmp(connector_param_or_default(params, "mqtt", "client"), "paho") == 0)
        return "the input connector uses `client: paho`";
    for (uint32_t i = 0; i < session->filters_count; i++) {
        if (session->filters[i].delivery == DELIVERY_AT_MOST_ONCE || !session->is_persistent)
            return "an input uses `qos: 0` or `clean: true`";
        if (text_starts_with(text_of(session->filters[i].filter), "$share/"))
            return "an input uses a shared subscription (`share`)";
    }
    return NULL;
}

static uint32_t subscribe(struct source_session *session, const char *name)
{
    for (uint32_t route = 0; route < ROUTES; route++)
        source_session_add_filter(session, (struct connection_filter){.filter = mem_strdup(topic_of(name, route)),
                                                                      .delivery = DELIVERY_AT_LEAST_ONCE});
    return ROUTES;
}

static struct connection_publication marker(const char *name, uint32_t route)
{
    return (struct connection_publication){.topic = text_of(topic_of(name, route)),
                                           .payload = bytes_of(MARKER, sizeof MARKER - 1),
                                           .delivery = DELIVERY_AT_LEAST_ONCE};
}

static enum marker_kind classify(const char *name, struct text topic)
{
    for (uint32_t route = 0; name != NULL && route < ROUTES; route++)
        if (text_is(topic, topic_of(name, route))) return MARKER_OF_THIS_BARRIER;
    bool is_marker = topic.length > 0 && topic.data[0] == '$' && text_starts_with(topic, RUN_BARRIER_TOPICS);
    return is_marker ? MARKER_OF_OTHER_BARRIER : MARKER_NONE;
}

const struct barrier_ops mqtt_barrier_ops = {
    .unsupported_reason = unsupported_reason,
    .subscribe = subscribe,
    .marker = marker,
    .classify = classify,
    .refused_reason = "the broker refused a subscription to " RUN_BARRIER_TOPICS "#; allow it in the broker's ACL",
    .timeout_reason =
        "the rescale marker did not arrive in time; let any backlog drain first, and allow " RUN_BARRIER_TOPICS
        "# at the broker",
};
