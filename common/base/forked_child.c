/* Runs a callback in a forked child and reads its result from a pipe. */
#include "common/base/forked_child.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "common/base/file.h"

#define NICENESS 10 /* A background child must not take CPU time away from its parent. */
#define PIECE_BYTES (2u << 20) /* A multiple of the page size. */

static bool read_all(int fd, void *data, size_t length)
{
    char *at = data;
    while (length > 0) {
        ssize_t got = read(fd, at, length);
        if (got < 0 && errno == EINTR) continue;
        if (got <= 0) return false;
        at += got;
        length -= (size_t)got;
    }
    return true;
}

/* Closes inherited descriptors and arranges for the child to die with its parent. The parent's sockets and file locks
 * must not outlive the parent. */
static void isolate_child(int out, pid_t parent)
{
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent) _exit(1);
    if (out > STDERR_FILENO + 1) (void)close_range(STDERR_FILENO + 1, (unsigned)out - 1, 0);
    (void)close_range((unsigned)out + 1, ~0u, 0);
}

/* If memory runs out, the kernel then kills the child instead of its larger parent. */
static void volunteer_for_oom_kill(void)
{
    int fd = open("/proc/self/oom_score_adj", O_WRONLY | O_CLOEXEC);
    if (fd < 0) return;
    (void)!write(fd, "1000", 4);
    (void)close(fd);
}

/* Frees each piece once the parent has it, so that the two processes together have only one copy. */
static bool hand_over(int out, uint8_t *data, size_t length)
{
    for (size_t piece; length > 0; data += piece, length -= piece) {
        piece = PIECE_BYTES - (uintptr_t)data % PIECE_BYTES;
        if (piece > length) piece = length;
        if (!file_write(out, data, piece)) return false;
        if (piece == PIECE_BYTES) (void)madvise(data, piece, MADV_DONTNEED);
    }
    return true;
}

/* Writes the length and then the content. Uses _exit to skip the parent's exit handlers. */
static _Noreturn void write_state(forked_child_fn write, void *self, int out)
{
    struct bytes_buffer content = {0};
    bool is_ok = write(self, &content) == 0;
    uint64_t length = content.length;
    is_ok = is_ok && file_write(out, &length, sizeof length) && hand_over(out, content.data, content.length);
    _exit(is_ok ? 0 : 1);
}

int forked_child_start(struct forked_child *child, forked_child_fn write, void *self)
{
    return forked_child_start_with(child, FORKED_CHILD_BACKGROUND, -1, write, self);
}

int forked_child_start_with(struct forked_child *child, enum forked_child_priority priority, int input,
                            forked_child_fn write, void *self)
{
    int ends[2];
    sigset_t all, before;
    pid_t parent = getpid();
    if (pipe2(ends, O_CLOEXEC) != 0) return ERR_FULL;
    (void)sigfillset(&all);
    /* Keep signals blocked in the child, so that it never runs the parent's handlers. */
    (void)sigprocmask(SIG_BLOCK, &all, &before);
    pid_t process = fork();
    if (process == 0) {
        if (input >= 0) (void)dup2(input, STDIN_FILENO);
        isolate_child(ends[1], parent);
        volunteer_for_oom_kill();
        if (priority == FORKED_CHILD_BACKGROUND) (void)setpriority(PRIO_PROCESS, 0, NICENESS);
        write_state(write, self, ends[1]);
    }
    (void)sigprocmask(SIG_SETMASK, &before, NULL);
    (void)close(ends[1]);
    if (process < 0) {
        (void)close(ends[0]);
        return ERR_FULL;
    }
    *child = (struct forked_child){.process = process, .pipe = ends[0]};
    return 0;
}

int forked_child_finish(struct forked_child *child, struct bytes_buffer *out)
{
    struct bytes_buffer content = {0};
    uint64_t length = 0;
    bool is_ok = read_all(child->pipe, &length, sizeof length) &&
                 read_all(child->pipe, bytes_buffer_reserve(&content, length), length);
    (void)close(child->pipe);
    /* waitpid fails with ECHILD if SIGCHLD is ignored, which is harmless. */
    while (waitpid(child->process, NULL, 0) < 0 && errno == EINTR) continue;
    *child = (struct forked_child){0};
    content.length = length;
    if (is_ok)
        *out = content;
    else
        bytes_buffer_free(&content);
    return is_ok ? 0 : ERR_CLOSED;
}
