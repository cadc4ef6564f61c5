/* Follows the state directory of the worker process if it is moved. The worker then keeps its files complete, and never
 * changes a directory that has taken the path. */
#pragma once

#include "common/base/text.h"

/* Call before any other thread uses the directory. Borrows `path`. NULL ends the watch. */
void state_dir_watch(const char *path);
/* Logs a move or a return. Call about once a second, from one thread. */
void state_dir_poll(void);
/* Returns false unless the last poll found the directory moved. Otherwise appends the cause. Any thread may call it. */
bool state_dir_describe_move(struct text_builder *out);
/* Returns `path`, unless it begins with a state directory that has moved. The result is then the current path of the
 * same file, and is valid until the thread's next call. Preserves errno. */
const char *state_dir_follow(const char *path);

enum sync_mode { /* When a journal in the state directory is synced. */
                 SYNC_LAZY, /* Periodically. */
                 SYNC_AUTO, /* Before each commit while the disk keeps up, and otherwise periodically. */
                 SYNC_ALWAYS, /* Before each commit. A slow or failing disk holds up the pipeline. */
};
