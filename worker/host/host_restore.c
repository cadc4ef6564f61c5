/* Gives the next instance the copy of the state that its assignment names (docs/internals/adr/0016). enum restore_phase
 * lists the steps. In a cluster, a worker that cannot get that copy declines, and the coordinators decide what follows.
 * A standalone worker waits for a journal that it cannot read. Otherwise it continues with whatever it has and reports
 * any loss. */
#include <errno.h>
#include <inttypes.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/host/host_internal.h"
#include "worker/replication/journal_file.h"
#include "worker/runtime/snapshot.h"

static bool is_standalone(const struct pipeline_slot *slot)
{
    return slot->host->link == HOST_LINK_STANDALONE;
}

static bool is_current(const struct state_job *job)
{
    return job->slot->epoch == job->epoch && !slot_is_stopped(job->slot);
}

void slot_reset_restore(struct pipeline_slot *slot)
{
    savepoint_release(&slot->restore.savepoint);
    slot->restore.phase = RESTORE_LOCATING;
    slot->claim = RUN_CLAIM_NONE;
}

void slot_decline(struct pipeline_slot *slot, enum run_claim claim, const char *why)
{
    savepoint_release(&slot->restore.savepoint);
    slot->restore.phase = RESTORE_DECLINED;
    slot->claim = claim;
    slot_set_state(slot, RUN_STALE, why, NULL, false);
}

static void record_loss(struct pipeline_slot *slot, const char *why)
{
    slot->needs_report = true;
    mem_replace(&slot->state_lost, why);
    log_event(EVENT_STATE_LOST, "pipeline=%s epoch=%" PRIu64 " cause=%s", log_quote(slot->next->label), slot->epoch,
              log_quote(why));
}

/* Returns false if the pipeline must not start, because it would replace a journal that could not be set aside. */
static bool protect_journal(struct pipeline_slot *slot)
{
    OWNED(text_builder) why = {0};
    if (copy_store_protect(&slot->host->copies, slot_copy(slot, COPY_LATEST))) return true;
    (void)journal_describe_obstacle(&why, slot->host->state_dir, slot->pipeline_id, JOURNAL_IO_ERROR, errno);
    slot->restore.phase = RESTORE_DECLINED;
    slot_set_state(slot, RUN_FAILED, text_builder_cstr(&why), NULL, false);
    return false;
}

/* An empty state needs no stored copy. The instance connects first, and only its inputs wait for the claim. */
static void start_empty(struct pipeline_slot *slot)
{
    if (!protect_journal(slot)) return;
    slot->next->replication->copy.generation = slot->epoch;
    slot->next->handoff.is_state_new = true;
    slot->next->handoff.input_gate = is_standalone(slot) ? GATE_OPEN : GATE_CLOSED;
    slot->restore.phase = RESTORE_DONE;
}

static void on_no_copy(struct pipeline_slot *slot, const char *why)
{
    if (!is_standalone(slot)) {
        slot_decline(slot, RUN_CLAIM_NO_COPY, why);
        return;
    }
    record_loss(slot, why);
    start_empty(slot);
}

/* Lends `next` to a job on the thread pool. */
static struct state_job *lend_next(struct pipeline_slot *slot, struct savepoint *savepoint, state_job_fn run,
                                   state_job_fn done)
{
    struct state_job *job = state_job_new(slot, run, done);
    job->savepoint = savepoint_retain(savepoint);
    job->instance = slot->next;
    slot->next = NULL;
    return job;
}

static void return_next(struct state_job *job)
{
    if (is_current(job))
        job->slot->next = job->instance;
    else
        instance_free(job->instance);
}

/* ---- Downloads ---- */

static void download(struct pipeline_slot *slot, const char *url, state_job_fn done)
{
    const struct host_events *events = &slot->host->events;
    slot->restore.download = state_job_new(slot, NULL, done);
    events->fetch_state(events->self, slot->pipeline_id, url);
}

void host_take_state(struct host *host, const char *pipeline_id, struct bytes_buffer *state, int rc, const char *error)
{
    struct state_job *job = host_slot(host, pipeline_id)->restore.download;
    job->slot->restore.download = NULL;
    job->rc = rc;
    if (rc == 0) job->savepoint = savepoint_adopt(state);
    text_append_cstr(&job->why, rc != 0 ? error : "the previous worker's copy is not usable");
    bytes_buffer_free(state);
    state_job_end(job);
}

/* ---- Locating the copy ---- */

/* The download may be a standby's copy that has never run. If this worker was that standby's primary, its own copy is
 * at least as new. */
