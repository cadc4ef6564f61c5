/* Follows the cadence of each source. */
#include "common/engine/diagnose/silence_watch.h"

#include "common/base/mem.h"
#include "common/engine/diagnose/cadence.h"
#include "common/engine/streams.h"

struct watched_source {
    uint64_t events; /* As of the last check. */
    struct cadence cadence;
};

static bool is_silent(struct watched_source *source, uint64_t events, uint64_t now_ms, bool is_explained)
{
    /* The wait for the first event is not a pause. */
    if (is_explained || source->events == 0)
        cadence_excuse(&source->cadence, now_ms);
    else if (events > source->events)
        cadence_arrive(&source->cadence, now_ms, 1);
    source->events = events;
    return cadence_is_overdue(&source->cadence, now_ms);
}

bool silence_watch_check(struct silence_watch *watch, const struct pipeline *p, uint32_t period_ms, bool is_explained,
                         struct text_builder *out)
{
    bool is_found = false;
    if (watch->sources == NULL) watch->sources = mem_zalloc_array(p->routes.sources_count + 1, sizeof *watch->sources);
    watch->now_ms += period_ms;
    /* A source that delivers only the keys of other replicas is not silent. */
    bool has_other_keys = p->counters.events_for_other_replicas > watch->events_for_other_replicas;
    watch->events_for_other_replicas = p->counters.events_for_other_replicas;
    for (uint32_t i = 0; i < p->routes.sources_count; i++) {
        const struct source *source = &p->routes.sources[i];
        /* A table changes rarely, and keeps its rows in between. */
        if (source->canonical != source || source->from->is_table_only) continue;
        uint64_t events = source->events_out;
        bool is_excused = is_explained || (has_other_keys && events == watch->sources[i].events);
        if (!is_silent(&watch->sources[i], events, watch->now_ms, is_excused) || is_found) continue;
        text_append_format(out, "stream %.*s, topic %.*s", TEXT_ARGS(p->program->streams[source->stream].name),
                           TEXT_ARGS(source->from->topic));
        is_found = true;
    }
    return is_found;
}

void silence_watch_free(struct silence_watch *watch)
{
    free(watch->sources);
    watch->sources = NULL;
}
