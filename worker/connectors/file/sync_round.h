/* Syncs the files that a sink has written since its previous round. All functions run on the data thread. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/workdir.h"
#include "worker/connectors/api/data_thread.h"

#define SYNC_ROUND_FILES_MAX 4u /* A round with more files syncs their file systems instead. */

struct sync_round { /* The caller allocates it zeroed, and sets the first three fields. */
    void (*on_done)(void *self, int error); /* `error` is 0 or an errno value. The round is freed afterwards. */
    void *self;
    struct bytes_buffer positions; /* The outbox positions of the rows, as uint64_t. */
    uint32_t files_count;
    bool has_more_files; /* The round syncs whole file systems. The caller may set this. */

    /* Private. */
    struct workdir_file *files;
    bool has_new_file;
    struct data_thread *thread; /* NULL until the start. */
    struct thread_task task;
    int error;
};

/* May take the file, and then zeroes *file. With `is_new`, the round also syncs the folders that lead to it. */
void sync_round_add(struct sync_round *round, struct workdir_file *file, bool is_new);
MUST_CHECK bool sync_round_start(struct sync_round *round, struct data_thread *thread); /* False if out of threads. */
void sync_round_drop(struct sync_round *round); /* Suppresses on_done, and does not wait for the disk. Accepts NULL. */
