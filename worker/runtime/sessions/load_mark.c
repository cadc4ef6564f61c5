/* A direct pipeline has no state, so its session record lists the filters that may still lack retained messages. A
 * successor requests all retained messages of these filters again.
 *
 * A load is marked from the subscription on, so the report that makes a version the running one already has the mark.
 * Brokers do not pause after only a few messages. The mark of a small load is therefore removed early. */
#include "worker/runtime/sessions/load_mark.h"

#include "worker/runtime/sessions/channel.h"

#define BATCH_MESSAGES_MIN 100u /* A broker is assumed to send this many retained messages without a pause. */

uint64_t load_mark_bit(const struct connection_filter *filter)
{
    return UINT64_C(1) << text_hash(BYTES_HASH_SEED, text_of(filter->filter)) % 61;
}

void runner_inherit_load(struct runner *runner, uint64_t marked, bool has_unconfirmed_filters)
{
    for (uint32_t i = 0; !runner->has_feed && i < runner->channels_count; i++) {
        struct channel_data *data = runner->channels[i]->data;
        for (uint32_t k = 0; k < data->session.filters_count; k++) {
            const struct connection_filter *filter = &data->session.filters[k];
            if ((marked & load_mark_bit(filter)) != 0 || (has_unconfirmed_filters && !filter->is_in_session))
                data->load_mark.inherited |= load_mark_bit(filter);
        }
    }
}

bool load_mark_resume(const struct channel *channel)
{
    struct channel_data *data = channel->data;
    for (uint32_t i = 0; i < data->session.filters_count; i++)
        if ((data->load_mark.inherited & load_mark_bit(&data->session.filters[i])) != 0)
            data->session.filters[i].is_in_session = false;
    return data->load_mark.inherited != 0;
}

/* A channel that is still subscribing needs no report, because REPORT_READY follows. */
static void publish(const struct channel *channel, uint64_t filters)
{
    struct channel_shared *shared = &channel->runner->channels[channel->index]->shared;
    if (channel->runner->has_feed) filters = 0;
    if (atomic_exchange(&shared->loading_filters, filters) != filters && channel->data->phase == CHANNEL_READY)
        runner_report_kind(channel->runner, REPORT_LOAD_MARK);
}

void load_mark_open(const struct channel *channel, uint64_t pending)
{
    channel->data->load_mark.pending = pending;
    publish(channel, pending);
}

void load_mark_count(const struct channel *channel)
{
    struct load_mark *mark = &channel->data->load_mark;
    if (++mark->received == BATCH_MESSAGES_MIN) publish(channel, mark->pending);
}

void load_mark_settle(const struct channel *channel)
{
    const struct load_mark *mark = &channel->data->load_mark;
    if (mark->received < BATCH_MESSAGES_MIN && mark->inherited == 0) publish(channel, 0);
}

void load_mark_close(const struct channel *channel)
{
    channel->data->load_mark = (struct load_mark){0};
    publish(channel, 0);
}
