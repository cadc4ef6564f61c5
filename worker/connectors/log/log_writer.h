/* Sends one batch of outputs at a time to a log. A job with an empty batch only connects. */
#pragma once

#include "common/base/arena.h"
#include "worker/connectors/log/log_job.h"
#include "worker/connectors/api/sink_queue.h"

#define LOG_BATCH_OUTPUTS_MAX 2048u

struct log_writer {
    struct log_job job;
    uint32_t count; /* The number of outputs in the batch. */
    /* The remaining fields are private. */
    struct arena arena; /* Holds the batch. */
    struct log_output *outputs;
    uint64_t *positions;
};

/* Borrows `like` for the call. Free the writer with job_thread_close. */
struct log_writer *log_writer_open(const struct connection *like, void (*on_done)(void *self, const char *error),
                                   void *self);
void log_writer_fill(struct log_writer *writer,
                     struct outbox *outbox); /* Copies unsent outputs into the empty batch. */
/* Empties the batch. Settles the outputs that have a result, and queues the others again. */
void log_writer_settle(struct log_writer *writer, struct sink_queue *queue);
