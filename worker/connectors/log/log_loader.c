/* Reads a log from its oldest record to fill lookup tables, or from near its end for a sample. */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "worker/connectors/log/log_reader.h"

struct log_loader {
    struct loader base;
    struct load_request request;
    struct data_thread *thread;
    struct log_reader *reader; /* NULL once the load has ended. */
    uint64_t until_ms;
    struct thread_task end;
    char *error;
};

static void on_end(struct thread_task *task)
{
    struct log_loader *loader = container_of(task, struct log_loader, end);
    loader->request.on_done(loader->request.self, loader->error);
    free(loader->error);
    free(loader);
}

static void finish(struct loader *base, const char *error)
{
    struct log_loader *loader = container_of(base, struct log_loader, base);
    if (loader->reader == NULL) return;
    mem_replace(&loader->error, error);
    job_thread_close(&loader->reader->job.thread);
    loader->reader = NULL;
    data_thread_post(loader->thread, &loader->end);
}

static void on_batch(void *self, const char *error)
{
    struct log_loader *loader = self;
    struct log_reader *reader = loader->reader;
    struct connection_message message = {0};
    while (loader->reader != NULL && reader->batch.count > 0) {
        log_batch_take(&reader->batch, &message);
        loader->request.on_message(loader->request.self, &message);
    }
    if (loader->until_ms == 0) loader->until_ms = clock_monotonic_ms() + loader->request.live_ms;
    bool is_done =
        loader->request.live_ms > 0 ? clock_monotonic_ms() >= loader->until_ms : reader->has_read_initial_records;
    if (error != NULL || is_done) finish(&loader->base, error);
    if (loader->reader != NULL) job_thread_run(&reader->job.thread);
}

struct loader *log_load(const struct load_request *request, struct text_builder *why UNUSED)
{
    struct log_loader *loader = mem_alloc(sizeof *loader);
    struct log_reader *reader = log_reader_open(request->connection, on_batch, loader);
    *loader = (struct log_loader){.base.cancel = finish,
                                  .request = *request,
                                  .thread = request->connection->options.thread,
                                  .reader = reader,
                                  .end.run = on_end};
    reader->request.purpose = request->live_ms > 0 ? LOG_SAMPLE : LOG_LOAD;
    reader->should_fetch = true;
    for (uint32_t i = 0; i < request->filters_count; i++) {
        bool is_repeated = false;
        for (uint32_t k = 0; k < i; k++) is_repeated |= text_equal(request->filters[k], request->filters[i]);
        if (!is_repeated)
            log_session_ops.add_filter(&reader->request.session, request->filters[i], TEXT(""), DELIVERY_AT_LEAST_ONCE);
    }
    job_thread_run(&reader->job.thread);
    return &loader->base;
}
