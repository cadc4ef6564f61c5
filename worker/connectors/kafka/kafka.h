/* Kafka as a source and a sink. */
#pragma once

#include "worker/connectors/api/connector.h"

extern const struct connection_class kafka_class;
