/* The advice for a data directory that cannot be used. recovery.c also implements coordinator_recover (node.h). */
#pragma once

#include "coordinator/node.h"

/* Prints the steps that fit the size of the cluster to standard error. The directory must not be locked. */
void recovery_print_advice(const struct coordinator_options *options);
