/* Handles a nearly full disk by rejecting client writes and transferring leadership. */
#include <inttypes.h>
#include <sys/statvfs.h>

#include "common/base/clock.h"
#include "common/base/log.h"
#include "coordinator/api/api.h"

#define TRANSFER_INTERVAL_MS 5000u

uint64_t api_storage_free_bytes(const struct api *api)
{
    struct statvfs disk;
    if (api->data_dir == NULL || statvfs(api->data_dir, &disk) != 0) return UINT64_MAX;
    return (uint64_t)disk.f_bavail * disk.f_frsize;
}

/* Transfers leadership, because this node cannot accept writes. The previous leader is the last choice, since its disk
 * may be full too. */
static void transfer_leadership(struct api *api)
{
    const struct backend *backend = api->backend;
    struct replog_status status = backend_status(backend);
    uint64_t now = clock_monotonic_ms();
    if (status.role != REPLOG_LEADER || status.voters_count < 2 || now < api->next_transfer_ms) return;
    api->next_transfer_ms = now + TRANSFER_INTERVAL_MS;
    backend->transfer(backend->self, 0, TRANSFER_INTERVAL_MS, NULL, NULL);
}

void api_check_storage(struct api *api)
{
    uint64_t free_bytes = api_storage_free_bytes(api);
    bool is_full = free_bytes < LIMIT_STORAGE_FREE_BYTES_MIN;
    if (is_full) transfer_leadership(api);
    if (is_full == api->is_storage_full) return;
    api->is_storage_full = is_full;
    if (is_full)
        log_event(EVENT_STORAGE_FULL, "free_bytes=%" PRIu64 " needed_bytes=%u", free_bytes,
                  LIMIT_STORAGE_FREE_BYTES_MIN);
    else
        log_event(EVENT_STORAGE_FREE, "free_bytes=%" PRIu64, free_bytes);
}
