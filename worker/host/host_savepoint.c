/* Savepoints transfer a pipeline's state and undelivered outputs to its next instance, on this worker or another
 * (docs/internals/adr/0011).
 *
 * The state of a closed instance reflects exactly the inputs that were acknowledged to the broker. It is serialized and
 * stored until the next instance consumes it or it expires. The next instance connects only after it has loaded the
 * savepoint. If the savepoint is unavailable, the state is reset and the loss is reported.
 *
 * Only one later epoch may fetch a savepoint, because the savepoint is stale once that epoch has resumed from it. */
#include <inttypes.h>

#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/host/host_internal.h"
#include "worker/replication/journal.h"

#define RETENTION_MS 60000u /* The next owner normally fetches the savepoint immediately. */
#define EXPIRY_CHECK_MS 10000u

struct state_job { /* Runs on the thread pool, because a large state would block the loop for too long. */
    uv_work_t work;
    struct pipeline_slot *slot;
    struct instance *instance; /* Owned by the job while loading. */
    struct bytes_buffer bytes;
    struct text_builder reset_streams; /* Describes the streams that were reset and the reasons. */
    bool is_journal;
    int rc;
    bool is_superseded;
};
static struct state_job *job_new(struct pipeline_slot *slot, struct instance *instance)
{
    struct state_job *job = mem_zalloc(sizeof *job);
    *job = (struct state_job){.slot = slot, .instance = instance};
    slot->tasks++;
    slot->host->jobs++;
    return job;
}
static void job_end(struct state_job *job)
{
    job->slot->tasks--;
    job->slot->host->jobs--;
    text_builder_free(&job->reset_streams);
    free(job);
}

/* ---- Retention ---- */
void slot_drop_state(struct pipeline_slot *slot)
{
    struct savepoint *savepoint = &slot->savepoint;
    if (savepoint->epoch == 0) return;
    slot->host->savepoint_bytes -= savepoint->bytes.length;
    list_remove(&savepoint->node);
    bytes_buffer_free(&savepoint->bytes);
    *savepoint = (struct savepoint){0};
}
void slot_consume_savepoint(struct pipeline_slot *slot)
{
    const struct rescale *rescale = &slot->next->rescale;
    bool is_unreported =
        rescale->phase == RUN_BARRIER_REACHED && rescale->completed_to == 0 && slot->state_lost == NULL;
    if (is_unreported)
        slot_record_state_lost(slot, "the pipeline lost its worker while the number of replicas changed");
    /* Keep the savepoint, because other replicas may still fetch it. */
    if (rescale->phase == RUN_BARRIER_REACHED && slot->savepoint.rescale_id == rescale->id)
        slot->savepoint.transferred_to = slot->epoch;
    else
        slot_drop_state(slot);
}
static void drop_oldest(struct host *host)
{
    LIST_EACH (node, &host->savepoints) {
        struct pipeline_slot *slot = container_of(node, struct pipeline_slot, savepoint.node);
        if (host->savepoint_bytes <= LIMIT_STATES_RETAINED_BYTES_MAX) return;
        if (slot->load_job == NULL) slot_drop_state(slot);
    }
}
/* Returns true if journals remain. Without a coordinator a move cannot finish, so the retention period restarts. */
static bool expire_journals(struct host *host)
{
    uint64_t now_ms = uv_now(host->control_loop);
    bool has_more = false;
    LIST_EACH (node, &host->stopped) {
        struct pipeline_slot *slot = container_of(node, struct pipeline_slot, stopped);
        if (slot->journal_until_ms == 0) continue;
        if (host->link != HOST_LINK_UP) slot->journal_until_ms = now_ms + RETENTION_MS;
        if (slot->journal_until_ms > now_ms) {
            has_more = true;
            continue;
        }
        journal_remove(host->state_dir, slot->pipeline_id);
        slot->journal_until_ms = 0;
    }
    return has_more;
}
static void on_expiry_timer(uv_timer_t *timer)
{
    struct host *host = container_of(timer, struct host, expiry_timer);
    LIST_EACH (node, &host->savepoints) {
        struct pipeline_slot *slot = container_of(node, struct pipeline_slot, savepoint.node);
        if (slot->savepoint.until_ms <= uv_now(host->control_loop) && slot->load_job == NULL) slot_drop_state(slot);
    }
    if (!expire_journals(host) && list_is_empty(&host->savepoints)) (void)uv_timer_stop(timer);
}
static void start_expiry_timer(struct host *host)
{
    if (host->is_closing || uv_is_active((uv_handle_t *)&host->expiry_timer)) return;
    (void)uv_timer_start(&host->expiry_timer, on_expiry_timer, EXPIRY_CHECK_MS, EXPIRY_CHECK_MS);
}
void slot_retire_journal(struct pipeline_slot *slot)
{
    struct host *host = slot->host;
    if (host->state_dir == NULL) return;
    slot->journal_until_ms = slot->is_undeployed ? 0 : uv_now(host->control_loop) + RETENTION_MS;
    if (slot->is_undeployed)
        journal_remove(host->state_dir, slot->pipeline_id);
    else
        start_expiry_timer(host);
}
/* Stores a savepoint and takes ownership of *bytes. */
static void store_savepoint(struct pipeline_slot *slot, uint64_t epoch, struct bytes_buffer *bytes)
{
    struct host *host = slot->host;
    if (host->is_closing) {
        bytes_buffer_free(bytes);
        return;
    }
    slot_drop_state(slot);
    slot->savepoint = (struct savepoint){.epoch = epoch, .until_ms = uv_now(host->control_loop) + RETENTION_MS};
    if (bytes->length > LIMIT_STATE_SERIALIZED_BYTES_MAX) {
        slot->savepoint.error = "the state was too large to transfer";
        bytes_buffer_free(bytes);
    }
    slot->savepoint.bytes = *bytes;
    host->savepoint_bytes += bytes->length;
    *bytes = (struct bytes_buffer){0};
    list_append(&host->savepoints, &slot->savepoint.node);
    drop_oldest(host);
    start_expiry_timer(host);
}

