/* Tests when a journal file counts as intact, and when it is replaced or deleted. */
#include <fcntl.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/base/file.h"
#include "tests/unit/test.h"
#include "worker/buffer/segment_file.h"
#include "worker/host/copy_store.h"
#include "worker/replication/journal_file.h"

#define BOOT_ID_AT 16
#define SYNCED_AT 56
#define STATUS_AT 64
#define STATUS_BYTES 56
#define BLOCK_BYTES 15
#define EXTENT_BYTES 65536
#define SECTOR_BYTES 512

static struct journal_file *store(const char *directory, uint64_t held_epoch)
{
    struct journal_status status = {.generation = 2, .held_epoch = held_epoch, .version = {3, 4}};
    struct journal_file *file = journal_file_new(directory, "p", &status, bytes_of("program", 7));
    journal_file_store(file, bytes_of("snapshot", 8));
    return file;
}
static bool append(struct journal_file *file, size_t length)
{
    OWNED(bytes_buffer) block = {0};
    memset(bytes_buffer_reserve(&block, length), 'r', length);
    block.length = length;
    file->status.version.index++;
    return journal_file_append(file, &block);
}
/* Creates a directory from the template, and in it a journal with two blocks after the snapshot. */
static struct journal_file *create(char *directory)
{
    INVARIANT(mkdtemp(directory) != NULL);
    struct journal_file *file = store(directory, 5);
    INVARIANT(journal_file_install(file, false));
    for (int i = 0; i < 2; i++) INVARIANT(append(file, BLOCK_BYTES));
    return file;
}
static void destroy(struct journal_file *file, const char *directory)
{
    journal_file_free(file);
    journal_remove(directory, "p");
    CHECK_INT(rmdir(directory), 0);
}
static bool accept_block(void *arg UNUSED, struct bytes records UNUSED)
{
    return true;
}
static uint32_t verdict_of(const char *directory)
{
    struct journal_status status;
    INVARIANT(journal_scan(directory, "p", accept_block, NULL, &status));
    return status.verdict;
}
static void flip_bit(const struct journal_file *file, off_t at)
{
    uint8_t byte;
    INVARIANT(pread(file->fd, &byte, 1, at) == 1);
    byte ^= 1;
    INVARIANT(pwrite(file->fd, &byte, 1, at) == 1);
}

static struct journal_status stat_of(const char *directory)
{
    OWNED(journal_info) info = {0};
    INVARIANT(journal_stat(directory, "p", &info));
    return info.status;
}
static bool count_block(void *count, struct bytes records UNUSED)
{
    ++*(int *)count;
    return true;
}
static int intact_blocks(const char *directory)
{
    int count = 0;
    struct journal_status status;
    INVARIANT(journal_scan(directory, "p", count_block, &count, &status));
    return status.verdict == JOURNAL_INTACT ? count : -1;
}

TEST(journal_survives_a_torn_append_but_no_flipped_bit_in_a_block)
{
    char directory[] = "/tmp/perun-journal-XXXXXX";
    struct journal_file *file = create(directory);
    off_t snapshot_end = (off_t)file->snapshot_bytes;
    CHECK(write(file->fd, "\x20\0\0\0crc.torn", 12) == 12);
    for (off_t at = 0; at < (off_t)file->status.committed_bytes + STATUS_BYTES; at++) {
        bool is_trailer = at >= snapshot_end && (at - snapshot_end) % (STATUS_BYTES + BLOCK_BYTES) < STATUS_BYTES;
        bool is_lower_length = at == SYNCED_AT || at == SYNCED_AT + 1;
        CHECK_INT(intact_blocks(directory), 3);
        flip_bit(file, at);
        CHECK_INT(intact_blocks(directory), is_trailer || is_lower_length ? 3 : -1);
        flip_bit(file, at);
    }
    destroy(file, directory);
}

TEST(truncated_journal_is_not_intact)
{
    char directory[] = "/tmp/perun-journal-XXXXXX";
    struct journal_file *file = create(directory);
    CHECK(append(file, EXTENT_BYTES) && append(file, BLOCK_BYTES));
    CHECK_INT(intact_blocks(directory), 5);
    for (off_t size = 2 * EXTENT_BYTES - 1; size >= 0; size -= size % EXTENT_BYTES > 1023 ? 1024 : 1)
        CHECK(ftruncate(file->fd, size) == 0 && stat_of(directory).verdict != JOURNAL_INTACT);
    destroy(file, directory);
}

