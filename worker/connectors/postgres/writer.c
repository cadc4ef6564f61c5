/* Each transaction stores consecutive outputs of one series and advances that series' position. The position is read
 * again after a failure, because a commit may have succeeded unnoticed or another runner may have moved it. */
#include "worker/connectors/postgres/writer.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "worker/connectors/postgres/inserts.h"

/* Cardinality, data, constraint and view violations, oversized values, and exceptions that a trigger raised. */
#define ROW_ERRORS "21 22 23 44 54 P0"
#define SEQUENCE_EXHAUSTED "2200H"
#define INVALID_ROW "22000"
#define MISSING_OBJECTS "42P01 42703 42P10 42602"
/* Types such as tsvector and geometry report invalid input with these codes, which can also have other causes. */
#define AMBIGUOUS_ERRORS "42601 0A000 XX000"
#define TRANSIENT_ERRORS "08 25 40 53 55 57 58"
/* These functions of the server report a trigger's RAISE and a violated row-level security policy. */
#define RAISE_ROUTINE "exec_stmt_raise"
#define POLICY_ROUTINE "ExecWithCheckOptions"
#define SEARCH_MS_MAX 2000u /* A search for bad rows commits its progress after this time, to release its locks. */

/* ---- The batch ---- */

void pg_writer_init(struct pg_writer *writer, const char *connector, struct bytes positions)
{
    *writer = (struct pg_writer){.progress.connector = mem_strdup(connector), .limit = PG_BATCH_ROWS_MAX};
    pg_binder_init(&writer->binder);
    pg_confirmed_load(&writer->progress.confirmed, positions);
}

void pg_writer_clear(struct pg_writer *writer)
{
    for (uint32_t i = 0; i < writer->count; i++) free(writer->outputs[i].rejection);
    writer->count = writer->settled = 0;
    writer->data.length = 0;
}

void pg_writer_free(struct pg_writer *writer)
{
    pg_writer_clear(writer);
    free(writer->outputs);
    bytes_buffer_free(&writer->data);
    free(writer->progress.connector);
    pg_confirmed_free(&writer->progress.confirmed);
    pg_tables_free(&writer->tables);
    pg_binder_free(&writer->binder);
}

void pg_writer_add(struct pg_writer *writer, const struct outbox_item *item)
{
    size_t topic_bytes = strlen(item->topic) + 1;
    if (writer->count == writer->capacity) {
        writer->capacity = writer->capacity == 0 ? 16 : 2 * writer->capacity;
        writer->outputs = mem_realloc_array(writer->outputs, writer->capacity, sizeof *writer->outputs);
    }
    writer->outputs[writer->count++] = (struct pg_output){.position = item->position,
                                                          .id = item->output_id,
                                                          .topic_at = writer->data.length,
                                                          .payload_at = writer->data.length + topic_bytes,
                                                          .payload_bytes = item->payload.length,
                                                          .headers_bytes = item->headers.length,
                                                          .is_tracked = item->output_id.count > 0,
                                                          .is_dead_letter = item->reason != 0};
    bytes_buffer_append(&writer->data, item->topic, topic_bytes);
    bytes_buffer_append(&writer->data, item->payload.data, item->payload.length);
    bytes_buffer_append(&writer->data, item->headers.data, item->headers.length);
}

static const char *string_at(const struct pg_writer *writer, size_t offset)
{
    return (const char *)writer->data.data + offset;
}

/* ---- Verification ---- */

static bool reread_progress(struct pg_writer *writer, struct pg_session *session)
{
    uint64_t series = writer->progress.last.series;
    return (series == 0 && session->targets.tables_count == 0) || pg_progress_read(&writer->progress, session, series);
}