/* ---- Serialization ---- */
static void on_write(uv_work_t *work)
{
    struct state_job *job = container_of(work, struct state_job, work);
    instance_write_state(job->instance, &job->bytes);
}
static void on_written(uv_work_t *work, int status UNUSED)
{
    struct state_job *job = container_of(work, struct state_job, work);
    struct pipeline_slot *slot = job->slot;
    if (job->instance->epoch == slot->epoch) slot->has_state |= pipeline_has_state(job->instance->pipeline);
    store_savepoint(slot, job->instance->epoch, &job->bytes);
    if (slot->savepoint.epoch != 0 && job->instance->rescale.phase == RUN_BARRIER_PENDING) {
        slot->savepoint.rescale_id = job->instance->rescale.id;
        slot->savepoint.rescale_skip_reason = job->instance->rescale.skip_reason;
    }
    job_end(job);
    slot_on_instance_closed(slot);
}
void slot_save_state(struct pipeline_slot *slot)
{
    struct instance *instance = slot->instance;
    bool should_save = instance->handoff.is_handed_over && !slot->host->is_closing;
    bool is_lost = slot->host->is_closing && instance->replication->state_dir == NULL &&
                   instance->handoff.how == CONNECTION_KEEP_SESSION;
    if (is_lost && pipeline_has_state(instance->pipeline))
        log_event(EVENT_STATE_LOST, "pipeline=%s epoch=%" PRIu64 " cause=%s", log_quote(instance->label),
                  instance->epoch, log_quote("the worker is shutting down"));
    if (should_save) { /* Save even an empty state, in order to preserve the pipeline's clock. */
        INVARIANT(uv_queue_work(slot->host->control_loop, &job_new(slot, instance)->work, on_write, on_written) == 0);
        return;
    }
    slot_on_instance_closed(slot);
}

