/* A log client together with its thread. A job connects the client if necessary, and a failure disconnects it. */
#pragma once

#include "worker/connectors/log/job_thread.h"
#include "worker/connectors/log/log_driver.h"

struct log_job { /* The owner sets the callbacks, `self` and the client's role. */
    struct job_thread thread;
    struct log_client client;
    bool (*work)(struct log_job *job); /* Runs on the thread after connecting. May be NULL. */
    void (*on_done)(void *self, const char *error);
    void (*free)(struct log_job *job); /* Frees the enclosing struct after job_thread_close. */
    void *self;
    const char *type; /* The connector type. */
};

void log_job_open(struct log_job *job, uv_loop_t *loop, const struct connection_class *class,
                  const struct connector_params *params, const char *session_id);
void log_job_disconnect(struct log_job *job); /* Runs on the thread. The next job connects again. */

extern const struct session_ops log_session_ops;
struct loader *log_load(const struct load_request *request, struct text_builder *why); /* See source_ops.load. */
