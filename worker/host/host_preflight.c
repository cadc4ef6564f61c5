/* The last steps before a runner is prepared or replaces a running one: probes, and the coordinators' permission.
 *
 * A migration target reports RUN_PREPARED only after it has reached its brokers and servers, if the assignment requests
 * this. An update does not wait for its connections, because the coordinators have stored it.
 *
 * A carrier checks each filter that replaces narrower ones, because a refusal would end their subscriptions. If the
 * broker refuses the subscription, the members with this filter fail. After any other error, the check is repeated.
 *
 * A probe has its own session id (worker/connectors/api/probe.h), because the pipeline's id would disconnect the
 * running runner. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "worker/host/host_internal.h"

#define MIGRATION_TIMEOUT_MS 1000u /* Short, because another worker may be able to accept the migration. */
#define RETRY_MS 1000u /* Delay between attempts. */

struct preflight {
    struct pipeline_slot *slot; /* NULL after cancellation. */
    uv_timer_t retry_timer;
    struct probe *probe; /* The probe in progress, or NULL. */
    uint32_t channel; /* Index of the channel of slot->next that is being checked. */
    uint32_t filter; /* Index of the carrier's filter that is being checked, after the channels. */
    struct probe_item item; /* That filter. */
    bool is_finished;
    char *why; /* The error of the last probe, or NULL. */
};

static void on_timer_closed(uv_handle_t *handle)
{
    struct preflight *check = container_of((uv_timer_t *)(void *)handle, struct preflight, retry_timer);
    free(check->why);
    free(check);
}
void slot_stop_preflight(struct pipeline_slot *slot)
{
    struct preflight *check = slot->preflight;
    if (check == NULL) return;
    slot->preflight = NULL;
    check->slot = NULL;
    probe_drop(check->probe);
    uv_close((uv_handle_t *)&check->retry_timer, on_timer_closed);
}
static void try_next(struct preflight *check);

static void on_retry(uv_timer_t *timer)
{
    try_next(container_of(timer, struct preflight, retry_timer));
}
static void on_probe_result(void *self, const char *error)
{
    struct preflight *check = self;
    const struct pipeline_slot *slot = check->slot;
    bool is_filter = check->channel == slot->next->channels_count;
    const char *refusal = is_filter ? check->item.refusal : NULL;
    mem_replace(&check->why, refusal == NULL ? error : NULL);
    probe_drop(check->probe);
    check->probe = NULL;
    if (check->why == NULL) {
        if (!is_filter)
            check->channel++;
        else if (refusal != NULL)
            runner_refuse_filter(slot->next, slot->runner, check->filter, refusal);
        else
            check->filter++;
        try_next(check);
        return;
    }
    (void)uv_timer_start(&check->retry_timer, on_retry, RETRY_MS, 0);
    slot_report_waiting(check->slot);
}
void slot_report_waiting(struct pipeline_slot *slot)
{
    const struct preflight *check = slot->preflight;
    bool needs_confirm = false;
    for (uint32_t i = 0; slot->runner != NULL && i < slot->runner->channels_count; i++)
        needs_confirm |= slot->runner->channels[i]->status.is_waiting;
    uint32_t channel = check->channel < slot->next->channels_count ? check->channel : 0;
    slot_set_state(slot, RUN_STARTING, check->why, check->why == NULL ? NULL : slot->next->channels[channel]->name,
                   needs_confirm && slot->host->link == HOST_LINK_UP);
}

/* ---- Choosing the servers to probe ---- */
/* Appends the address of the channel's server, and the targets on it. Returns false if there is none to check. */
static bool channel_server(struct text_builder *out, const struct channel *channel)
{
    targets_append(out, &channel->targets);
    return !channel->is_retired && !channel->is_fed && channel->class->probe != NULL &&
           channel->class->probe->address(&channel->params, out);
}
static void finish_preflight(struct pipeline_slot *slot)
{
    if (slot_request_permission(slot)) {
        slot_report_waiting(slot);
        return;
    }
    slot_stop_preflight(slot);
    if (slot->phase == SLOT_PAUSED)
        slot_set_state(slot, RUN_PREPARED, slot->missing, NULL, false);
    else
        slot_replace_now(slot);
}
static bool is_source_connected(const struct runner *carrier)
{
    return carrier->channels[carrier->inputs[0].channel]->status.is_connected;
}
/* Returns false if no filter is left to check. */
static bool try_next_filter(struct preflight *check)
{
    const struct pipeline_slot *slot = check->slot;
    const struct runner *next = slot->next, *running = slot->runner;
    if (!next->is_carrier || running == NULL || running->status.is_draining || !is_source_connected(running))
        return false;
    for (; check->filter < runner_filters_count(next); check->filter++) {
        check->item = (struct probe_item){.filter = runner_widened_filter(next, running, check->filter)};
        struct probe_request request = {.loop = slot->host->control_loop,
                                        .items = &check->item,
                                        .items_count = 1,
                                        .on_result = on_probe_result,
                                        .self = check};
        if (check->item.filter == NULL) continue;
        check->probe = channel_open_probe(next->channels[next->inputs[0].channel], request);
        return check->probe != NULL;
    }
    return false;
}
static void try_next(struct preflight *check)
{
    struct pipeline_slot *slot = check->slot;
    for (; check->channel < slot->next->channels_count; check->channel++) {
        const struct channel *channel = slot->next->channels[check->channel];
        OWNED(text_builder) address = {0};
        if (!channel_server(&address, channel)) continue;
        check->probe = channel_open_probe(channel, (struct probe_request){.loop = slot->host->control_loop,
                                                                          .timeout_ms = MIGRATION_TIMEOUT_MS,
                                                                          .on_result = on_probe_result,
                                                                          .self = check});
        return;
    }
    check->is_finished = !try_next_filter(check);
    if (!check->is_finished) return;
    mem_replace(&check->why, NULL);
    finish_preflight(slot);
}
static void begin(struct pipeline_slot *slot, uint32_t first_channel)
{
    struct preflight *check = mem_zalloc(sizeof *check);
    check->slot = slot;
    check->channel = first_channel;
    slot->preflight = check;
    (void)uv_timer_init(slot->host->control_loop, &check->retry_timer);
    try_next(check);
}
void slot_on_permission(struct pipeline_slot *slot)
{
    if (slot->preflight != NULL && slot->preflight->is_finished)
        finish_preflight(slot);
    else if (slot->runner == NULL)
        slot_resume(slot);
}
void slot_prepare(struct pipeline_slot *slot)
{
    /* The reports of the members come first, so that a move or a new standby is judged by all of them. */
    if (slot_is_building_members(slot)) return;
    if (slot->must_reach && slot->missing == NULL)
        begin(slot, 0);
    else
        finish_preflight(slot);
}

void slot_replace(struct pipeline_slot *slot)
{
    if (slot->next == NULL || slot->is_runner_closing || slot->phase == SLOT_PAUSED)
        slot_replace_now(slot);
    else
        begin(slot, slot->next->channels_count);
}
