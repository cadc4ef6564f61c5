/* Compares the versions of the programs, spec files, imports and data files under a path. */
#include "cli/site/watch.h"

#include "cli/core/input.h"
#include "cli/site/site_files.h"

#define POLL_MS 300u

static uint64_t read_version(const char *path)
{
    OWNED(site_files) files = {0};
    site_files_add(&files, path);
    return input_set_version(&files.existing);
}

struct watch watch_start(const char *path)
{
    uint64_t version = read_version(path);
    return (struct watch){.path = path, .reported = version, .seen = version};
}

bool watch_has_changed(struct watch *watch, uint64_t now_ms)
{
    if (now_ms < watch->poll_at_ms) return false;
    uint64_t before = watch->seen;
    watch->poll_at_ms = now_ms + POLL_MS;
    watch->seen = read_version(watch->path);
    if (watch->seen != before || watch->seen == watch->reported) return false;
    watch->reported = watch->seen;
    return true;
}

bool watch_is_settled(const struct watch *watch)
{
    return watch->seen == watch->reported;
}