static bool verify(struct pg_writer *writer, struct pg_session *session)
{
    writer->server = 0;
    writer->has_wrong_targets = !pg_tables_verify(&writer->tables, session) || !pg_progress_install(session);
    if (writer->has_wrong_targets) return false;
    if (session->targets.tables_count > 0 &&
        !(pg_progress_evict(session) && pg_progress_clean_up(&writer->progress, session)))
        return false;
    if (!pg_progress_identify(&writer->progress, session) || !reread_progress(writer, session)) return false;
    writer->server = session->link->server;
    return true;
}

/* ---- Transactions ---- */

static bool was_settled(const struct pg_writer *writer, const struct pg_output *output)
{
    struct output_id last = writer->progress.last;
    return output->is_tracked && output->id.series == last.series && output->id.count <= last.count;
}

/* Gives resent outputs the outcome of their first attempt. */
static bool skip_settled(struct pg_writer *writer, struct pg_session *session)
{
    if (!pg_progress_read_rejected(&writer->progress, session, writer->outputs[writer->settled].id.count)) return false;
    for (uint32_t row = 0; writer->settled < writer->count; writer->settled++) {
        struct pg_output *output = &writer->outputs[writer->settled];
        if (!was_settled(writer, output)) break;
        while (row < pg_rows(session) && pg_number(session, row, 0) < output->id.count) row++;
        if (pg_number(session, row, 0) == output->id.count) output->rejection = mem_strdup(pg_value(session, row, 1));
    }
    return true;
}

struct range { /* Consecutive outputs of the batch. */
    uint32_t from, size;
};

/* Returns the outputs of the next transaction. */
static struct range plan(const struct pg_writer *writer)
{
    struct range next = {.from = writer->settled};
    uint64_t last_count = writer->progress.last.count;
    for (; next.size < writer->limit && next.from + next.size < writer->count; next.size++) {
        const struct pg_output *output = &writer->outputs[next.from + next.size];
        if (!output->is_tracked) continue;
        if (output->id.series != writer->progress.last.series || output->id.count <= last_count) break;
        last_count = output->id.count;
    }
    return next;
}

static bool add_rows(struct pg_writer *writer, struct pg_session *session, struct range range,
                     struct pg_inserts *inserts)
{
    for (uint32_t i = range.from; i < range.from + range.size; i++) {
        const struct pg_output *output = &writer->outputs[i];
        struct pg_table *table = pg_tables_get(&writer->tables, session, string_at(writer, output->topic_at));
        if (table == NULL) return false;
        char id[OUTPUT_ID_BYTES_MAX];
        struct text payload = text_slice(string_at(writer, output->payload_at), output->payload_bytes);
        struct text headers = text_slice(payload.data + payload.length, output->headers_bytes);
        const char *problem = pg_row_bind(table, &writer->binder, payload, headers, output_id_format(output->id, id));
        if (problem != NULL) return pg_fail(session, INVALID_ROW, "%s", problem);
        const struct pg_column *column = pg_row_find_seconds(table);
        if (column != NULL)
            return pg_fail(
                session, INVALID_ROW,
                "column \"%s\" needs milliseconds, but the value appears to be in seconds; multiply it by 1000",
                column->name);
        pg_inserts_add(inserts, table, output->is_dead_letter);
    }
    return true;
}

struct step { /* The change of the series' position by a transaction. */
    uint64_t last_count, rows;
};

static struct step send_step(const struct pg_writer *writer, struct pg_session *session, struct range range)
{
    const struct pg_output *first = &writer->outputs[range.from], *end = first + range.size;
    struct step step = {.last_count = writer->progress.last.count};
    for (const struct pg_output *output = first; output < end; output++) {
        if (output->is_tracked) step.last_count = output->id.count;
        step.rows += output->is_tracked && output->rejection == NULL;
    }
    if (step.last_count != writer->progress.last.count)
        pg_progress_send(&writer->progress, session, step.last_count, step.rows);
    for (const struct pg_output *output = first; output < end; output++)
        if (output->is_tracked && output->rejection != NULL)
            pg_progress_send_rejection(&writer->progress, session, output->id.count, output->rejection);
    return step;
}

