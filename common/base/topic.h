/* Matching and validation of MQTT topics and filters (MQTT 5.0, section 4.7). Thread-safe. */
#pragma once

#include <stdbool.h>

#include "common/base/text.h"

/* Wildcards at the first level do not match topics that begin with "$". */
bool topic_matches(struct text filter, struct text topic);
/* True if `filter` matches every topic that `other` matches. May return false for equivalent filters that are written
 * differently, such as "+/#" and "#". */
bool topic_filter_covers(struct text filter, struct text other);
/* True if at least one topic matches both filters. */
bool topic_filters_overlap(struct text a, struct text b);
/* True if `topic` is valid for publishing. It must be 1 to 65,535 bytes of UTF-8 without +, #, control
 * characters or Unicode noncharacters. */
bool topic_is_valid(struct text topic);
/* True if `filter` is valid for subscribing. Unlike a topic, it may contain wildcards. They must fill a whole
 * level, and `#` must be last. */
bool topic_is_filter(struct text filter);
/* Like topic_is_filter, for a filter that selects the inputs of a trace. It is sent in a URL, so it must be short. */
bool topic_is_trace_filter(struct text filter);
#define TOPIC_TRACE_FILTER_HINT \
    "use a topic filter of at most 512 bytes, such as plant/+/temperature or plant/#; each wildcard must be a whole " \
    "level between slashes, and # must come last"
/* Appends `value` as part of one topic level. An empty value and each character that is invalid there become `_`. */
void topic_append_level(struct text_builder *out, struct text value);
/* Appends a received topic as rules see it. NATS and some MQTT brokers allow any bytes. Each byte that is not valid
 * UTF-8 becomes %XX, so that devices stay distinct. */
void topic_append_escaped(struct text_builder *out, struct text topic);