/* ---- Loading ---- */
void slot_record_state_lost(struct pipeline_slot *slot, const char *why)
{
    slot->needs_report = true;
    mem_replace(&slot->state_lost, why);
    log_event(EVENT_STATE_LOST, "pipeline=%s epoch=%" PRIu64 " cause=%s", log_quote(slot->next->label), slot->epoch,
              log_quote(why));
}
/* Accepts and reports a loss of state. If the previous owner's standby has the state and should take over, pauses the
 * assignment instead and returns false. Resuming the assignment retries the load. */
static bool accept_state_loss(struct pipeline_slot *slot, const char *why)
{
    if (slot->origin.has_synced_standby) {
        slot->next->status.is_state_settled = false;
        slot->is_paused = true;
        slot_set_state(slot, RUN_PREPARED, why, NULL, false);
        return false;
    }
    slot->next->status.is_state_settled = true;
    slot_record_state_lost(slot, why);
    return true;
}
/* A standby's journal must match the origin's epoch exactly, which shows that the coordinators promoted that standby.
 */
static int read_journal(struct state_job *job)
{
    OWNED(journal_info) info = {0};
    const char *state_dir = job->slot->host->state_dir;
    if (!journal_stat(state_dir, job->instance->pipeline_id, &info)) return ERR_NOT_FOUND;
    uint64_t held = info.status.held_epoch, origin = job->slot->origin.epoch;
    if (held != 0 && held != origin && (held < origin || info.status.version.epoch != held)) return ERR_NOT_FOUND;
    return journal_read(job->instance->replication, state_dir, &job->reset_streams);
}
static void on_read(uv_work_t *work)
{
    struct state_job *job = container_of(work, struct state_job, work);
    if (job->is_journal)
        job->rc = read_journal(job);
    else
        job->rc =
            instance_read_state(job->instance, bytes_buffer_view(&job->slot->savepoint.bytes), &job->reset_streams);
}
static void on_read_done(uv_work_t *work, int status UNUSED)
{
    struct state_job *job = container_of(work, struct state_job, work);
    struct pipeline_slot *slot = job->slot;
    struct host *host = slot->host;
    slot->load_job = NULL;
    if (job->is_superseded) {
        instance_free(job->instance);
    } else {
        slot->next = job->instance;
        slot->next->status.has_no_journal = job->is_journal && job->rc == ERR_NOT_FOUND;
        slot->next->status.is_state_settled = !slot->next->status.has_no_journal;
        if (job->reset_streams.length > 0 && slot->next->rescale.skip_reason != NULL)
            text_append_format(&job->reset_streams, "; %s", slot->next->rescale.skip_reason);
        if (slot->next->status.has_no_journal)
            job->reset_streams.length = 0;
        else if (job->rc != 0)
            (void)accept_state_loss(slot, job->reset_streams.length > 0 ? text_builder_cstr(&job->reset_streams)
                                                                        : err_text(job->rc));
        else if (job->reset_streams.length > 0)
            (void)accept_state_loss(slot, text_builder_cstr(&job->reset_streams));
        slot->has_state = slot->next->handoff.has_reported_state = pipeline_has_state(slot->next->pipeline);
        slot->needs_report = true;
    }
    job_end(job);
    slot_try_open(slot);
    host_finish_if_closed(host);
}
static bool read_next(struct pipeline_slot *slot, bool is_journal)
{
    slot->load_job = job_new(slot, slot->next);
    slot->load_job->is_journal = is_journal;
    slot->next = NULL;
    INVARIANT(uv_queue_work(slot->host->control_loop, &slot->load_job->work, on_read, on_read_done) == 0);
    return true;
}
static bool read_savepoint(struct pipeline_slot *slot)
{
    if (slot->savepoint.error != NULL && !accept_state_loss(slot, slot->savepoint.error)) return true;
    return slot->savepoint.bytes.length > 0 && read_next(slot, false);
}
void slot_cancel_state_load(struct pipeline_slot *slot)
{
    if (slot->load_job != NULL) slot->load_job->is_superseded = true;
}
static bool fetch(struct pipeline_slot *slot, const struct run_origin *from)
{
    struct host *host = slot->host;
    slot->fetching_for = slot->epoch;
    slot->fetching = from->epoch;
    slot->tasks++;
    host->jobs++;
    host->events.fetch_state(host->events.self, slot->pipeline_id, from);
    return true;
}

