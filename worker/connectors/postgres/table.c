/* Reads table definitions from the catalog, and verifies a program's targets against them. */
#include "worker/connectors/postgres/table.h"

#include "common/base/mem.h"
#include "common/base/nearest.h"

#define NAME_BYTES_MAX 63u
#define UNDEFINED_TABLE "42P01"
#define UNDEFINED_COLUMN "42703"
#define NO_PRIVILEGE "42501"
#define NO_UNIQUE_KEY "42P10"
#define UNDEFINED_OBJECT "42704"
#define TABLE_CHANGED "perun.table_changed"
#define CHECK_INTERVAL "client_connection_check_interval"

/* A value for a `timestamp` column is parsed as `timestamptz`, because its UTC offset would otherwise be ignored. The
 * numbers are those of enum pg_conversion. */
static const char describe_sql[] =
    "SELECT attrelid::regclass, attname, quote_ident(attname),"
    " CASE WHEN base = 'timestamp'::regtype THEN 'timestamptz' WHEN base = 'timestamp[]'::regtype THEN 'timestamptz[]'"
    "  ELSE format_type(atttypid, atttypmod) END,"
    " CASE WHEN element = ANY ('{int2,int4,int8,float8,numeric}'::regtype[]) THEN 1"
    "  WHEN element = ANY ('{timestamp,timestamptz,date}'::regtype[]) THEN 2"
    "  WHEN element = 'interval'::regtype THEN 3 WHEN element = 'bytea'::regtype THEN 4 END,"
    " attnotnull::int, (atthasdef OR attidentity <> '' OR typdefault IS NOT NULL)::int,"
    " (attgenerated = '' AND attidentity <> 'a' AND has_column_privilege(attrelid, attnum, 'INSERT'))::int,"
    " CASE WHEN atthasdef AND NOT has_sequence_privilege(serial, 'USAGE, UPDATE') THEN serial END,"
    " sum(a.xmin::text::bigint) OVER (), (element = 'date'::regtype)::int,"
    " (element = ANY ('{timestamp,date}'::regtype[]))::int"
    " FROM pg_attribute a JOIN pg_type ON pg_type.oid = atttypid, coalesce(nullif(typbasetype, 0), atttypid) base,"
    " coalesce(nullif(CASE WHEN typcategory = 'A' THEN typelem END, 0), base) element,"
    " pg_get_serial_sequence(attrelid::regclass::text, attname) serial"
    " WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped ORDER BY attnum";
enum {
    AT_TABLE,
    AT_NAME,
    AT_IDENTIFIER,
    AT_TYPE,
    AT_CONVERSION,
    AT_NOT_NULL,
    AT_DEFAULT,
    AT_WRITABLE,
    AT_SEQUENCE,
    AT_VERSION,
    AT_DATE,
    AT_ZONELESS
};

/* ---- Columns ---- */

struct pg_column *pg_table_column(const struct pg_table *table, struct text field)
{
    char lower[NAME_BYTES_MAX];
    struct pg_column *column = map_get(&table->by_name, field);
    if (column != NULL || field.length > sizeof lower) return column;
    for (size_t i = 0; i < field.length; i++)
        lower[i] = (char)(field.data[i] >= 'A' && field.data[i] <= 'Z' ? field.data[i] | 0x20 : field.data[i]);
    return map_get(&table->by_name, text_slice(lower, field.length));
}

static struct pg_column *require_column(const struct pg_table *table, struct pg_session *session, struct text field)
{
    struct pg_column *column = pg_table_column(table, field);
    if (column != NULL) return column;
    struct nearest nearest = nearest_start(field);
    for (uint32_t i = 0; i < table->columns_count; i++) nearest_offer(&nearest, text_of(table->columns[i].name));
    (void)pg_fail(session, UNDEFINED_COLUMN, "table \"%s\" has no writable column \"%.*s\"; ", table->identifier,
                  TEXT_ARGS(field));
    if (nearest.best.length > 0)
        text_append_format(&session->error, "did you mean \"%.*s\"?", TEXT_ARGS(nearest.best));
    else
        text_append_cstr(&session->error, "add the column or remove the field");
    return NULL;
}

