/* Passes tasks and reports between the control loop and the data thread of a runner. */
#include "worker/runtime/report.h"

#include "common/base/mem.h"
#include "worker/replication/journal.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/runner.h"

void runner_attach(struct runner *runner, struct data_thread *thread, struct mailbox *control)
{
    runner->thread = thread;
    if (runner->replication->thread == NULL) runner->replication->thread = thread;
    runner->control = control;
}

struct runner_task {
    struct thread_task task;
    struct runner *runner;
    void (*fn)(struct runner *runner);
};

static void on_runner_task(struct thread_task *task)
{
    struct runner_task *runner_task = container_of(task, struct runner_task, task);
    runner_task->fn(runner_task->runner);
    free(runner_task);
}

void runner_post(struct runner *runner, void (*fn)(struct runner *runner))
{
    struct runner_task *task = mem_zalloc(sizeof *task);
    task->task.run = on_runner_task;
    task->runner = runner;
    task->fn = fn;
    data_thread_post(runner->thread, &task->task);
}

/* A report waits for a pending sync. The coordinators could otherwise require an epoch that the journal lacks. */
void runner_report(struct runner *runner, struct runner_report *report)
{
    report->runner = runner;
    report->task.run = runner->on_report;
    bool is_syncing = replication_is_deferring(runner->replication) && journal_is_syncing(runner->replication);
    if (is_syncing || runner->feed->reports.length > 0)
        bytes_buffer_append(&runner->feed->reports, &report, sizeof report);
    else
        mailbox_post(runner->control, &report->task.item);
}

void feed_send_reports(struct feed *feed)
{
    struct runner_report *report;
    for (struct bytes rest = bytes_buffer_view(&feed->reports); bytes_take(&rest, &report, sizeof report);)
        mailbox_post(feed->runner->control, &report->task.item);
    bytes_buffer_free(&feed->reports);
}

void runner_report_kind(struct runner *runner, enum report_kind kind)
{
    struct runner_report *report = mem_zalloc(sizeof *report);
    report->kind = kind;
    runner_report(runner, report);
}
