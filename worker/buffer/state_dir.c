/* Reaches a moved state directory through its file descriptor. */
#include "worker/buffer/state_dir.h"

#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>

#include "common/base/directory_watch.h"
#include "common/base/log.h"

static struct directory_watch watch;
static const char *given_path;
static atomic_bool is_moved;

void state_dir_watch(const char *path)
{
    directory_watch_free(&watch);
    directory_watch_init(&watch, path);
    given_path = path;
}

bool state_dir_describe_move(struct text_builder *out)
{
    if (!is_moved) return false;
    directory_watch_describe(&watch, out);
    return true;
}

void state_dir_poll(void)
{
    OWNED(text_builder) cause = {0};
    if (directory_watch_is_moved(&watch) == is_moved) return;
    is_moved = !is_moved;
    if (state_dir_describe_move(&cause))
        log_event(EVENT_DIRECTORY_MOVED, "cause=%s", log_quote(text_builder_cstr(&cause)));
    else
        log_event(EVENT_DIRECTORY_RETURNED, "directory=%s", log_quote(watch.path));
}

const char *state_dir_follow(const char *path)
{
    static _Thread_local char current[NAME_MAX + 32];
    if (given_path == NULL || !text_starts_with(text_of(path), given_path) || !directory_watch_is_moved(&watch))
        return path;
    (void)snprintf(current, sizeof current, "/proc/self/fd/%d%s", watch.fd, path + strlen(given_path));
    return current;
}
