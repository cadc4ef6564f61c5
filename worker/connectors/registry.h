/* Finds the implementation of a connector type. */
#pragma once

#include "worker/connectors/api/connector.h"

/* Returns the matching class, or NULL. A NULL client selects the type's default class. */
const struct connection_class *connector_class_find(struct text type, const char *client);
/* Returns a class that lets a replay queue the outputs for a type that this build omits, or NULL. The class can neither
 * open a connection nor have subscriptions. */
const struct connection_class *connector_class_placeholder(struct text type);
const struct connection_class *connector_class_default(void); /* A class that is both a source and a sink. */
