/* Passes retained messages to rules. A member's runner owns its struct retained_fetch, and a channel owns its struct
 * own_retained. Data thread only. */
#pragma once

#include "worker/runtime/loading/seen_topics.h"
#include "worker/runtime/runner.h"

#define COMPARED_INPUTS_MAX 65536u /* Limits how long a search of the input queue blocks the thread. */

struct fetch;

struct retained_fetch { /* The retained messages that a member requests for itself. */
    struct fetch *fetch; /* NULL once all its messages are logged. */
    bool is_first_batch; /* The engine waits until that batch is logged. */
    bool has_reported; /* The error of the fetch has raised a condition. */
    uint64_t after; /* The sequence number of the queued input that the first batch follows, or 0. */
    struct bytes_buffer batch; /* The result of fetch_take that is being logged. */
    size_t logged_bytes;
    uint64_t log_at_ms; /* Loop time. */
    uv_timer_t timer;
};

enum subscribe_cause { SUBSCRIBE_NEW_SESSION, SUBSCRIBE_RESUMED_SESSION, SUBSCRIBE_EDIT };

struct own_retained { /* The retained messages that a channel's own subscription delivers. */
    enum subscribe_cause cause;
    struct topic_set topics; /* The topics of those that have arrived since the subscription. */
    uint32_t messages_count;
    struct topic_set requested; /* The topics of those that the latest request has caused. See retained_is_live. */
    uint32_t silent_ms;
    bool may_repeat; /* The broker may still send the retained messages of a filter that this subscription replaces. */
    /* The seen topics are hashes, so those that an edit stops reading cannot be removed. `narrowed_to` lists the
     * filters after such an edit, one per line. The next subscription applies the seen topics only to these filters,
     * which it stores in `trusted`. Both are NULL otherwise. */
    char *narrowed_to, *trusted;
};

void own_retained_free(struct own_retained *own);

/* Fetches the retained messages of the filters that member.fetched lacks. With `is_first`, these messages precede the
 * queued inputs. Also continues the work of an earlier runner. */
void retained_start(struct runner *runner, bool is_first);
void retained_stop(struct runner *runner, uv_close_cb on_closed); /* Cancels the fetch and closes its timer. */
/* Call before a channel subscribes on a new connection, or after an edit of its filters. */
void retained_on_subscribe(const struct channel *channel, enum subscribe_cause cause);
/* True if the channel's own subscription may still deliver the topic's stored message. */
bool retained_is_coming(const struct channel *channel, struct text topic);
/* Call once for each message with connection_message.may_be_live. */
bool retained_is_live(const struct channel *channel, const struct connection_message *message);
/* True if the channel must skip this retained message of its own subscription. */
bool retained_is_outdated(const struct channel *channel, const struct connection_message *message);