/* ---- Collecting partitions from each replica after a rescale barrier ---- */
static void skip_share(struct rescale *rescale, const char *why)
{
    if (rescale->failure.length == 0)
        text_append_format(&rescale->failure, "the number of replicas changed without the state of replica %u: %s",
                           rescale->gathered, why);
    rescale->gathered++;
}
static void on_gather(uv_work_t *work)
{
    struct state_job *job = container_of(work, struct state_job, work);
    struct rescale *rescale = &job->instance->rescale;
    const char *why = instance_merge_share(
        job->instance,
        bytes_buffer_view(rescale->gathered == job->instance->replica ? &job->slot->savepoint.bytes : &job->bytes));
    bytes_buffer_free(&job->bytes);
    if (why != NULL)
        skip_share(rescale, why);
    else
        rescale->gathered++;
}
static void on_gathered(uv_work_t *work, int status UNUSED)
{
    struct state_job *job = container_of(work, struct state_job, work);
    struct pipeline_slot *slot = job->slot;
    struct host *host = slot->host;
    slot->load_job = NULL;
    if (job->is_superseded)
        instance_free(job->instance);
    else
        slot->next = job->instance;
    job_end(job);
    slot_try_open(slot);
    host_finish_if_closed(host);
}
/* Merges one replica's state on the thread pool. Takes ownership of *state. */
static bool read_share(struct pipeline_slot *slot, struct bytes_buffer *state)
{
    slot->load_job = job_new(slot, slot->next);
    slot->load_job->bytes = *state;
    *state = (struct bytes_buffer){0};
    slot->next = NULL;
    INVARIANT(uv_queue_work(slot->host->control_loop, &slot->load_job->work, on_gather, on_gathered) == 0);
    return true;
}
static bool fetch_share(struct pipeline_slot *slot, const struct rescale *rescale)
{
    struct text url, left = text_of(rescale->urls);
    for (uint32_t i = 0; i <= rescale->gathered; i++) (void)text_cut(left, ' ', &url, &left);
    if (url.length <= 1 || slot->host->events.fetch_state == NULL) return false;
    OWNED(text_builder) copy = {0};
    text_append(&copy, url);
    return fetch(slot, &(struct run_origin){.urls = text_builder_cstr(&copy)});
}
/* Fetches the state of each replica in turn, and returns true while that is in progress. Continues even after a
 * failure, which ensures that no replica still uses the old replica count when this one subscribes. */
static bool gather(struct pipeline_slot *slot)
{
    struct instance *next = slot->next;
    struct rescale *rescale = &next->rescale;
    if (slot->savepoint.rescale_skip_reason != NULL && rescale->failure.length == 0)
        text_append_format(&rescale->failure, "the number of replicas changed, and %s",
                           slot->savepoint.rescale_skip_reason);
    for (; rescale->gathered < rescale_members(rescale); skip_share(rescale, "its worker is unavailable"))
        if (rescale->gathered == next->replica ? read_share(slot, &(struct bytes_buffer){0})
                                               : fetch_share(slot, rescale))
            return true;
    struct text_builder *lost = rescale->failure.length > 0 ? &rescale->failure : &rescale->reset_streams;
    if (rescale->failure.length > 0) pipeline_clear_state(next->pipeline);
    rescale->completed_to = rescale->failure.length > 0 ? 0 : rescale->to;
    if (lost->length > 0) slot_record_state_lost(slot, text_builder_cstr(lost));
    next->status.is_state_settled = slot->needs_report = true;
    slot->has_state = next->handoff.has_reported_state = pipeline_has_state(next->pipeline);
    return false;
}
static void take_fetched_share(struct pipeline_slot *slot, struct bytes_buffer *state, const char *error)
{
    if (error == NULL)
        (void)read_share(slot, state);
    else
        skip_share(&slot->next->rescale, error);
}

