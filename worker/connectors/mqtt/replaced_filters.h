/* Recognizes the extra copies of messages while filters are exchanged. See client_subscribe.c.
 *
 * A position counts the PUBLISH packets from 1, in the order of their arrival. Positions are needed because the client
 * handles a SUBACK before the messages that wait in its buffer. Not thread-safe. */
#pragma once

#include "worker/connectors/mqtt/codec.h"

struct replaced_filters { /* A zeroed struct is empty. */
    struct replaced_filter {
        char *filter; /* Owned. */
        uint64_t after, until; /* The positions before its SUBACK and its UNSUBACK, or UINT64_MAX until then. */
    } * items;
    uint32_t count;
    uint64_t discarded_hash, discarded_position; /* The last message that was discarded. */
    uint32_t discarded_count; /* The length of the run of equal copies that it ends. */
    struct kept_run { /* The copies with QoS 0 that were kept from a run, less the later messages that they replaced. */
        uint64_t hash, count;
    } * kept; /* A ring, or NULL. */
    uint64_t kept_runs, kept_position; /* The number of runs so far, and the last message that was kept. */
};

/* Adds an old filter, in the order of the UNSUBSCRIBE packets. `position` is that of the last inspected message. */
void replaced_filters_add(struct replaced_filters *replaced, const char *filter, uint64_t position);
/* These take the position of the last message before the response. */
void replaced_filters_on_suback(struct replaced_filters *replaced, uint64_t position);
void replaced_filters_on_unsuback(struct replaced_filters *replaced, uint64_t position);
/* True if a message with MQTT_SUBSCRIPTION_EXCHANGE is an extra copy. */
bool replaced_filters_inspect(struct replaced_filters *replaced, const struct mqtt_publish *publish, uint64_t position);
void replaced_filters_free(struct replaced_filters *replaced); /* Leaves a zeroed struct. */
