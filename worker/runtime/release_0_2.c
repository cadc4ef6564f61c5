/* Converts the earlier programs and the undelivered outputs that release 0.2 stored. */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "worker/runtime/runtime.h"

/* ---- Earlier programs. A session record has one only if release 0.2 stopped during an update or a drain. ---- */

static struct connector_def read_connector(const struct json *connector, struct arena *arena)
{
    const struct json *params = json_get(connector, "params");
    struct named_text *items = arena_zalloc(arena, (json_count(params) + 1) * sizeof *items);
    uint32_t count = 0;
    for (const struct json *param = json_first(params); param != NULL; param = json_next(param))
        items[count++] = (struct named_text){json_key(param), json_text_or(params, json_key(param), "")};
    return (struct connector_def){json_text_or(connector, "name", ""), json_text_or(connector, "type", ""), items,
                                  count};
}

struct instance *release_0_2_read_sessions(const struct json *description, struct text layout,
                                           struct instance_spec from, bool has_run)
{
    OWNED(arena) arena = {0};
    OWNED(text_builder) why = {0};
    const struct json *list = json_get(description, "connectors");
    struct connector_def *connectors = arena_zalloc(&arena, (json_count(list) + 1) * sizeof *connectors);
    uint32_t replicas = (uint32_t)json_u64_or(description, "replicas", 1);
    struct run_assignment spec = *from.spec;
    spec.connectors = connectors;
    spec.connectors_count = 0;
    for (const struct json *at = json_first(list); at != NULL; at = json_next(at))
        connectors[spec.connectors_count++] = read_connector(at, &arena);
    spec.source = json_text_or(description, "source", "");
    spec.partition_key = json_text_or(description, "partition_key", NULL);
    spec.replicas = replicas > spec.replica ? replicas : spec.replica + 1;
    spec.sessions = arena_text(&arena, layout).data;
    spec.has_run = has_run;
    spec.files = (struct file_bundle){.is_omitted = true};
    spec.reshard = (struct run_reshard){0};
    spec.dead_letter = (struct run_dead_letter){0};
    from.spec = &spec;
    struct instance *instance;
    return instance_create(&instance, &from, &why) == 0 ? instance : NULL;
}

/* ---- Undelivered outputs ---- */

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
