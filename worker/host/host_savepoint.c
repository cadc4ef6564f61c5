/* Savepoints transfer a pipeline's state and undelivered outputs to its next instance, on this worker or another
 * (docs/adr/0011).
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
#include "worker/host/journal.h"

#define KEPT_MS 60000u /* The next owner normally fetches the savepoint immediately. */
#define LOOK_MS 10000u
#define FENCE_NAME "$fence" /* Pseudo client id that stores fence.unchecked. Readers skip unknown ids. */
#define MARKER_NAME "$marker" /* Pseudo client id that stores rescale.last_input if the marker was reached. */
#define CUT_NAME "$cut" /* Pseudo client id that stores rescale.completed_to. */

struct state_job { /* Runs on the thread pool, because a large state would block the loop for too long. */
    uv_work_t work;
    struct entry *entry;
    struct instance *instance; /* Owned by the job while loading. */
    struct bytes_buffer bytes;
    struct text_builder forgotten; /* Describes the streams that were reset and the reasons. */
    bool is_journal;
    int rc;
    bool is_overtaken;
};
static struct state_job *job_new(struct entry *entry, struct instance *instance)
{
    struct state_job *job = mem_zalloc(sizeof *job);
    *job = (struct state_job){ .entry = entry, .instance = instance };
    entry->tasks++;
    entry->host->jobs++;
    return job;
}
static void job_end(struct state_job *job)
{
    job->entry->tasks--;
    job->entry->host->jobs--;
    text_builder_free(&job->forgotten);
    free(job);
}

/* ---- Retention ---- */
void entry_drop_state(struct entry *entry)
{
    struct savepoint *savepoint = &entry->savepoint;
    if (savepoint->epoch == 0) return;
    entry->host->savepoint_bytes -= savepoint->bytes.length;
    list_remove(&savepoint->node);
    bytes_buffer_free(&savepoint->bytes);
    *savepoint = (struct savepoint){ 0 };
}
void entry_use_up_state(struct entry *entry)
{
    const struct cut *cut = &entry->next->cut;
    bool is_unsaid = cut->phase == RUN_CUT_NOW && cut->made_to == 0 && entry->state_lost == NULL;
    if (is_unsaid) entry_say_state_lost(entry, "the pipeline lost its worker while the number of replicas changed");
    /* Keep the savepoint, because other replicas may still fetch it. */
    if (cut->phase == RUN_CUT_NOW && entry->savepoint.cut == cut->id) entry->savepoint.given_to = entry->epoch;
    else entry_drop_state(entry);
}
static void drop_oldest(struct host *host)
{
    LIST_EACH(node, &host->savepoints) {
        struct entry *entry = container_of(node, struct entry, savepoint.node);
        if (host->savepoint_bytes <= LIMIT_STATES_KEPT_BYTES_MAX) return;
        if (entry->reading == NULL) entry_drop_state(entry);
    }
}
/* Returns true if journals remain. Without a coordinator a move cannot finish, so the retention period restarts. */
static bool expire_journals(struct host *host)
{
    uint64_t now_ms = uv_now(host->control_loop);
    bool has_more = false;
    LIST_EACH(node, &host->stopped) {
        struct entry *entry = container_of(node, struct entry, stopped);
        if (entry->journal_until_ms == 0) continue;
        if (host->link != HOST_LINK_UP) entry->journal_until_ms = now_ms + KEPT_MS;
        if (entry->journal_until_ms > now_ms) {
            has_more = true;
            continue;
        }
        journal_remove(host->state_dir, entry->pipeline_id);
        entry->journal_until_ms = 0;
    }
    return has_more;
}
static void on_look(uv_timer_t *timer)
{
    struct host *host = container_of(timer, struct host, savepoint_look);
    LIST_EACH(node, &host->savepoints) {
        struct entry *entry = container_of(node, struct entry, savepoint.node);
        if (entry->savepoint.until_ms <= uv_now(host->control_loop) && entry->reading == NULL) entry_drop_state(entry);
    }
    if (!expire_journals(host) && list_is_empty(&host->savepoints)) (void)uv_timer_stop(timer);
}
static void start_expiry_timer(struct host *host)
{
    if (host->is_closing || uv_is_active((uv_handle_t *)&host->savepoint_look)) return;
    (void)uv_timer_start(&host->savepoint_look, on_look, LOOK_MS, LOOK_MS);
}
void entry_retire_journal(struct entry *entry)
{
    struct host *host = entry->host;
    if (host->state_dir == NULL) return;
    entry->journal_until_ms = entry->is_undeployed ? 0 : uv_now(host->control_loop) + KEPT_MS;
    if (entry->is_undeployed) journal_remove(host->state_dir, entry->pipeline_id);
    else start_expiry_timer(host);
}
/* Stores a savepoint and takes ownership of *bytes. */
static void keep(struct entry *entry, uint64_t epoch, struct bytes_buffer *bytes)
{
    struct host *host = entry->host;
    if (host->is_closing) {
        bytes_buffer_free(bytes);
        return;
    }
    entry_drop_state(entry);
    entry->savepoint = (struct savepoint){ .epoch = epoch, .until_ms = uv_now(host->control_loop) + KEPT_MS };
    if (bytes->length > LIMIT_STATE_WRITTEN_BYTES_MAX) {
        entry->savepoint.why_not = "the state was too large to transfer";
        bytes_buffer_free(bytes);
    }
    entry->savepoint.bytes = *bytes;
    host->savepoint_bytes += bytes->length;
    *bytes = (struct bytes_buffer){ 0 };
    list_append(&host->savepoints, &entry->savepoint.node);
    drop_oldest(host);
    start_expiry_timer(host);
}

