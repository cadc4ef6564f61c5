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
#define ANEW_BYTES (64u << 20)           /* then a new state is shorter, unless it has a quarter of that itself */
#define SYNC_MS 1000u
#define AGAIN_MS 60000u                  /* after an error: the disk may have room again */

#define BOOT_BYTES 40u
struct head {
    uint64_t magic, epoch;
    char boot[BOOT_BYTES];               /* of the kernel that has what was written and not synced */
    uint64_t flags;
};
enum {
    OF_STANDBY = 1,                      /* written by a standby that has not taken over */
    SYNCED = 2,                          /* every block was synced when it was written */
    HANDED_OVER = 4,                     /* another worker fetched this state and may have processed more inputs */
};
struct block {                           /* what one turn has told */
    uint32_t length, crc;
};
struct journal_file {                    /* written by another thread */
    struct head head;
    int fd;                              /* without a name yet; -1: it failed, or is the journal now */
    uint64_t bytes;
    char folder[];
};
static const struct block the_end = { .crc = 0x21444e45 };               /* nothing is missing */
struct journal {
    struct instance *instance;
    struct memory_copy *copy;            /* of a large state, for the next file; NULL: none is under way */
    struct journal_file *fresh;          /* that file; the copy's */
    bool has_since;                      /* the copy was made before the block that is written now */
    struct bytes_buffer since;           /* blocks that are in the present file and shall be in the next one, too */
    bool fails_aside;                    /* the last copy came to nothing: the next one is written at once */
    int fd;                              /* -1: the disk does not take it */
    struct bytes_buffer out;             /* a block */
    uint64_t bytes, state_bytes;         /* written; of these, the first block */
    bool is_dirty;                       /* since the last sync */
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

/* ---- writing ---------------------------------------------------------------------------------------------------------------- */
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

/* What was written is on the disk at once, or within a second. */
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
    memory_copy_forget(j->copy);         /* its file has no name, and ends with it */
    j->copy = NULL;
    j->has_since = false;
    bytes_buffer_free(&j->since);
}
/* What is in the file would be a state of the past. */
static void give_up(struct journal *j)
{
    drop_copy(j);
    log_event(EVENT_JOURNAL_FAILED, "pipeline=%s folder=%s cause=%s remedy=%s", log_quote(j->instance->label), log_quote(j->instance->state_dir),
              log_quote(strerror(errno)), log_quote("make room there, or mend the disk: it is tried again each minute"));
    journal_remove(j->instance->state_dir, j->instance->pipeline_id);
    if (j->fd >= 0) (void)close(j->fd);
    j->fd = -1;
    j->is_dirty = false;
    bytes_buffer_free(&j->out);
    (void)uv_timer_start(&j->timer, on_begin_again, AGAIN_MS, 0);
}
/* The former file counts until the new one is whole, and gets its name. */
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
/* ---- the same for a large state: inputs go on, into the present file, until the next one is there ------------------------------ */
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
/* It is the journal from now on, with what has come since. */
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
/* False: it is to be done at once. */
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

/* ---- in the hands of the disk, once a second -------------------------------------------------------------------------------- */
struct sync {
    uv_fs_t request;
    int fd;                              /* its own: the journal may begin anew meanwhile */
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

/* ---- the data path ---------------------------------------------------------------------------------------------------------- */
static void go_on(struct journal *j)
{
    uint64_t flags = flags_of(j->instance);                 /* it has taken over */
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

/* ---- reading ---------------------------------------------------------------------------------------------------------------- */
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

/* A block that is not all there is what the process was writing when it died. Nothing that it caused had left. */
static bool read_block(FILE *file, struct bytes_buffer *content, enum ending *ending)
{
    struct block block;
    content->length = 0;
    *ending = ENDING_CUT;
    if (fread(&block, sizeof block, 1, file) != 1) return false;
    bool is_nothing = block.length == 0 && block.crc == 0;       /* a disk that lost its power leaves zeros */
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
    if (rc == 0) text_append_cstr(why, "its journal is damaged");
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
        text_append_cstr(why, "resumed from before an interrupted move: any inputs that the target took are missing");
    if (rc != 0 || why->length > 0 || ending == ENDING_CLOSED) return rc;
    bool is_complete = (head.flags & SYNCED) != 0 && ending == ENDING_CUT;
    if (memcmp(boot, head.boot, sizeof boot) != 0 && !is_complete) text_append_cstr(why, "the machine went down, and with it up to a second of inputs");
    else if (ending == ENDING_DAMAGED) text_append_cstr(why, "its journal is damaged: the inputs from there on are missing");
    return rc;
}
