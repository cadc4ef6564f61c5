/* Implements the in-memory disk for fault injection. */
#include "tests/unit/raft/fake_disk.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/base/mem.h"

#define SECTOR 512u

static struct fake_file *find(struct fake_disk *d, const char *name)
{
    for (unsigned i = 0; i < FAKE_FILES_MAX; i++)
        if (strcmp(d->files[i].name, name) == 0) return &d->files[i];
    return NULL;
}

static bool fails(struct fake_disk *d)
{
    d->calls++;
    return d->fails_at != 0 && d->calls >= d->fails_at;
}

static struct fake_file *free_slot(struct fake_disk *d)
{
    for (unsigned i = 0; i < FAKE_FILES_MAX; i++)
        if (d->files[i].name[0] == '\0' && d->files[i].durable_name[0] == '\0') return &d->files[i];
    UNREACHABLE();
}

/* Removes the file's name. A power failure can undo the removal until the directory is synced. */
static void unlink_file(struct fake_file *file)
{
    file->name[0] = '\0';
}

static int fake_open(void *self, const char *name, bool is_new)
{
    struct fake_disk *d = self;
    struct fake_file *file = find(d, name);
    if (!is_new) return file == NULL ? -ENOENT : (int)(file - d->files);
    if (fails(d)) return -EIO;
    if (file != NULL) unlink_file(file);
    file = free_slot(d);
    free(file->data);
    free(file->durable);
    *file = (struct fake_file){.inode = ++d->inodes};
    (void)snprintf(file->name, sizeof file->name, "%s", name);
    return (int)(file - d->files);
}

static void fake_close(void *self, int file)
{
    (void)self, (void)file;
}

static int64_t fake_size(void *self, int file)
{
    return (int64_t)((struct fake_disk *)self)->files[file].length;
}

static int fake_read(void *self, int file, void *out, size_t length, uint64_t offset)
{
    struct fake_file *f = &((struct fake_disk *)self)->files[file];
    if (offset + length > f->length) return -ENODATA;
    if (length > 0) memcpy(out, f->data + offset, length);
    return 0;
}

static int fake_write(void *self, int file, const void *data, size_t length, uint64_t offset)
{
    struct fake_file *f = &((struct fake_disk *)self)->files[file];
    if (fails(self)) return -EIO;
    if (offset + length > f->length) {
        f->data = mem_realloc_array(f->data, offset + length, 1);
        memset(f->data + f->length, 0, offset + length - f->length);
        f->length = offset + length;
    }
    if (length > 0) memcpy(f->data + offset, data, length);
    return 0;
}

static int fake_truncate(void *self, int file, uint64_t length)
{
    if (fails(self)) return -EIO;
    struct fake_file *f = &((struct fake_disk *)self)->files[file];
    if (length < f->length) f->length = length;
    return 0;
}

static void make_durable(struct fake_file *f)
{
    f->durable = mem_realloc_array(f->durable, f->length + 1, 1);
    if (f->length > 0) memcpy(f->durable, f->data, f->length);
    f->durable_length = f->length;
}

static int fake_sync(void *self, int file)
{
    if (fails(self)) return -EIO;
    make_durable(&((struct fake_disk *)self)->files[file]);
    return 0;
}

static int fake_rename(void *self, const char *from, const char *to)
{
    struct fake_file *file = find(self, from), *old = find(self, to);
    if (fails(self)) return -EIO;
    if (file == NULL) return -ENOENT;
    if (old != NULL) unlink_file(old);
    (void)snprintf(file->name, sizeof file->name, "%s", to);
    return 0;
}

static int fake_remove(void *self, const char *name)
{
    struct fake_file *file = find(self, name);
    if (fails(self)) return -EIO;
    if (file == NULL) return -ENOENT;
    unlink_file(file);
    return 0;
}