/* ---- Serialization ---- */
/* Writes the client id, last output number and dedup window of one broker session. */
static void write_session(const char *name, uint64_t number, const struct recent *recent, struct bytes_buffer *out)
{
    uint32_t length = (uint32_t)strlen(name);
    if (recent->inputs == NULL && number == 0) return;
    bytes_buffer_append(out, &length, sizeof length);
    bytes_buffer_append(out, name, length);
    bytes_buffer_append(out, &number, sizeof number);
    recent_write(recent, out);
}
static void write_recent(const struct instance *instance, struct bytes_buffer *out)
{
    for (uint32_t i = 0; i < instance->lanes_count; i++) write_session(instance->lanes[i].client_id, instance->lanes[i].made, &instance->lanes[i].recent, out);
    write_session(FENCE_NAME, instance->fence.unread, &(struct recent){ 0 }, out);
    write_session(MARKER_NAME, instance->cut.is_reached ? instance->cut.last_input : 0, &(struct recent){ 0 }, out);
    write_session(CUT_NAME, instance->cut.made_to, &(struct recent){ 0 }, out);
    bytes_buffer_append(out, &(uint32_t){ 0 }, sizeof(uint32_t));
}
/* Reads the per-session records. For another replica's state, `instance` is NULL and only *last_input is set. */
static bool read_recent(struct instance *instance, struct bytes *in, uint64_t *last_input)
{
    uint32_t length;
    struct bytes id;
    while (bytes_take(in, &length, sizeof length)) {
        struct lane nobody = { 0 }, *lane = &nobody;
        if (length == 0) return true;
        if (!bytes_cut(in, length, &id)) return false;
        struct text client_id = text_slice((const char *)id.data, length);
        for (uint32_t i = 0; instance != NULL && i < instance->lanes_count; i++)
            if (text_is(client_id, instance->lanes[i].client_id)) lane = &instance->lanes[i];
        bool is_read = bytes_take(in, &lane->made, sizeof lane->made) && recent_read(&lane->recent, in);
        recent_free(&nobody.recent);
        if (!is_read) return false;
        if (text_is(client_id, MARKER_NAME)) *last_input = nobody.made;
        if (instance == NULL) continue;
        if (text_is(client_id, CUT_NAME) && nobody.made == instance->shared_among) instance->cut.made_to = nobody.made;
        if (text_is(client_id, FENCE_NAME) && !fence_take_unread(&instance->fence, nobody.made)) return false;
    }
    return false;
}
void instance_write_memory(const struct instance *instance, struct bytes_buffer *out)
{
    uint64_t length = instance->owed.length;
    bytes_buffer_append(out, &length, sizeof length);
    bytes_buffer_append(out, instance->owed.data, instance->owed.length);
    write_recent(instance, out);
    pipeline_write_state(instance->pipeline, out);
}
/* Reads the pending outputs and session records that precede the engine's state. `instance` is NULL for another
 * replica's state. */
