/* The PostgreSQL connector. */
#pragma once

#include "worker/connectors/api/connector.h"

extern const struct connection_class postgres_class;

/* Parts of the class. */
extern const struct probe_ops pg_probe_ops;
struct loader *pg_load(const struct load_request *request, struct text_builder *why);
