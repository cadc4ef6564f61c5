/* Filters of shared subscriptions (MQTT 5.0, section 4.8.2). */
#pragma once

#include <string.h>

#include "common/base/text.h"

/* Returns `filter` without its "$share/GROUP/" prefix, if it has one. */
static inline struct text topic_filter_without_group(const char *filter)
{
    const char *slash =
        strncmp(filter, "$share/", strlen("$share/")) == 0 ? strchr(filter + strlen("$share/"), '/') : NULL;
    return text_of(slash == NULL ? filter : slash + 1);
}
