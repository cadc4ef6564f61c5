/* Finds sources that delivered events steadily and have fallen silent. It reads only the sources' counters. The results
 * are not part of the pipeline's state. Use only on the pipeline's thread. */
#pragma once

#include "common/base/text.h"

struct pipeline;

struct silence_watch { /* A zeroed struct is ready for use with one pipeline. */
    struct watched_source *sources;
    uint64_t now_ms; /* The sum of the periods. */
    uint64_t events_for_other_replicas;
};

/* Call it after each period. Set `is_explained` if the inputs of this period do not show the rhythm of the publishers,
 * as during a pause, an outage or a replay. Describes the first silent source, or returns false if there is none. */
bool silence_watch_check(struct silence_watch *watch, const struct pipeline *p, uint32_t period_ms, bool is_explained,
                         struct text_builder *out);
void silence_watch_free(struct silence_watch *watch);