static bool has_original(const struct pipeline_slot *slot, const struct run_copy *downloaded)
{
    struct run_copy own = copy_store_describe(&slot->host->copies, slot_copy(slot, COPY_LATEST));
    return own.is_intact && own.generation == downloaded->generation && own.epoch == downloaded->epoch &&
           own.held_epoch == own.epoch;
}

static void on_downloaded(struct state_job *job)
{
    struct pipeline_slot *slot = job->slot;
    struct run_copy copy = job->savepoint == NULL ? (struct run_copy){0} : savepoint_describe(job->savepoint);
    if (!is_current(job)) return;
    if (!run_copy_matches(&copy, &slot->origin)) {
        on_no_copy(slot, text_builder_cstr(&job->why));
    } else if (has_original(slot, &copy)) {
        slot->restore.phase = RESTORE_READING;
    } else {
        slot->restore.savepoint = savepoint_retain(job->savepoint);
        slot->restore.phase = RESTORE_LOADING;
    }
}

static void locate(struct pipeline_slot *slot)
{
    const struct stored_copy *copy = slot_copy(slot, COPY_LATEST);
    bool is_standalone_update = is_standalone(slot) && copy != NULL;
    bool was_stateful = is_standalone(slot) ? copy != NULL : slot->origin.epoch != 0;
    if (!slot->next->is_stateful && !was_stateful)
        slot->restore.phase = RESTORE_DONE;
    else if (slot->origin.epoch == 0 && !is_standalone_update)
        start_empty(slot);
    else if (slot->origin.is_local || is_standalone(slot))
        slot->restore.phase = RESTORE_READING;
    else if (slot->origin.url != NULL)
        download(slot, slot->origin.url, on_downloaded);
    else
        on_no_copy(slot, "the worker that has the state is unavailable");
}

/* Returns false if a standalone worker must wait until its journal is readable. */
static bool read_own(struct pipeline_slot *slot)
{
    struct stored_copy *copy = slot_copy(slot, COPY_LATEST);
    struct run_copy own = copy_store_describe(&slot->host->copies, copy);
    struct run_origin wanted = {.epoch = slot->origin.is_local ? slot->origin.epoch : 0,
                                .generation = slot->origin.generation};
    if (own.obstacle != NULL && is_standalone(slot)) {
        slot_set_state(slot, RUN_FAILED, own.obstacle, NULL, false);
        return false;
    }
    if (own.obstacle != NULL) {
        slot_decline(slot, RUN_CLAIM_UNREADABLE, own.obstacle);
    } else if (copy == NULL || !run_copy_matches(&own, &wanted)) {
        on_no_copy(slot, copy != NULL && copy->problem != NULL ? copy->problem
                                                               : "the worker has no current copy of the state");
    } else if (copy->savepoint == NULL) {
        slot_read_journal(slot, COPY_LATEST);
    } else {
        if (!own.is_intact && is_standalone(slot))
            record_loss(slot, journal_verdict_text(savepoint_head(copy->savepoint)->verdict));
        slot->restore.savepoint = savepoint_retain(copy->savepoint);
        slot->restore.phase = RESTORE_LOADING;
    }
    return true;
}

/* ---- Loading and claiming ---- */

static bool is_at_barrier(const struct instance *instance, const struct savepoint *savepoint)
{
    return instance->rescale.phase == RUN_BARRIER_REACHED &&
           savepoint_head(savepoint)->rescale_id == instance->rescale.id;
}

static void load_savepoint(struct state_job *job)
{
    struct replication *replication = job->instance->replication;
    const struct savepoint_head *head = savepoint_head(job->savepoint);
    if (job->is_claim && !savepoint_is_valid(job->savepoint))
        job->rc = ERR_CORRUPT;
    else if (!is_at_barrier(job->instance, job->savepoint))
        job->rc = instance_read_state(job->instance, savepoint_state(job->savepoint), &job->why);
    if (job->rc != 0) return;
    replication->copy.generation = head->generation;
    replication->copy.version = head->version;
    job->instance->handoff.is_state_outdated = head->is_reset;
    if (job->is_claim) savepoint_write(job->savepoint, job->instance, job->instance->pipeline_id);
}

