/* Finds channels by session. Channels at different addresses can have the same session id. */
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