/* ---- Choosing the source of the state ---- */
static bool may_have_journal(const struct pipeline_slot *slot)
{
    return slot->host->state_dir != NULL && !slot->next->status.has_no_journal && slot->origin.epoch > 0;
}
/* No other worker supplied the state. Returns false if the pipeline starts empty. */
static bool fall_back(struct pipeline_slot *slot, const char *why)
{
    if (may_have_journal(slot)) return read_next(slot, true);
    if (slot->origin.is_on_other_disk && !slot->origin.has_synced_standby) {
        slot->is_paused = true;
        slot_set_state(slot, RUN_STALE, why, NULL, false);
        return true;
    }
    if (slot->origin.has_state) return !accept_state_loss(slot, why);
    slot->next->status.is_state_settled = true;
    return false;
}
/* The newest local savepoint is preferred, even if its epoch is newer than the one that the coordinators recorded. */
bool slot_awaits_state(struct pipeline_slot *slot)
{
    const struct savepoint *savepoint = &slot->savepoint;
    const struct run_origin *origin = &slot->origin;
    if (slot->fetching_for != 0 || slot->load_job != NULL) return true;
    if (slot->next->status.is_state_settled || !pipeline_is_stateful(slot->next->pipeline)) return false;
    const struct rescale *rescale = &slot->next->rescale;
    bool is_local = savepoint->epoch > 0 && savepoint->epoch >= origin->epoch && savepoint->transferred_to == 0;
    if (rescale->phase == RUN_BARRIER_REACHED &&
        (rescale->gathered > 0 || (is_local && savepoint->rescale_id == rescale->id)))
        return gather(slot);
    if (is_local) return read_savepoint(slot);
    /* After a handover the receiver may have a newer state than the local journal, so the fetch comes first. */
    if (savepoint->transferred_to == 0 && may_have_journal(slot)) return read_next(slot, true);
    if (origin->urls != NULL && slot->host->events.fetch_state != NULL) return fetch(slot, origin);
    return fall_back(slot, "the worker that had the state is unavailable");
}
void host_take_state(struct host *host, const char *pipeline_id, struct bytes_buffer *state, const char *error)
{
    struct pipeline_slot *slot = host_slot(host, pipeline_id);
    uint64_t requested_for = slot->fetching_for;
    slot->fetching_for = 0;
    slot->tasks--;
    host->jobs--;
    bool is_awaited = slot->next != NULL && slot->epoch == requested_for;
    if (slot->fetching != 0 && error == NULL)
        store_savepoint(slot, slot->fetching, state);
    else if (is_awaited && slot->fetching == 0)
        take_fetched_share(slot, state, error);
    else if (is_awaited)
        (void)fall_back(slot, error);
    bytes_buffer_free(state);
    slot_try_open(slot);
    host_finish_if_closed(host);
}
void slot_set_origin(struct pipeline_slot *slot, const struct run_origin *origin)
{
    mem_replace(&slot->origin_urls, origin->urls);
    slot->origin = *origin;
    slot->origin.urls = slot->origin_urls;
}
void host_set_origin(struct host *host, const char *pipeline_id, uint64_t epoch, const struct run_origin *origin)
{
    struct pipeline_slot *slot = host_slot(host, pipeline_id);
    if (slot != NULL && slot->epoch == epoch && !slot->is_stopped) slot_set_origin(slot, origin);
}

