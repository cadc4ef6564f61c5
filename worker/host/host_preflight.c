/* Checks that a new instance can reach its brokers and servers before it replaces a running one.
 *
 * A migration target reports RUN_PREPARED only after the check, if the assignment requests this. An update checks the
 * brokers that it adds. The old instance keeps running in the meantime, so a mistyped address or an unavailable broker
 * causes no outage. The reason for the wait is reported, and the coordinator may roll back.
 *
 * The check uses a probe with a separate client id (worker/connectors/mqtt/probe.h). The new address may lead to the
 * same broker, where the pipeline's own id would disconnect the running instance. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "common/base/url.h"
#include "worker/host/host_internal.h"
#include "worker/connectors/mqtt/probe.h"

#define MIGRATION_TIMEOUT_MS 1000u /* Short, because another worker may be able to accept the migration. */
#define RETRY_MS 1000u /* Delay between attempts. */
#define HTTP_RESPONSE_MS 5000u /* Timeout for updates. Matches the default of the HTTP sink. */

struct preflight {
    struct pipeline_slot *slot; /* NULL after cancellation. */
    uv_timer_t retry_timer;
    struct mqtt_probe *probe; /* The probe in progress, or NULL. */
    uint32_t channel; /* Index of the channel of slot->next that is being checked. */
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
    mqtt_probe_drop(check->probe);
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
    mem_replace(&check->why, error);
    mqtt_probe_drop(check->probe);
    check->probe = NULL;
    if (error == NULL) {
        check->channel++;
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
    for (uint32_t i = 0; slot->instance != NULL && i < slot->instance->channels_count; i++)
        needs_confirm |= slot->instance->channels[i].is_waiting;
    slot_set_state(slot, RUN_STARTING, check->why,
                   check->why == NULL ? NULL : slot->next->channels[check->channel].name,
                   needs_confirm && slot->host->link == HOST_LINK_UP);
}

/* ---- Choosing the servers to probe ---- */
static bool is_http(const struct channel *channel)
{
    return strcmp(channel->class->type, "http") == 0;
}
/* Gets the channel's server, or returns false if it has none. The caller owns *out. For HTTP, only the address, timeout
 * and TLS fields are set. */
static bool channel_server(struct mqtt_options *out, const struct channel *channel)
{
    struct url url;
    struct text_builder address = {0};
    if (!is_http(channel)) return channel_broker(out, channel);
    if (url_parse(&url, connector_param(&channel->params, "url", ""), URL_HTTP, NULL) != 0) return false;
    text_append_format(&address, "%s://%s", url.is_tls ? "https" : "http", url.authority);
    *out = (struct mqtt_options){.host = mem_strdup(url.host),
                                 .port = url.port,
                                 .address = text_builder_take(&address),
                                 .is_tls = url.is_tls,
                                 .ca_file = connector_param(&channel->params, "ca_file", NULL),
                                 .response_timeout_ms = HTTP_RESPONSE_MS};
    return true;
}
static bool is_connected_to(const struct instance *instance, const char *address)
{
    bool is_found = false;
    for (uint32_t i = 0; instance != NULL && i < instance->channels_count && !is_found; i++) {
        OWNED(mqtt_options) options = {0};
        if (instance->channels[i].is_retired || !channel_server(&options, &instance->channels[i])) continue;
        is_found = strcmp(options.address, address) == 0;
    }
    return is_found;
}
static void finish_preflight(struct pipeline_slot *slot)
{
    if (slot_request_standby_removal(slot)) {
        slot_report_waiting(slot);
        return;
    }
    slot_stop_preflight(slot);
    if (slot->is_paused)
        slot_set_state(slot, RUN_PREPARED, NULL, NULL, false);
    else
        slot_replace_now(slot);
}
static void try_next(struct preflight *check)
{
    struct pipeline_slot *slot = check->slot;
    for (; check->channel < slot->next->channels_count; check->channel++) {
        struct mqtt_options options = {0};
        if (slot->next->channels[check->channel].is_retired ||
            !channel_server(&options, &slot->next->channels[check->channel]))
            continue;
        if (!is_connected_to(slot->instance, options.address)) {
            struct mqtt_probe_target target = {.broker = options,
                                               .is_http = is_http(&slot->next->channels[check->channel]),
                                               .client_id = slot->next->channels[check->channel].client_id,
                                               .timeout_ms = slot->is_paused ? MIGRATION_TIMEOUT_MS
                                                                             : options.response_timeout_ms};
            check->probe = mqtt_probe_open(slot->host->control_loop, &target, on_probe_result, check);
            return;
        }
        mqtt_options_free(&options);
    }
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
void slot_on_standby_removed(struct pipeline_slot *slot)
{
    if (slot->preflight != NULL && slot->preflight->channel == slot->next->channels_count)
        finish_preflight(slot);
    else if (slot->instance == NULL)
        slot_resume(slot);
}
void slot_prepare(struct pipeline_slot *slot)
{
    if (slot->must_reach)
        begin(slot, 0);
    else
        finish_preflight(slot);
}

/* True if all current channels are connected. Otherwise there is no working instance to protect, and the check is
 * skipped. */
static bool is_fully_connected(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (!instance->channels[i].is_connected && !instance->channels[i].is_retired) return false;
    return true;
}
void slot_replace(struct pipeline_slot *slot)
{
    if (slot->next == NULL || slot->is_instance_closing || slot->is_paused)
        slot_replace_now(slot);
    else
        begin(slot, is_fully_connected(slot->instance) ? 0 : slot->next->channels_count);
}
