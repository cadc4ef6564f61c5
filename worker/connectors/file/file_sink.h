/* Sinks that write to standard output or to a file. */
#pragma once

#include "worker/connectors/api/connector.h"

extern const struct connection_class console_class, file_class;
