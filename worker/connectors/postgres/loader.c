/* Runs the query of a lookup table on a temporary connection. A cursor yields one consistent result in small parts. */
#include "common/base/mem.h"
#include "worker/connectors/postgres/postgres.h"
#include "worker/connectors/postgres/table.h"
#include "worker/connectors/postgres/thread.h"

struct pg_loader {
    struct loader base;
    struct pg_thread thread;
    struct load_request request;
    char *topic;
    char *error;
    bool has_ended;
};

static bool fetch(struct pg_thread *thread)
{
    struct pg_session *session = &thread->session;
    if (session->connection == NULL) {
        if (!pg_connect(session)) return false;
        pg_send_query(session);
    }
    return pg_run(session, "FETCH 1000 FROM perun_rows", NULL);
}

static void end(struct loader *base, const char *error)
{
    struct pg_loader *loader = container_of(base, struct pg_loader, base);
    if (loader->has_ended) return;
    loader->has_ended = true;
    mem_replace(&loader->error, error);
    pg_thread_close(&loader->thread);
}

static void on_rows(struct pg_thread *thread, const char *error)
{
    struct pg_loader *loader = container_of(thread, struct pg_loader, thread);
    uint32_t count = error == NULL ? pg_rows(&thread->session) : 0;
    for (uint32_t i = 0; i < count && !loader->has_ended; i++) {
        const char *row = pg_value(&thread->session, i, 0);
        loader->request.on_message(
            loader->request.self,
            &(struct connection_message){.topic = text_of(loader->topic), .payload = bytes_of(row, strlen(row))});
    }
    if (count == 0) end(&loader->base, error);
    if (!loader->has_ended) pg_thread_run(thread);
}

static void on_closed(struct pg_thread *thread)
{
    struct pg_loader *loader = container_of(thread, struct pg_loader, thread);
    loader->request.on_done(loader->request.self, loader->error);
    free(loader->topic);
    free(loader->error);
    free(loader);
}

struct loader *pg_load(const struct load_request *request, struct text_builder *why)
{
    static const struct pg_thread_ops ops = {fetch, on_rows, on_closed};
    const struct connection_options *options = &request->connection->options;
    struct pg_loader *loader = mem_zalloc(sizeof *loader);
    (void)why;
    loader->base.cancel = end;
    loader->request = *request;
    loader->topic = mem_strndup(request->filters[0].data, request->filters[0].length);
    pg_session_init(&loader->thread.session, options->params, options->targets, options->session_id);
    pg_thread_open(&loader->thread, &options->thread->loop, &ops);
    pg_thread_run(&loader->thread);
    return &loader->base;
}
