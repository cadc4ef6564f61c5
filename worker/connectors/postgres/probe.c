/* Logs in and verifies the targets, so that an update with a wrong table or query never replaces a working version. */
#include "common/base/arena.h"
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "worker/connectors/postgres/pool.h"
#include "worker/connectors/postgres/postgres.h"
#include "worker/connectors/postgres/progress.h"
#include "worker/connectors/postgres/table.h"

/* A distant database must not look unreachable because there is much to verify. After the first of these times, a probe
 * only plans its queries. After the second, its remaining items pass. */
#define QUERIES_MS 2000u
#define ITEMS_MS 3000u
/* The SQLSTATE classes of errors that do not depend on the statement, such as a shutdown, a lock or a failover. */
#define TEMPORARY_ERRORS "08 40 53 55P03 57 58"

struct pg_probe {
    struct probe base;
    struct pg_job job;
    struct probe_request request;
    struct arena arena; /* Owns `items` and their refusals. */
    struct probe_item *items; /* The job's copy of request.items. */
    uint64_t started_ms;
    bool is_installed; /* pg_progress_install has succeeded. */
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

static bool verify_targets(struct pg_probe *probe)
{
    OWNED(pg_tables) tables = {0};
    struct pg_session *session = &probe->job.session;
    if (!pg_tables_verify(&tables, session) || !(probe->is_installed || pg_progress_install(session))) return false;
    probe->is_installed |= session->targets.tables_count > 0;
    return clock_monotonic_ms() > probe->started_ms + QUERIES_MS || try_query(session);
}

/* Returns false if the database fails for another reason than the item. */
static bool verify_item(struct pg_probe *probe, struct probe_item *item)
{
    struct pg_session *session = &probe->job.session;
    if (clock_monotonic_ms() > probe->started_ms + ITEMS_MS) return true;
    targets_free(&session->targets);
    session->targets = targets_copy(&item->targets);
    if (!verify_targets(probe)) {
        if (session->link->connection == NULL || pg_failed_with(session, TEMPORARY_ERRORS)) return false;
        item->refusal = arena_text(&probe->arena, text_builder_view(&session->error)).data;
    }
    if (item->targets.query != NULL) (void)pg_end(session, false);
    return true;
}

static bool verify(struct pg_job *job)
{
    struct pg_probe *probe = container_of(job, struct pg_probe, job);
    if (probe->request.items_count == 0) return verify_targets(probe);
    for (uint32_t i = 0; i < probe->request.items_count; i++)
        if (!verify_item(probe, &probe->items[i])) return false;
    return true;
}

static void on_done(struct pg_job *job, const char *error)
{
    struct pg_probe *probe = container_of(job, struct pg_probe, job);
    probe->base.is_rejected = !job->session.is_established && job->session.was_rejected;
    for (uint32_t i = 0; i < probe->request.items_count; i++) probe->request.items[i].refusal = probe->items[i].refusal;
    probe->request.on_result(probe->request.self, error);
}

static void on_closed(struct pg_job *job)
{
    struct pg_probe *probe = container_of(job, struct pg_probe, job);
    for (uint32_t i = 0; i < probe->request.items_count; i++) targets_free(&probe->items[i].targets);
    arena_free(&probe->arena);
    free(probe);
}

static void drop(struct probe *probe)
{
    pg_job_close(&container_of(probe, struct pg_probe, base)->job);
}

static struct probe *open_probe(const struct probe_request *request)
{
    static const struct pg_job_ops ops = {.work = verify, .on_done = on_done, .on_closed = on_closed};
    struct pg_probe *probe = mem_zalloc(sizeof *probe);
    probe->base.drop = drop;
    probe->request = *request;
    probe->started_ms = clock_monotonic_ms();
    probe->items = arena_zalloc(&probe->arena, (request->items_count + 1) * sizeof *probe->items);
    pg_session_init(&probe->job.session, request->params, request->targets, "perun-probe");
    for (uint32_t i = 0; i < request->items_count; i++) {
        probe->items[i].targets = targets_copy(&request->items[i].targets);
        if (request->items[i].targets.tables_count > 0) pg_require_writable_host(&probe->job.session);
    }
    if (request->timeout_ms > 0) probe->job.session.connect_timeout_ms = request->timeout_ms;
    pg_job_open(&probe->job, request->loop, request->stored_name, &ops);
    pg_job_run(&probe->job, PG_JOB_PROBE);
    return &probe->base;
}

const struct probe_ops pg_probe_ops = {.address = pg_append_address, .open = open_probe};