static bool read_deliveries(struct instance *instance, struct bytes *in, uint64_t *last_input)
{
    struct bytes owed;
    uint64_t length;
    *last_input = 0;
    if (!bytes_take(in, &length, sizeof length) || !bytes_cut(in, length, &owed)) return false;
    return (instance == NULL || instance_take_owed(instance, owed)) && read_recent(instance, in, last_input);
}
/* On error, the partially loaded state is discarded. */
int instance_read_memory(struct instance *instance, struct bytes in, struct text_builder *forgotten)
{
    uint64_t last_input;
    bool is_read = read_deliveries(instance, &in, &last_input);
    int rc = !is_read ? ERR_CORRUPT : pipeline_has_state(instance->pipeline) ? pipeline_replace_state(instance->pipeline, in)
                                                                             : pipeline_read_state(instance->pipeline, in, forgotten);
    if (rc == 0) return 0;
    bytes_buffer_free(&instance->owed);
    for (uint32_t i = 0; i < instance->lanes_count; i++) recent_free(&instance->lanes[i].recent);
    return rc;
}
static void on_write(uv_work_t *work)
{
    struct state_job *job = container_of(work, struct state_job, work);
    instance_write_memory(job->instance, &job->bytes);
}
static void on_written(uv_work_t *work, int status UNUSED)
{
    struct state_job *job = container_of(work, struct state_job, work);
    struct entry *entry = job->entry;
    if (job->instance->epoch == entry->epoch) entry->has_state |= pipeline_has_state(job->instance->pipeline);
    keep(entry, job->instance->epoch, &job->bytes);
    if (entry->savepoint.epoch != 0 && job->instance->cut.phase == RUN_CUT_AHEAD) {
        entry->savepoint.cut = job->instance->cut.id;
        entry->savepoint.cut_lack = job->instance->cut.lack;
    }
    job_end(job);
    entry_on_instance_closed(entry);
}
void entry_keep_state(struct entry *entry)
{
    struct instance *instance = entry->instance;
    bool is_wanted = instance->is_handed_over && !entry->host->is_closing;
    bool is_lost = entry->host->is_closing && instance->state_dir == NULL && instance->how == CONNECTION_KEEP_SESSION;
    if (is_lost && pipeline_has_state(instance->pipeline))
        log_event(EVENT_STATE_LOST, "pipeline=%s epoch=%" PRIu64 " cause=%s", log_quote(instance->label), instance->epoch, log_quote("the worker is shutting down"));
    if (is_wanted) { /* Save even an empty state, in order to preserve the pipeline's clock. */
        INVARIANT(uv_queue_work(entry->host->control_loop, &job_new(entry, instance)->work, on_write, on_written) == 0);
        return;
    }
    entry_on_instance_closed(entry);
}

/* ---- Loading ---- */
void entry_say_state_lost(struct entry *entry, const char *why)
{
    entry->has_news = true;
    mem_replace(&entry->state_lost, why);
    log_event(EVENT_STATE_LOST, "pipeline=%s epoch=%" PRIu64 " cause=%s", log_quote(entry->next->label), entry->epoch, log_quote(why));
}
/* Accepts and reports a loss of state. If the previous owner's standby has the state and should take over, pauses the
 * assignment instead and returns false. Resuming the assignment retries the load. */