static void settle(struct pg_writer *writer, struct range range, struct step step)
{
    writer->progress.last.count = step.last_count;
    writer->progress.rows += step.rows;
    if (step.rows > 0)
        pg_confirmed_set(&writer->progress.confirmed, writer->progress.last.series, writer->progress.rows);
    writer->settled += range.size;
    if (writer->limit < PG_BATCH_ROWS_MAX) writer->limit *= 2;
}

/* Stores all outputs of the range in one round trip, or none. */
static bool store(struct pg_writer *writer, struct pg_session *session, struct range range)
{
    OWNED(pg_inserts) inserts = {0};
    if (!add_rows(writer, session, range, &inserts)) return false;
    struct step step = send_step(writer, session, range);
    pg_inserts_send(&inserts, session);
    if (!pg_commit(session)) return false;
    settle(writer, range, step);
    return true;
}

/* ---- Bad rows ---- */

/* Returns NULL if the table of the output could not be described. */
static const struct pg_table *table_at(const struct pg_writer *writer, uint32_t index)
{
    return map_get_cstr(&writer->tables.by_topic, string_at(writer, writer->outputs[index].topic_at));
}

/* Gives the output the session's error. The guard fails later if a change of its table may have caused that error. */
static bool reject(struct pg_writer *writer, struct pg_session *session, uint32_t index)
{
    const struct pg_table *table = table_at(writer, index);
    writer->outputs[index].rejection = mem_strdup(text_builder_cstr(&session->error));
    if (table == NULL) return true;
    if (strcmp(session->routine, POLICY_ROUTINE) == 0 && !pg_table_check_policies(table, session)) return false;
    pg_table_send_guard(table, session);
    return true;
}

static bool is_target(const struct pg_session *session, const char *topic)
{
    for (uint32_t i = 0; i < session->targets.tables_count; i++)
        if (strcmp(session->targets.tables[i].topic, topic) == 0) return true;
    return false;
}

/* True if the table's current row causes an error even without being stored. */
static bool is_unparsable(const struct pg_table *table, struct pg_session *session)
{
    OWNED(text_builder) rows = {0};
    if (table == NULL) return false;
    text_append_char(&rows, '[');
    pg_row_append(&rows, table);
    text_append_char(&rows, ']');
    return !pg_table_parse(table, session, text_builder_cstr(&rows)) && pg_failed_with(session, AMBIGUOUS_ERRORS);
}

/* The sink waits for a missing table, unless only an earlier version of the program used it. */
static bool is_row_error(const struct pg_writer *writer, struct pg_session *session, struct range failed)
{
    for (uint32_t i = 0; pg_failed_with(session, MISSING_OBJECTS) && i < failed.size; i++)
        if (!is_target(session, string_at(writer, writer->outputs[failed.from + i].topic_at))) return true;
    if (strcmp(session->routine, RAISE_ROUTINE) == 0) return !pg_failed_with(session, TRANSIENT_ERRORS);
    if (strcmp(session->routine, POLICY_ROUTINE) == 0) return true;
    if (pg_failed_with(session, AMBIGUOUS_ERRORS))
        return failed.size > 1 || is_unparsable(table_at(writer, failed.from), session);
    return pg_failed_with(session, ROW_ERRORS) && !pg_failed_with(session, SEQUENCE_EXHAUSTED);
}

static bool try_rows(struct pg_writer *writer, struct pg_session *session, struct range range)
{
    OWNED(pg_inserts) inserts = {0};
    if (!add_rows(writer, session, range, &inserts)) return false;
    pg_inserts_send(&inserts, session);
    return pg_keep(session);
}

/* Inserts the good rows and marks the bad ones. The number of rows per savepoint halves after a failure and doubles
 * after a success. Shortens the range if the time runs out. */
