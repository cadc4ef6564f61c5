/* Writes, compacts and replays journals. A journal file is a header followed by checksummed blocks of records. */
#include "worker/host/journal.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <unistd.h>

#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/host/follower.h"
#include "worker/host/memory_copy.h"

#define JOURNAL_MAGIC UINT64_C(0x324c4e4a4e555250)       /* "PRUNJNL2" */
/* The journal is compacted at this size, provided that it is at least four times as large as its snapshot. */
#define ANEW_BYTES (64u << 20)
#define SYNC_MS 1000u
#define AGAIN_MS 60000u /* Retry interval after a write error, such as a full disk. */

#define BOOT_BYTES 40u
struct head {
    uint64_t magic, epoch;
    char boot[BOOT_BYTES]; /* The kernel's boot id. Unsynced writes may be lost if it has changed. */
    uint64_t flags;
};
enum {
    OF_STANDBY = 1, /* Written by a standby that has not taken over. */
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
    char folder[];
};
static const struct block the_end = { .crc = 0x21444e45 }; /* Marks a cleanly closed journal. */
struct journal {
    struct instance *instance;
    struct memory_copy *copy; /* The forked snapshot for a compaction in progress, or NULL. */
    struct journal_file *fresh; /* The file being written. Owned by `snapshot`. */
    bool has_since; /* The current block is newer than the forked snapshot. */
    struct bytes_buffer since; /* Blocks written since the fork, which must also be appended to the new file. */
    bool fails_aside; /* The last forked snapshot failed, so the next snapshot is written inline. */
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
    return (instance->following != NULL ? OF_STANDBY : 0) | (instance->is_state_synced ? SYNCED : 0);
}
static struct head head_of(const struct instance *instance)
{
    struct head head = { .magic = JOURNAL_MAGIC, .epoch = instance->epoch, .flags = flags_of(instance) };
    read_boot(head.boot);
    return head;
}
static void begin_block(struct journal *j)
{
    if (j->out.length == 0) bytes_buffer_append(&j->out, &(struct block){ 0 }, sizeof(struct block));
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
    struct block block = { .length = (uint32_t)(j->out.length - sizeof block) };
    block.crc = bytes_crc32c(0, j->out.data + sizeof block, block.length);
    memcpy(j->out.data, &block, sizeof block);
    if (j->has_since) bytes_buffer_append(&j->since, j->out.data, j->out.length);
    bool is_written = file_write(fd, j->out.data, j->out.length) && sync_written(j, fd);
    j->bytes += j->out.length;
    j->out.length = 0;
    return is_written;
}
static void on_begin_again(uv_timer_t *timer);

