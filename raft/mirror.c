/* A disk that applies each change to two directories, and the update of a mirror at startup. */
#include "raft/mirror.h"

#include <errno.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/mem.h"
#include "raft/vote_file.h"

#define OPEN_FILES_MAX 64 /* Each thread of the pool has at most a few files open. */

struct pair {
    atomic_bool is_used;
    int first, second; /* `second` is negative if the mirror lacks the file. The next start copies it. */
};

struct mirror {
    struct disk first, second;
    struct pair files[OPEN_FILES_MAX]; /* Indexed by file handle. */
};

/* ---- The disk ---- */

static int ignore_missing(int rc)
{
    return rc == -ENOENT ? 0 : rc;
}

static void close_both(void *self, int file)
{
    struct mirror *m = self;
    struct pair *pair = &m->files[file];
    if (pair->first >= 0) m->first.close(m->first.self, pair->first);
    if (pair->second >= 0) m->second.close(m->second.self, pair->second);
    pair->is_used = false;
}

static int open_both(void *self, const char *name, bool is_new)
{
    struct mirror *m = self;
    int file = 0;
    while (atomic_exchange(&m->files[file].is_used, true)) INVARIANT(++file < OPEN_FILES_MAX);
    struct pair *pair = &m->files[file];
    pair->first = m->first.open(m->first.self, name, is_new);
    int rc = pair->second = pair->first < 0 ? pair->first : m->second.open(m->second.self, name, is_new);
    if (pair->first >= 0 && ignore_missing(rc) >= 0) return file;
    close_both(m, file);
    return rc;
}

static int64_t size_of_first(void *self, int file)
{
    const struct mirror *m = self;
    return m->first.size(m->first.self, m->files[file].first);
}

static int read_first(void *self, int file, void *out, size_t length, uint64_t offset)
{
    const struct mirror *m = self;
    return m->first.read(m->first.self, m->files[file].first, out, length, offset);
}

static int list_first(void *self, void (*visit)(void *arg, const char *name), void *arg)
{
    const struct mirror *m = self;
    return m->first.list(m->first.self, visit, arg);
}

static int identify_first(void *self, int file, uint64_t out[2])
{
    const struct mirror *m = self;
    return m->first.identify(m->first.self, m->files[file].first, out);
}

static int write_both(void *self, int file, const void *data, size_t length, uint64_t offset)
{
    const struct mirror *m = self;
    int second = m->files[file].second, rc = m->first.write(m->first.self, m->files[file].first, data, length, offset);
    return rc != 0 || second < 0 ? rc : m->second.write(m->second.self, second, data, length, offset);
}

static int truncate_both(void *self, int file, uint64_t length)
{
    const struct mirror *m = self;
    int second = m->files[file].second, rc = m->first.truncate(m->first.self, m->files[file].first, length);
    return rc != 0 || second < 0 ? rc : m->second.truncate(m->second.self, second, length);
}

static int sync_both(void *self, int file)
{
    const struct mirror *m = self;
    int second = m->files[file].second, rc = m->first.sync(m->first.self, m->files[file].first);
    return rc != 0 || second < 0 ? rc : m->second.sync(m->second.self, second);
}

static int rename_both(void *self, const char *from, const char *to)
{
    const struct mirror *m = self;
    int rc = m->first.rename(m->first.self, from, to);
    return rc != 0 ? rc : ignore_missing(m->second.rename(m->second.self, from, to));
}

static int remove_both(void *self, const char *name)
{
    const struct mirror *m = self;
    int rc = m->first.remove(m->first.self, name), second = ignore_missing(m->second.remove(m->second.self, name));
    return rc != 0 ? rc : second;
}

static int sync_directories(void *self)
{
    const struct mirror *m = self;
    int rc = m->first.sync_directory(m->first.self);
    return rc != 0 ? rc : m->second.sync_directory(m->second.self);
}

static void mirror_free(void *self)
{
    struct mirror *m = self;
    disk_close(&m->first);
    disk_close(&m->second);
    free(m);
}

int mirror_open(struct disk *out, const char *directory, const char *mirror, struct text_builder *why)
{
    struct mirror *m = mem_zalloc(sizeof *m);
    if (disk_open(&m->first, directory, why) != 0 || disk_open(&m->second, mirror, why) != 0) {
        mirror_free(m);
        return ERR_IO;
    }
    *out = (struct disk){
        .self = m,
        .open = open_both,
        .close = close_both,
        .size = size_of_first,
        .read = read_first,
        .write = write_both,
        .truncate = truncate_both,
        .sync = sync_both,
        .rename = rename_both,
        .remove = remove_both,
        .sync_directory = sync_directories,
        .list = list_first,
        .identify = identify_first,
        .release = mirror_free,
    };
    return 0;
}

/* ---- Updating the mirror ---- */

struct update {
    struct disk from, to;
    int rc;
    struct text_builder *why;
};

/* Overwrites the file in place. After a crash, the copies differ only at their ends, so an interrupted update damages
 * no entry. */
static int overwrite(const struct disk *disk, const char *name, struct bytes content, bool is_new)
{
    int file = disk->open(disk->self, name, is_new);
    if (file < 0) return file;
    int rc = disk->write(disk->self, file, content.data, content.length, 0);
    if (rc == 0) rc = disk->truncate(disk->self, file, content.length);
    if (rc == 0) rc = disk->sync(disk->self, file);
    disk->close(disk->self, file);
    return rc;
}

static void update_file(struct update *u, const char *name)
{
    OWNED(bytes_buffer) wanted = {0}, found = {0};
    if (u->rc != 0) return;
    int rc = disk_read_file(&u->from, name, &wanted), found_rc = disk_read_file(&u->to, name, &found);
    bool is_same = found_rc == 0 && found.length == wanted.length &&
                   (found.length == 0 || memcmp(found.data, wanted.data, found.length) == 0);
    /* Loading removes a segment that has only zeros. A full disk may have no space for its copy. */
    bool is_unused = rc == 0 && wanted.length > 0 && wanted.data[0] == 0 &&
                     memcmp(wanted.data, wanted.data + 1, wanted.length - 1) == 0;
    if (rc == -ENOENT || is_unused)
        rc = ignore_missing(u->to.remove(u->to.self, name));
    else if (rc == 0 && !is_same)
        rc = overwrite(&u->to, name, bytes_buffer_view(&wanted), found_rc == -ENOENT);
    if (rc != 0) u->rc = disk_error(u->why, "mirror", name, rc);
}

static void on_source_name(void *update, const char *name)
{
    if (strcmp(name, VOTE_FILE_NAME) != 0) update_file(update, name);
}

static void on_mirror_name(void *update, const char *name)
{
    struct update *u = update;
    int file = u->from.open(u->from.self, name, false);
    if (file >= 0) u->from.close(u->from.self, file);
    if (file == -ENOENT) update_file(u, name);
}

int mirror_update(const char *directory, const char *mirror, struct text_builder *why)
{
    struct update u = {.why = why};
    if (disk_open(&u.from, directory, why) != 0 || disk_open(&u.to, mirror, why) != 0) u.rc = ERR_IO;
    int rc = u.rc != 0 ? 0 : u.from.list(u.from.self, on_source_name, &u);
    if (rc == 0 && u.rc == 0) rc = u.to.list(u.to.self, on_mirror_name, &u);
    if (rc == 0) update_file(&u, VOTE_FILE_NAME);
    if (rc == 0 && u.rc == 0) rc = u.to.sync_directory(u.to.self);
    disk_close(&u.from);
    disk_close(&u.to);
    return rc == 0 ? u.rc : disk_error(why, "update", mirror, rc);
}
