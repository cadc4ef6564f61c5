/* A direct pipeline has no state, so its session record lists the filters that may still lack retained messages. This
 * load mark is a bit mask of their hashes. A collision repeats the retained messages of a further filter. */
#include "worker/runtime/sessions/load_mark.h"

#include "worker/runtime/sessions/channel.h"

/* The coordinators store the mark, so all versions must compute the same bit. */
static uint64_t bit_of(const struct connection_filter *filter)
{
    return UINT64_C(1) << text_hash(BYTES_HASH_SEED, text_of(filter->filter)) % 61;
}

void runner_inherit_load(struct runner *runner, uint64_t mark)
{
    for (uint32_t i = 0; mark != 0 && !runner->has_feed && i < runner->channels_count; i++) {
        struct channel *channel = runner->channels[i];
        for (uint32_t k = 0; channel_may_pause(channel) && k < channel->data->session.filters_count; k++)
            channel->shared.load_mark |= mark & bit_of(&channel->data->session.filters[k]);
    }
}

bool load_mark_resume(const struct channel *channel)
{
    const struct source_session *session = &channel->data->session;
    for (struct connection_filter *at = session->filters; at < session->filters + session->filters_count; at++)
        if ((channel->shared.load_mark & bit_of(at)) != 0) at->is_in_session = false;
    return channel->shared.load_mark != 0;
}

void load_mark_set(const struct channel *channel, bool is_loading)
{
    const struct source_session *session = &channel->data->session;
    struct runner *runner = channel->runner;
    uint64_t mark = 0;
    for (uint32_t i = 0; is_loading && !runner->has_feed && i < session->filters_count; i++)
        if (!session->filters[i].is_in_session || session->filters[i].repeats_stored)
            mark |= bit_of(&session->filters[i]);
    if (atomic_exchange(&runner->channels[channel->index]->shared.load_mark, mark) != mark)
        runner_report_kind(runner, REPORT_LOAD_MARK);
}
