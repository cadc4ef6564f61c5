/* Tests when a journal file counts as intact, and when it is replaced or deleted. */
#include <fcntl.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "tests/unit/test.h"
#include "worker/buffer/segment_file.h"
#include "worker/host/copy_store.h"
#include "worker/replication/journal_file.h"

#define BOOT_ID_AT 16
#define STATUS_AT 64

static struct journal_file *store(const char *directory, uint64_t held_epoch)
{
    struct journal_status status = {.generation = 2, .held_epoch = held_epoch, .version = {3, 4}};
    struct journal_file *file = journal_file_new(directory, "p", &status, bytes_of("program", 7));
    journal_file_store(file, bytes_of("snapshot", 8));
    return file;
}
/* Creates a directory from the template, and in it a journal with two blocks after the snapshot. */
static struct journal_file *create(char *directory)
{
    OWNED(bytes_buffer) block = {0};
    INVARIANT(mkdtemp(directory) != NULL);
    struct journal_file *file = store(directory, 5);
    bytes_buffer_append(&block, "........records", 15);
    INVARIANT(journal_file_install(file, false));
    for (int i = 0; i < 2; i++) INVARIANT(journal_file_append(file, &block));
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

TEST(journal_survives_a_torn_append_but_no_flipped_bit_or_truncation)
{
    char directory[] = "/tmp/perun-journal-XXXXXX";
    struct journal_file *file = create(directory);
    off_t size = (off_t)file->status.committed_bytes;
    CHECK(write(file->fd, "\x20\0\0\0crc.torn", 12) == 12);
    for (off_t at = 0; at < size; at++) {
        CHECK_INT(verdict_of(directory), JOURNAL_INTACT);
        flip_bit(file, at);
        CHECK(verdict_of(directory) != JOURNAL_INTACT);
        flip_bit(file, at);
    }
    while (size-- > 0) CHECK(ftruncate(file->fd, size) == 0 && verdict_of(directory) != JOURNAL_INTACT);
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
    CHECK(journal_mark(directory, "p", JOURNAL_ABANDONED));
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
    struct journal_file *file = create(directory), *next = store(directory, 6), *unfinished = store(directory, 7);
    CHECK(journal_list(directory, describe, &listed));
    CHECK(journal_file_copy_tail(next, file, file->snapshot_bytes) && journal_file_install(next, false));
    CHECK_INT(next->status.committed_bytes, file->status.committed_bytes);
    CHECK_INT(verdict_of(directory), JOURNAL_INTACT);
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
