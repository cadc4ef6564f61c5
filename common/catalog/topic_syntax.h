/* Describes how a connector type addresses messages. "Topic" also stands for a subject, a table or a similar name. */
#pragma once

#include "common/base/text.h"

/* The functions have the same contracts as those in common/base/topic.h. */
struct topic_syntax {
    const char *argument; /* The argument of .from and .to, and the connector parameter that sets its default. */
    bool is_optional; /* The argument may be omitted. */
    char separator; /* Divides a topic into levels. */
    char any_level; /* A level that `overlaps` matches with every other level. */
    char any_levels; /* A last level that matches all remaining levels, or 0 if there is no such wildcard. */
    bool (*is_valid)(struct text topic);
    const char *invalid_hint;
    void (*append_level)(struct text_builder *out, struct text value);
    /* Returns NULL for a valid filter. Otherwise returns the error message and sets *hint. */
    const char *(*filter_problem)(struct text filter, const char **hint);
    bool (*matches)(struct text filter, struct text topic);
    bool (*covers)(struct text filter, struct text other);
    bool (*overlaps)(struct text a, struct text b);
};

/* Never returns NULL. A type that is unknown or has no topics gets the MQTT syntax, so that it can be simulated. */
const struct topic_syntax *connector_topic_syntax(struct text type);
