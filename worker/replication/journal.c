/* Writes, compacts and replays journals. A journal file is a header followed by checksummed blocks of records. */
#include "worker/replication/journal.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <unistd.h>

#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/replication/standby.h"
#include "worker/replication/fork_snapshot.h"

#define JOURNAL_MAGIC UINT64_C(0x324c4e4a4e555250) /* "PRUNJNL2" */
/* The journal is compacted at this size, provided that it is at least four times as large as its snapshot. */
#define COMPACT_BYTES (64u << 20)
#define SYNC_MS 1000u
#define RETRY_MS 60000u /* Retry interval after a write error, such as a full disk. */

#define BOOT_BYTES 40u
struct head {
    uint64_t magic, epoch;
    char boot[BOOT_BYTES]; /* The kernel's boot id. Unsynced writes may be lost if it has changed. */
    uint64_t flags;
};
enum {
    WRITTEN_BY_STANDBY = 1, /* Written by a standby that has not taken over. */
    SYNCED = 2, /* Every block was synced when it was written. */
    HANDED_OVER = 4, /* Another worker fetched this state and may have processed more inputs. */
};
struct block { /* Header of the records that one flush wrote. */
    uint32_t length, crc;
};
struct journal_file { /* A snapshot file that is written on the thread pool. */
    struct head head;
    int fd; /* An unnamed file, or -1 after a failure or once the journal has adopted the file. */
    uint64_t bytes;
    char directory[];
};
static const struct block end_marker = {.crc = 0x21444e45}; /* Marks a cleanly closed journal. */
struct journal {
    struct instance *instance;
    struct fork_snapshot *snapshot; /* The forked snapshot for a compaction in progress, or NULL. */
    struct journal_file *new_file; /* The file being written. Owned by `snapshot`. */
    bool is_after_fork; /* The current block is newer than the forked snapshot. */
    struct bytes_buffer tail; /* Blocks written since the fork, which must also be appended to the new file. */
    bool has_fork_failed; /* The last forked snapshot failed, so the next snapshot is written inline. */
    int fd; /* -1 after a write error. */
    struct bytes_buffer out; /* The block being assembled. */
    uint64_t bytes, state_bytes; /* Size of all blocks, and of the snapshot block alone. */
    bool is_dirty; /* Data was written since the last sync. */
    uv_timer_t timer;
};

static void path_of(struct text_builder *path, const char *state_dir, const char *pipeline_id, const char *end)
{
    text_append_format(path, "%s/%s.journal%s", state_dir, pipeline_id, end);
}

static void read_boot(char boot[BOOT_BYTES])
{
    FILE *file = fopen("/proc/sys/kernel/random/boot_id", "re");
    memset(boot, 0, BOOT_BYTES);
    if (file == NULL) return;
    (void)!fread(boot, 1, BOOT_BYTES - 1, file);
    (void)fclose(file);
}

/* ---- Writing ---- */
static uint64_t flags_of(const struct instance *instance)
{
    return (instance->standby != NULL ? WRITTEN_BY_STANDBY : 0) | (instance->is_state_synced ? SYNCED : 0);
}
static struct head head_of(const struct instance *instance)
{
    struct head head = {.magic = JOURNAL_MAGIC, .epoch = instance->epoch, .flags = flags_of(instance)};
    read_boot(head.boot);
    return head;
}
static void begin_block(struct journal *j)
{
    if (j->out.length == 0) bytes_buffer_append(&j->out, &(struct block){0}, sizeof(struct block));
}
static void on_sync_timer(uv_timer_t *timer);

/* Syncs immediately or schedules a sync within 1 s, depending on the configuration. */
static bool sync_written(struct journal *j, int fd)
{
    if (j->instance->is_state_synced) return fdatasync(fd) == 0;
    if (!j->is_dirty) (void)uv_timer_start(&j->timer, on_sync_timer, SYNC_MS, 0);
    j->is_dirty = true;
    return true;
}
static bool write_block(struct journal *j, int fd)
{
    struct block block = {.length = (uint32_t)(j->out.length - sizeof block)};
    block.crc = bytes_crc32c(0, j->out.data + sizeof block, block.length);
    memcpy(j->out.data, &block, sizeof block);
    if (j->is_after_fork) bytes_buffer_append(&j->tail, j->out.data, j->out.length);
    bool is_written = file_write(fd, j->out.data, j->out.length) && sync_written(j, fd);
    j->bytes += j->out.length;
    j->out.length = 0;
    return is_written;
}
static void on_retry_timer(uv_timer_t *timer);

