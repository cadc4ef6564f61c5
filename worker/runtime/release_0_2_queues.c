/* Converts the undelivered outputs that release 0.2 stored. */
#include "common/base/clock.h"
#include "worker/runtime/runtime.h"

#define NUMBER_GAP_MAX 100000u /* Far more than an outbox held. A larger gap means that the numbering has changed. */

/* Release 0.2 stored each output with its number, and omitted those that were delivered out of order. */
void release_0_2_queue_output(struct output_queue *queue, const struct connection_publication *output)
{
    if (queue->records.count == 0) queue->release_0_2_number = queue->settled_number;
    bool is_numbered = output->number != 0 && output->number <= queue->release_0_2_number &&
                       queue->release_0_2_number - output->number < NUMBER_GAP_MAX;
    if (is_numbered && queue->records.count == 0) queue->settled_number = output->number - 1;
    output_queue_pad(queue, is_numbered ? output->number - 1 : queue->release_0_2_number);
    output_queue_append(queue, output, clock_wall_ms());
}

void release_0_2_finish_queues(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->data->queues.count; i++) {
        struct output_queue *queue = &instance->data->queues.items[i];
        output_queue_pad(queue, queue->release_0_2_number);
        queue->release_0_2_number = 0;
    }
}
