/* Creates feeds, and links them with their instances. */
#include "worker/runtime/feed.h"

#include "common/base/mem.h"
#include "worker/runtime/runtime.h"

struct feed *feed_create(const struct instance_spec *from, const struct replication_events *events)
{
    const struct run_assignment *spec = from->spec;
    struct text disk = text_of(spec->state_disk);
    bool has_disk = !text_is(disk, "off");
    struct feed *feed = mem_zalloc(sizeof *feed);
    feed->references = 1;
    feed->environment = *from;
    feed->environment.spec = NULL;
    feed->replication = (struct replication){.events = events,
                                             .self = feed,
                                             .pipeline_id = mem_strdup(spec->pipeline_id),
                                             .epoch = spec->epoch,
                                             .state_dir = has_disk ? from->state_dir : NULL,
                                             /* The pipeline's setting overrides the worker's default. */
                                             .is_state_synced = text_is(disk, "sync") ||
                                                                (from->is_state_synced && !text_is(disk, "lazy")),
                                             .peers = from->peers};
    buffer_init(&feed->replication.buffer, from->state_dir, spec->pipeline_id, has_disk);
    feed->backlog.records.buffer = &feed->replication.buffer;
    return feed;
}

struct feed *feed_retain(struct feed *feed)
{
    feed->references++;
    return feed;
}

void feed_release(struct feed *feed)
{
    if (--feed->references > 0) return;
    backlog_clear(&feed->backlog);
    replication_free(&feed->replication);
    free(feed);
}

struct replication *feed_replication(const struct feed *feed)
{
    return (struct replication *)(uintptr_t)&feed->replication;
}

struct instance *feed_instance(const struct feed *feed)
{
    return feed->instance;
}

bool feed_fits(const struct feed *feed, const struct instance *next)
{
    return feed->replication.state_dir == next->replication->state_dir &&
           feed->replication.is_state_synced == next->replication->is_state_synced;
}

void feed_join(struct feed *feed, struct instance *next)
{
    struct feed *own = next->feed;
    next->is_stateful = true;
    next->feed = feed_retain(feed);
    next->replication = &feed->replication;
    for (uint32_t i = 0; i < next->data->queues.count; i++)
        next->data->queues.items[i].records.buffer = &feed->replication.buffer;
    feed_release(own);
}

void feed_set_instance(struct instance *instance)
{
    instance->feed->instance = instance;
    mem_replace(&instance->replication->label, instance->label);
}
