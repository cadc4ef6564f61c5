/* The SQL for perun_progress and perun_rejected. */
#include "worker/connectors/postgres/progress.h"

#include <inttypes.h>
#include <stdio.h>

#include "common/base/mem.h"

/* Matches the series that the writer $1 superseded long ago. A writer stores its series in order, so only a frozen
 * process could resend an older one. The latest series never matches, because a journal of any age may resend it. */
#define IS_EXPIRED \
    "(writer = $1 AND updated_at < now() - interval '30 days'" \
    " AND updated_at < (SELECT max(updated_at) FROM perun_progress WHERE writer = $1))"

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

/* Appends the series of the confirmed positions as an array literal, and returns the text. */
static const char *confirmed_series(const struct pg_progress *progress, struct text_builder *out)
{
    text_append_char(out, '{');
    for (uint32_t i = 0; i < progress->confirmed.count; i++)
        text_append_format(out, "%s%s", i == 0 ? "" : ",", series_name(progress->confirmed.items[i].series).text);
    text_append_char(out, '}');
    return text_builder_cstr(out);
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

/* A series stays while the pipeline's state has its position, because its rows would otherwise count as lost. */
bool pg_progress_clean_up(const struct pg_progress *progress, struct pg_session *session)
{
    OWNED(text_builder) series = {0};
    return pg_run(session,
                  "WITH inherited AS (UPDATE perun_progress SET writer = $1"
                  " WHERE writer <> $1 AND connector = $2 AND series = ANY ($3))"
                  " DELETE FROM perun_progress WHERE series <> ALL ($3) AND " IS_EXPIRED,
                  PG_ARGS(session->application_name, progress->connector, confirmed_series(progress, &series)));
}

/* No timeout of the server ends a wait between Execute and Sync. A backend has the writer's name only during the
 * writer's transaction. If it begins another one before the signal arrives, the pool repeats that job. */
bool pg_progress_evict(struct pg_session *session)
{
    return pg_run(session,
                  "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = current_user"
                  " AND application_name = current_setting('application_name') AND wait_event_type = 'Client'"
                  " AND backend_xid IS NOT NULL AND xact_start < now() - interval '0.2 s'",
                  NULL);
}

/* ---- Positions ---- */

bool pg_progress_identify(struct pg_progress *progress, struct pg_session *session)
{
    OWNED(text_builder) address = {0};
    pg_append_account(&session->params, &address);
    progress->confirmed.address = progress->confirmed.database =
        text_hash(BYTES_HASH_SEED, text_builder_view(&address));
    /* If the server withholds its system identifier, only the address identifies the database. */
    if (!pg_run(session,
                "SELECT concat_ws(' ', system_identifier, current_database(), (SELECT relnamespace::regnamespace"
                " FROM pg_class WHERE oid = to_regclass('perun_progress'))) FROM pg_control_system()",
                NULL))
        return pg_failed_with(session, "42 0A");
    progress->confirmed.database = text_hash(BYTES_HASH_SEED, text_of(pg_value(session, 0, 0)));
    return true;
}

/* A restore of a dump adds the primary key last. Until then, the table's rows may be missing only temporarily. */
static bool check_primary_key(struct pg_session *session)
{
    if (!pg_run(session, "SELECT FROM pg_index WHERE indrelid = 'perun_progress'::regclass AND indisprimary", NULL))
        return false;
    return pg_rows(session) > 0 ||
           pg_fail(session, "", "table \"perun_progress\" has no primary key; complete the restore of the database");
}

static bool count_lost_rows(struct pg_progress *progress, struct pg_session *session)
{
    OWNED(text_builder) series = {0};
    if (!pg_run(session,
                "SELECT series, stored_rows, " IS_EXPIRED "::int FROM perun_progress"
                " WHERE connector = $2 AND (writer = $1 OR series = ANY ($3)) ORDER BY updated_at",
                PG_ARGS(session->application_name, progress->connector, confirmed_series(progress, &series))))
        return false;
    uint32_t count = pg_rows(session);
    struct pg_stored *stored = mem_zalloc_array(count + 1, sizeof *stored);
    for (uint32_t row = 0; row < count; row++)
        stored[row] = (struct pg_stored){.series = strtoull(pg_value(session, row, 0), NULL, 16),
                                         .rows = pg_number(session, row, 1),
                                         .is_expired = pg_number(session, row, 2) != 0};
    if (!progress->was_read) progress->later_rows = pg_confirmed_count_later(&progress->confirmed, stored, count);
    progress->was_read = true;
    progress->lost_rows += pg_confirmed_reconcile(&progress->confirmed, stored, count);
    free(stored);
    return true;
}

/* Counting comes last. If the database goes back after that, the next transaction fails and causes another read. */
bool pg_progress_read(struct pg_progress *progress, struct pg_session *session, uint64_t series)
{
    if (!check_primary_key(session) ||
        !pg_run(session, "SELECT count, stored_rows FROM perun_progress WHERE series = $1 AND connector = $2",
                PG_ARGS(series_name(series).text, progress->connector)))
        return false;
    progress->last = (struct output_id){series, pg_number(session, 0, 0)};
    progress->rows = pg_number(session, 0, 1);
    return count_lost_rows(progress, session);
}

bool pg_progress_read_rejected(const struct pg_progress *progress, struct pg_session *session, uint64_t first)
{
    return pg_run(session,
                  "SELECT count, reason FROM perun_rejected WHERE series = $1 AND connector = $2 AND count >= $3"
                  " ORDER BY count",
                  PG_ARGS(series_name(progress->last.series).text, progress->connector, decimal(first).text));
}

void pg_progress_send(const struct pg_progress *progress, struct pg_session *session, uint64_t count, uint64_t rows)
{
    struct number series = series_name(progress->last.series), next = decimal(count);
    /* If another runner has moved the position, or a restore has removed it, a CASE yields NULL. That violates the
     * column's constraint. */
    pg_send(session,
            "INSERT INTO perun_progress AS p VALUES ($1, $2, CASE WHEN $6::bigint = 0 OR EXISTS"
            " (SELECT FROM perun_progress WHERE series = $1 AND connector = $2) THEN $3::bigint END, $4, $5, now())"
            " ON CONFLICT (series, connector)"
            " DO UPDATE SET count = CASE WHEN p.count = $6 THEN $3 END, stored_rows = $4, updated_at = now()",
            PG_ARGS(series.text, progress->connector, next.text, decimal(progress->rows + rows).text,
                    session->application_name, decimal(progress->last.count).text));
}

void pg_progress_send_rejection(const struct pg_progress *progress, struct pg_session *session, uint64_t count,
                                const char *reason)
{
    /* A successor resends far fewer outputs than the list retains. */
    pg_send(session,
            "WITH old AS (DELETE FROM perun_rejected WHERE series = $1 AND connector = $2"
            " AND count < $3::bigint - 1000000) INSERT INTO perun_rejected VALUES ($1, $2, $3, $4)",
            PG_ARGS(series_name(progress->last.series).text, progress->connector, decimal(count).text, reason));
}
