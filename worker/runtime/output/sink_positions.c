/* Keeps the positions that a sink's peer has confirmed in the pipeline's state. Only the connector interprets them. */
#include "worker/runtime/output/sink_positions.h"

#include <inttypes.h>

#include "common/base/log.h"
#include "worker/connectors/api/outbox.h"
#include "worker/runtime/health/counters.h"
#include "worker/runtime/input/cursor.h"
#include "worker/runtime/output/output_queue.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

bool channel_restore_positions(const struct channel *channel, uint64_t offset, struct bytes rest)
{
    struct bytes_buffer *positions = &channel->data->sink_positions;
    if (offset > positions->length) return false;
    positions->length = offset;
    bytes_buffer_append(positions, rest.data, rest.length);
    return true;
}

/* Usually only the last position changes, so the record omits the unchanged prefix. Returns false if nothing changed.
 */
static bool replicate_change(const struct channel *channel, struct bytes now)
{
    struct bytes before = bytes_buffer_view(&channel->data->sink_positions), prefix;
    size_t same = 0;
    while (same < before.length && same < now.length && before.data[same] == now.data[same]) same++;
    if (same == before.length && same == now.length) return false;
    INVARIANT(bytes_cut(&now, same, &prefix) && channel_restore_positions(channel, same, now));
    struct input_record record = output_queue_record(channel->runner, channel_queue(channel), INPUT_SINK_POSITIONS);
    record.position.offset = same;
    record.payload = now;
    runner_log(channel->runner, record);
    return true;
}

void channel_on_positions(void *self, struct bytes positions, uint64_t lost)
{
    const struct channel *channel = self;
    struct runner *runner = channel->runner;
    const struct connection *connection = channel->data->connection;
    /* The record is written together with the delivery that it describes. Otherwise a successor could count an output
     * as lost, and then resend it. */
    bool is_delivery_next = connection->outbox->settled > connection->settled;
    if (replicate_change(channel, positions) && !is_delivery_next) replication_flush(runner->replication);
    if (lost == 0) return;
    runner->data->confirmed_lost += lost;
    runner_publish_counts(runner);
    log_event(EVENT_CONFIRMED_OUTPUTS_LOST, "pipeline=%s connector=%s count=%" PRIu64, log_quote(runner->label),
              log_quote(channel->name), lost);
}

/* ---- Snapshots ---- */

void channel_write_positions(const struct channel *channel, struct bytes_buffer *out)
{
    uint32_t name_bytes = (uint32_t)strlen(channel->name);
    bytes_buffer_append(out, &name_bytes, sizeof name_bytes);
    bytes_buffer_append(out, channel->name, name_bytes);
    bytes_buffer_append(out, channel->data->sink_positions.data, channel->data->sink_positions.length);
}

bool runner_add_positions(const struct runner *runner, struct bytes in)
{
    uint32_t name_bytes;
    struct bytes name;
    if (!bytes_take(&in, &name_bytes, sizeof name_bytes) || !bytes_cut(&in, name_bytes, &name)) return false;
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        const struct channel *channel = runner->channels[i];
        if (channel->first == i && text_is(text_slice((const char *)name.data, name.length), channel->name))
            bytes_buffer_append(&channel->data->sink_positions, in.data, in.length);
    }
    return true;
}
