/* Passes tasks and reports between the control loop and the data thread of an instance. */
#include "common/base/mem.h"
#include "worker/replication/journal.h"
#include "worker/runtime/runtime.h"

void instance_attach(struct instance *instance, struct data_thread *thread, struct mailbox *control)
{
    instance->thread = thread;
    if (instance->replication->thread == NULL) instance->replication->thread = thread;
    instance->control = control;
}

struct instance_task {
    struct thread_task task;
    struct instance *instance;
    void (*fn)(struct instance *instance);
};

static void on_instance_task(struct thread_task *task)
{
    struct instance_task *instance_task = container_of(task, struct instance_task, task);
    instance_task->fn(instance_task->instance);
    free(instance_task);
}

void instance_post(struct instance *instance, void (*fn)(struct instance *instance))
{
    struct instance_task *task = mem_zalloc(sizeof *task);
    task->task.run = on_instance_task;
    task->instance = instance;
    task->fn = fn;
    data_thread_post(instance->thread, &task->task);
}

/* A report waits for a pending sync. The coordinators could otherwise require an epoch that the journal lacks. */
void instance_report(struct instance *instance, struct instance_report *report)
{
    report->instance = instance;
    report->task.run = instance->on_report;
    bool is_syncing = replication_is_deferring(instance->replication) && journal_is_syncing(instance->replication);
    if (is_syncing || instance->feed->reports.length > 0)
        bytes_buffer_append(&instance->feed->reports, &report, sizeof report);
    else
        mailbox_post(instance->control, &report->task.item);
}

void feed_send_reports(struct feed *feed)
{
    struct instance_report *report;
    for (struct bytes rest = bytes_buffer_view(&feed->reports); bytes_take(&rest, &report, sizeof report);)
        mailbox_post(feed->instance->control, &report->task.item);
    bytes_buffer_free(&feed->reports);
}

void instance_report_kind(struct instance *instance, enum report_kind kind)
{
    struct instance_report *report = mem_zalloc(sizeof *report);
    report->kind = kind;
    instance_report(instance, report);
}