static void drop_copy(struct journal *j)
{
    memory_copy_forget(j->copy); /* The unnamed file is deleted automatically. */
    j->copy = NULL;
    j->has_since = false;
    bytes_buffer_free(&j->since);
}
/* Handles a write error. Removes the journal, which would become stale, and schedules a retry. */
static void give_up(struct journal *j)
{
    drop_copy(j);
    log_event(EVENT_JOURNAL_FAILED, "pipeline=%s folder=%s cause=%s remedy=%s", log_quote(j->instance->label), log_quote(j->instance->state_dir),
              log_quote(strerror(errno)), log_quote("free disk space or repair the disk; the write is retried every minute"));
    journal_remove(j->instance->state_dir, j->instance->pipeline_id);
    if (j->fd >= 0) (void)close(j->fd);
    j->fd = -1;
    j->is_dirty = false;
    bytes_buffer_free(&j->out);
    (void)uv_timer_start(&j->timer, on_begin_again, AGAIN_MS, 0);
}
/* Atomically replaces the journal with a complete new file. */
static bool replace_with(const struct instance *instance, const struct text_builder *fresh)
{
    OWNED(text_builder) path = { 0 };
    path_of(&path, instance->state_dir, instance->pipeline_id, "");
    return rename(text_builder_cstr(fresh), text_builder_cstr(&path)) == 0 &&
           (!instance->is_state_synced || file_sync_folder_of(text_builder_cstr(&path)));
}
static bool begin(struct journal *j)
{
    const struct instance *instance = j->instance;
    OWNED(text_builder) fresh = { 0 };
    struct head head = head_of(instance);
    path_of(&fresh, instance->state_dir, instance->pipeline_id, ".new");
    int fd = open(text_builder_cstr(&fresh), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (fd < 0) return false;
    j->bytes = j->out.length = 0;
    begin_block(j);
    following_begin(instance, &j->out);
    bool is_written = file_write(fd, &head, sizeof head) && write_block(j, fd) && replace_with(instance, &fresh);
    if (j->fd >= 0) (void)close(j->fd);
    j->fd = fd;
    j->state_bytes = j->bytes;
    j->fails_aside = false;
    return is_written;
}
/* ---- Background compaction. Inputs are appended to the old file until the new one is ready. ---- */
static void store(void *place, struct bytes bytes)
{
    struct journal_file *fresh = place;
    struct block block = { .length = (uint32_t)bytes.length, .crc = bytes_crc32c(0, bytes.data, bytes.length) };
    fresh->fd = open(fresh->folder, O_TMPFILE | O_WRONLY | O_CLOEXEC, 0600);
    fresh->bytes = sizeof block + bytes.length;
    bool is_written = fresh->fd >= 0 && file_write(fresh->fd, &fresh->head, sizeof fresh->head) && file_write(fresh->fd, &block, sizeof block) &&
                      file_write(fresh->fd, bytes.data, bytes.length) && fdatasync(fresh->fd) == 0;
    if (fresh->fd >= 0 && !is_written) (void)close(fresh->fd);
    if (!is_written) fresh->fd = -1;
}
static struct journal_file *file_new(const struct instance *instance)
{
    size_t length = strlen(instance->state_dir);
    struct journal_file *file = mem_zalloc(sizeof *file + length + 1);
    *file = (struct journal_file){ .fd = -1, .head = head_of(instance) };
    memcpy(file->folder, instance->state_dir, length + 1);
    return file;
}
struct journal_file *journal_file_write(const struct instance *instance)
{
    if (instance->state_dir == NULL) return NULL;
    OWNED(bytes_buffer) state = { 0 };
    struct journal_file *file = file_new(instance);
    following_begin(instance, &state);
    store(file, bytes_buffer_view(&state));
    return file;
}
void journal_file_free(struct journal_file *file)
{
    if (file != NULL && file->fd >= 0) (void)close(file->fd);
    free(file);
}
static void drop_fresh(void *place)
{
    journal_file_free(place);
}
static bool replace_with_nameless(const struct journal *j, int fd)
{
    OWNED(text_builder) fresh = { 0 };
    char from[32];
    path_of(&fresh, j->instance->state_dir, j->instance->pipeline_id, ".new");
    (void)snprintf(from, sizeof from, "/proc/self/fd/%d", fd);
    (void)unlink(text_builder_cstr(&fresh));
    return linkat(AT_FDCWD, from, AT_FDCWD, text_builder_cstr(&fresh), AT_SYMLINK_FOLLOW) == 0 && replace_with(j->instance, &fresh);
}
/* Appends the blocks written since the snapshot and makes the new file the journal. */
static bool adopt(struct journal *j, struct journal_file *fresh)
{
    if (fresh->fd < 0 || !file_write(fresh->fd, j->since.data, j->since.length) || !sync_written(j, fresh->fd) || !replace_with_nameless(j, fresh->fd))
        return false;
    if (j->fd >= 0) (void)close(j->fd);
    j->fd = fresh->fd;
    fresh->fd = -1;
    j->state_bytes = fresh->bytes;
    j->bytes = fresh->bytes + j->since.length;
    return true;
}
static void on_stored(void *self, struct bytes_buffer *bytes)
{
    struct journal *j = self;
    j->copy = NULL;
    j->fails_aside = bytes == NULL || !adopt(j, j->fresh);
    bytes_buffer_free(&j->since);
}
/* Starts a background compaction unless one is running. Returns false if the caller must compact inline. */
static bool begin_aside(struct journal *j)
{
    if (j->copy != NULL || j->fails_aside) return j->copy != NULL;
    struct journal_file *fresh = file_new(j->instance);
    j->copy = memory_copy_begin(j->instance, &(struct memory_copy_events){ .self = j, .done = on_stored, .store = store, .drop = drop_fresh, .place = fresh });
    j->fresh = fresh;
    if (j->copy == NULL) free(fresh);
    return j->copy != NULL;
}
static void on_begin_again(uv_timer_t *timer)
{
    struct journal *j = container_of(timer, struct journal, timer);
    if (!begin(j)) give_up(j);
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
static void go_on(struct journal *j)
{
    uint64_t flags = flags_of(j->instance); /* Clear the standby flag after a takeover. */
    if (j->fd >= 0 && pwrite(j->fd, &flags, sizeof flags, offsetof(struct head, flags)) != sizeof flags) give_up(j);
}
void journal_open(struct instance *instance)
{
    journal_open_with(instance, NULL);
}
void journal_open_with(struct instance *instance, struct journal_file *file)
{
    if (instance->journal != NULL) go_on(instance->journal);
    if (instance->journal != NULL || instance->state_dir == NULL || !instance->has_memory) return;
    struct journal *j = instance->journal = mem_zalloc(sizeof *j);
    j->instance = instance;
    j->fd = -1;
    (void)uv_timer_init(&instance->thread->loop, &j->timer);
    if ((file == NULL || !adopt(j, file)) && !begin(j)) give_up(j);
}
void journal_tell(struct instance *instance, const struct input_record *record)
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
    bool is_long = j->bytes >= ANEW_BYTES && j->bytes / 4 >= j->state_bytes;
    j->has_since = j->copy != NULL;
    bool is_anew = is_long && !begin_aside(j);
    if (!(is_anew ? begin(j) : write_block(j, j->fd))) give_up(j);
}
void journal_follow(struct instance *instance, struct bytes records)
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
    drop_copy(j);
    if (j->fd >= 0) (void)!file_write(j->fd, &the_end, sizeof the_end);
    if (j->fd >= 0) (void)close(j->fd);
    uv_close((uv_handle_t *)&j->timer, on_closed);
}

