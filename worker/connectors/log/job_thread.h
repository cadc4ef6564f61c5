/* Runs the blocking calls of a client library on a thread of their own, one job at a time. The thread owns the job's
 * data while `is_busy` is set. Otherwise the loop owns it. */
#pragma once

#include "worker/connectors/api/data_thread.h"

struct job_thread;

struct job_thread_ops {
    /* Runs on the thread. Returns NULL, or an error that stays valid until the next job. */
    const char *(*work)(struct job_thread *thread);
    void (*on_exit)(struct job_thread *thread); /* Runs on the thread after its last job. */
    void (*on_done)(struct job_thread *thread, const char *error); /* Runs on the loop. */
    void (*on_closed)(struct job_thread *thread); /* Runs on the loop, and frees the enclosing struct. */
};

struct job_thread { /* Must be zeroed before job_thread_open. */
    bool is_busy;
    /* The remaining fields are private. */
    const struct job_thread_ops *ops;
    uv_thread_t id;
    uv_sem_t request;
    uv_async_t response;
    const char *error;
    bool is_started;
    _Atomic bool is_done, is_closing, has_exited;
    _Atomic int socket; /* A duplicate of the watched socket, or 0. The thread that takes it out closes it. */
};

void job_thread_open(struct job_thread *thread, uv_loop_t *loop, const struct job_thread_ops *ops);
void job_thread_run(struct job_thread *thread); /* Starts a job. The thread must not be busy. */
bool job_thread_is_closing(const struct job_thread *thread); /* Lets a long job return early. */
/* Runs on the thread. Makes job_thread_close shut down the socket, or none if `fd` is -1. Returns false if closing. */
bool job_thread_watch_socket(struct job_thread *thread, int fd);
void job_thread_close(struct job_thread *thread); /* Suppresses on_done. on_closed follows when the job has returned. */
