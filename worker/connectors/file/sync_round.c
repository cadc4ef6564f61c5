/* Each round has a detached thread. In libuv's pool, a hung disk would block the syncs of the journals and keep the
 * loop from ending. */
#include "worker/connectors/file/sync_round.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <unistd.h>

#include "common/base/mem.h"

/* Guards `on_done` of the running rounds. After a drop, the data thread may no longer exist. */
static pthread_mutex_t drop_lock = PTHREAD_MUTEX_INITIALIZER;

void sync_round_add(struct sync_round *round, struct workdir_file *file, bool is_new)
{
    bool has_device = false;
    round->has_new_file |= is_new;
    for (uint32_t i = 0; i < round->files_count; i++) {
        if (round->files[i].status.st_dev != file->status.st_dev) continue;
        if (round->files[i].status.st_ino == file->status.st_ino) return;
        has_device = true;
    }
    round->has_more_files |= round->files_count >= SYNC_ROUND_FILES_MAX;
    if (round->has_more_files && has_device) return;
    round->files = mem_realloc_array(round->files, round->files_count + 1, sizeof *round->files);
    round->files[round->files_count++] = *file;
    *file = (struct workdir_file){0};
}

/* Returns false and sets errno on failure. The mode of a folder can forbid the read access that its sync needs. */
static bool sync_folders(const struct workdir_file *file)
{
    OWNED(text_builder) path = {0};
    bool is_synced = true;
    for (uint32_t i = 0; is_synced && i < file->depth; i++) {
        text_append_cstr(&path, i == 0 ? "." : "/..");
        int fd = openat(file->folder, text_builder_cstr(&path), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
        if (fd < 0) return syncfs(file->fd) == 0;
        is_synced = fsync(fd) == 0;
        (void)close(fd);
    }
    return is_synced;
}

/* Returns 0 or an errno value. A file system without syncs has done what it can. */
static int sync_file(const struct sync_round *round, uint32_t index)
{
    const struct workdir_file *file = &round->files[index];
    for (uint32_t i = 0; round->has_more_files && i < index; i++)
        if (round->files[i].status.st_dev == file->status.st_dev) return 0;
    bool is_synced = round->has_more_files ? syncfs(file->fd) == 0
                                           : fdatasync(file->fd) == 0 && (!round->has_new_file || sync_folders(file));
    return is_synced || errno == EINVAL || errno == ENOTSUP || errno == ENOSYS ? 0 : errno;
}

static void free_round(struct sync_round *round)
{
    for (uint32_t i = 0; i < round->files_count; i++) workdir_file_free(&round->files[i]);
    free(round->files);
    bytes_buffer_free(&round->positions);
    free(round);
}

static void on_synced(struct thread_task *task)
{
    struct sync_round *round = container_of(task, struct sync_round, task);
    if (round->on_done != NULL) round->on_done(round->self, round->error);
    free_round(round);
}

static void thread_main(void *arg)
{
    struct sync_round *round = arg;
    for (uint32_t i = 0; round->error == 0 && i < round->files_count; i++) round->error = sync_file(round, i);
    (void)pthread_mutex_lock(&drop_lock);
    bool is_dropped = round->on_done == NULL;
    if (!is_dropped) data_thread_post(round->thread, &round->task);
    (void)pthread_mutex_unlock(&drop_lock);
    if (is_dropped) free_round(round);
}

bool sync_round_start(struct sync_round *round, struct data_thread *thread)
{
    uv_thread_t id;
    round->thread = thread;
    round->task.run = on_synced;
    if (thread_create_without_signals(&id, thread_main, round) == 0) return pthread_detach(id) == 0;
    round->thread = NULL;
    return false;
}

void sync_round_drop(struct sync_round *round)
{
    if (round == NULL) return;
    if (round->thread == NULL) {
        free_round(round);
        return;
    }
    (void)pthread_mutex_lock(&drop_lock);
    round->on_done = NULL;
    (void)pthread_mutex_unlock(&drop_lock);
}