/* ---- Descriptions ---- */

static void table_free(struct pg_table *table)
{
    for (uint32_t i = 0; i < table->columns_count; i++) {
        free(table->columns[i].name);
        free(table->columns[i].identifier);
        free(table->columns[i].type);
        free(table->columns[i].denied_sequence);
    }
    map_free(&table->by_name);
    free(table->columns);
    free(table->identifier);
    free(table->version);
    free(table);
}

static bool read_columns(struct pg_table *table, struct pg_session *session, const char *name)
{
    if (!pg_run(session, describe_sql, PG_ARGS(name))) return pg_explain(session, "table \"%s\"", name);
    if (pg_rows(session) == 0)
        return pg_fail(session, UNDEFINED_TABLE,
                       "table \"%s\" does not exist; create it or correct the name. If rows are queued, first create "
                       "it as a view of the correct table; only if they are unwanted, drop them with 'perun apply "
                       "--discard-backlog'",
                       name);
    table->identifier = mem_strdup(pg_value(session, 0, AT_TABLE));
    table->version = mem_strdup(pg_value(session, 0, AT_VERSION));
    table->columns = mem_zalloc_array(pg_rows(session), sizeof *table->columns);
    for (uint32_t i = 0; i < pg_rows(session); i++) {
        if (pg_number(session, i, AT_WRITABLE) == 0) continue;
        struct pg_column *column = &table->columns[table->columns_count++];
        *column = (struct pg_column){.name = mem_strdup(pg_value(session, i, AT_NAME)),
                                     .identifier = mem_strdup(pg_value(session, i, AT_IDENTIFIER)),
                                     .type = mem_strdup(pg_value(session, i, AT_TYPE)),
                                     .denied_sequence = mem_strdup(pg_value(session, i, AT_SEQUENCE)),
                                     .conversion = (enum pg_conversion)pg_number(session, i, AT_CONVERSION),
                                     .is_date = pg_number(session, i, AT_DATE) != 0,
                                     .is_zoneless = pg_number(session, i, AT_ZONELESS) != 0,
                                     .is_not_null = pg_number(session, i, AT_NOT_NULL) != 0,
                                     .has_default = pg_number(session, i, AT_DEFAULT) != 0};
        (void)map_put_cstr(&table->by_name, column->name, column);
    }
    struct pg_column *time = map_get_cstr(&table->by_name, "time");
    table->time = map_get_cstr(&table->by_name, "timestamp");
    if (table->time == NULL && time != NULL && time->conversion == PG_TIMESTAMP) table->time = time;
    return table->columns_count > 0 ||
           pg_fail(session, NO_PRIVILEGE, "permission denied for table \"%s\"; grant INSERT on it", name);
}

static bool describe(struct pg_table *table, struct pg_session *session, const char *topic)
{
    OWNED(text_builder) name = {0};
    struct text part, keys;
    table->is_upsert = text_cut(text_of(topic), '(', &part, &keys);
    text_append(&name, part);
    if (!read_columns(table, session, text_builder_cstr(&name))) return false;
    for (keys.length -= text_ends_with(keys, ")"); keys.length > 0;) {
        (void)text_cut(keys, ',', &part, &keys);
        struct pg_column *column = require_column(table, session, part);
        if (column == NULL) return false;
        column->is_key = true;
    }
    return true;
}

struct pg_table *pg_tables_get(struct pg_tables *tables, struct pg_session *session, const char *topic)
{
    struct pg_table *table = map_get_cstr(&tables->by_topic, topic);
    if (table != NULL) return table;
    table = mem_zalloc(sizeof *table);
    if (!describe(table, session, topic)) {
        table_free(table);
        return NULL;
    }
    (void)map_put_cstr(&tables->by_topic, topic, table);
    return table;
}

