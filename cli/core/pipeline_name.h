/* Parses the name of a group or pipeline, as given on the command line. */
#pragma once

#include <stdbool.h>

struct pipeline_name { /* Owns its strings. */
    char *group;
    char *pipeline; /* Without the replica suffix. NULL if the name is only a group. */
    char *instance; /* The pipeline as given, with a replica suffix such as "#1" if it had one. NULL for a group. */
};

/* Parses GROUP, GROUP/PIPELINE or GROUP/PIPELINE#REPLICA. If a part is empty or there are more parts, prints a usage
 * error for `command` and returns false. */
bool pipeline_name_parse(const char *command, const char *argument, struct pipeline_name *out);
/* Prints a usage error and returns false if the name is that of one replica. */
bool pipeline_name_check_whole(const char *command, const struct pipeline_name *name);
void pipeline_name_free(struct pipeline_name *name);
