/* Reads and writes journal files, and decides whether a file is intact. */
#include "worker/replication/journal_file.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/base/file.h"
#include "common/base/mem.h"

#define MAGIC UINT64_C(0x4c4e4a4e55524550) /* "PERUNJNL" */
#define FORMAT 1u
#define SUFFIX ".journal"
#define TEMP_SUFFIX ".new-"
#define BOOT_BYTES 48u

struct preamble {
    uint64_t magic, format;
    char boot[BOOT_BYTES]; /* Empty if the boot id is unknown. */
};
struct block_head {
    uint32_t length;
    uint32_t crc; /* Covers the length and the content, so a run of zeros is not a valid block. */
};
struct status_block {
    struct block_head head;
    struct journal_status status;
};
_Static_assert(sizeof(struct block_head) == JOURNAL_BLOCK_HEAD_BYTES && sizeof(struct status_block) == 56,
               "a new layout needs a new FORMAT");

const char *journal_verdict_text(enum journal_verdict verdict)
{
    switch (verdict) {
    case JOURNAL_INTACT: return "";
    case JOURNAL_UNSYNCED: return "the machine restarted; up to 1 s of inputs may be missing";
    case JOURNAL_ABANDONED: return "the journal could not be written; the inputs after the failure are missing";
    case JOURNAL_DIVERGED: return "the standby had diverged from the primary";
    case JOURNAL_DAMAGED: return "the journal is damaged; the inputs after the damaged block are missing";
    case JOURNAL_UNREADABLE: break;
    case JOURNAL_OTHER_FORMAT: return "the journal was written by an incompatible version of perun";
    }
    return "the journal is damaged";
}
static const char *path_of(struct text_builder *path, const char *state_dir, const char *pipeline_id)
{
    text_append_format(path, "%s/%s" SUFFIX, state_dir, pipeline_id);
    return text_builder_cstr(path);
}
static struct preamble current_preamble(void)
{
    struct preamble preamble = {.magic = MAGIC, .format = FORMAT};
    FILE *file = fopen("/proc/sys/kernel/random/boot_id", "re");
    if (file == NULL) return preamble;
    (void)!fread(preamble.boot, 1, BOOT_BYTES - 1, file);
    (void)fclose(file);
    return preamble;
}
static struct block_head head_of(struct bytes content)
{
    uint32_t length = (uint32_t)content.length;
    return (struct block_head){length, bytes_crc32c(bytes_crc32c(0, &length, sizeof length), content.data, length)};
}