void pg_tables_free(struct pg_tables *tables)
{
    MAP_EACH (entry, &tables->by_topic) table_free(entry->value);
    map_free(&tables->by_topic);
    *tables = (struct pg_tables){0};
}

/* ---- Statements ---- */

static struct text_builder *next_item(struct text_builder *list)
{
    if (list->length > 0) text_append_cstr(list, ", ");
    return list;
}

static void append_select(struct text_builder *sql, const struct pg_table *table)
{
    OWNED(text_builder) types = {0};
    for (uint32_t i = 0; i < table->columns_count; i++)
        if (table->columns[i].value.kind != SCAN_MISSING)
            text_append_format(next_item(&types), "\"%u\" %s", i, table->columns[i].type);
    text_append_format(sql, "SELECT * FROM json_to_recordset($1) r (%s)", text_builder_cstr(&types));
}

bool pg_table_parse(const struct pg_table *table, struct pg_session *session, const char *rows)
{
    OWNED(text_builder) sql = {0};
    append_select(&sql, table);
    return pg_run(session, text_builder_cstr(&sql), PG_ARGS(rows));
}

void pg_table_append_insert(struct text_builder *sql, const struct pg_table *table, bool skips_conflicts)
{
    OWNED(text_builder) names = {0}, keys = {0}, updates = {0};
    for (uint32_t i = 0; i < table->columns_count; i++) {
        const struct pg_column *column = &table->columns[i];
        if (column->is_key) text_append_cstr(next_item(&keys), column->identifier);
        if (column->value.kind == SCAN_MISSING) continue;
        text_append_cstr(next_item(&names), column->identifier);
        if (table->is_upsert && !column->is_key)
            text_append_format(next_item(&updates), "%s = excluded.%s", column->identifier, column->identifier);
    }
    text_append_format(sql, "INSERT INTO %s AS t (%s) ", table->identifier, text_builder_cstr(&names));
    append_select(sql, table);
    if (table->is_upsert)
        text_append_format(sql, " ON CONFLICT (%s) DO %s%s", text_builder_cstr(&keys),
                           updates.length > 0 ? "UPDATE SET " : "NOTHING", text_builder_cstr(&updates));
    else if (skips_conflicts)
        text_append_cstr(sql, " ON CONFLICT DO NOTHING");
}

void pg_send_query(struct pg_session *session)
{
    OWNED(text_builder) sql = {0};
    /* The line break ends a trailing comment. */
    text_append_format(&sql, "DECLARE perun_rows NO SCROLL CURSOR FOR SELECT row_to_json(r.*) FROM (%s\n) r",
                       session->targets.query);
    session->has_run_query = true;
    pg_send(session, "BEGIN READ ONLY", NULL);
    /* Ends the query soon after a disconnect. Older versions and other systems lack or refuse the setting. */
    pg_send(session,
            "SELECT set_config('" CHECK_INTERVAL "', '250', true)"
            " WHERE current_setting('" CHECK_INTERVAL "', true) IS NOT NULL AND version() LIKE '%linux%'",
            NULL);
    pg_send(session, text_builder_cstr(&sql), NULL);
}

/* ---- Verification ---- */

/* Plain SQL cannot raise an error, so the statement reads a setting that does not exist. */
void pg_table_send_guard(const struct pg_table *table, struct pg_session *session)
{
    pg_send(session,
            "SELECT current_setting('" TABLE_CHANGED "') FROM pg_attribute WHERE attrelid = $1::regclass"
            " AND attnum > 0 AND NOT attisdropped HAVING sum(xmin::text::bigint) <> $2",
            PG_ARGS(table->identifier, table->version));
}

