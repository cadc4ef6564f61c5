/* Reads when the client certificates of the pipelines' connectors expire. The files are read periodically on the thread
 * pool, so that a renewal is noticed and a slow disk cannot block the control loop. */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/net/tls.h"
#include "worker/host/host_internal.h"

#define SCAN_INTERVAL_MS 3000u
#define REPORTED_MS (30 * CLOCK_DAY_MS) /* A later expiry is not reported. */
#define REPORTED_MAX 100u /* Keeps /health below the size that the coordinators accept. */

struct certificate {
    char *connector, *path;
    uint64_t expires_ms; /* 0 if the file cannot be read, which the connector reports itself. */
};

struct certificate_scan {
    uv_work_t work;
    struct host *host;
    struct map items; /* Maps connector and path to an owned struct certificate. */
};

void certificate_scan_free(struct certificate_scan *all)
{
    if (all == NULL) return;
    MAP_EACH (entry, &all->items) {
        struct certificate *item = entry->value;
        free(item->connector);
        free(item->path);
        free(item);
    }
    map_free(&all->items);
    free(all);
}

static void add_runner(struct certificate_scan *all, const struct runner *runner)
{
    for (uint32_t i = 0; runner != NULL && i < runner->channels_count; i++) {
        OWNED(text_builder) key = {0};
        const struct channel *channel = runner->channels[i];
        const char *path = connector_param(&channel->params, "cert_file", NULL);
        if (path == NULL || channel->is_retired) continue;
        text_append_format(&key, "%s %s", channel->name, path);
        if (map_get_cstr(&all->items, key.data) != NULL) continue;
        struct certificate *item = mem_zalloc(sizeof *item);
        *item = (struct certificate){.connector = mem_strdup(channel->name), .path = mem_strdup(path)};
        (void)map_put_cstr(&all->items, key.data, item);
    }
}

static void on_scan(uv_work_t *work)
{
    MAP_EACH (entry, &container_of(work, struct certificate_scan, work)->items) {
        struct certificate *item = entry->value;
        item->expires_ms = tls_certificate_expires_ms(item->path);
    }
}

static void store(struct certificate_scan *all)
{
    certificate_scan_free(all->host->certificates);
    all->host->certificates = all;
    all->host->next_scan_ms = clock_monotonic_ms() + SCAN_INTERVAL_MS;
}

static void on_scanned(uv_work_t *work, int status UNUSED)
{
    struct certificate_scan *all = container_of(work, struct certificate_scan, work);
    store(all);
    all->host->jobs--;
    host_finish_if_closed(all->host);
}

void host_scan_certificates(struct host *host)
{
    if (clock_monotonic_ms() < host->next_scan_ms) return;
    struct certificate_scan *all = mem_zalloc(sizeof *all);
    all->host = host;
    MAP_EACH (entry, &host->slots) {
        const struct pipeline_slot *slot = entry->value;
        add_runner(all, slot->runner != NULL ? slot->runner : slot->next); /* A standby has only `next`. */
    }
    if (all->items.count == 0) {
        store(all);
        return;
    }
    host->next_scan_ms = UINT64_MAX;
    host->jobs++;
    INVARIANT(uv_queue_work(host->control_loop, &all->work, on_scan, on_scanned) == 0);
}

void host_each_expiring_certificate(const struct host *host,
                                    void (*fn)(void *arg, const char *connector, uint64_t expires_ms), void *arg)
{
    uint32_t count = 0;
    if (host->certificates == NULL) return;
    MAP_EACH (entry, &host->certificates->items) {
        const struct certificate *item = entry->value;
        if (item->expires_ms != 0 && item->expires_ms < clock_wall_ms() + REPORTED_MS && count++ < REPORTED_MAX)
            fn(arg, item->connector, item->expires_ms);
    }
}