/* ---- Writing ---- */
static bool write_status(int fd, const struct journal_status *status)
{
    struct status_block block = {head_of(bytes_of(status, sizeof *status)), *status};
    return pwrite(fd, &block, sizeof block, sizeof(struct preamble)) == sizeof block;
}
static bool write_block(int fd, struct bytes content)
{
    struct block_head head = head_of(content);
    return file_write(fd, &head, sizeof head) && file_write(fd, content.data, content.length);
}
struct journal_file *journal_file_new(const char *state_dir, const char *pipeline_id,
                                      const struct journal_status *status, struct bytes program)
{
    struct journal_file *file = mem_zalloc(sizeof *file);
    *file = (struct journal_file){.status = *status, .fd = -1};
    (void)path_of(&file->path, state_dir, pipeline_id);
    bytes_buffer_append(&file->program, program.data, program.length);
    return file;
}
void journal_file_store(struct journal_file *file, struct bytes snapshot)
{
    struct preamble preamble = current_preamble();
    file->snapshot_bytes = file->status.committed_bytes = sizeof preamble + sizeof(struct status_block) +
                                                          2 * sizeof(struct block_head) + file->program.length +
                                                          snapshot.length;
    text_append_format(&file->temp_path, "%s" TEMP_SUFFIX "XXXXXX", text_builder_cstr(&file->path));
    int fd = file->fd = mkostemp(file->temp_path.data, O_CLOEXEC);
    bool is_stored = fd >= 0 && file_write(fd, &preamble, sizeof preamble) &&
                     write_block(fd, bytes_of(&file->status, sizeof file->status)) &&
                     write_block(fd, bytes_buffer_view(&file->program)) && write_block(fd, snapshot) &&
                     fdatasync(fd) == 0;
    if (!is_stored) file->error = errno != 0 ? errno : EIO;
    if (fd < 0) text_builder_clear(&file->temp_path);
    bytes_buffer_free(&file->program);
}
/* The status follows the data, so that it never covers a block that a crash can still tear. */
static bool commit(struct journal_file *file, uint64_t appended_bytes)
{
    if (file->status.is_synced && fdatasync(file->fd) != 0) return false;
    file->status.committed_bytes += appended_bytes;
    return write_status(file->fd, &file->status);
}
bool journal_file_append(struct journal_file *file, struct bytes_buffer *block)
{
    struct block_head head = head_of(bytes_of(block->data + sizeof head, block->length - sizeof head));
    memcpy(block->data, &head, sizeof head);
    return file_write(file->fd, block->data, block->length) && commit(file, block->length);
}
bool journal_file_copy_tail(struct journal_file *file, const struct journal_file *from, uint64_t offset)
{
    uint64_t end = from->status.committed_bytes;
    for (off_t at = (off_t)offset; (uint64_t)at < end;)
        if (sendfile(file->fd, from->fd, &at, end - (uint64_t)at) <= 0) return false;
    file->status.version = from->status.version;
    file->status.generation = from->status.generation;
    file->status.committed_bytes += end - offset;
    return file->status.is_synced ? journal_file_sync(file) : write_status(file->fd, &file->status);
}
bool journal_file_install(struct journal_file *file, bool should_sync_directory)
{
    const char *path = text_builder_cstr(&file->path);
    errno = file->error;
    if (file->error != 0 || rename(text_builder_cstr(&file->temp_path), path) != 0) return false;
    text_builder_clear(&file->temp_path);
    return !should_sync_directory || file_sync_parent_directory(path);
}
bool journal_file_sync(const struct journal_file *file)
{
    return write_status(file->fd, &file->status) && fsync(file->fd) == 0;
}
void journal_file_free(struct journal_file *file)
{
    if (file == NULL) return;
    int error = errno;
    if (file->temp_path.length > 0) (void)unlink(text_builder_cstr(&file->temp_path));
    if (file->fd >= 0) (void)close(file->fd);
    bytes_buffer_free(&file->program);
    text_builder_free(&file->path);
    text_builder_free(&file->temp_path);
    free(file);
    errno = error;
}

/* ---- Reading ---- */
struct reader {
    FILE *file;
    uint64_t offset, size;
};
static void reader_free(struct reader *reader)
{
    if (reader->file != NULL) (void)fclose(reader->file);
}
static bool read_block(struct reader *reader, struct bytes_buffer *content)
{
    struct block_head head;
    content->length = 0;
    if (fread(&head, sizeof head, 1, reader->file) != 1 || reader->offset + sizeof head + head.length > reader->size)
        return false;
    if (head.length > 0 && fread(bytes_buffer_reserve(content, head.length), head.length, 1, reader->file) != 1)
        return false;
    if (head_of(bytes_of(content->data, head.length)).crc != head.crc) return false;
    content->length = head.length;
    reader->offset += sizeof head + head.length;
    return true;
}
static enum journal_verdict judge(const struct preamble *preamble, const struct journal_status *status, uint64_t size)
{
    struct preamble now = current_preamble();
    bool is_same_boot = now.boot[0] != '\0' && memcmp(now.boot, preamble->boot, BOOT_BYTES) == 0;
    if (status->verdict != JOURNAL_INTACT) return status->verdict;
    if (!status->is_synced && !is_same_boot) return JOURNAL_UNSYNCED;
    return size < status->committed_bytes ? JOURNAL_DAMAGED : JOURNAL_INTACT;
}
/* Reads everything before the snapshot, and always sets *out. Returns ERR_NOT_FOUND, ERR_IO or ERR_CORRUPT if the
 * snapshot cannot be reached. */
