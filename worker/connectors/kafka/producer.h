/* The `send` operation of struct log_driver. */
#pragma once

#include "worker/connectors/kafka/client.h"

bool kafka_producer_send(struct log_client *client, struct log_output *outputs, uint32_t count);