static void zero_from(const struct journal_file *file, uint64_t offset)
{
    INVARIANT(ftruncate(file->fd, (off_t)offset) == 0 && ftruncate(file->fd, EXTENT_BYTES) == 0);
}
TEST(zeros_are_damage_only_within_the_synced_length)
{
    for (uint32_t mode = 0; mode < 4; mode++) {
        char directory[] = "/tmp/perun-journal-XXXXXX";
        struct journal_file *file = create(directory);
        bool is_synced = mode & 1, has_rebooted = mode & 2;
        file->status.is_synced = is_synced;
        CHECK(journal_file_sync(file));
        if (has_rebooted) flip_bit(file, BOOT_ID_AT);
        CHECK(append(file, BLOCK_BYTES) && journal_sync_blocks(file->fd, &file->status));
        uint64_t synced = file->status.committed_bytes;
        CHECK(append(file, BLOCK_BYTES));
        uint32_t undamaged = has_rebooted && !is_synced ? JOURNAL_UNSYNCED : JOURNAL_INTACT;
        for (uint64_t end = file->status.committed_bytes; end >= file->snapshot_bytes; end--) {
            zero_from(file, end);
            CHECK_INT(verdict_of(directory), end < synced ? JOURNAL_DAMAGED : undamaged);
        }
        destroy(file, directory);
    }
}

/* ---- Power failures during a sync ---- */
#define PIECES_MAX 6
static struct {
    const char *directory; /* Receives what a power failure leaves of the journal. If NULL, syncs are real. */
    size_t block_start, block_end; /* The block that is being appended. */
    struct text_builder synced; /* The content at the end of the last sync. */
    int acknowledged_blocks, outcomes, failures;
} disk;

static void read_journal(int fd, struct text_builder *out)
{
    OWNED(text_builder) path = {0}, why = {0};
    text_builder_clear(out);
    text_append_format(&path, "/proc/self/fd/%d", fd);
    INVARIANT(file_load(text_builder_cstr(&path), SIZE_MAX / 2, out, &why) == 0);
}
/* The journal must be intact and have all acknowledged blocks. It has the last block only if that is complete. */
static void check_outcome(struct text content, bool is_complete)
{
    OWNED(text_builder) path = {0};
    OWNED(bytes_buffer) block = {0};
    int fd = open(journal_path(&path, disk.directory, "p"), O_WRONLY | O_CREAT, 0600), read_blocks = 0, rc;
    INVARIANT(file_write(fd, content.data, content.length) && ftruncate(fd, (off_t)content.length) == 0);
    (void)close(fd);
    struct journal_reader *reader = journal_reader_open(path.data);
    while ((rc = journal_reader_next(reader, &block, &(uint64_t){0})) == 0) read_blocks++;
    journal_reader_free(reader);
    int expected = disk.acknowledged_blocks + is_complete;
    disk.outcomes++;
    disk.failures += intact_blocks(disk.directory) != expected || read_blocks != expected || rc != ERR_NOT_FOUND ||
                     stat_of(disk.directory).verdict != JOURNAL_INTACT;
}
/* Tries every subset of the changed sectors, with the old and the new file size. In a long run of changed sectors,
 * those in the middle count as one piece. */
static void cut_power_in_every_way(struct text written)
{
    OWNED(text_builder) old = {0}, outcome = {0};
    size_t block_start = disk.block_start, block_end = disk.block_end;
    size_t changed[1024], count = 0, sizes[] = {disk.synced.length, written.length};
    text_append(&old, text_builder_view(&disk.synced));
    while (old.length < written.length) text_append_char(&old, '\0');
    for (size_t at = 0; at < written.length; at += SECTOR_BYTES)
        if (memcmp(old.data + at, written.data + at, SECTOR_BYTES) != 0) changed[count++] = at;
    size_t pieces = count < PIECES_MAX ? count : PIECES_MAX;
    for (unsigned subset = 0; subset < 1u << pieces; subset++) {
        text_builder_clear(&outcome);
        text_append(&outcome, text_builder_view(&old));
        for (size_t i = 0; i < count; i++) {
            size_t piece = count == pieces || i < 3 ? i : count - i <= 2 ? pieces - (count - i) : 3;
            if (subset >> piece & 1) memcpy(outcome.data + changed[i], written.data + changed[i], SECTOR_BYTES);
        }
        bool has_block = memcmp(outcome.data + block_start, written.data + block_start, block_end - block_start) == 0;
        check_outcome(text_slice(outcome.data, sizes[1]), has_block);
        if (sizes[0] != sizes[1]) check_outcome(text_slice(outcome.data, sizes[0]), has_block && block_end <= sizes[0]);
    }
}