static int fake_sync_directory(void *self)
{
    struct fake_disk *d = self;
    if (fails(d)) return -EIO;
    for (unsigned i = 0; i < FAKE_FILES_MAX; i++)
        memcpy(d->files[i].durable_name, d->files[i].name, sizeof d->files[i].name);
    return 0;
}

static int fake_list(void *self, void (*visit)(void *arg, const char *name), void *arg)
{
    struct fake_disk *d = self;
    for (unsigned i = 0; i < FAKE_FILES_MAX; i++)
        if (d->files[i].name[0] != '\0') visit(arg, d->files[i].name);
    return 0;
}

static int fake_identify(void *self, int file, uint64_t out[2])
{
    out[0] = ((struct fake_disk *)self)->files[file].inode;
    out[1] = 1;
    return 0;
}

void fake_disk_init(struct fake_disk *d)
{
    *d = (struct fake_disk){.disk = {.self = d,
                                     .open = fake_open,
                                     .close = fake_close,
                                     .size = fake_size,
                                     .read = fake_read,
                                     .write = fake_write,
                                     .truncate = fake_truncate,
                                     .sync = fake_sync,
                                     .rename = fake_rename,
                                     .remove = fake_remove,
                                     .sync_directory = fake_sync_directory,
                                     .list = fake_list,
                                     .identify = fake_identify}};
}

void fake_disk_free(struct fake_disk *d)
{
    for (unsigned i = 0; i < FAKE_FILES_MAX; i++) {
        free(d->files[i].data);
        free(d->files[i].durable);
    }
    *d = (struct fake_disk){0};
}

void fake_disk_copy(struct fake_disk *to, const struct fake_disk *from)
{
    fake_disk_init(to);
    to->inodes = from->inodes;
    for (unsigned i = 0; i < FAKE_FILES_MAX; i++) {
        to->files[i] = from->files[i];
        to->files[i].durable = NULL;
        to->files[i].data = mem_alloc(from->files[i].length + 1);
        if (from->files[i].length > 0) memcpy(to->files[i].data, from->files[i].data, from->files[i].length);
        make_durable(&to->files[i]);
    }
}

/* Applies a power failure to one file. Each unsynced sector, and the file length, randomly keeps its old or new
 * value. */
static void lose_unsynced(struct fake_file *f, struct rng *rng)
{
    size_t length = rng_below(rng, 2) == 0 ? f->durable_length : f->length;
    uint8_t *data = mem_zalloc(length + 1);
    for (size_t at = 0; at < length; at += SECTOR) {
        size_t piece = length - at < SECTOR ? length - at : SECTOR;
        bool is_new = rng_below(rng, 2) == 0;
        const uint8_t *from = is_new ? f->data : f->durable;
        size_t source_length = is_new ? f->length : f->durable_length;
        if (at < source_length) memcpy(data + at, from + at, source_length - at < piece ? source_length - at : piece);
    }
    free(f->data);
    f->data = data;
    f->length = length;
    make_durable(f);
}

void fake_disk_cut_power(struct fake_disk *d, struct rng *rng)
{
    /* Unsynced directory changes all survive or are all lost, because a journaling file system does not reorder
     * them. */
    bool has_names = rng_below(rng, 2) == 0;
    for (unsigned i = 0; i < FAKE_FILES_MAX; i++) {
        struct fake_file *f = &d->files[i];
        if (!has_names) memcpy(f->name, f->durable_name, sizeof f->name);
        memcpy(f->durable_name, f->name, sizeof f->name);
        lose_unsynced(f, rng);
    }
    d->fails_at = 0;
}

struct fake_file *fake_disk_find(struct fake_disk *d, const char *prefix, unsigned nth)
{
    for (unsigned i = 0; i < FAKE_FILES_MAX; i++)
        if (d->files[i].name[0] != '\0' && strncmp(d->files[i].name, prefix, strlen(prefix)) == 0 && nth-- == 0)
            return &d->files[i];
    return NULL;
}
