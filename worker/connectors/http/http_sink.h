/* A sink that sends outputs as HTTP requests. */
#pragma once

#include "worker/connectors/api/connector.h"

extern const struct connection_class http_class;
extern const struct connection_class alertmanager_class; /* Its parameters are a subset of those of http_class. */