int __real_fdatasync(int fd);
int __wrap_fdatasync(int fd);
int __wrap_fdatasync(int fd)
{
    OWNED(text_builder) written = {0};
    if (disk.directory == NULL) return __real_fdatasync(fd);
    if (disk.block_end == 0) return 0;
    read_journal(fd, &written);
    cut_power_in_every_way(text_builder_view(&written));
    read_journal(fd, &disk.synced);
    return 0;
}
/* The periodic sync after the append never ends, so its write is still pending during the next append. */
static void append_with_power_cuts(struct journal_file *file, size_t length)
{
    disk.block_start = file->status.committed_bytes + STATUS_BYTES;
    disk.block_end = disk.block_start + length;
    disk.outcomes = 0;
    CHECK(append(file, length) && disk.outcomes >= 2);
    disk.acknowledged_blocks++;
    disk.block_end = 0;
    CHECK(journal_sync_blocks(file->fd, &file->status));
}
static struct journal_file *create_synced(char *directory)
{
    struct journal_file *file = create(directory);
    file->status.is_synced = true;
    INVARIANT(journal_file_sync(file));
    return file;
}

TEST(synced_journal_is_intact_whichever_sectors_of_its_last_sync_reach_the_disk)
{
    /* The second block ends this far after the first extent. Its trailer fits, straddles the end or is beyond it. */
    static const int ends[] = {-STATUS_BYTES, 1 - STATUS_BYTES, 0, 1, 700, EXTENT_BYTES + 700};
    for (size_t i = 0; i < ARRAY_COUNT(ends); i++) {
        char directory[] = "/tmp/perun-journal-XXXXXX", after_cut[] = "/tmp/perun-journal-XXXXXX";
        struct journal_file *file = create_synced(directory);
        CHECK(append(file, EXTENT_BYTES - 2 * SECTOR_BYTES - file->status.committed_bytes - STATUS_BYTES - 400));
        read_journal(file->fd, &disk.synced);
        disk.directory = mkdtemp(after_cut);
        disk.acknowledged_blocks = 4;
        append_with_power_cuts(file, 320); /* Its trailer straddles two sectors. */
        append_with_power_cuts(file, (size_t)(EXTENT_BYTES + ends[i]) - file->status.committed_bytes - STATUS_BYTES);
        append_with_power_cuts(file, 600);
        disk.directory = NULL;
        text_builder_free(&disk.synced);
        CHECK_INT(disk.failures, 0);
        destroy(NULL, after_cut);
        destroy(file, directory);
    }
}

TEST(only_a_synced_journal_allocates_its_padding)
{
    for (int is_synced = 0; is_synced < 2; is_synced++) {
        char directory[] = "/tmp/perun-journal-XXXXXX";
        struct journal_file *file = is_synced ? create_synced(directory) : create(directory);
        for (off_t size = EXTENT_BYTES; size <= 2 * EXTENT_BYTES; size += EXTENT_BYTES) {
            struct statx info;
            CHECK(append(file, size == EXTENT_BYTES ? BLOCK_BYTES : EXTENT_BYTES));
            /* A FUSE file system, as in some containers, would otherwise return a cached number of blocks. */
            CHECK(statx(file->fd, "", AT_EMPTY_PATH | AT_STATX_FORCE_SYNC, STATX_SIZE | STATX_BLOCKS, &info) == 0);
            CHECK((off_t)info.stx_size == size && ((off_t)info.stx_blocks * 512 >= size) == is_synced);
        }
        destroy(file, directory);
    }
}

TEST(a_reader_of_the_history_reports_zeros_within_the_synced_length)
{
    for (int is_synced = 0; is_synced < 2; is_synced++) {
        char directory[] = "/tmp/perun-journal-XXXXXX";
        OWNED(bytes_buffer) content = {0};
        struct journal_file *file = create(directory);
        uint64_t end = file->status.committed_bytes + STATUS_BYTES, index;
        CHECK(append(file, BLOCK_BYTES));
        if (is_synced) CHECK(journal_sync_blocks(file->fd, &file->status));
        zero_from(file, end);
        struct journal_reader *reader = journal_reader_open(file->path.data);
        for (int block = 0; block < 3; block++) CHECK_INT(journal_reader_next(reader, &content, &index), 0);
        CHECK_INT(journal_reader_next(reader, &content, &index), is_synced ? ERR_CORRUPT : ERR_NOT_FOUND);
        journal_reader_free(reader);
        destroy(file, directory);
    }
}

TEST(append_updates_the_status_but_rewrites_the_header_only_when_the_file_grows)
{
    char directory[] = "/tmp/perun-journal-XXXXXX", before[STATUS_BYTES], after[STATUS_BYTES];
    struct journal_file *file = create(directory);
    /* The second trailer ends exactly with the first extent. */
    size_t lengths[] = {100, EXTENT_BYTES - file->status.committed_bytes - 100 - 3 * STATUS_BYTES, 9, 100, 200000, 9};
    for (size_t i = 0; i < ARRAY_COUNT(lengths); i++) {
        file->status.held_epoch++;
        CHECK(pread(file->fd, before, sizeof before, STATUS_AT) == sizeof before && append(file, lengths[i]));
        CHECK(pread(file->fd, after, sizeof after, STATUS_AT) == sizeof after);
        CHECK((memcmp(before, after, sizeof before) != 0) == (i == 2 || i == 4));
        struct journal_status status = stat_of(directory);
        CHECK(memcmp(&status, &file->status, sizeof status) == 0);
        CHECK_INT(intact_blocks(directory), 4 + (int)i);
    }
    destroy(file, directory);
}

