/* Logs in and verifies the targets, so that an update with a wrong table or query never replaces a working version. */
#include "common/base/mem.h"
#include "worker/connectors/postgres/postgres.h"
#include "worker/connectors/postgres/progress.h"
#include "worker/connectors/postgres/table.h"
#include "worker/connectors/postgres/thread.h"

struct pg_probe {
    struct probe base;
    struct pg_thread thread;
    void (*on_result)(void *self, const char *error);
    void *self;
};

/* Finds the errors that depend on the data. A slow query passes, so that it does not delay an update. */
static bool try_query(struct pg_session *session)
{
    if (session->targets.query == NULL) return true;
    pg_send_query(session);
    pg_send(session, "SET LOCAL statement_timeout = '1s'", NULL);
    return pg_run(session, "MOVE ALL IN perun_rows", NULL) || pg_failed_with(session, PG_STATEMENT_TIMEOUT) ||
           pg_explain(session, "query");
}

static bool verify(struct pg_thread *thread)
{
    OWNED(pg_tables) tables = {0};
    struct pg_session *session = &thread->session;
    return pg_connect(session) && pg_tables_verify(&tables, session) && pg_progress_install(session) &&
           try_query(session);
}

static void on_done(struct pg_thread *thread, const char *error)
{
    const struct pg_probe *probe = container_of(thread, struct pg_probe, thread);
    probe->on_result(probe->self, error);
}

static void on_closed(struct pg_thread *thread)
{
    free(container_of(thread, struct pg_probe, thread));
}

static void drop(struct probe *probe)
{
    pg_thread_close(&container_of(probe, struct pg_probe, base)->thread);
}

static struct probe *open_probe(const struct probe_request *request)
{
    static const struct pg_thread_ops ops = {verify, on_done, on_closed};
    struct pg_probe *probe = mem_zalloc(sizeof *probe);
    probe->base.drop = drop;
    probe->on_result = request->on_result;
    probe->self = request->self;
    pg_session_init(&probe->thread.session, request->params, request->targets, "perun-probe");
    if (request->timeout_ms > 0) probe->thread.session.connect_timeout_ms = request->timeout_ms;
    pg_thread_open(&probe->thread, request->loop, &ops);
    pg_thread_run(&probe->thread);
    return &probe->base;
}

const struct probe_ops pg_probe_ops = {.address = pg_append_address, .open = open_probe};