bool pg_table_has_changed(const struct pg_session *session)
{
    return pg_failed_with(session, UNDEFINED_OBJECT) && strstr(session->error.data, TABLE_CHANGED) != NULL;
}

bool pg_table_check_policies(const struct pg_table *table, struct pg_session *session)
{
    if (!pg_run(session,
                "SELECT WHERE row_security_active($1::regclass) AND NOT EXISTS (SELECT FROM pg_policy,"
                " unnest(polroles) r WHERE polrelid = $1::regclass AND polpermissive AND polcmd IN ('*', 'a')"
                " AND (r = 0 OR pg_has_role(r, 'USAGE')))",
                PG_ARGS(table->identifier)))
        return false;
    return pg_rows(session) == 0 ||
           pg_fail(session, NO_PRIVILEGE, "table \"%s\" has row-level security; create a policy for INSERT",
                   table->identifier);
}

/* Marks the columns that the target's rows fill. If its fields are unknown, they may fill any column. */
static bool mark_columns(struct pg_table *table, struct pg_session *session, const struct target_table *target)
{
    for (struct pg_column *column = table->columns; column < table->columns + table->columns_count; column++) {
        bool is_implicit = column == table->time || strcmp(column->name, "event_type") == 0 ||
                           strcmp(column->name, "_partition") == 0 || strcmp(column->name, PG_ID_COLUMN) == 0;
        column->value.kind = target->fields[0] == '\0' || is_implicit ? SCAN_NULL : SCAN_MISSING;
    }
    for (struct text fields = text_of(target->fields), field; text_cut(fields, '\n', &field, &fields);) {
        struct pg_column *column = require_column(table, session, field);
        if (column == NULL) return false;
        column->value.kind = SCAN_NULL;
    }
    return true;
}

static bool verify_table(struct pg_table *table, struct pg_session *session, const struct target_table *target)
{
    OWNED(text_builder) sql = {0};
    if (!mark_columns(table, session, target) || !pg_table_check_policies(table, session)) return false;
    for (const struct pg_column *column = table->columns; column < table->columns + table->columns_count; column++) {
        if (column->denied_sequence[0] != '\0' && (column->value.kind == SCAN_MISSING || target->fields[0] == '\0'))
            return pg_fail(session, NO_PRIVILEGE, "permission denied for sequence \"%s\"; grant USAGE on it",
                           column->denied_sequence);
        if (column->value.kind == SCAN_MISSING && (column->is_not_null || column->is_key) && !column->has_default)
            return pg_fail(session, UNDEFINED_COLUMN,
                           "column \"%s\" of table \"%s\" needs a value; emit that field or give the column a default",
                           column->name, table->identifier);
    }
    text_append_cstr(&sql, "EXPLAIN ");
    pg_table_append_insert(&sql, table, false);
    if (pg_run(session, text_builder_cstr(&sql), PG_ARGS("[]"))) return true;
    if (table->is_upsert && pg_failed_with(session, NO_PRIVILEGE))
        return pg_explain(session, "`upsert` needs the privileges SELECT and UPDATE on table \"%s\"",
                          table->identifier);
    if (!pg_failed_with(session, NO_UNIQUE_KEY)) return pg_explain(session, "table \"%s\"", table->identifier);
    return pg_fail(session, NO_UNIQUE_KEY, "`upsert` needs a unique key; run CREATE UNIQUE INDEX ON %s", target->topic);
}

bool pg_tables_verify(struct pg_tables *tables, struct pg_session *session)
{
    pg_tables_free(tables);
    for (uint32_t i = 0; i < session->targets.tables_count; i++) {
        const struct target_table *target = &session->targets.tables[i];
        struct pg_table *table = pg_tables_get(tables, session, target->topic);
        if (table == NULL || !verify_table(table, session, target)) return false;
    }
    if (session->targets.query == NULL) return true;
    pg_send_query(session);
    return pg_run(session, "ROLLBACK", NULL) || pg_explain(session, "query");
}