static bool begin_anew(struct entry *entry, const char *why)
{
    if (entry->origin.is_followed) {
        entry->next->is_state_settled = false;
        entry->is_held = true;
        entry_set_state(entry, RUN_PREPARED, why, NULL, false);
        return false;
    }
    entry->next->is_state_settled = true;
    entry_say_state_lost(entry, why);
    return true;
}
static void on_read(uv_work_t *work)
{
    struct state_job *job = container_of(work, struct state_job, work);
    if (job->is_journal) job->rc = journal_read(job->instance, job->entry->host->state_dir, job->entry->origin.epoch, &job->forgotten);
    else job->rc = instance_read_memory(job->instance, bytes_buffer_view(&job->entry->savepoint.bytes), &job->forgotten);
}
static void on_read_done(uv_work_t *work, int status UNUSED)
{
    struct state_job *job = container_of(work, struct state_job, work);
    struct entry *entry = job->entry;
    struct host *host = entry->host;
    entry->reading = NULL;
    if (job->is_overtaken) {
        instance_free(job->instance);
    } else {
        entry->next = job->instance;
        entry->next->has_no_journal = job->is_journal && job->rc == ERR_NOT_FOUND;
        entry->next->is_state_settled = !entry->next->has_no_journal;
        if (job->forgotten.length > 0 && entry->next->cut.lack != NULL) text_append_format(&job->forgotten, "; %s", entry->next->cut.lack);
        if (entry->next->has_no_journal) job->forgotten.length = 0;
        else if (job->rc != 0) (void)begin_anew(entry, job->forgotten.length > 0 ? text_builder_cstr(&job->forgotten) : err_text(job->rc));
        else if (job->forgotten.length > 0) (void)begin_anew(entry, text_builder_cstr(&job->forgotten));
        entry->has_state = entry->next->has_told_state = pipeline_has_state(entry->next->pipeline);
        entry->has_news = true;
    }
    job_end(job);
    entry_go_on(entry);
    host_finish_if_closed(host);
}
static bool read_next(struct entry *entry, bool is_journal)
{
    entry->reading = job_new(entry, entry->next);
    entry->reading->is_journal = is_journal;
    entry->next = NULL;
    INVARIANT(uv_queue_work(entry->host->control_loop, &entry->reading->work, on_read, on_read_done) == 0);
    return true;
}
static bool read_savepoint(struct entry *entry)
{
    if (entry->savepoint.why_not != NULL && !begin_anew(entry, entry->savepoint.why_not)) return true;
    return entry->savepoint.bytes.length > 0 && read_next(entry, false);
}
void entry_overtake_reading(struct entry *entry)
{
    if (entry->reading != NULL) entry->reading->is_overtaken = true;
}
static bool fetch(struct entry *entry, const struct run_origin *from)
{
    struct host *host = entry->host;
    entry->fetching_for = entry->epoch;
    entry->fetching = from->epoch;
    entry->tasks++;
    host->jobs++;
    host->events.fetch_state(host->events.self, entry->pipeline_id, from);
    return true;
}

/* ---- Collecting partitions from each replica after a rescale barrier ---- */
static void skip_share(struct cut *cut, const char *why)
{
    if (cut->failure.length == 0) text_append_format(&cut->failure, "the number of replicas changed without the state of replica %u: %s", cut->gathered, why);
    cut->gathered++;
}
/* Merges this replica's partitions from one state. Returns NULL on success, or the reason for the failure. Comparing
 * the last inputs usually detects a broker that ordered the sessions differently. */
static const char *take_share(struct instance *instance, struct bytes in)
{
    struct cut *cut = &instance->cut;
    uint64_t last_input;
    if (!read_deliveries(cut->gathered == instance->replica ? instance : NULL, &in, &last_input)) return "the state cannot be read";
    if (cut->failure.length > 0) return "";
    if (last_input == 0) return "the replica did not stop at the rescale marker";
    if (cut->last_input == CUT_NO_INPUT) cut->last_input = last_input;
    if (last_input != CUT_NO_INPUT && last_input != cut->last_input) return "the broker delivered inputs to the replicas in different orders";
    int rc = pipeline_take_share(instance->pipeline, in, (struct pipeline_share){ cut->gathered, cut->from }, &cut->forgotten);
    if (rc == ERR_CONFLICT) return "the state contains keys of another replica, possibly from injected events";
    return rc == 0 ? NULL : "the state cannot be read, or there are too many partitions for one replica";
}
static void on_gather(uv_work_t *work)
{
    struct state_job *job = container_of(work, struct state_job, work);
    struct cut *cut = &job->instance->cut;
    const char *why = take_share(job->instance, bytes_buffer_view(cut->gathered == job->instance->replica ? &job->entry->savepoint.bytes : &job->bytes));
    bytes_buffer_free(&job->bytes);
    if (why != NULL) skip_share(cut, why);
    else cut->gathered++;
}
static void on_gathered(uv_work_t *work, int status UNUSED)
{
    struct state_job *job = container_of(work, struct state_job, work);
    struct entry *entry = job->entry;
    struct host *host = entry->host;
    entry->reading = NULL;
    if (job->is_overtaken) instance_free(job->instance);
    else entry->next = job->instance;
    job_end(job);
    entry_go_on(entry);
    host_finish_if_closed(host);
}
/* Merges one replica's state on the thread pool. Takes ownership of *state. */
static bool read_share(struct entry *entry, struct bytes_buffer *state)
{
    entry->reading = job_new(entry, entry->next);
    entry->reading->bytes = *state;
    *state = (struct bytes_buffer){ 0 };
    entry->next = NULL;
    INVARIANT(uv_queue_work(entry->host->control_loop, &entry->reading->work, on_gather, on_gathered) == 0);
    return true;
}
static bool fetch_share(struct entry *entry, const struct cut *cut)
{
    struct text url, left = text_of(cut->urls);
    for (uint32_t i = 0; i <= cut->gathered; i++) (void)text_cut(left, ' ', &url, &left);
    if (url.length <= 1 || entry->host->events.fetch_state == NULL) return false;
    OWNED(text_builder) copy = { 0 };
    text_append(&copy, url);
    return fetch(entry, &(struct run_origin){ .urls = text_builder_cstr(&copy) });
}
/* Fetches the state of each replica in turn, and returns true while that is in progress. Continues even after a
 * failure, which ensures that no replica still uses the old replica count when this one subscribes. */