TEST(journal_is_abandoned_even_if_its_header_cannot_be_overwritten)
{
    char directory[] = "/tmp/perun-journal-XXXXXX";
    struct journal_file *file = create(directory);
    /* Direct I/O refuses the unaligned write. Where it is unsupported or buffered, the header is marked as usual. */
    (void)fcntl(file->fd, F_SETFL, O_DIRECT);
    CHECK(journal_file_abandon(file));
    CHECK_INT(verdict_of(directory), JOURNAL_ABANDONED);
    CHECK_INT(stat_of(directory).version.index, 6);
    destroy(file, directory);
}

TEST(journal_of_an_earlier_boot_is_intact_only_if_sealed_and_unmarked)
{
    char directory[] = "/tmp/perun-journal-XXXXXX";
    struct journal_file *file = create(directory);
    flip_bit(file, BOOT_ID_AT);
    CHECK_INT(verdict_of(directory), JOURNAL_UNSYNCED);
    file->status.is_synced = true;
    CHECK(journal_file_sync(file));
    CHECK_INT(verdict_of(directory), JOURNAL_INTACT);
    CHECK(journal_abandon(directory, "p"));
    CHECK_INT(verdict_of(directory), JOURNAL_ABANDONED);
    flip_bit(file, STATUS_AT + JOURNAL_BLOCK_HEAD_BYTES);
    CHECK_INT(verdict_of(directory), JOURNAL_DAMAGED);
    destroy(file, directory);
}

static void describe(void *arg, const char *pipeline_id, const struct journal_info *info)
{
    text_append_format(arg, "%s %d %.*s;", pipeline_id, (int)info->status.held_epoch, (int)info->program.length,
                       (const char *)info->program.data);
}
TEST(journal_is_replaced_only_when_the_new_file_is_installed)
{
    char directory[] = "/tmp/perun-journal-XXXXXX";
    OWNED(text_builder) listed = {0};
    struct journal_file *file = create(directory), *next = store(directory, 5), *unfinished = store(directory, 7);
    CHECK(journal_list(directory, describe, &listed));
    file->status.held_epoch = 6;
    CHECK(journal_file_copy_tail(next, file, file->snapshot_bytes) && journal_file_install(next, false));
    CHECK_INT(next->status.committed_bytes, file->status.committed_bytes);
    CHECK(append(next, BLOCK_BYTES));
    CHECK_INT(intact_blocks(directory), 4);
    journal_remove_unfinished(directory);
    CHECK(journal_list(directory, describe, &listed));
    CHECK_STR(text_builder_cstr(&listed), "p 5 program;p 6 program;");
    destroy(file, directory);
    journal_file_free(next);
    journal_file_free(unfinished);
}

TEST(only_segment_files_without_a_journal_are_removed_at_the_start)
{
    static const char *const names[] = {"orphan", "p", "q.journal.aside-1"};
    char directory[] = "/tmp/perun-journal-XXXXXX";
    struct journal_file *file = create(directory);
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        OWNED(text_builder) segments = {0}, path = {0};
        CHECK_INT(mkdir(segment_directory(&segments, directory, names[i]), 0700), 0);
        text_append_format(&path, "%s/0000000000000001", segments.data);
        CHECK_INT(close(open(text_builder_cstr(&path), O_WRONLY | O_CREAT, 0600)), 0);
        journal_remove_unfinished(directory);
        CHECK((access(path.data, F_OK) == 0) == (i > 0));
        segment_files_remove_all(segments.data);
    }
    destroy(file, directory);
}

TEST(deleting_a_copy_sets_a_damaged_journal_aside)
{
    char directory[] = "/tmp/perun-journal-XXXXXX";
    OWNED(text_builder) aside = {0};
    struct journal_file *file = create(directory);
    struct copy_store copies;
    flip_bit(file, STATUS_AT);
    CHECK(copy_store_open(&copies, directory));
    copy_store_delete(&copies, copy_store_touch(&copies, "p", NULL));
    text_append_format(&aside, "%s/p.journal.aside-1", directory);
    CHECK_INT(unlink(text_builder_cstr(&aside)), 0);
    copy_store_free(&copies);
    destroy(file, directory);
}
