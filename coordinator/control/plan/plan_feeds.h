/* Decides which pipelines of a group share a feed.
 *
 * Feeds never merge or split by themselves. A member stays while it fits, and a feed follows if all its members change
 * together. A solo stays a solo unless it gets a new feed name. New pipelines are assigned widest filter first:
 * 1. A pipeline with a feed name joins or starts the feed with that name.
 * 2. Any other joins the oldest feed that fits and reads some of its topics.
 * 3. Unless it is direct, it joins the smallest feed that fits, provided that there are as many of those as workers.
 * 4. Otherwise it starts a feed. If no other pipeline joins, and the group has no similar solo, it becomes a solo. */
#pragma once

#include "coordinator/control/state/state.h"

/* Limits on the distinct filters of a feed. The carrier's program needs a stream for each, including those of the
 * previous versions during an update. */
#define PLAN_FEEDS_FILTERS_MAX 200u
#define PLAN_FEEDS_FILTER_BYTES_MAX 16384u

/* Sets reads.feed_id in the pipelines of `spec`, whose other reads must be set. `seed` determines the ids of new feeds.
 * Returns ERR_INVALID, with the reason and the fix in *why, if a pipeline does not fit the feed that it names. */
MUST_CHECK int plan_feeds(const struct control *c, struct spec *spec, uint64_t seed, struct text_builder *why);
