/* Lists the active alarms of several pipelines in parallel, and removes one alarm. See host_inspect.h. */
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "worker/host/host_inspect.h"
#include "worker/host/host_internal.h"
#include "worker/runtime/state/alarms.h"

#define CHANGING "it is starting, stopping or being updated"

/* ---- Listing ---- */

struct collection {
    struct arena arena; /* Owns the strings of `filter`. */
    struct alarm_filter filter;
    struct alarm_range range;
    struct alarm_page page;
    uint32_t pending;
    struct thread_task start; /* Ends the extra count of `pending` after host_list_alarms has returned. */
    host_reply_fn done;
    void *arg;
};

/* The task alternates between the data thread and the control loop, so the pipeline runs between its slices. */
struct reading {
    struct thread_task task;
    struct collection *collection;
    struct alarm_listing listing;
    enum alarm_progress progress;
};

static void release(struct collection *collection)
{
    OWNED(text_builder) reply = {0};
    if (--collection->pending > 0) return;
    alarm_page_write(&collection->page, &(struct json_writer){.out = &reply});
    collection->done(collection->arg, text_builder_view(&reply));
    alarm_page_free(&collection->page);
    alarm_page_free(&collection->range.page);
    arena_free(&collection->arena);
    free(collection);
}

/* Returns why the engine does not have the pipeline's alarms, or NULL if it does. */
static const char *obstacle(const struct pipeline_slot *slot)
{
    if (slot == NULL || slot->runner == NULL || slot->is_runner_closing)
        return slot != NULL && slot->error != NULL ? slot->error : CHANGING;
    return slot->runner->reshard.phase == RUN_RESHARD_WAITING ? "it is waiting for the state of other shards" : NULL;
}

static void on_slice_done(struct thread_task *task);

static void on_slice(struct thread_task *task) /* Runs on the data thread. */
{
    struct reading *reading = container_of(task, struct reading, task);
    reading->progress = alarm_listing_continue(&reading->listing);
    task->run = on_slice_done;
    mailbox_post(reading->listing.runner->control, &task->item);
}

static bool merge(struct alarm_page *to, struct alarm_page *from)
{
    OWNED(text_builder) json = {0};
    alarm_page_write(from, &(struct json_writer){.out = &json});
    return alarm_page_merge(to, text_builder_view(&json));
}

/* The runner is still valid, because a close follows the slice in both mailboxes. */
static void on_slice_done(struct thread_task *task)
{
    struct reading *reading = container_of(task, struct reading, task);
    struct collection *collection = reading->collection;
    const struct runner *runner = reading->listing.runner;
    if (reading->progress == ALARMS_YIELDED && obstacle(runner->status.owner) == NULL) {
        task->run = on_slice;
        data_thread_post(runner->thread, task);
        return;
    }
    if (reading->progress != ALARMS_LISTED)
        alarm_page_add_unavailable(&collection->page, text_of(runner->label), CHANGING);
    else if (!merge(&collection->page, &reading->listing.page))
        alarm_page_add_unavailable(&collection->page, text_of(runner->label), "its alarms cannot be serialized");
    alarm_listing_free(&reading->listing);
    free(reading);
    release(collection);
}

static void start_reading(struct collection *collection, const struct pipeline_slot *slot, const char *label)
{
    const struct alarm_page *page = &collection->page;
    if (obstacle(slot) != NULL) {
        alarm_page_add_unavailable(&collection->page, text_of(label), obstacle(slot));
        return;
    }
    struct reading *reading = mem_alloc(sizeof *reading);
    *reading = (struct reading){
        .task.run = on_slice,
        .collection = collection,
        .listing = {.runner = slot->runner,
                    .filter = &collection->filter,
                    .range = &collection->range,
                    .page = {.limit = page->limit, .has_cursor = page->has_cursor, .cursor = page->cursor}}};
    collection->pending++;
    data_thread_post(slot->runner->thread, &reading->task);
}

static const char *copy_field(struct arena *arena, const struct json *request, const char *name)
{
    const char *value = json_text_or(request, name, NULL);
    return value == NULL ? NULL : arena_text(arena, text_of(value)).data;
}

static void on_started(struct thread_task *task)
{
    release(container_of(task, struct collection, start));
}

int host_list_alarms(struct host *host, const struct json *request, host_reply_fn done, void *arg)
{
    const struct json *pipelines = json_get(request, "pipelines");
    const char *id = json_text_or(request, "id", NULL), *cursor = json_text_or(request, "cursor", NULL);
    uint64_t limit = json_u64_or(request, "limit", LIMIT_ALARMS_PAGE_DEFAULT);
    struct collection all = {.filter = {.has_id = id != NULL,
                                        .omits_events = json_bool_or(request, "omits_events", false),
                                        .wants_transitions = json_bool_or(request, "transitions", false)},
                             .page.limit = (uint32_t)limit,
                             .pending = 1,
                             .start.run = on_started,
                             .done = done,
                             .arg = arg};
    if (limit == 0 || limit > LIMIT_PAGE_MAX || (id != NULL && !alarm_id_parse(text_of(id), &all.filter.id)) ||
        (cursor != NULL && !alarm_page_set_cursor(&all.page, text_of(cursor))) ||
        (json_kind(pipelines) != JSON_NULL && !json_is(pipelines, JSON_OBJECT)))
        return ERR_INVALID;
    all.filter.alarm = copy_field(&all.arena, request, "alarm");
    all.filter.key = copy_field(&all.arena, request, "key");
    all.filter.search = copy_field(&all.arena, request, "search");
    all.range = (struct alarm_range){PTHREAD_MUTEX_INITIALIZER, all.page};
    struct collection *collection = memcpy(mem_alloc(sizeof all), &all, sizeof all);
    for (const struct json *named = json_first(pipelines); named != NULL; named = json_next(named)) {
        struct text label;
        start_reading(collection, host_slot(host, json_key(named)), json_as_text(named, &label) == 0 ? label.data : "");
    }
    MAP_EACH (entry, &host->slots) {
        const struct pipeline_slot *slot = entry->value;
        if (json_kind(pipelines) == JSON_NULL && slot->phase == SLOT_ACTIVE)
            start_reading(collection, slot, slot->name);
    }
    mailbox_post(host->mailbox, &collection->start.item);
    return 0;
}

/* ---- Removal ---- */

static void on_removed(struct thread_task *task)
{
    struct injection *injection = container_of(task, struct injection, task);
    injection->done(injection->arg,
                    &(struct host_injection){.result = injection->result, .accepted = injection->counts.accepted});
    free(injection);
}

static void on_remove(struct thread_task *task) /* Runs on the data thread. */
{
    struct injection *injection = container_of(task, struct injection, task);
    runner_inject(injection->runner, injection);
}

int host_remove_alarm(struct host *host, const char *pipeline_id, uint64_t id, host_injected_fn done, void *arg)
{
    struct runner *runner;
    int rc = host_find_running(host, pipeline_id, &runner);
    if (rc != 0) return rc;
    if (runner->status.is_paused) return ERR_BUSY;
    struct injection *injection = mem_alloc(sizeof *injection);
    *injection = (struct injection){.task.run = on_remove,
                                    .on_done = on_removed,
                                    .runner = runner,
                                    .removes_alarm = true,
                                    .alarm_id = id,
                                    .done = done,
                                    .arg = arg};
    data_thread_post(runner->thread, &injection->task);
    return 0;
}