static bool gather(struct entry *entry)
{
    struct instance *next = entry->next;
    struct cut *cut = &next->cut;
    if (entry->savepoint.cut_lack != NULL && cut->failure.length == 0)
        text_append_format(&cut->failure, "the number of replicas changed, and %s", entry->savepoint.cut_lack);
    for (; cut->gathered < cut_members(cut); skip_share(cut, "its worker is unavailable"))
        if (cut->gathered == next->replica ? read_share(entry, &(struct bytes_buffer){ 0 }) : fetch_share(entry, cut)) return true;
    struct text_builder *lost = cut->failure.length > 0 ? &cut->failure : &cut->forgotten;
    if (cut->failure.length > 0) pipeline_forget(next->pipeline);
    cut->made_to = cut->failure.length > 0 ? 0 : cut->to;
    if (lost->length > 0) entry_say_state_lost(entry, text_builder_cstr(lost));
    next->is_state_settled = entry->has_news = true;
    entry->has_state = next->has_told_state = pipeline_has_state(next->pipeline);
    return false;
}
static void take_fetched_share(struct entry *entry, struct bytes_buffer *state, const char *error)
{
    if (error == NULL) (void)read_share(entry, state);
    else skip_share(&entry->next->cut, error);
}

/* ---- Choosing the source of the state ---- */
static bool may_have_journal(const struct entry *entry)
{
    return entry->host->state_dir != NULL && !entry->next->has_no_journal && entry->origin.epoch > 0;
}
/* No other worker supplied the state. Returns false if the pipeline starts empty. */
static bool fall_back(struct entry *entry, const char *why)
{
    if (may_have_journal(entry)) return read_next(entry, true);
    if (entry->origin.is_on_other_disk && !entry->origin.is_followed) {
        entry->is_held = true;
        entry_set_state(entry, RUN_STALE, why, NULL, false);
        return true;
    }
    if (entry->origin.has_state) return !begin_anew(entry, why);
    entry->next->is_state_settled = true;
    return false;
}
/* The newest local savepoint is preferred, even if its epoch is newer than the one that the coordinators recorded. */
bool entry_awaits_state(struct entry *entry)
{
    const struct savepoint *savepoint = &entry->savepoint;
    const struct run_origin *origin = &entry->origin;
    if (entry->fetching_for != 0 || entry->reading != NULL) return true;
    if (entry->next->is_state_settled || !pipeline_can_remember(entry->next->pipeline)) return false;
    const struct cut *cut = &entry->next->cut;
    bool is_here = savepoint->epoch > 0 && savepoint->epoch >= origin->epoch && savepoint->given_to == 0;
    if (cut->phase == RUN_CUT_NOW && (cut->gathered > 0 || (is_here && savepoint->cut == cut->id))) return gather(entry);
    if (is_here) return read_savepoint(entry);
    /* After a handover the receiver may have a newer state than the local journal, so the fetch comes first. */
    if (savepoint->given_to == 0 && may_have_journal(entry)) return read_next(entry, true);
    if (origin->urls != NULL && entry->host->events.fetch_state != NULL) return fetch(entry, origin);
    return fall_back(entry, "the worker that had the state is unavailable");
}
void host_take_state(struct host *host, const char *pipeline_id, struct bytes_buffer *state, const char *error)
{
    struct entry *entry = host_entry(host, pipeline_id);
    uint64_t asked_for = entry->fetching_for;
    entry->fetching_for = 0;
    entry->tasks--;
    host->jobs--;
    bool is_awaited = entry->next != NULL && entry->epoch == asked_for;
    if (entry->fetching != 0 && error == NULL) keep(entry, entry->fetching, state);
    else if (is_awaited && entry->fetching == 0) take_fetched_share(entry, state, error);
    else if (is_awaited) (void)fall_back(entry, error);
    bytes_buffer_free(state);
    entry_go_on(entry);
    host_finish_if_closed(host);
}
void entry_set_origin(struct entry *entry, const struct run_origin *origin)
{
    mem_replace(&entry->origin_urls, origin->urls);
    entry->origin = *origin;
    entry->origin.urls = entry->origin_urls;
}
void host_set_origin(struct host *host, const char *pipeline_id, uint64_t epoch, const struct run_origin *origin)
{
    struct entry *entry = host_entry(host, pipeline_id);
    if (entry != NULL && entry->epoch == epoch && !entry->is_stopped) entry_set_origin(entry, origin);
}

