/* The `start` and `fetch` operations of struct log_driver. */
#pragma once

#include "worker/connectors/kafka/client.h"

bool kafka_fetcher_start(struct log_client *client, struct log_partitions partitions);
bool kafka_fetcher_fetch(struct log_client *client, struct log_partitions partitions, uint32_t wait_ms);
bool kafka_fetcher_fingerprint(struct log_client *client, struct log_partitions partitions);
void kafka_fetcher_free(struct kafka_fetcher *fetcher); /* Accepts NULL. */
