/* The SQL for perun_progress and perun_rejected. */
#include "worker/connectors/postgres/progress.h"

#include <inttypes.h>
#include <stdio.h>

struct number {
    char text[24];
};

static struct number decimal(uint64_t value)
{
    struct number number;
    (void)snprintf(number.text, sizeof number.text, "%" PRIu64, value);
    return number;
}

static struct number series_name(uint64_t series)
{
    struct number number;
    (void)snprintf(number.text, sizeof number.text, "%016" PRIx64, series);
    return number;
}

/* ---- Maintenance ---- */

/* Even with IF NOT EXISTS, CREATE TABLE needs the CREATE privilege, and fails if it races with another one. */
static bool create_tables(struct pg_session *session)
{
    if (!pg_run(session, "SELECT num_nulls(to_regclass('perun_progress'), to_regclass('perun_rejected'))", NULL))
        return false;
    if (pg_number(session, 0, 0) == 0) return true;
    pg_send(session, "SELECT pg_advisory_xact_lock(hashtext('perun_progress'))", NULL);
    pg_send(session,
            "CREATE TABLE IF NOT EXISTS perun_progress (series text, connector text, count bigint NOT NULL,"
            " stored_rows bigint NOT NULL, writer text NOT NULL, updated_at timestamptz NOT NULL,"
            " PRIMARY KEY (series, connector))",
            NULL);
    pg_send(session,
            "CREATE TABLE IF NOT EXISTS perun_rejected (series text, connector text, count bigint,"
            " reason text NOT NULL, PRIMARY KEY (series, connector, count),"
            " FOREIGN KEY (series, connector) REFERENCES perun_progress ON DELETE CASCADE)",
            NULL);
    return pg_commit(session) ||
           pg_explain(session, "cannot create the table \"perun_progress\" (grant CREATE on the schema)");
}

/* Another user may own the tables, or the server may be read-only. */
bool pg_progress_install(struct pg_session *session)
{
    if (session->targets.tables_count == 0) return true;
    if (!create_tables(session)) return false;
    if (pg_run(session,
               "WITH a AS (INSERT INTO perun_progress TABLE perun_progress LIMIT 0),"
               " b AS (INSERT INTO perun_rejected TABLE perun_rejected LIMIT 0),"
               " c AS (DELETE FROM perun_progress WHERE false), d AS (DELETE FROM perun_rejected WHERE false)"
               " UPDATE perun_progress SET count = 0 WHERE false",
               NULL))
        return true;
    if (pg_failed_with(session, "42501"))
        text_append_cstr(&session->error,
                         "; grant SELECT, INSERT, UPDATE and DELETE on perun_progress and perun_rejected");
    return false;
}

/* A writer stores its series in order, so only a frozen process could resend an older one. The latest series always
 * stays, because a journal of any age may resend it. */
bool pg_progress_clean_up(struct pg_session *session)
{
    return pg_run(session,
                  "DELETE FROM perun_progress WHERE writer = $1 AND updated_at < now() - interval '30 days'"
                  " AND updated_at < (SELECT max(updated_at) FROM perun_progress WHERE writer = $1)",
                  PG_ARGS(session->application_name));
}

/* No timeout of the server ends a wait between Execute and Sync. Ending a healthy backend only causes a retry. */
bool pg_progress_evict(struct pg_session *session)
{
    return pg_run(session,
                  "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = current_user"
                  " AND application_name = current_setting('application_name') AND wait_event_type = 'Client'"
                  " AND backend_xid IS NOT NULL AND xact_start < now() - interval '0.2 s'",
                  NULL);
}

/* ---- Positions ---- */

bool pg_progress_read(struct pg_progress *progress, struct pg_session *session, uint64_t series)
{
    if (!pg_run(session, "SELECT count, stored_rows FROM perun_progress WHERE series = $1 AND connector = $2",
                PG_ARGS(series_name(series).text, progress->connector)))
        return false;
    uint64_t rows = pg_number(session, 0, 1);
    if (series == progress->last.series && rows < progress->rows) progress->lost_rows += progress->rows - rows;
    progress->last = (struct output_id){series, pg_number(session, 0, 0)};
    progress->rows = rows;
    return true;
}

bool pg_progress_read_rejected(const struct pg_progress *progress, struct pg_session *session, uint64_t first)
{
    return pg_run(session,
                  "SELECT count, reason FROM perun_rejected WHERE series = $1 AND connector = $2 AND count >= $3"
                  " ORDER BY count",
                  PG_ARGS(series_name(progress->last.series).text, progress->connector, decimal(first).text));
}

void pg_progress_send(const struct pg_progress *progress, struct pg_session *session, uint64_t count, uint64_t rows,
                      const char *rejection)
{
    struct number series = series_name(progress->last.series), next = decimal(count);
    /* If another instance has moved the position, or a restore has removed it, a CASE yields NULL. That violates the
     * column's constraint. */
    pg_send(session,
            "INSERT INTO perun_progress AS p VALUES ($1, $2, CASE WHEN $6::bigint = 0 OR EXISTS"
            " (SELECT FROM perun_progress WHERE series = $1 AND connector = $2) THEN $3::bigint END, $4, $5, now())"
            " ON CONFLICT (series, connector)"
            " DO UPDATE SET count = CASE WHEN p.count = $6 THEN $3 END, stored_rows = $4, updated_at = now()",
            PG_ARGS(series.text, progress->connector, next.text, decimal(progress->rows + rows).text,
                    session->application_name, decimal(progress->last.count).text));
    if (rejection == NULL) return;
    /* A successor resends far fewer outputs than the list retains. */
    pg_send(session,
            "WITH old AS (DELETE FROM perun_rejected WHERE series = $1 AND connector = $2"
            " AND count < $3::bigint - 1000000) INSERT INTO perun_rejected VALUES ($1, $2, $3, $4)",
            PG_ARGS(series.text, progress->connector, next.text, rejection));
}