static void on_loaded(struct state_job *job)
{
    static const char unreadable[] = "the state cannot be read";
    struct pipeline_slot *slot = job->slot;
    struct stored_copy *own = slot_copy(slot, COPY_LATEST);
    if (job->rc == 0 && job->is_claim) stored_copy_set(slot_touch_copy(slot, COPY_LATEST), job->savepoint);
    if (job->rc != 0 && own != NULL && own->savepoint == job->savepoint)
        copy_store_reject(&slot->host->copies, own, unreadable);
    return_next(job);
    if (!is_current(job)) return;
    if (job->rc != 0) {
        on_no_copy(slot, unreadable);
        return;
    }
    if (job->why.length > 0 && slot->next->rescale.skip_reason != NULL)
        text_append_format(&job->why, "; %s", slot->next->rescale.skip_reason);
    if (job->why.length > 0) record_loss(slot, text_builder_cstr(&job->why));
    slot->restore.phase = RESTORE_CLAIMING;
    if (!job->is_claim) return;
    slot->claim = RUN_CLAIM_READY;
    slot->needs_report = true;
    slot_set_state(slot, RUN_STARTING, NULL, NULL, false);
}

/* The inputs of pending outputs are already acknowledged. A stateless version that inherits such outputs therefore runs
 * as a stateful pipeline, until it next starts without any. */
static void load(struct pipeline_slot *slot)
{
    if (snapshot_has_pending_outputs(savepoint_state(slot->restore.savepoint))) instance_make_stateful(slot->next);
    if (!slot->next->is_stateful) {
        slot->restore.phase = RESTORE_DONE;
        return;
    }
    if (!protect_journal(slot)) return;
    struct savepoint_head *head = savepoint_head(slot->restore.savepoint);
    slot->next->handoff.skips_engine_state = head->version.epoch < slot->origin.cleared_before;
    struct state_job *job = lend_next(slot, slot->restore.savepoint, load_savepoint, on_loaded);
    job->is_claim = !is_standalone(slot) && !run_origin_is_primary(&slot->origin);
    if (job->is_claim) head->held_epoch = slot->epoch;
    if (is_standalone(slot) ? head->verdict != JOURNAL_INTACT : slot->origin.generation == 0) {
        head->generation = is_standalone(slot) ? head->generation + 1 : slot->epoch;
        head->verdict = JOURNAL_INTACT;
        head->is_reset = true;
    }
    state_job_start(job);
}

static void on_claim_granted(struct pipeline_slot *slot)
{
    static const char unverified[] = "the copy comes from a standby of perun 0.2.0 and may lack the latest inputs";
    const struct savepoint *savepoint = slot->restore.savepoint;
    bool is_unverified = !savepoint_head(savepoint)->is_reset && snapshot_is_unverified(savepoint_state(savepoint));
    if (is_unverified && is_standalone(slot)) record_loss(slot, unverified);
    if (is_unverified && !is_standalone(slot))
        slot_decline(slot, RUN_CLAIM_NOT_IN_SYNC, unverified);
    else if (!is_at_barrier(slot->next, savepoint))
        slot->restore.phase = RESTORE_DONE;
    else if (copy_store_describe(&slot->host->copies, slot_copy(slot, COPY_AT_BARRIER)).barrier ==
             slot->next->rescale.id)
        slot->restore.phase = RESTORE_GATHERING;
    else
        slot_decline(slot, RUN_CLAIM_BEFORE_BARRIER, "the replica was interrupted before the rescale barrier");
}

/* ---- Collecting partitions from each replica after a rescale barrier ---- */

static void skip_share(struct rescale *rescale, const char *why)
{
    if (rescale->failure.length == 0)
        text_append_format(&rescale->failure, "the number of replicas changed without the state of replica %u: %s",
                           rescale->gathered, why);
    rescale->gathered++;
}

static void merge_share(struct state_job *job)
{
    const char *why = savepoint_is_valid(job->savepoint)
                          ? instance_merge_share(job->instance, savepoint_state(job->savepoint))
                          : "the state cannot be read";
    if (why != NULL)
        skip_share(&job->instance->rescale, why);
    else
        job->instance->rescale.gathered++;
}

struct share_location {
    struct text url; /* "-" if no worker has the share. */
    bool is_awaited; /* The replica may still be before the barrier, so a missing share is not lost. */
};

static struct share_location next_share(const struct rescale *rescale)
{
    struct text url, left = text_of(rescale->urls);
    for (uint32_t i = 0; i <= rescale->gathered; i++) (void)text_cut(left, ' ', &url, &left);
    bool is_awaited = text_starts_with(url, "+");
    return (struct share_location){is_awaited ? text_slice(url.data + 1, url.length - 1) : url, is_awaited};
}

static void on_share_missing(struct pipeline_slot *slot, const char *why)
{
    if (next_share(&slot->next->rescale).is_awaited)
        slot_decline(slot, RUN_CLAIM_NO_SHARE, "the rescale is waiting for another replica to reach the barrier");
    else
        skip_share(&slot->next->rescale, why);
}

