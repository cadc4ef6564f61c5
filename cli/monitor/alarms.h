/* Lists and removes the active alarms of a cluster. The functions return an enum exit_code. Main thread only. */
#pragma once

#include "cli/client/client.h"

struct alarm_filters { /* The query parameters of GET /alarms. NULL and 0 select everything. */
    char *group, *pipeline, *alarm, *key, *search;
    uint64_t limit;
};

/* Also prints an incomplete list, but then names the missing pipelines on stderr and returns EXIT_FAILED. */
int alarms_get(struct client *client, const struct alarm_filters *filters);
int alarms_delete(struct client *client, const char *id);
