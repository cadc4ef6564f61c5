/* The spill file is a sequence of chunks. Each chunk has a 64-bit length and contains whole records. */
#include "worker/connectors/api/spill.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

#include "common/base/file.h"
#include "common/base/text.h"

#define CHUNK_BYTES (256u << 10)

static int create_file(const char *directory)
{
    struct text_builder pattern = {0};
    if (directory == NULL) directory = getenv("TMPDIR");
    text_append_format(&pattern, "%s/perun-spill-XXXXXX", directory == NULL ? "/var/tmp" : directory);
    char *path = text_builder_take(&pattern);
    int fd = mkostemp(path, O_CLOEXEC);
    if (fd >= 0) (void)unlink(path);
    free(path);
    return fd;
}

static void write_tail(struct spill *spill, const char *directory)
{
    uint64_t length = spill->tail.length;
    int fd = spill->write_at > 0 ? spill->fd : create_file(directory);
    if (fd < 0 || !file_write(fd, &length, sizeof length) || !file_write(fd, spill->tail.data, length)) {
        spill->error = errno;
        if (fd >= 0 && spill->write_at == 0) (void)close(fd);
        return;
    }
    spill->fd = fd;
    spill->write_at += sizeof length + length;
    spill->tail.length = 0;
}

void spill_push(struct spill *spill, const char *directory, struct bytes record)
{
    bytes_buffer_append(&spill->tail, record.data, record.length);
    spill->bytes += record.length;
    if (spill->tail.length >= CHUNK_BYTES && spill->error == 0) write_tail(spill, directory);
}

static bool read_next(struct spill *spill, void *data, size_t length)
{
    ssize_t count = pread(spill->fd, data, length, (off_t)spill->read_at);
    spill->read_at += length;
    return count == (ssize_t)length;
}

int spill_pop(struct spill *spill, struct bytes_buffer *out)
{
    uint64_t length;
    if (spill->read_at == spill->write_at) {
        bytes_buffer_append(out, spill->tail.data, spill->tail.length);
        spill_free(spill);
        return 0;
    }
    if (!read_next(spill, &length, sizeof length) || length > spill->bytes) return ERR_IO;
    if (!read_next(spill, bytes_buffer_reserve(out, length), length)) return ERR_IO;
    out->length += length;
    spill->bytes -= length;
    /* Release the disk space now, because the queue may never become empty under steady load. */
    (void)fallocate(spill->fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 0, (off_t)spill->read_at);
    if (spill->bytes == 0) spill_free(spill);
    return 0;
}

void spill_free(struct spill *spill)
{
    if (spill->write_at > 0) (void)close(spill->fd);
    bytes_buffer_free(&spill->tail);
    *spill = (struct spill){0};
}