/* ---- Serving savepoints to other workers ---- */
static int may_give_share(const struct entry *entry, uint64_t cut)
{
    if (cut != 0 && entry->savepoint.cut == cut) return entry->savepoint.why_not != NULL ? ERR_TOO_BIG : 0;
    return entry->instance != NULL && entry->instance->cut.phase == RUN_CUT_AHEAD && entry->instance->cut.id == cut ? ERR_BUSY : ERR_NOT_FOUND;
}
static int may_give_all(const struct entry *entry, const struct host_state_request *request)
{
    const struct savepoint *savepoint = &entry->savepoint;
    if (entry->fetching_for != 0 || (entry->instance != NULL && entry->instance->epoch < request->for_epoch)) return ERR_BUSY;
    if (savepoint->epoch < request->epoch || savepoint->epoch >= request->for_epoch) return ERR_NOT_FOUND;
    if (savepoint->why_not != NULL) return ERR_TOO_BIG;
    return savepoint->given_to != 0 && savepoint->given_to != request->for_epoch ? ERR_CONFLICT : 0;
}
static void note_handed_over(struct entry *entry, uint64_t to_epoch)
{
    entry->savepoint.given_to = to_epoch;
    if (entry->host->state_dir != NULL) journal_mark_handed_over(entry->host->state_dir, entry->pipeline_id, to_epoch);
}
int host_give_state(struct host *host, const char *pipeline_id, const struct host_state_request *request, struct host_state_piece *out)
{
    struct entry *entry = host_entry(host, pipeline_id);
    if (entry == NULL) return ERR_NOT_FOUND;
    struct savepoint *savepoint = &entry->savepoint;
    int rc = request->for_epoch == 0 ? may_give_share(entry, request->epoch) : may_give_all(entry, request);
    if (rc != 0) return rc;
    if (request->from > savepoint->bytes.length) return ERR_INVALID;
    size_t left = savepoint->bytes.length - request->from;
    *out = (struct host_state_piece){ .bytes = bytes_of(savepoint->bytes.data + request->from, left), .total = savepoint->bytes.length };
    if (left > LIMIT_STATE_PIECE_BYTES) out->bytes.length = LIMIT_STATE_PIECE_BYTES;
    else if (request->for_epoch != 0) note_handed_over(entry, request->for_epoch);
    savepoint->given_bytes = request->from;
    return 0;
}
uint64_t host_states_left(const struct host *host)
{
    uint64_t bytes = 0;
    LIST_EACH(node, &host->savepoints) {
        const struct entry *entry = container_of(node, struct entry, savepoint.node);
        if (entry->has_state && entry->savepoint.given_to == 0) bytes += 1 + entry->savepoint.bytes.length - entry->savepoint.given_bytes;
    }
    return bytes;
}

/* ---- Lifecycle ---- */
void host_savepoint_open(struct host *host)
{
    list_init(&host->savepoints);
    (void)uv_timer_init(host->control_loop, &host->savepoint_look);
}
static void on_look_closed(uv_handle_t *handle)
{
    struct host *host = container_of((uv_timer_t *)(void *)handle, struct host, savepoint_look);
    host->on_savepoint_closed(host);
}
void host_savepoint_close(struct host *host, void (*on_closed)(struct host *host))
{
    host->on_savepoint_closed = on_closed;
    uv_close((uv_handle_t *)&host->savepoint_look, on_look_closed);
}
