/* Attributes skipped inputs to the members of a shared feed. For other pipelines, evaluate.c counts them. */
#include "worker/runtime/health/skips.h"

#include <inttypes.h>

#include "common/base/mem.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

#define IDLE_CHECKS_MAX (60000u / CHECK_MS) /* The inputs from before an edit are then assumed to have arrived. */

void skips_on_edit(struct runner *next)
{
    if (!next->is_member || next->member->runner == NULL) return;
    const struct source_session *old = &next->member->source->data->session;
    struct source_session previous = next->member->dropped.previous;
    if (source_session_has_same_filters(old, &runner_source(next)->data->session)) return;
    for (uint32_t i = 0; i < old->filters_count; i++)
        source_session_add_filter(&previous, (struct connection_filter){.filter = mem_strdup(old->filters[i].filter)});
    next->member->dropped = (struct dropped_topics){.previous = previous, .edited_ms = timekeeping_peek(next)};
}

/* The inputs of a topic that another member reads never end. Only those ahead of the new subscription were queued. */
void skips_on_received(struct member *member, struct text topic)
{
    if (source_session_find_filter(&member->dropped.previous, topic) == NULL) return;
    EACH_READER (other, member->feed)
        if (member->dropped.is_subscribed && (other->runner == NULL || runner_match(other->runner, topic) != NULL))
            return;
    member->runner->data->health.skipped++;
}

void skips_on_dequeued(struct member *member, struct text topic, uint64_t received_ms)
{
    if (received_ms < member->dropped.edited_ms && source_session_find_filter(&member->dropped.previous, topic) != NULL)
        member->runner->data->health.skipped++;
}

static void expire_filters(struct member *member, bool has_skipped)
{
    bool is_idle = !has_skipped && !member->cursor.is_behind && member->source->data->phase == CHANNEL_READY;
    member->dropped.idle_checks = is_idle ? member->dropped.idle_checks + 1 : 0;
    if (member->dropped.idle_checks < IDLE_CHECKS_MAX) return;
    source_session_free(&member->dropped.previous);
    member->dropped = (struct dropped_topics){0};
}

/* The condition counts updates, so the number of inputs is in its cause. */
void skips_check(struct runner *runner)
{
    struct health *health = &runner->data->health;
    bool has_skipped = health->skipped > health->skipped_reported;
    if (runner->member->dropped.edited_ms != 0) expire_filters(runner->member, has_skipped);
    if (!has_skipped) return;
    (void)condition_count(runner, CONDITION_STATE_CHANGED, health->skipped_reported == 0);
    condition_observe(runner, CONDITION_STATE_CHANGED, NULL,
                      "skipped about %" PRIu64 " queued input%s of topics that the rule no longer reads",
                      health->skipped, health->skipped == 1 ? "" : "s");
    health->skipped_reported = health->skipped;
}