static int reader_open(struct reader *reader, const char *state_dir, const char *pipeline_id, struct journal_info *out)
{
    OWNED(text_builder) path = {0};
    struct stat file_info;
    struct preamble preamble;
    struct status_block block;
    *out = (struct journal_info){.status.verdict = JOURNAL_UNREADABLE};
    reader->file = fopen(path_of(&path, state_dir, pipeline_id), "rbe");
    if (reader->file == NULL) return errno == ENOENT ? ERR_NOT_FOUND : ERR_IO;
    if (fstat(fileno(reader->file), &file_info) != 0) return ERR_IO;
    reader->size = (uint64_t)file_info.st_size;
    reader->offset = sizeof preamble + sizeof block;
    bool is_journal = fread(&preamble, sizeof preamble, 1, reader->file) == 1 && preamble.magic == MAGIC;
    if (is_journal && preamble.format != FORMAT) out->status.verdict = JOURNAL_OTHER_FORMAT;
    if (!is_journal || preamble.format != FORMAT || fread(&block, sizeof block, 1, reader->file) != 1 ||
        !read_block(reader, &out->program))
        return ferror(reader->file) ? ERR_IO : ERR_CORRUPT;
    struct block_head expected = head_of(bytes_of(&block.status, sizeof block.status));
    if (block.head.length != expected.length || block.head.crc != expected.crc) {
        /* The records may still be usable. With the lowest version, any other copy is preferred. */
        out->status = (struct journal_status){.held_epoch = 1, .version.epoch = 1, .verdict = JOURNAL_DAMAGED};
        return 0;
    }
    out->status = block.status;
    out->status.verdict = judge(&preamble, &block.status, reader->size);
    return 0;
}
void journal_info_free(struct journal_info *info)
{
    bytes_buffer_free(&info->program);
}
bool journal_stat(const char *state_dir, const char *pipeline_id, struct journal_info *out)
{
    OWNED(reader) reader = {0};
    return reader_open(&reader, state_dir, pipeline_id, out) != ERR_NOT_FOUND;
}
bool journal_scan(const char *state_dir, const char *pipeline_id, bool (*apply)(void *arg, struct bytes records),
                  void *arg, struct journal_status *out)
{
    OWNED(reader) reader = {0};
    OWNED(journal_info) info = {0};
    OWNED(bytes_buffer) content = {0};
    int rc = reader_open(&reader, state_dir, pipeline_id, &info);
    *out = info.status;
    if (rc != 0) return rc != ERR_NOT_FOUND;
    bool is_applied = true;
    while (is_applied && read_block(&reader, &content)) is_applied = apply(arg, bytes_buffer_view(&content));
    bool is_complete = is_applied && reader.offset >= out->committed_bytes && !ferror(reader.file);
    if (!is_complete && out->verdict == JOURNAL_INTACT) out->verdict = JOURNAL_DAMAGED;
    return true;
}

/* ---- The state directory ---- */
bool journal_list(const char *state_dir,
                  void (*fn)(void *arg, const char *pipeline_id, const struct journal_info *info), void *arg)
{
    DIR *directory = opendir(state_dir);
    if (directory == NULL) return false;
    for (const struct dirent *entry; (entry = readdir(directory)) != NULL;) {
        OWNED(text_builder) id = {0};
        OWNED(journal_info) info = {0};
        const char *suffix = strrchr(entry->d_name, '.');
        if (suffix == NULL || strcmp(suffix, SUFFIX) != 0) continue;
        text_append(&id, text_slice(entry->d_name, (size_t)(suffix - entry->d_name)));
        if (journal_stat(state_dir, text_builder_cstr(&id), &info)) fn(arg, text_builder_cstr(&id), &info);
    }
    (void)closedir(directory);
    return true;
}
bool journal_set_status(const char *state_dir, const char *pipeline_id, const struct journal_status *status)
{
    struct journal_file *file = journal_file_new(state_dir, pipeline_id, status, (struct bytes){0});
    file->fd = open(text_builder_cstr(&file->path), O_WRONLY | O_CLOEXEC);
    bool is_written = file->fd >= 0 && journal_file_sync(file);
    journal_file_free(file);
    return is_written;
}
bool journal_mark(const char *state_dir, const char *pipeline_id, enum journal_verdict verdict)
{
    OWNED(reader) reader = {0};
    OWNED(journal_info) info = {0};
    int rc = reader_open(&reader, state_dir, pipeline_id, &info);
    if (rc != 0 || info.status.verdict == verdict) return rc != ERR_IO;
    info.status.verdict = verdict;
    return journal_set_status(state_dir, pipeline_id, &info.status);
}
void journal_remove(const char *state_dir, const char *pipeline_id)
{
    OWNED(text_builder) path = {0};
    /* Without the sync, a power failure could bring back a sealed but outdated journal. */
    if (unlink(path_of(&path, state_dir, pipeline_id)) == 0) (void)!file_sync_parent_directory(path.data);
}
void journal_remove_unfinished(const char *state_dir)
{
    DIR *directory = opendir(state_dir);
    if (directory == NULL) return;
    for (const struct dirent *entry; (entry = readdir(directory)) != NULL;)
        if (strstr(entry->d_name, SUFFIX TEMP_SUFFIX) != NULL) (void)unlinkat(dirfd(directory), entry->d_name, 0);
    (void)closedir(directory);
}