/* ---- Serving savepoints to other workers ---- */
static int check_share_request(const struct pipeline_slot *slot, uint64_t rescale)
{
    if (rescale != 0 && slot->savepoint.rescale_id == rescale) return slot->savepoint.error != NULL ? ERR_TOO_BIG : 0;
    return slot->instance != NULL && slot->instance->rescale.phase == RUN_BARRIER_PENDING &&
                   slot->instance->rescale.id == rescale
               ? ERR_BUSY
               : ERR_NOT_FOUND;
}
static int check_state_request(const struct pipeline_slot *slot, const struct host_state_request *request)
{
    const struct savepoint *savepoint = &slot->savepoint;
    if (slot->fetching_for != 0 || (slot->instance != NULL && slot->instance->epoch < request->for_epoch))
        return ERR_BUSY;
    if (savepoint->epoch < request->epoch || savepoint->epoch >= request->for_epoch) return ERR_NOT_FOUND;
    if (savepoint->error != NULL) return ERR_TOO_BIG;
    return savepoint->transferred_to != 0 && savepoint->transferred_to != request->for_epoch ? ERR_CONFLICT : 0;
}
static void note_handed_over(struct pipeline_slot *slot, uint64_t to_epoch)
{
    slot->savepoint.transferred_to = to_epoch;
    OWNED(journal_info) info = {0};
    const char *state_dir = slot->host->state_dir;
    if (state_dir == NULL || !journal_stat(state_dir, slot->pipeline_id, &info)) return;
    if (info.status.held_epoch < to_epoch && !journal_mark(state_dir, slot->pipeline_id, JOURNAL_HANDED_OVER))
        journal_remove(state_dir, slot->pipeline_id);
}
int host_read_savepoint(struct host *host, const char *pipeline_id, const struct host_state_request *request,
                        struct host_state_chunk *out)
{
    struct pipeline_slot *slot = host_slot(host, pipeline_id);
    if (slot == NULL) return ERR_NOT_FOUND;
    struct savepoint *savepoint = &slot->savepoint;
    int rc = request->for_epoch == 0 ? check_share_request(slot, request->epoch) : check_state_request(slot, request);
    if (rc != 0) return rc;
    if (request->from > savepoint->bytes.length) return ERR_INVALID;
    size_t left = savepoint->bytes.length - request->from;
    *out = (struct host_state_chunk){.bytes = bytes_of(savepoint->bytes.data + request->from, left),
                                     .total = savepoint->bytes.length};
    if (left > LIMIT_STATE_CHUNK_BYTES)
        out->bytes.length = LIMIT_STATE_CHUNK_BYTES;
    else if (request->for_epoch != 0)
        note_handed_over(slot, request->for_epoch);
    savepoint->transferred_bytes = request->from;
    return 0;
}
uint64_t host_pending_state_bytes(const struct host *host)
{
    uint64_t bytes = 0;
    LIST_EACH (node, &host->savepoints) {
        const struct pipeline_slot *slot = container_of(node, struct pipeline_slot, savepoint.node);
        if (slot->has_state && slot->savepoint.transferred_to == 0)
            bytes += 1 + slot->savepoint.bytes.length - slot->savepoint.transferred_bytes;
    }
    return bytes;
}

/* ---- Lifecycle ---- */
void host_savepoint_open(struct host *host)
{
    list_init(&host->savepoints);
    (void)uv_timer_init(host->control_loop, &host->expiry_timer);
}
static void on_expiry_timer_closed(uv_handle_t *handle)
{
    struct host *host = container_of((uv_timer_t *)(void *)handle, struct host, expiry_timer);
    host->on_savepoint_closed(host);
}
void host_savepoint_close(struct host *host, void (*on_closed)(struct host *host))
{
    host->on_savepoint_closed = on_closed;
    uv_close((uv_handle_t *)&host->expiry_timer, on_expiry_timer_closed);
}
