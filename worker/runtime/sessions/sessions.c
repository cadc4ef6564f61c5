/* Finds channels by session. Current channels have distinct session ids. After a change of address, a retired channel
 * drains the old address with the id of its successor. */
#include "worker/runtime/runtime.h"

bool channel_has_session_id(const struct channel *channel, struct text id)
{
    return channel->class->source != NULL && text_is(id, channel->data->session.id);
}

struct channel *runner_find_session(const struct runner *runner, struct text id, uint32_t address)
{
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        const struct source_session *session = &runner->channels[i]->data->session;
        if (text_is(id, session->id) && session->address == address) return runner->channels[i];
    }
    return NULL;
}

static bool is_sibling(const struct channel *channel, const struct channel *other)
{
    return other != channel && channel_has_session_id(other, text_of(channel->data->session.id));
}

void channel_mark_siblings(const struct channel *disconnected)
{
    for (uint32_t i = 0; !disconnected->is_retired && i < disconnected->runner->channels_count; i++) {
        const struct channel *other = disconnected->runner->channels[i];
        other->data->has_lost_sibling |= other->data->connection != NULL && is_sibling(disconnected, other);
    }
}
