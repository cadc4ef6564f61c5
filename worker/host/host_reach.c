/* Checks that a new instance can reach its brokers and servers before it replaces a running one.
 *
 * A migration target reports RUN_PREPARED only after the check, if the assignment requests this. An update checks the
 * brokers that it adds. The old instance keeps running in the meantime, so a mistyped address or an unavailable broker
 * causes no outage. The reason for the wait is reported, and the coordinator may roll back.
 *
 * The check uses a probe with a separate client id (worker/mqtt/probe.h). The new address may lead to the same broker,
 * where the pipeline's own id would disconnect the running instance. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "common/base/url.h"
#include "worker/host/host_internal.h"
#include "worker/mqtt/probe.h"

#define PATIENCE_MS 1000u /* Short, because another worker may be able to accept the migration. */
#define AGAIN_MS 1000u /* Delay between attempts. */
#define HTTP_ANSWER_MS 5000u /* Timeout for updates. Matches the default of the HTTP sink. */

struct reaching {
    struct entry *entry; /* NULL after cancellation. */
    uv_timer_t again;
    struct mqtt_probe *probe; /* The probe in progress, or NULL. */
    uint32_t lane; /* Index of the channel of slot->next that is being checked. */
    char *why; /* The error of the last probe, or NULL. */
};

static void on_timer_closed(uv_handle_t *handle)
{
    struct reaching *r = container_of((uv_timer_t *)(void *)handle, struct reaching, again);
    free(r->why);
    free(r);
}
void entry_stop_reaching(struct entry *entry)
{
    struct reaching *r = entry->reaching;
    if (r == NULL) return;
    entry->reaching = NULL;
    r->entry = NULL;
    mqtt_probe_drop(r->probe);
    uv_close((uv_handle_t *)&r->again, on_timer_closed);
}
static void try_next(struct reaching *r);

static void on_again(uv_timer_t *timer)
{
    try_next(container_of(timer, struct reaching, again));
}
static void on_answered(void *self, const char *why_not)
{
    struct reaching *r = self;
    mem_replace(&r->why, why_not);
    mqtt_probe_drop(r->probe);
    r->probe = NULL;
    if (why_not == NULL) {
        r->lane++;
        try_next(r);
        return;
    }
    (void)uv_timer_start(&r->again, on_again, AGAIN_MS, 0);
    entry_say_waiting(r->entry);
}
void entry_say_waiting(struct entry *entry)
{
    const struct reaching *r = entry->reaching;
    bool needs_confirm = false;
    for (uint32_t i = 0; entry->instance != NULL && i < entry->instance->lanes_count; i++) needs_confirm |= entry->instance->lanes[i].is_waiting;
    entry_set_state(entry, RUN_STARTING, r->why, r->why == NULL ? NULL : entry->next->lanes[r->lane].name,
                    needs_confirm && entry->host->link == HOST_LINK_UP);
}

/* ---- Choosing the servers to probe ---- */
static bool is_http(const struct lane *lane)
{
    return strcmp(lane->class->type, "http") == 0;
}
/* Gets the channel's server, or returns false if it has none. The caller owns *out. For HTTP, only the address, timeout
 * and TLS fields are set. */
static bool lane_server(struct mqtt_options *out, const struct lane *lane)
{
    struct url url;
    struct text_builder address = { 0 };
    if (!is_http(lane)) return lane_broker(out, lane);
    if (url_parse(&url, connector_param(&lane->params, "url", ""), URL_HTTP, NULL) != 0) return false;
    text_append_format(&address, "%s://%s", url.is_tls ? "https" : "http", url.authority);
    *out = (struct mqtt_options){ .host = mem_strdup(url.host), .port = url.port, .address = text_builder_take(&address), .is_tls = url.is_tls,
                                  .ca_file = connector_param(&lane->params, "ca_file", NULL), .answer_ms = HTTP_ANSWER_MS };
    return true;
}
static bool is_connected_to(const struct instance *instance, const char *address)
{
    bool is_there = false;
    for (uint32_t i = 0; instance != NULL && i < instance->lanes_count && !is_there; i++) {
        OWNED(mqtt_options) options = { 0 };
        if (instance->lanes[i].is_former || !lane_server(&options, &instance->lanes[i])) continue;
        is_there = strcmp(options.address, address) == 0;
    }
    return is_there;
}
static void go_on(struct entry *entry)
{
    if (entry_asks_to_end_standby(entry)) {
        entry_say_waiting(entry);
        return;
    }
    entry_stop_reaching(entry);
    if (entry->is_held) entry_set_state(entry, RUN_PREPARED, NULL, NULL, false);
    else entry_replace_now(entry);
}
static void try_next(struct reaching *r)
{
    struct entry *entry = r->entry;
    for (; r->lane < entry->next->lanes_count; r->lane++) {
        struct mqtt_options options = { 0 };
        if (entry->next->lanes[r->lane].is_former || !lane_server(&options, &entry->next->lanes[r->lane])) continue;
        if (!is_connected_to(entry->instance, options.address)) {
            struct mqtt_probe_target target = { .broker = options, .is_http = is_http(&entry->next->lanes[r->lane]),
                                                .client_id = entry->next->lanes[r->lane].client_id,
                                                .patience_ms = entry->is_held ? PATIENCE_MS : options.answer_ms };
            r->probe = mqtt_probe_open(entry->host->control_loop, &target, on_answered, r);
            return;
        }
        mqtt_options_free(&options);
    }
    go_on(entry);
}
static void begin(struct entry *entry, uint32_t first_lane)
{
    struct reaching *r = mem_zalloc(sizeof *r);
    r->entry = entry;
    r->lane = first_lane;
    entry->reaching = r;
    (void)uv_timer_init(entry->host->control_loop, &r->again);
    try_next(r);
}
void entry_look_reached(struct entry *entry)
{
    if (entry->reaching != NULL && entry->reaching->lane == entry->next->lanes_count) go_on(entry);
    else if (entry->instance == NULL) entry_release(entry);
}
void entry_prepare(struct entry *entry)
{
    if (entry->must_reach) begin(entry, 0);
    else go_on(entry);
}

/* True if all current channels are connected. Otherwise there is no working instance to protect, and the check is
 * skipped. */
static bool runs(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (!instance->lanes[i].is_connected && !instance->lanes[i].is_former) return false;
    return true;
}
void entry_replace(struct entry *entry)
{
    if (entry->next == NULL || entry->is_instance_closing || entry->is_held) entry_replace_now(entry);
    else begin(entry, runs(entry->instance) ? 0 : entry->next->lanes_count);
}
