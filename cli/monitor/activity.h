/* Formats history events as sentences for `perun top`, with the same wording as the dashboard. */
#pragma once

#include "common/json/value.h"

/* Returns the milliseconds elapsed since the RFC 3339 timestamp `at`, or INT64_MAX if the timestamp is invalid. */
int64_t activity_age_ms(const char *at);
/* Appends the time elapsed since `at`, such as "4 s", "4 m" or "2 h". */
void activity_append_age(struct text_builder *out, const char *at);
/* Returns false for intermediate events, so that each worker failure, migration or deployment is shown as one line. */
bool activity_is_notable(const struct json *event);
/* Appends a sentence such as "energy/hall-b moved from w1 to w4: manual request, 4 ms". For a lost worker, also reads
 * the later events in the same JSON array to summarize the failover. */
void activity_append(struct text_builder *out, const struct json *event, bool is_brief);

struct worker_loss {
    const struct json *event; /* The worker_lost event. Borrowed. */
    uint64_t moved;
    int64_t failover_ms; /* Time from the worker's last sign of life to the latest completed failover. */
};
/* Updates a struct worker_loss if `event` is a failover from the lost worker. Call it for each event after the loss. */
void activity_count_failover(void *loss, const struct json *event);
/* Appends the cause and result of a worker loss, such as ": connection closed by peer; 2 pipelines failed over in 6
 * ms". */
void activity_append_loss(struct text_builder *out, const struct worker_loss *loss);
