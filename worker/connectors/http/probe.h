/* Tests that an HTTP server accepts connections. The probe sends no request. */
#pragma once

#include "worker/connectors/api/connector.h"

extern const struct probe_ops http_probe_ops;
