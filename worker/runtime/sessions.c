/* Finds channels by session. Channels at different addresses can have the same session id. If both addresses
 * lead to one peer, the channels disconnect each other and each receives the messages of both. */
#include "common/base/topic.h"
#include "common/base/topic_group.h"
#include "worker/runtime/runtime.h"

bool channel_has_session_id(const struct channel *channel, struct text id)
{
    return channel->class->source != NULL && text_is(id, channel->data->session.id);
}

struct channel *instance_find_session(const struct instance *instance, struct text id, uint32_t address)
{
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct source_session *session = &instance->channels[i].data->session;
        if (text_is(id, session->id) && session->address == address) return &instance->channels[i];
    }
    return NULL;
}

static bool is_sibling(const struct channel *channel, const struct channel *other)
{
    return other != channel && channel_has_session_id(other, text_of(channel->data->session.id));
}

void instance_mark_shared_sessions(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        for (uint32_t k = 0; k < instance->channels_count; k++)
            instance->channels[i].data->may_share_session |= is_sibling(&instance->channels[i], &instance->channels[k]);
}

void channel_mark_siblings(const struct channel *disconnected)
{
    for (uint32_t i = 0; !disconnected->is_retired && i < disconnected->instance->channels_count; i++) {
        const struct channel *other = &disconnected->instance->channels[i];
        other->data->has_lost_sibling |= other->data->connection != NULL && is_sibling(disconnected, other);
    }
}

static bool has_subscribed(const struct source_session *session, struct text topic)
{
    for (uint32_t i = 0; i < session->filters_count; i++)
        if (topic_matches(text_of(session->filters[i].filter + session->filters[i].topic_at), topic)) return true;
    for (uint32_t i = 0; i < session->previous_filters_count; i++)
        if (topic_matches(topic_filter_without_group(session->previous_filters[i]), topic)) return true;
    return false;
}

uint32_t channel_find_subscriber(const struct channel *channel, struct text topic)
{
    if (has_subscribed(&channel->data->session, topic)) return channel->index;
    for (uint32_t i = 0; i < channel->instance->channels_count; i++) {
        const struct channel *other = &channel->instance->channels[i];
        if (is_sibling(channel, other) && has_subscribed(&other->data->session, topic)) return i;
    }
    return channel->index;
}