/* ---- Reading ---- */
void journal_remove(const char *state_dir, const char *pipeline_id)
{
    OWNED(text_builder) path = { 0 };
    path_of(&path, state_dir, pipeline_id, "");
    (void)unlink(text_builder_cstr(&path));
}
void journal_mark_handed_over(const char *state_dir, const char *pipeline_id, uint64_t to_epoch)
{
    struct head head;
    OWNED(text_builder) path = { 0 };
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
enum ending { ENDING_CLOSED, ENDING_CUT, ENDING_DAMAGED };

/* Reads one block, or returns false and sets *ending. A truncated block results from a crash during the write. It can
 * be ignored, because none of its outputs were sent. */
static bool read_block(FILE *file, struct bytes_buffer *content, enum ending *ending)
{
    struct block block;
    content->length = 0;
    *ending = ENDING_CUT;
    if (fread(&block, sizeof block, 1, file) != 1) return false;
    /* A power failure can leave zeros at the end of the file. */
    bool is_nothing = block.length == 0 && block.crc == 0;
    *ending = memcmp(&block, &the_end, sizeof block) == 0 ? ENDING_CLOSED : is_nothing ? ENDING_CUT : ENDING_DAMAGED;
    if (block.length == 0 || block.length > LIMIT_STATE_WRITTEN_BYTES_MAX + ANEW_BYTES) return false;
    content->length = fread(bytes_buffer_reserve(content, block.length), 1, block.length, file);
    if (content->length != block.length) *ending = ENDING_CUT;
    return content->length == block.length && bytes_crc32c(0, content->data, block.length) == block.crc;
}
static int read_blocks(FILE *file, struct instance *instance, enum ending *ending, struct text_builder *why)
{
    OWNED(bytes_buffer) content = { 0 };
    uint64_t known = 0;
    int rc = 0;
    while (rc == 0 && read_block(file, &content, ending)) rc = instance_follow(instance, bytes_buffer_view(&content), &known, why);
    if (known > 0) return 0;
    if (rc == 0) text_append_cstr(why, "the journal is damaged");
    return ERR_CORRUPT;
}
int journal_read(struct instance *instance, const char *state_dir, uint64_t epoch, struct text_builder *why)
{
    struct head head;
    char boot[BOOT_BYTES];
    enum ending ending = ENDING_CUT;
    OWNED(text_builder) path = { 0 };
    path_of(&path, state_dir, instance->pipeline_id, "");
    FILE *file = fopen(text_builder_cstr(&path), "rbe");
    if (file == NULL) return ERR_NOT_FOUND;
    int rc = fread(&head, sizeof head, 1, file) != 1 || head.magic != JOURNAL_MAGIC || head.epoch < epoch ? ERR_NOT_FOUND : 0;
    if (rc == 0 && (head.flags & OF_STANDBY) != 0 && head.epoch != epoch) rc = ERR_NOT_FOUND;
    if (rc == 0) {
        instance_start_following(instance);
        rc = read_blocks(file, instance, &ending, why);
    }
    (void)fclose(file);
    read_boot(boot);
    if (rc == 0 && why->length == 0 && (head.flags & HANDED_OVER) != 0)
        text_append_cstr(why, "resumed from the state before an interrupted migration; any inputs that the target processed are missing");
    if (rc != 0 || why->length > 0 || ending == ENDING_CLOSED) return rc;
    bool is_complete = (head.flags & SYNCED) != 0 && ending == ENDING_CUT;
    if (memcmp(boot, head.boot, sizeof boot) != 0 && !is_complete) text_append_cstr(why, "the machine restarted; up to 1 s of inputs may be missing");
    else if (ending == ENDING_DAMAGED) text_append_cstr(why, "the journal is damaged; the inputs after the damaged block are missing");
    return rc;
}
