#include "raft/vote_file.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "common/base/bytes.h"
#include "common/base/err.h"

#define NAME VOTE_FILE_NAME
#define STAMP "stamp-"
#define PAGE_BYTES 4096u
#define VOTE_PAGE 0u
#define MARK_PAGE 2u
#define VOTE_MAGIC UINT64_C(0x31455400e7bd5550) /* Starts with "PU" and ends with the format version. */
#define MARK_MAGIC UINT64_C(0x314b524de7bd5550)

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "files and messages are little-endian");

/* Both record types start with a magic and a sequence number, and end with a checksum of the preceding bytes. */
static uint32_t checksum(const void *record, size_t size)
{
    return bytes_crc32c(0, record, size - sizeof(uint32_t));
}

static uint32_t stored_checksum(const void *record, size_t size)
{
    uint32_t sum;
    memcpy(&sum, (const char *)record + size - sizeof sum, sizeof sum);
    return sum;
}

/* Reads the newest valid record of a page pair into *newest. Returns false if neither page is valid. */
static bool read_pages(struct vote_file *f, unsigned page, uint64_t magic, void *newest, size_t size)
{
    uint64_t best = 0, head[2];
    char record[sizeof(struct vote_record)];
    for (unsigned place = 0; place < 2; place++) {
        int rc = f->disk->read(f->disk->self, f->file, record, size, (uint64_t)(page + place) * PAGE_BYTES);
        if (rc == 0) memcpy(head, record, sizeof head);
        bool is_valid = rc == 0 && head[0] == magic && stored_checksum(record, size) == checksum(record, size);
        f->has_damaged_page |= !is_valid;
        if (!is_valid || head[1] <= best) continue;
        best = head[1];
        memcpy(newest, record, size);
    }
    return best > 0;
}

static int write_page(struct vote_file *f, unsigned page, const void *record, size_t size, struct text_builder *why)
{
    int rc = f->disk->write(f->disk->self, f->file, record, size, (uint64_t)page * PAGE_BYTES);
    return rc == 0 ? 0 : disk_error(why, "write", NAME, rc);
}

static int renew_stamp(struct vote_file *f, struct text_builder *why)
{
    char old[32], name[32];
    (void)snprintf(old, sizeof old, STAMP "%" PRIu64, f->stamp);
    (void)snprintf(name, sizeof name, STAMP "%" PRIu64, ++f->stamp);
    int rc = f->disk->rename(f->disk->self, old, name);
    if (rc == -ENOENT && (rc = f->disk->open(f->disk->self, name, true)) >= 0) f->disk->close(f->disk->self, rc);
    /* ENOENT means that the directory was deleted. The node continues, so that a backup can still be saved. */
    return rc >= 0 || rc == -ENOENT ? 0 : disk_error(why, "create", name, rc);
}

int vote_file_set(struct vote_file *f, uint64_t term, uint64_t vote, struct text_builder *why)
{
    f->vote.sequence++;
    f->vote.term = term;
    f->vote.vote = vote;
    f->vote.checksum = checksum(&f->vote, sizeof f->vote);
    int rc = write_page(f, VOTE_PAGE, &f->vote, sizeof f->vote, why);
    if (rc == 0) rc = write_page(f, VOTE_PAGE + 1, &f->vote, sizeof f->vote, why);
    if (rc == 0) rc = renew_stamp(f, why);
    if (rc != 0) return rc;
    rc = f->disk->sync(f->disk->self, f->file);
    return rc == 0 ? 0 : disk_error(why, "sync", NAME, rc);
}

static int write_mark(struct vote_file *f, struct entry_position at, struct text_builder *why)
{
    f->mark.at = at;
    f->mark.sequence++;
    f->mark.checksum = checksum(&f->mark, sizeof f->mark);
    f->is_mark_synced = false;
    return write_page(f, MARK_PAGE + (unsigned)(f->mark.sequence % 2), &f->mark, sizeof f->mark, why);
}

int vote_file_raise_mark(struct vote_file *f, struct entry_position at, struct text_builder *why)
{
    if (!log_position_is_before(f->mark.at, at)) return 0;
    int rc = f->is_mark_synced ? renew_stamp(f, why) : 0;
    return rc == 0 ? write_mark(f, at, why) : rc;
}

int vote_file_sync_mark(const struct vote_file *f)
{
    return f->disk->sync(f->disk->self, f->file);
}

int vote_file_create(struct vote_file *f, const struct disk *disk, uint64_t node, struct text_builder *why)
{
    *f = (struct vote_file){.disk = disk, .vote = {.magic = VOTE_MAGIC, .node = node}, .mark = {.magic = MARK_MAGIC}};
    f->file = disk->open(disk->self, NAME, true);
    if (f->file < 0) return disk_error(why, "create", NAME, f->file);
    f->is_open = true;
    int rc = disk->identify(disk->self, f->file, f->vote.file);
    rc = rc == 0 ? write_mark(f, (struct entry_position){0}, why) : disk_error(why, "stat", NAME, rc);
    if (rc == 0) rc = write_mark(f, (struct entry_position){0}, why);
    if (rc == 0) rc = vote_file_set(f, 0, 0, why);
    if (rc == 0 && (rc = disk->sync_directory(disk->self)) != 0)
        rc = disk_error(why, "sync the directory of", NAME, rc);
    if (rc != 0) vote_file_close(f);
    return rc;
}

static int detect_copy(struct vote_file *f, struct text_builder *why)
{
    OWNED(disk_numbers) stamps = {0};
    uint64_t here[2] = {0};
    int rc = f->disk->identify(f->disk->self, f->file, here);
    if (rc != 0) return disk_error(why, "stat", NAME, rc);
    rc = disk_numbers_find(f->disk, STAMP, &stamps, why);
    f->is_copy = memcmp(here, f->vote.file, sizeof here) != 0 || stamps.count > 1;
    f->stamp = stamps.count == 0 ? 0 : stamps.items[0];
    return rc;
}

static int check_owner(struct vote_file *f, uint64_t node, struct text_builder *why)
{
    if (f->vote.node != node) {
        text_append_format(why, "the log belongs to node %" PRIu64 ", but this is node %" PRIu64, f->vote.node, node);
        return ERR_CONFLICT;
    }
    if (f->is_copy) {
        text_append_cstr(why, "the file " NAME " is a copy and may lack recent votes (the data directory of one of "
                              "several coordinators can only be moved within one file system)");
        return ERR_CONFLICT;
    }
    return renew_stamp(f, why);
}

int vote_file_open(struct vote_file *f, const struct disk *disk, uint64_t node, bool is_read_only,
                   struct text_builder *why)
{
    *f = (struct vote_file){.disk = disk};
    f->file = disk->open(disk->self, NAME, false);
    if (f->file == -ENOENT) return ERR_NOT_FOUND;
    if (f->file < 0) return disk_error(why, "open", NAME, f->file);
    f->is_open = true;
    int rc = ERR_CORRUPT;
    if (read_pages(f, VOTE_PAGE, VOTE_MAGIC, &f->vote, sizeof f->vote) &&
        read_pages(f, MARK_PAGE, MARK_MAGIC, &f->mark, sizeof f->mark))
        rc = detect_copy(f, why);
    else
        text_append_cstr(why, "the file " NAME " is damaged, so this node's earlier votes are unknown");
    if (rc == 0 && !is_read_only) rc = check_owner(f, node, why);
    if (rc != 0) vote_file_close(f);
    return rc;
}

void vote_file_close(struct vote_file *f)
{
    if (f->is_open) f->disk->close(f->disk->self, f->file);
    *f = (struct vote_file){0};
}
