/* Compares the connections on which a program reads and publishes. */
#include "common/vpl/program/feed.h"

#include <stdlib.h>

#include "common/vpl/program/program_key.h"

bool feed_is_topic_param(struct text name)
{
    static const char *const names[] = {PROGRAM_TOPIC_PARAMS};
    for (size_t i = 0; i < ARRAY_COUNT(names); i++)
        if (text_is(name, names[i])) return true;
    return false;
}

static bool has_params_of(const struct program_connector *connector, const struct program_connector *other)
{
    for (uint32_t i = 0; i < other->params_count; i++)
        if (!feed_is_topic_param(other->params[i].name) &&
            !text_equal(program_connector_param(connector, other->params[i].name), other->params[i].value))
            return false;
    return true;
}

bool feed_shares_connection(const struct program_connector *a, const struct program_connector *b)
{
    return a == b || (text_equal(a->kind, b->kind) && has_params_of(a, b) && has_params_of(b, a));
}

/* True if a source that is not a log would have to wait for an output on this other connection. A log retains its
 * records meanwhile, whereas a broker's queue overflows. */
static bool holds_up_broker(const struct program *program, const struct program_connector *sink)
{
    uint32_t count;
    struct program_subscription *sources = program_subscriptions(program, &count);
    bool holds_up = false;
    for (uint32_t i = 0; i < count; i++) {
        const struct program_connector *source = &program->connectors[sources[i].connector];
        holds_up |= !program_connector_has(source, CONNECTOR_LOG) && !feed_shares_connection(source, sink);
    }
    free(sources);
    return holds_up;
}

static bool dead_letters_hold_up_broker(const struct program *program, const struct vpl_connector *connector)
{
    return connector != NULL &&
           holds_up_broker(program, &(struct program_connector){.kind = connector->kind,
                                                                .params = connector->params,
                                                                .params_count = connector->params_count});
}

enum feed_reason feed_reason_of(const struct program *program, struct feed_context context)
{
    const struct program_connector *sink = NULL;
    bool has_several = false;
    if (context.is_stateful) return FEED_FOR_STATE;
    for (uint32_t s = 0; s < program->streams_count; s++)
        for (uint32_t i = 0; i < program->streams[s].operators_count; i++) {
            const struct program_operator *op = &program->streams[s].operators[i];
            if (op->kind != OPERATOR_TO) continue;
            const struct program_connector *connector = &program->connectors[op->sink.connector];
            if (op->sink.delivery == 2 || program_connector_has(connector, CONNECTOR_NEEDS_IDS))
                return FEED_FOR_IDENTITIES;
            has_several |= sink != NULL && !feed_shares_connection(sink, connector);
            sink = connector;
        }
    if (context.is_requested) return FEED_FOR_HISTORY;
    if (context.is_declined) return FEED_NONE;
    /* Injected events have no source that could repeat them. */
    bool needs_queue = sink != NULL && (program_first_event_source(program) == NULL || holds_up_broker(program, sink));
    return has_several || needs_queue || dead_letters_hold_up_broker(program, context.dead_letters) ? FEED_FOR_SINKS
                                                                                                    : FEED_NONE;
}

const char *feed_reason_text(enum feed_reason reason)
{
    switch (reason) {
    case FEED_NONE: return NULL;
    case FEED_FOR_SINKS: return "it publishes on a connection other than that of its source";
    case FEED_FOR_IDENTITIES: return "a sink needs output identities";
    case FEED_FOR_STATE: return "it has state";
    case FEED_FOR_HISTORY: return "it keeps a history";
    }
    UNREACHABLE();
}

const struct vpl_connector *feed_find_connector(const struct vpl_options *options, const char *name)
{
    for (size_t i = 0; name != NULL && i < options->connectors_count; i++)
        if (text_is(options->connectors[i].name, name)) return &options->connectors[i];
    return NULL;
}