static bool search(struct pg_writer *writer, struct pg_session *session, struct range *range)
{
    uint64_t deadline_ms = clock_monotonic_ms() + SEARCH_MS_MAX;
    uint32_t end = range->from + range->size;
    struct range part = {range->from, (range->size + 1) / 2};
    while (part.from < end && (part.from == range->from || clock_monotonic_ms() < deadline_ms)) {
        if (part.size > end - part.from) part.size = end - part.from;
        if (try_rows(writer, session, part)) {
            part = (struct range){part.from + part.size, 2 * part.size};
            continue;
        }
        if (!is_row_error(writer, session, part)) return false;
        if (part.size > 1)
            part.size /= 2;
        else if (!reject(writer, session, part.from++))
            return false;
    }
    range->size = part.from - range->from;
    return true;
}

/* Stores the good rows of the range and the reasons for the bad ones in one transaction. */
static bool store_around_bad_rows(struct pg_writer *writer, struct pg_session *session, struct range range)
{
    struct step step = {0};
    if (!pg_begin(session)) return false;
    bool is_searched = search(writer, session, &range);
    if (is_searched) step = send_step(writer, session, range);
    if (pg_end(session, is_searched)) {
        settle(writer, range, step);
        return true;
    }
    for (uint32_t i = range.from; i < range.from + range.size; i++) mem_replace(&writer->outputs[i].rejection, NULL);
    return false;
}

/* ---- Attempts ---- */

/* Returns true if another runner has moved the position, which appears as a constraint violation. */
static bool was_overtaken(struct pg_writer *writer, struct pg_session *session)
{
    uint64_t expected = writer->progress.last.count;
    return pg_failed_with(session, "23502") && reread_progress(writer, session) &&
           (writer->progress.last.count != expected || writer->progress.lost_rows > 0);
}

/* Returns true if an output was settled or another attempt may succeed at once. */
static bool recover(struct pg_writer *writer, struct pg_session *session, struct range failed)
{
    if (was_overtaken(writer, session)) return true;
    if (is_row_error(writer, session, failed) &&
        (store_around_bad_rows(writer, session, failed) || was_overtaken(writer, session)))
        return true;
    if (pg_failed_with(session, PG_STATEMENT_TIMEOUT)) writer->limit = (failed.size + 1) / 2;
    return false;
}

static bool attempt(struct pg_writer *writer, struct pg_session *session)
{
    const struct pg_output *first = &writer->outputs[writer->settled];
    if (first->is_tracked && first->id.series != writer->progress.last.series)
        return pg_progress_read(&writer->progress, session, first->id.series);
    if (was_settled(writer, first)) return skip_settled(writer, session);
    struct range next = plan(writer);
    return store(writer, session, next) || recover(writer, session, next);
}

static bool settle_next(struct pg_writer *writer, struct pg_session *session)
{
    uint64_t deadline_ms = clock_monotonic_ms() + session->timeout_ms;
    for (uint32_t before = writer->settled; writer->settled == before && before < writer->count;) {
        /* The loss is reported first. New rows would hide it from a successor that starts before that report. */
        if (writer->progress.lost_rows > 0) return true;
        if (attempt(writer, session)) continue;
        if (clock_monotonic_ms() >= deadline_ms || !pg_table_has_changed(session) || !verify(writer, session))
            return false;
    }
    return true;
}

static bool try_step(struct pg_writer *writer, struct pg_session *session, bool was_blocked)
{
    if (!pg_identify_server(session)) return false;
    if (writer->server != session->link->server) return verify(writer, session) && settle_next(writer, session);
    if (was_blocked && !pg_progress_evict(session)) return false;
    return writer->count == 0 ? reread_progress(writer, session) : settle_next(writer, session);
}

bool pg_writer_step(struct pg_writer *writer, struct pg_session *session, bool was_blocked)
{
    if (try_step(writer, session, was_blocked)) return true;
    if (!pg_failed_with(session, PG_CONTENTION)) writer->server = 0;
    return false;
}
