/* Exports a pipeline's state for a backup, and serves it in parts. A forked child serializes a large state, so the data
 * thread keeps processing. The segment files of the queues are read only when their parts are requested. */
#include "common/base/clock.h"
#include "common/base/forked_child.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "worker/buffer/segment_file.h"
#include "worker/host/host_internal.h"
#include "worker/replication/fork_snapshot.h"
#include "worker/runtime/state/copy_program.h"
#include "worker/runtime/state/snapshot.h"

#define EXPORTS_MAX 4u /* Each export keeps a serialized state in memory. */
#define IDLE_MS 30000u /* An export ends this long after its last request. */

struct state_export {
    struct list node; /* Node in host->exports. */
    struct thread_task task; /* Posted to the data thread, then back to the control loop. */
    uv_work_t work;
    struct host *host;
    char *pipeline_id;
    uint64_t id;
    bool is_engine_only;
    uint64_t expires_ms; /* Monotonic time. 0 while the data thread or the thread pool owns the remaining members. */
    struct runner *runner; /* Valid only on the data thread. */
    struct forked_child child;
    struct bytes_buffer state; /* A savepoint, or the result of pipeline_write_state. */
    struct bytes_buffer segments; /* The ids of the segment files, as an array of uint64_t. */
    struct map exposed; /* See host_export.exposed. */
    struct host_export description;
    int rc;
};

static void export_free(struct state_export *export)
{
    list_remove(&export->node);
    bytes_buffer_free(&export->state);
    bytes_buffer_free(&export->segments);
    map_free(&export->exposed);
    free(export->pipeline_id);
    free(export);
}

void host_expire_exports(struct host *host, uint64_t now_ms)
{
    LIST_EACH (at, &host->exports) {
        struct state_export *export = container_of(at, struct state_export, node);
        if (export->expires_ms != 0 && export->expires_ms <= now_ms) export_free(export);
    }
}

/* ---- Serializing a running pipeline ---- */

static int serialize(void *self, struct bytes_buffer *out)
{
    const struct state_export *export = self;
    if (export->is_engine_only)
        pipeline_write_state(export->runner->pipeline, out);
    else
        savepoint_serialize(export->runner, out);
    return 0;
}

static void find_secrets(struct state_export *export)
{
    struct bytes state = savepoint_state(&(struct savepoint){.bytes = export->state}), members = {0}, program;
    struct stored_place place;
    (void)snapshot_take_members(&state, &members);
    while (feed_take_place(&members, &(struct text){0}, &place)) {
        copy_program_note_secrets(&export->exposed, place.program);
        if (snapshot_alarm_program(place.snapshot, &(uint64_t){0}, &program))
            copy_program_note_secrets(&export->exposed, program);
    }
    if (snapshot_alarm_program(state, &(uint64_t){0}, &program)) copy_program_note_secrets(&export->exposed, program);
}

static void on_collect(uv_work_t *work)
{
    struct state_export *export = container_of(work, struct state_export, work);
    if (export->child.process != 0) export->rc = forked_child_finish(&export->child, &export->state);
    if (export->rc == 0 && !export->is_engine_only) find_secrets(export);
}

static void on_collected(uv_work_t *work, int status UNUSED)
{
    struct state_export *export = container_of(work, struct state_export, work);
    export->expires_ms = clock_monotonic_ms() + IDLE_MS;
    export->host->jobs--;
    host_finish_if_closed(export->host);
}

static void on_taken(struct thread_task *task)
{
    struct state_export *export = container_of(task, struct state_export, task);
    INVARIANT(uv_queue_work(export->host->control_loop, &export->work, on_collect, on_collected) == 0);
}

static void on_take(struct thread_task *task) /* Runs on the data thread. */
{
    struct state_export *export = container_of(task, struct state_export, task);
    struct replication *replication = export->runner->replication;
    export->description = (struct host_export){.version = replication->copy.version,
                                               .taken_at_ms = clock_wall_ms(),
                                               .events = pipeline_counters(export->runner->pipeline)->events_in};
    if (!export->is_engine_only) {
        replication->buffer.pinned_until_ms = clock_monotonic_ms() + IDLE_MS;
        buffer_list_files(&replication->buffer, &export->segments);
    }
    if (replication_is_converting(replication))
        export->rc = ERR_BUSY;
    else if (replication_state_bytes(replication) < SNAPSHOT_INLINE_BYTES ||
             forked_child_start_with(&export->child, FORKED_CHILD_NORMAL, -1, serialize, export) != 0)
        export->rc = serialize(export, &export->state);
    task->run = on_taken;
    mailbox_post(export->runner->control, &task->item);
}

static void take_running(struct state_export *export, struct runner *runner)
{
    export->runner = runner;
    export->task.run = on_take;
    export->host->jobs++;
    data_thread_post(runner->thread, &export->task);
}

/* ---- Starting an export ---- */

static void take_stored(struct state_export *export, const struct savepoint *savepoint)
{
    OWNED(text_builder) directory = {0};
    const char *state_dir = export->host->state_dir;
    bytes_buffer_append(&export->state, savepoint->bytes.data, savepoint->bytes.length);
    if (state_dir != NULL)
        segment_files_list(segment_directory(&directory, state_dir, export->pipeline_id), &export->segments);
    export->description =
        (struct host_export){.version = savepoint_head(savepoint)->version, .taken_at_ms = clock_wall_ms()};
    export->host->jobs++;
    on_taken(&export->task);
}