static void drop_snapshot(struct journal *j)
{
    fork_snapshot_cancel(j->snapshot); /* The unnamed file is deleted automatically. */
    j->snapshot = NULL;
    j->is_after_fork = false;
    bytes_buffer_free(&j->tail);
}
/* Handles a write error. Removes the journal, which would become stale, and schedules a retry. */
static void on_write_error(struct journal *j)
{
    drop_snapshot(j);
    log_event(EVENT_JOURNAL_FAILED, "pipeline=%s directory=%s cause=%s fix=%s", log_quote(j->instance->label),
              log_quote(j->instance->state_dir), log_quote(strerror(errno)),
              log_quote("free disk space or repair the disk; the write is retried every minute"));
    journal_remove(j->instance->state_dir, j->instance->pipeline_id);
    if (j->fd >= 0) (void)close(j->fd);
    j->fd = -1;
    j->is_dirty = false;
    bytes_buffer_free(&j->out);
    (void)uv_timer_start(&j->timer, on_retry_timer, RETRY_MS, 0);
}
/* Atomically replaces the journal with a complete new file. */
static bool replace_with(const struct instance *instance, const struct text_builder *new_file)
{
    OWNED(text_builder) path = {0};
    path_of(&path, instance->state_dir, instance->pipeline_id, "");
    return rename(text_builder_cstr(new_file), text_builder_cstr(&path)) == 0 &&
           (!instance->is_state_synced || file_sync_parent_directory(text_builder_cstr(&path)));
}
static bool rewrite(struct journal *j)
{
    const struct instance *instance = j->instance;
    OWNED(text_builder) new_file = {0};
    struct head head = head_of(instance);
    path_of(&new_file, instance->state_dir, instance->pipeline_id, ".new");
    int fd = open(text_builder_cstr(&new_file), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (fd < 0) return false;
    j->bytes = j->out.length = 0;
    begin_block(j);
    instance_write_snapshot(instance, &j->out);
    bool is_written = file_write(fd, &head, sizeof head) && write_block(j, fd) && replace_with(instance, &new_file);
    if (j->fd >= 0) (void)close(j->fd);
    j->fd = fd;
    j->state_bytes = j->bytes;
    j->has_fork_failed = false;
    return is_written;
}
/* ---- Background compaction. Inputs are appended to the old file until the new one is ready. ---- */
static void store(void *target, struct bytes bytes)
{
    struct journal_file *new_file = target;
    struct block block = {.length = (uint32_t)bytes.length, .crc = bytes_crc32c(0, bytes.data, bytes.length)};
    new_file->fd = open(new_file->directory, O_TMPFILE | O_WRONLY | O_CLOEXEC, 0600);
    new_file->bytes = sizeof block + bytes.length;
    bool is_written = new_file->fd >= 0 && file_write(new_file->fd, &new_file->head, sizeof new_file->head) &&
                      file_write(new_file->fd, &block, sizeof block) &&
                      file_write(new_file->fd, bytes.data, bytes.length) && fdatasync(new_file->fd) == 0;
    if (new_file->fd >= 0 && !is_written) (void)close(new_file->fd);
    if (!is_written) new_file->fd = -1;
}
static struct journal_file *file_new(const struct instance *instance)
{
    size_t length = strlen(instance->state_dir);
    struct journal_file *file = mem_zalloc(sizeof *file + length + 1);
    *file = (struct journal_file){.fd = -1, .head = head_of(instance)};
    memcpy(file->directory, instance->state_dir, length + 1);
    return file;
}
struct journal_file *journal_file_write(const struct instance *instance)
{
    if (instance->state_dir == NULL) return NULL;
    OWNED(bytes_buffer) state = {0};
    struct journal_file *file = file_new(instance);
    instance_write_snapshot(instance, &state);
    store(file, bytes_buffer_view(&state));
    return file;
}
void journal_file_free(struct journal_file *file)
{
    if (file != NULL && file->fd >= 0) (void)close(file->fd);
    free(file);
}
static void drop_new_file(void *target)
{
    journal_file_free(target);
}
static bool replace_with_unnamed(const struct journal *j, int fd)
{
    OWNED(text_builder) new_file = {0};
    char from[32];
    path_of(&new_file, j->instance->state_dir, j->instance->pipeline_id, ".new");
    (void)snprintf(from, sizeof from, "/proc/self/fd/%d", fd);
    (void)unlink(text_builder_cstr(&new_file));
    return linkat(AT_FDCWD, from, AT_FDCWD, text_builder_cstr(&new_file), AT_SYMLINK_FOLLOW) == 0 &&
           replace_with(j->instance, &new_file);
}
/* Appends the blocks written since the snapshot and makes the new file the journal. */
static bool adopt(struct journal *j, struct journal_file *new_file)
{
    if (new_file->fd < 0 || !file_write(new_file->fd, j->tail.data, j->tail.length) || !sync_written(j, new_file->fd) ||
        !replace_with_unnamed(j, new_file->fd))
        return false;
    if (j->fd >= 0) (void)close(j->fd);
    j->fd = new_file->fd;
    new_file->fd = -1;
    j->state_bytes = new_file->bytes;
    j->bytes = new_file->bytes + j->tail.length;
    return true;
}
static void on_stored(void *self, struct bytes_buffer *bytes)
{
    struct journal *j = self;
    j->snapshot = NULL;
    j->has_fork_failed = bytes == NULL || !adopt(j, j->new_file);
    bytes_buffer_free(&j->tail);
}
/* Starts a background compaction unless one is running. Returns false if the caller must compact inline. */
static bool rewrite_in_background(struct journal *j)
{
    if (j->snapshot != NULL || j->has_fork_failed) return j->snapshot != NULL;
    struct journal_file *new_file = file_new(j->instance);
    j->snapshot = fork_snapshot_begin(
        j->instance, &(struct fork_snapshot_events){
                         .self = j, .done = on_stored, .store = store, .drop = drop_new_file, .target = new_file});
    j->new_file = new_file;
    if (j->snapshot == NULL) free(new_file);
    return j->snapshot != NULL;
}
static void on_retry_timer(uv_timer_t *timer)
{
    struct journal *j = container_of(timer, struct journal, timer);
    if (!rewrite(j)) on_write_error(j);
}

/* ---- Periodic sync ---- */
struct sync {
    uv_fs_t request;
    int fd; /* A duplicate descriptor, because compaction may close the original. */
};
static void on_synced(uv_fs_t *request)
{
    struct sync *sync = container_of(request, struct sync, request);
    (void)close(sync->fd);
    uv_fs_req_cleanup(request);
    free(sync);
}
static void on_sync_timer(uv_timer_t *timer)
{
    struct journal *j = container_of(timer, struct journal, timer);
    struct sync *sync = mem_zalloc(sizeof *sync);
    j->is_dirty = false;
    sync->fd = dup(j->fd);
    if (sync->fd < 0 || uv_fs_fdatasync(timer->loop, &sync->request, sync->fd, on_synced) != 0) free(sync);
}

/* ---- Data path ---- */
static void update_flags(struct journal *j)
{
    uint64_t flags = flags_of(j->instance); /* Clear the standby flag after a takeover. */
    if (j->fd >= 0 && pwrite(j->fd, &flags, sizeof flags, offsetof(struct head, flags)) != sizeof flags)
        on_write_error(j);
}
void journal_open(struct instance *instance)
{
    journal_open_with(instance, NULL);
}
void journal_open_with(struct instance *instance, struct journal_file *file)
{
    if (instance->journal != NULL) update_flags(instance->journal);
    if (instance->journal != NULL || instance->state_dir == NULL || !instance->is_stateful) return;
    struct journal *j = instance->journal = mem_zalloc(sizeof *j);
    j->instance = instance;
    j->fd = -1;
    (void)uv_timer_init(&instance->thread->loop, &j->timer);
    if ((file == NULL || !adopt(j, file)) && !rewrite(j)) on_write_error(j);
}
void journal_append(struct instance *instance, const struct input_record *record)
{
    struct journal *j = instance->journal;
    if (j->fd < 0) return;
    begin_block(j);
    input_record_write(&j->out, record);
}
void journal_flush(struct instance *instance)
{
    struct journal *j = instance->journal;
    if (j->out.length == 0) return;
    bool is_long = j->bytes >= COMPACT_BYTES && j->bytes / 4 >= j->state_bytes;
    j->is_after_fork = j->snapshot != NULL;
    bool should_rewrite = is_long && !rewrite_in_background(j);
    if (!(should_rewrite ? rewrite(j) : write_block(j, j->fd))) on_write_error(j);
}
void journal_append_replicated(struct instance *instance, struct bytes records)
{
    struct journal *j = instance->journal;
    if (j == NULL) {
        journal_open(instance);
        return;
    }
    if (j->fd < 0) return;
    begin_block(j);
    bytes_buffer_append(&j->out, records.data, records.length);
    journal_flush(instance);
}
static void on_closed(uv_handle_t *handle)
{
    struct journal *j = container_of((uv_timer_t *)(void *)handle, struct journal, timer);
    bytes_buffer_free(&j->out);
    free(j);
}
void journal_close(struct instance *instance)
{
    struct journal *j = instance->journal;
    if (j == NULL) return;
    instance->journal = NULL;
    drop_snapshot(j);
    if (j->fd >= 0) (void)!file_write(j->fd, &end_marker, sizeof end_marker);
    if (j->fd >= 0) (void)close(j->fd);
    uv_close((uv_handle_t *)&j->timer, on_closed);
}

/* ---- Reading ---- */
void journal_remove(const char *state_dir, const char *pipeline_id)
{
    OWNED(text_builder) path = {0};
    path_of(&path, state_dir, pipeline_id, "");
    (void)unlink(text_builder_cstr(&path));
}
void journal_mark_handed_over(const char *state_dir, const char *pipeline_id, uint64_t to_epoch)
{
    struct head head;
    OWNED(text_builder) path = {0};
    path_of(&path, state_dir, pipeline_id, "");
    int fd = open(text_builder_cstr(&path), O_RDWR | O_CLOEXEC);
    bool is_ok = fd >= 0 && pread(fd, &head, sizeof head, 0) == sizeof head;
    if (is_ok && head.epoch < to_epoch) {
        head.flags |= HANDED_OVER;
        is_ok = pwrite(fd, &head, sizeof head, 0) == sizeof head;
    }
    if (fd >= 0) (void)close(fd);
    if (!is_ok) journal_remove(state_dir, pipeline_id);
}
enum ending { ENDING_CLOSED, ENDING_TRUNCATED, ENDING_DAMAGED };

/* Reads one block, or returns false and sets *ending. A truncated block results from a crash during the write. It can
 * be ignored, because none of its outputs were sent. */
static bool read_block(FILE *file, struct bytes_buffer *content, enum ending *ending)
{
    struct block block;
    content->length = 0;
    *ending = ENDING_TRUNCATED;
    if (fread(&block, sizeof block, 1, file) != 1) return false;
    /* A power failure can leave zeros at the end of the file. */
    bool is_zeroed = block.length == 0 && block.crc == 0;
    *ending = memcmp(&block, &end_marker, sizeof block) == 0 ? ENDING_CLOSED
              : is_zeroed                                    ? ENDING_TRUNCATED
                                                             : ENDING_DAMAGED;
    if (block.length == 0 || block.length > LIMIT_STATE_SERIALIZED_BYTES_MAX + COMPACT_BYTES) return false;
    content->length = fread(bytes_buffer_reserve(content, block.length), 1, block.length, file);
    if (content->length != block.length) *ending = ENDING_TRUNCATED;
    return content->length == block.length && bytes_crc32c(0, content->data, block.length) == block.crc;
}
static int read_blocks(FILE *file, struct instance *instance, enum ending *ending, struct text_builder *why)
{
    OWNED(bytes_buffer) content = {0};
    uint64_t applied = 0;
    int rc = 0;
    while (rc == 0 && read_block(file, &content, ending))
        rc = standby_apply(instance, bytes_buffer_view(&content), &applied, why);
    if (applied > 0) return 0;
    if (rc == 0) text_append_cstr(why, "the journal is damaged");
    return ERR_CORRUPT;
}
int journal_read(struct instance *instance, const char *state_dir, uint64_t epoch, struct text_builder *why)
{
    struct head head;
    char boot[BOOT_BYTES];
    enum ending ending = ENDING_TRUNCATED;
    OWNED(text_builder) path = {0};
    path_of(&path, state_dir, instance->pipeline_id, "");
    FILE *file = fopen(text_builder_cstr(&path), "rbe");
    if (file == NULL) return ERR_NOT_FOUND;
    int rc = fread(&head, sizeof head, 1, file) != 1 || head.magic != JOURNAL_MAGIC || head.epoch < epoch
                 ? ERR_NOT_FOUND
                 : 0;
    if (rc == 0 && (head.flags & WRITTEN_BY_STANDBY) != 0 && head.epoch != epoch) rc = ERR_NOT_FOUND;
    if (rc == 0) {
        standby_start(instance);
        rc = read_blocks(file, instance, &ending, why);
    }
    (void)fclose(file);
    read_boot(boot);
    if (rc == 0 && why->length == 0 && (head.flags & HANDED_OVER) != 0)
        text_append_cstr(
            why,
            "resumed from the state before an interrupted migration; any inputs that the target processed are missing");
    if (rc != 0 || why->length > 0 || ending == ENDING_CLOSED) return rc;
    bool is_complete = (head.flags & SYNCED) != 0 && ending == ENDING_TRUNCATED;
    if (memcmp(boot, head.boot, sizeof boot) != 0 && !is_complete)
        text_append_cstr(why, "the machine restarted; up to 1 s of inputs may be missing");
    else if (ending == ENDING_DAMAGED)
        text_append_cstr(why, "the journal is damaged; the inputs after the damaged block are missing");
    return rc;
}
