/* Connects the journals that have stopped waiting for the disk to the coordinators (see timed_sync.h). */
#include "common/base/mem.h"
#include "worker/host/host_internal.h"
#include "worker/replication/journal_file.h"
#include "worker/replication/timed_sync.h"

struct announcement {
    struct thread_task task;
    struct host *host;
};

static void on_announcement(struct thread_task *task)
{
    struct announcement *announcement = container_of(task, struct announcement, task);
    const struct host *host = announcement->host;
    free(announcement);
    if (!host->is_closing && host->events.on_withdrawal != NULL) host->events.on_withdrawal(host->events.self);
}

void host_announce_withdrawal(void *host)
{
    struct announcement *announcement = mem_alloc(sizeof *announcement);
    *announcement = (struct announcement){.task.run = on_announcement, .host = host};
    mailbox_post(announcement->host->mailbox, &announcement->task.item);
}

uint64_t host_withdrawals(void)
{
    return timed_sync_withdrawals();
}

void host_on_withdrawals_recorded(uint64_t withdrawals)
{
    timed_sync_on_recorded(withdrawals);
}

uint64_t host_boot(void)
{
    return journal_boot_hash() >> 12; /* Exact as a JSON number. */
}
