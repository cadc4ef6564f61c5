/* Reads each subject filter and detects the removal of unread messages. A filter is one partition,
 * and its offsets are stream sequences. These functions implement struct log_driver. */
#pragma once

#include "worker/connectors/log/log_driver.h"

bool jetstream_count_partitions(struct log_client *client, const char *filter, uint32_t *count);
bool jetstream_describe(struct log_client *client, struct log_partitions partitions);
bool jetstream_find_time(struct log_client *client, struct log_partition *partition, int64_t time_ms);
bool jetstream_start(struct log_client *client, struct log_partitions partitions);
void jetstream_close(struct log_client *client); /* Also disconnects. */
bool jetstream_fetch(struct log_client *client, struct log_partitions partitions, uint32_t wait_ms);
