/* Decides which pipelines of a group share a feed.
 *
 * Feeds never merge or split by themselves. A deployed pipeline stays where it is while it fits, and a feed follows if
 * all its members change together. A new pipeline joins the oldest feed or solo that has the same `feed` setting, fits
 * and reads some of its topics. A named feed needs no common topics. New pipelines join widest filter first. */
#pragma once

#include "coordinator/control/state/state.h"

/* Limits on the distinct filters of a feed. The carrier's program needs a stream for each, including those of the
 * previous versions during an update. */
#define PLAN_FEEDS_FILTERS_MAX 200u
#define PLAN_FEEDS_FILTER_BYTES_MAX 16384u

/* Sets reads.feed_id in the pipelines of `spec`, whose other reads must be set. `seed` determines the ids of new feeds.
 * Returns ERR_INVALID, with the reason and the fix in *why, if a pipeline does not fit the feed that it names. */
MUST_CHECK int plan_feeds(const struct group *group, struct spec *spec, uint64_t seed, struct text_builder *why);
