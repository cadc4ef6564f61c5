/* Queries the subjects that a stream stores. These functions implement struct log_driver. */
#pragma once

#include "worker/connectors/log/log_driver.h"

bool jetstream_list_topics(struct log_client *client, const char *filter, log_topic_visitor *visit, void *self);
bool jetstream_peek_topic(struct log_client *client, struct log_partition *partition, struct text_builder *out);
