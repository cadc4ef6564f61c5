/* The syntax of Kafka topics and broker lists. */
#pragma once

#include "common/catalog/topic_syntax.h"

extern const struct topic_syntax kafka_topics;

/* True for a comma-separated list of host[:port]. */
bool kafka_brokers_are_valid(struct text brokers);