static struct state_export *export_new(struct host *host, const char *pipeline_id, struct host_export_request request)
{
    struct state_export *export = mem_zalloc(sizeof *export);
    *export = (struct state_export){.host = host,
                                    .pipeline_id = mem_strdup(pipeline_id),
                                    .id = request.id,
                                    .is_engine_only = request.is_engine_only};
    list_append(&host->exports, &export->node);
    return export;
}

/* A pipeline that is not running exports its stored copy, once its journal has been replayed. */
static int start_stored(struct host *host, const char *pipeline_id, struct host_export_request request)
{
    struct stored_copy *copy = copy_store_find(&host->copies, pipeline_id);
    if (copy == NULL || request.is_engine_only) return ERR_NOT_FOUND;
    struct pipeline_slot *slot = host_ensure_slot(host, pipeline_id);
    if (slot->state_jobs > 0) return 0;
    if (slot->standby_session != NULL) return ERR_BUSY;
    if (copy_store_describe(&host->copies, copy).epoch == 0) return ERR_NOT_FOUND;
    if (copy->savepoint == NULL)
        slot_read_journal(slot);
    else
        take_stored(export_new(host, pipeline_id, request), copy->savepoint);
    return 0;
}

static int start(struct host *host, const char *pipeline_id, struct host_export_request request)
{
    const struct pipeline_slot *slot = host_slot(host, pipeline_id);
    uint32_t count = 0;
    LIST_EACH (at, &host->exports) count++;
    if (host->is_closing) return ERR_BUSY;
    if (count == EXPORTS_MAX) return ERR_FULL;
    if (slot == NULL || slot->runner == NULL) return start_stored(host, pipeline_id, request);
    if (slot->is_runner_closing || slot->successor != NULL) return ERR_BUSY;
    if (!request.is_engine_only && (slot->runner->is_member || !slot->runner->has_feed)) return ERR_NOT_FOUND;
    take_running(export_new(host, pipeline_id, request), slot->runner);
    return 0;
}

/* ---- Requests ---- */

/* Each request extends the life of the export and of the segment files that it refers to. */
static struct state_export *renew(struct host *host, const char *pipeline_id, struct host_export_request request)
{
    const struct pipeline_slot *slot = host_slot(host, pipeline_id);
    uint64_t until_ms = clock_monotonic_ms() + IDLE_MS;
    LIST_EACH (at, &host->exports) {
        struct state_export *export = container_of(at, struct state_export, node);
        if (export->id != request.id || export->is_engine_only != request.is_engine_only ||
            strcmp(export->pipeline_id, pipeline_id) != 0)
            continue;
        if (export->expires_ms != 0) export->expires_ms = until_ms;
        if (slot != NULL && slot->runner != NULL && !slot->is_runner_closing && !request.is_engine_only)
            slot->runner->replication->buffer.pinned_until_ms = until_ms;
        return export;
    }
    return NULL;
}

static size_t segments_count(const struct state_export *export)
{
    return export->segments.length / sizeof(uint64_t);
}

static size_t parts_count(const struct state_export *export)
{
    return segments_count(export) + (export->state.length + LIMIT_STATE_PART_BYTES - 1) / LIMIT_STATE_PART_BYTES;
}

int host_export(struct host *host, const char *pipeline_id, struct host_export_request request, struct host_export *out)
{
    struct state_export *export = renew(host, pipeline_id, request);
    *out = (struct host_export){0};
    if (export == NULL) return start(host, pipeline_id, request);
    if (export->expires_ms == 0) return 0;
    int rc = export->rc;
    export->description.parts = parts_count(export);
    export->description.exposed = &export->exposed;
    if (rc == 0)
        *out = export->description;
    else
        export_free(export);
    return rc;
}

static int append_segment(const struct state_export *export, uint64_t part, struct bytes_buffer *out)
{
    OWNED(text_builder) directory = {0};
    uint64_t id;
    memcpy(&id, export->segments.data + part * sizeof id, sizeof id);
    bytes_buffer_append(out, &id, sizeof id);
    if (export->host->state_dir == NULL) return ERR_IO;
    return segment_file_append(segment_directory(&directory, export->host->state_dir, export->pipeline_id), id, out);
}

static void append_chunk(const struct state_export *export, uint64_t chunk, struct bytes_buffer *out)
{
    size_t from = chunk * LIMIT_STATE_PART_BYTES, left = export->state.length - from;
    bytes_buffer_append(out, &(uint64_t){0}, sizeof(uint64_t));
    bytes_buffer_append(out, export->state.data + from, left < LIMIT_STATE_PART_BYTES ? left : LIMIT_STATE_PART_BYTES);
}

int host_export_part(struct host *host, const char *pipeline_id, struct host_export_request request, uint64_t part,
                     struct bytes_buffer *out)
{
    struct state_export *export = renew(host, pipeline_id, request);
    int rc = 0;
    if (export == NULL || export->expires_ms == 0 || export->rc != 0 || part >= parts_count(export))
        return ERR_NOT_FOUND;
    if (part < segments_count(export))
        rc = append_segment(export, part, out);
    else
        append_chunk(export, part - segments_count(export), out);
    if (rc != 0 || part + 1 == parts_count(export)) export_free(export);
    return rc;
}
