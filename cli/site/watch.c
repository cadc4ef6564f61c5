/* Compares the versions of the programs, spec files, imports and data files under a path. */
#include "cli/site/watch.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <sys/stat.h>

#include "cli/core/input.h"
#include "common/base/bytes.h"

#define POLL_MS 300u
/* A second write within one tick of a file system's clock can leave the metadata unchanged. FAT has ticks of 2 s. */
#define TIMESTAMP_TICK_MS 3000u

/* Hashes the metadata of a file, and also the names in a folder. Returns false if they cannot be read. */
static bool add_stamp(uint64_t *stamp, const char *path)
{
    struct statx s;
    /* A network file system would otherwise return cached attributes for up to a minute. */
    if (statx(AT_FDCWD, path, AT_STATX_FORCE_SYNC, STATX_BASIC_STATS, &s) != 0) return errno == ENOENT;
    uint64_t fields[] = {s.stx_dev_major,    s.stx_dev_minor, s.stx_ino, s.stx_size, (uint64_t)s.stx_ctime.tv_sec,
                         s.stx_ctime.tv_nsec};
    *stamp += text_hash(bytes_hash(BYTES_HASH_SEED, fields, sizeof fields), text_of(path));
    if (!S_ISDIR(s.stx_mode)) return true;
    DIR *folder = opendir(path);
    if (folder == NULL) return false;
    for (struct dirent *entry; (entry = readdir(folder)) != NULL;)
        *stamp += text_hash(entry->d_type, text_of(entry->d_name));
    return closedir(folder) == 0;
}

/* Reads the files, to follow their references, only if their metadata has changed recently. */
static uint64_t read_version(struct watch *watch, uint64_t now_ms)
{
    uint64_t stamp = 0;
    bool is_complete = !watch->files.is_incomplete;
    MAP_EACH (entry, &watch->files.paths) is_complete &= add_stamp(&stamp, entry->key);
    if (!is_complete || stamp != watch->stamp) watch->stamped_ms = now_ms;
    watch->stamp = stamp;
    if (watch->read_ms >= watch->stamped_ms + TIMESTAMP_TICK_MS) return watch->seen;
    site_files_free(&watch->files);
    watch->files = (struct site_files){0};
    watch->read_ms = now_ms;
    site_files_add(&watch->files, watch->path);
    return input_set_version(&watch->files.existing);
}

void watch_start(struct watch *watch, const char *path)
{
    *watch = (struct watch){.path = path};
    watch->reported = watch->seen = read_version(watch, 0);
}

bool watch_has_changed(struct watch *watch, uint64_t now_ms)
{
    if (now_ms < watch->poll_at_ms) return false;
    uint64_t before = watch->seen;
    watch->poll_at_ms = now_ms + POLL_MS;
    watch->seen = read_version(watch, now_ms);
    if (watch->seen != before || watch->seen == watch->reported) return false;
    watch->reported = watch->seen;
    return true;
}

bool watch_is_settled(const struct watch *watch)
{
    return watch->seen == watch->reported;
}