static void on_share_downloaded(struct state_job *job)
{
    struct pipeline_slot *slot = job->slot;
    if (!is_current(job)) return;
    if (job->savepoint != NULL)
        state_job_start(lend_next(slot, job->savepoint, merge_share, return_next));
    else if (job->rc == ERR_BUSY)
        slot_decline(slot, RUN_CLAIM_NO_SHARE, text_builder_cstr(&job->why));
    else if (job->rc == ERR_NOT_FOUND)
        on_share_missing(slot, text_builder_cstr(&job->why));
    else
        skip_share(&slot->next->rescale, text_builder_cstr(&job->why));
}

static void gather_other(struct pipeline_slot *slot)
{
    OWNED(text_builder) url = {0};
    text_append(&url, next_share(&slot->next->rescale).url);
    if (url.length > 1)
        download(slot, text_builder_cstr(&url), on_share_downloaded);
    else
        on_share_missing(slot, "its worker is unavailable");
}

/* Prefers the copy at the barrier. That copy is always synced, whereas a journal can lose its end in a power cut. */
static void gather_own(struct pipeline_slot *slot)
{
    struct stored_copy *copy = slot_copy(slot, COPY_AT_BARRIER);
    bool is_same = copy != NULL && copy_store_describe(&slot->host->copies, copy).epoch ==
                                       savepoint_head(slot->restore.savepoint)->version.epoch;
    if (is_same && copy->savepoint == NULL)
        slot_read_journal(slot, COPY_AT_BARRIER);
    else
        state_job_start(lend_next(slot, is_same ? copy->savepoint : slot->restore.savepoint, merge_share, return_next));
}

/* Takes the next replica's share. Continues even after a failure, which ensures that no replica still uses the old
 * replica count when this one subscribes. */
static void gather(struct pipeline_slot *slot)
{
    struct rescale *rescale = &slot->next->rescale;
    const char *skip_reason = slot->restore.savepoint->rescale_skip_reason;
    if (skip_reason != NULL && rescale->failure.length == 0)
        text_append_format(&rescale->failure, "the number of replicas changed, and %s", skip_reason);
    if (rescale->gathered < rescale_members(rescale)) {
        if (rescale->gathered == slot->next->replica)
            gather_own(slot);
        else
            gather_other(slot);
        return;
    }
    struct text_builder *lost = rescale->failure.length > 0 ? &rescale->failure : &rescale->reset_streams;
    if (rescale->failure.length > 0) pipeline_clear_state(slot->next->pipeline);
    rescale->completed_to = rescale->failure.length > 0 ? 0 : rescale->to;
    if (lost->length > 0) record_loss(slot, text_builder_cstr(lost));
    slot->restore.phase = RESTORE_DONE;
}

/* ---- Steps ---- */

bool slot_awaits_state(struct pipeline_slot *slot)
{
    while (slot->state_jobs == 0) {
        switch (slot->restore.phase) {
        case RESTORE_LOCATING: locate(slot); break;
        case RESTORE_READING:
            if (!read_own(slot)) return true;
            break;
        case RESTORE_LOADING: load(slot); break;
        case RESTORE_CLAIMING:
            if (!is_standalone(slot) && !run_origin_is_primary(&slot->origin)) return true;
            on_claim_granted(slot);
            break;
        case RESTORE_GATHERING: gather(slot); break;
        case RESTORE_DONE: return false;
        case RESTORE_DECLINED: return true;
        }
    }
    return true;
}

void slot_finish_restore(struct pipeline_slot *slot)
{
    struct instance *next = slot->next;
    struct copy_store *store = &slot->host->copies;
    if (next->rescale.phase == RUN_BARRIER_REACHED && next->rescale.completed_to == 0 && slot->state_lost == NULL)
        record_loss(slot, "the pipeline lost its worker while the number of replicas changed");
    if (next->rescale.phase == RUN_BARRIER_PENDING) copy_store_delete(store, slot_copy(slot, COPY_AT_BARRIER));
    if (slot->restore.savepoint != NULL) {
        slot->has_state = next->handoff.has_reported_state = pipeline_has_state(next->pipeline);
        slot->needs_report = true;
    }
    savepoint_release(&slot->restore.savepoint);
    slot->claim = RUN_CLAIM_NONE;
    /* A stateless version leaves the copy for a rollback, until the coordinators release it. */
    if (!next->is_stateful && !is_standalone(slot)) return;
    /* The instance supersedes the stored copy. A journal that it does not replace would later pass for current. */
    if (!next->is_stateful || next->replication->state_dir == NULL)
        copy_store_delete(store, slot_copy(slot, COPY_LATEST));
    if (next->is_stateful) stored_copy_set(slot_touch_copy(slot, COPY_LATEST), NULL);
}
