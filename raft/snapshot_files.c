#include "raft/snapshot_files.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/mem.h"
#include "raft/message_codec.h"

#define PREFIX "snap-"
#define TEMP_NAME "new-snap"
#define NAME_BYTES 40u
#define MAGIC UINT64_C(0x31504e53e7bd5550)

struct header { /* File header. It is followed by the configuration and the data. */
    uint64_t magic;
    uint64_t index, term;
    uint64_t configuration_index, configuration_length, data_length;
    uint32_t content_checksum; /* Covers everything after the header. */
    uint32_t checksum;
};

static void name_of(char name[NAME_BYTES], uint64_t index)
{
    (void)snprintf(name, NAME_BYTES, PREFIX "%020" PRIu64, index);
}

static uint32_t header_checksum(const struct header *header)
{
    return bytes_crc32c(0, header, sizeof *header - sizeof header->checksum);
}

/* ---- Writing ---- */

static int write_pieces(const struct disk *disk, int file, const struct header *header,
                        const struct bytes_buffer *configuration, const struct raft_snapshot *snapshot)
{
    uint64_t at = sizeof *header;
    int rc = disk->write(disk->self, file, header, sizeof *header, 0);
    if (rc == 0) rc = disk->write(disk->self, file, configuration->data, configuration->length, at);
    at += configuration->length;
    for (unsigned i = 0; rc == 0 && i < snapshot->n_bufs; at += snapshot->bufs[i++].len)
        rc = disk->write(disk->self, file, snapshot->bufs[i].base, snapshot->bufs[i].len, at);
    return rc == 0 ? disk->sync(disk->self, file) : rc;
}

int snapshot_files_write(const struct disk *disk, const struct raft_snapshot *snapshot, struct text_builder *why)
{
    OWNED(bytes_buffer) configuration = {0};
    char name[NAME_BYTES];
    name_of(name, snapshot->index);
    configuration_encode(&configuration, &snapshot->configuration);
    struct header header = {.magic = MAGIC,
                            .index = snapshot->index,
                            .term = snapshot->term,
                            .configuration_index = snapshot->configuration_index,
                            .configuration_length = configuration.length};
    header.content_checksum = bytes_crc32c(0, configuration.data, configuration.length);
    for (unsigned i = 0; i < snapshot->n_bufs; i++) {
        header.data_length += snapshot->bufs[i].len;
        header.content_checksum = bytes_crc32c(header.content_checksum, snapshot->bufs[i].base, snapshot->bufs[i].len);
    }
    header.checksum = header_checksum(&header);
    int file = disk->open(disk->self, TEMP_NAME, true), rc = file < 0 ? file : 0;
    if (rc == 0) {
        rc = write_pieces(disk, file, &header, &configuration, snapshot);
        disk->close(disk->self, file);
    }
    if (rc == 0) rc = disk->rename(disk->self, TEMP_NAME, name);
    if (rc == 0) rc = disk->sync_directory(disk->self);
    if (rc == 0) return 0;
    (void)disk->remove(disk->self, TEMP_NAME); /* Free the space, since the disk may be full. */
    return disk_error(why, "write", name, rc);
}

/* ---- Reading ---- */

struct raft_snapshot *snapshot_files_new(struct raft_snapshot_metadata metadata, struct raft_buffer data)
{
    struct raft_snapshot *snapshot = mem_alloc(sizeof *snapshot);
    *snapshot = (struct raft_snapshot){.index = metadata.index,
                                       .term = metadata.term,
                                       .configuration = metadata.configuration,
                                       .configuration_index = metadata.configuration_index,
                                       .bufs = mem_alloc(sizeof data),
                                       .n_bufs = 1};
    snapshot->bufs[0] = data;
    return snapshot;
}

void snapshot_files_free(struct raft_snapshot *snapshot)
{
    if (snapshot == NULL) return;
    raft_configuration_close(&snapshot->configuration);
    free(snapshot->bufs[0].base);
    free(snapshot->bufs);
    free(snapshot);
}

/* Returns NULL if the snapshot is damaged. */
static struct raft_snapshot *decode(struct bytes in)
{
    struct header header;
    struct bytes configuration;
    struct raft_configuration members;
    if (!bytes_take(&in, &header, sizeof header) || header.magic != MAGIC ||
        header.checksum != header_checksum(&header))
        return NULL;
    if (bytes_crc32c(0, in.data, in.length) != header.content_checksum ||
        !bytes_cut(&in, header.configuration_length, &configuration))
        return NULL;
    if (in.length != header.data_length || configuration_decode(&members, configuration) != 0) return NULL;
    struct raft_buffer data = {.base = mem_alloc(in.length + 1), .len = in.length};
    if (in.length > 0) memcpy(data.base, in.data, in.length);
    return snapshot_files_new(
        (struct raft_snapshot_metadata){header.index, header.term, members, header.configuration_index}, data);
}

static int read_one(const struct disk *disk, uint64_t index, struct raft_snapshot **out, struct text_builder *problems)
{
    OWNED(bytes_buffer) content = {0};
    char name[NAME_BYTES];
    name_of(name, index);
    int rc = disk_read_file(disk, name, &content);
    if (rc == -ENOENT) return 0; /* The file was pruned concurrently. */
    if (rc != 0) return disk_error(problems, "read", name, rc);
    *out = decode(bytes_buffer_view(&content));
    return *out != NULL ? 0 : disk_quarantine(disk, name, "is damaged", problems);
}

int snapshot_files_read(const struct disk *disk, struct raft_snapshot **out, struct text_builder *problems)
{
    OWNED(disk_numbers) all = {0};
    *out = NULL;
    int rc = disk_numbers_find(disk, PREFIX, &all, problems);
    for (size_t i = all.count; rc == 0 && *out == NULL && i > 0; i--)
        rc = read_one(disk, all.items[i - 1], out, problems);
    return rc;
}

void snapshot_files_check(const struct disk *disk, struct text_builder *damage)
{
    OWNED(disk_numbers) all = {0};
    int rc = disk_numbers_find(disk, PREFIX, &all, damage);
    for (size_t i = 0; rc == 0 && i < all.count; i++) {
        struct raft_snapshot *snapshot = NULL;
        rc = read_one(disk, all.items[i], &snapshot, damage);
        snapshot_files_free(snapshot);
    }
}

int snapshot_files_prune(const struct disk *disk, unsigned keep_count, uint64_t *oldest, struct text_builder *why)
{
    OWNED(disk_numbers) all = {0};
    int rc = disk_numbers_find(disk, PREFIX, &all, why);
    size_t remove_count = all.count > keep_count ? all.count - keep_count : 0;
    *oldest = remove_count < all.count ? all.items[remove_count] : 0;
    for (size_t i = 0; rc == 0 && i < remove_count; i++) {
        char name[NAME_BYTES];
        name_of(name, all.items[i]);
        int removed = disk->remove(disk->self, name);
        /* ENOENT means that a concurrent check found the file damaged and renamed it. */
        if (removed != 0 && removed != -ENOENT) rc = disk_error(why, "remove", name, removed);
    }
    return rc;
}
