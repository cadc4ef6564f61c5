/* Runs the query of a lookup table. A cursor yields one consistent result in small parts. */
#include "common/base/mem.h"
#include "worker/connectors/postgres/pool.h"
#include "worker/connectors/postgres/postgres.h"
#include "worker/connectors/postgres/table.h"

struct pg_loader {
    struct loader base;
    struct pg_job job;
    struct load_request request;
    char *topic;
    char *error;
    bool has_ended;
};

static bool fetch(struct pg_job *job)
{
    pg_send_query(&job->session);
    while (pg_run(&job->session, "FETCH 1000 FROM perun_rows", NULL))
        if (pg_rows(&job->session) == 0 || !pg_job_yield(job)) return true;
    return false;
}

static void end(struct loader *base, const char *error)
{
    struct pg_loader *loader = container_of(base, struct pg_loader, base);
    if (loader->has_ended) return;
    loader->has_ended = true;
    mem_replace(&loader->error, error);
    pg_job_close(&loader->job);
}

static void on_rows(struct pg_job *job)
{
    struct pg_loader *loader = container_of(job, struct pg_loader, job);
    uint32_t count = pg_rows(&job->session);
    for (uint32_t i = 0; i < count && !loader->has_ended; i++) {
        const char *row = pg_value(&job->session, i, 0);
        loader->request.on_message(
            loader->request.self,
            &(struct connection_message){.topic = text_of(loader->topic), .payload = bytes_of(row, strlen(row))});
    }
}

static void on_done(struct pg_job *job, const char *error)
{
    end(&container_of(job, struct pg_loader, job)->base, error);
}

static void on_closed(struct pg_job *job)
{
    struct pg_loader *loader = container_of(job, struct pg_loader, job);
    loader->request.on_done(loader->request.self, loader->error);
    free(loader->topic);
    free(loader->error);
    free(loader);
}

struct loader *pg_load(const struct load_request *request, struct text_builder *why)
{
    static const struct pg_job_ops ops = {fetch, on_rows, on_done, on_closed};
    const struct connection_options *options = &request->connection->options;
    struct pg_loader *loader = mem_zalloc(sizeof *loader);
    (void)why;
    loader->base.cancel = end;
    loader->request = *request;
    loader->topic = mem_strndup(request->filters[0].data, request->filters[0].length);
    pg_session_init(&loader->job.session, options->params, options->targets, options->session_id);
    pg_job_open(&loader->job, &options->thread->loop, options->stored_name, &ops);
    pg_job_run(&loader->job, PG_JOB_QUERY);
    return &loader->base;
}
