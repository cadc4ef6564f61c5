/* The rules of a folder and the broker between them, for tests that run a folder as a whole. Main thread only. */
#pragma once

#include "common/base/arena.h"
#include "common/base/bytes.h"
#include "common/model/metadata.h"
#include "common/base/options.h"

/* A chain of rules is considered an endless loop at either limit. */
#define SITE_HOPS_MAX 1000u
#define SITE_MESSAGES_MAX 100000u

struct program_connector;

struct site_message {
    const struct program_connector *connector; /* The connector that published the message. Borrowed. */
    struct text topic, payload;
    struct metadata metadata;
    uint32_t hops; /* The number of rules that led to this message. The broker sets it. */
};

struct site_broker { /* A queue of published messages. A zeroed struct is empty. */
    struct site_message current; /* The message that is being delivered. Zeroed between deliveries. */
    bool has_loop;

    /* Private. */
    struct bytes_buffer messages;
    size_t next;
    struct arena arena;
};

/* Adds the programs in a folder and its subfolders to *out, except those that others import. Prints any error. */
MUST_CHECK int site_list_rules(const char *folder, struct option_list *out);
void site_broker_publish(struct site_broker *broker, struct site_message message); /* Copies the strings. */
/* Makes the oldest undelivered message the current one. Returns false if there is none, or after reporting a loop. */
bool site_broker_next(struct site_broker *broker);
/* Frees the delivered messages, which then no longer count towards SITE_MESSAGES_MAX. */
void site_broker_clear(struct site_broker *broker);
void site_broker_free(struct site_broker *broker);
