/* A row joins its table's last statement if it fills the same columns. The omitted columns then get their defaults. An
 * upsert also needs a new statement when a key repeats, because one statement cannot change a row twice. */
#include "worker/connectors/postgres/inserts.h"

#include "common/base/mem.h"
#include "worker/connectors/postgres/row.h"

struct pg_insert {
    const struct pg_table *table;
    struct text_builder columns; /* Identifies the form of the statement. */
    struct text_builder sql;
    struct text_builder rows; /* A JSON array without its closing bracket. */
    struct map keys;
};

static void describe_row(struct pg_inserts *inserts, const struct pg_table *table, bool skips_conflicts)
{
    text_builder_clear(&inserts->columns);
    text_builder_clear(&inserts->key);
    text_append_char(&inserts->columns, skips_conflicts ? '1' : '0');
    for (const struct pg_column *column = table->columns; column < table->columns + table->columns_count; column++) {
        text_append_char(&inserts->columns, column->value.kind == SCAN_MISSING ? '0' : '1');
        if (!column->is_key) continue;
        pg_append_json(&inserts->key, column->value.text);
        text_append_char(&inserts->key, '\n');
    }
}

static struct pg_insert *find_statement(const struct pg_inserts *inserts, const struct pg_table *table)
{
    uintptr_t latest = (uintptr_t)map_get_cstr(&inserts->latest, table->identifier);
    if (latest == 0) return NULL;
    struct pg_insert *insert = &inserts->items[latest - 1];
    bool is_same_form = insert->table == table && strcmp(insert->columns.data, inserts->columns.data) == 0;
    return is_same_form && map_get(&insert->keys, text_builder_view(&inserts->key)) == NULL ? insert : NULL;
}

void pg_inserts_add(struct pg_inserts *inserts, const struct pg_table *table, bool skips_conflicts)
{
    describe_row(inserts, table, skips_conflicts);
    struct pg_insert *insert = find_statement(inserts, table);
    if (insert == NULL) {
        inserts->items = mem_realloc_array(inserts->items, inserts->count + 1, sizeof *inserts->items);
        insert = &inserts->items[inserts->count++];
        *insert = (struct pg_insert){.table = table};
        text_append(&insert->columns, text_builder_view(&inserts->columns));
        pg_table_append_insert(&insert->sql, table, skips_conflicts);
        (void)map_put_cstr(&inserts->latest, table->identifier, (void *)(uintptr_t)inserts->count);
    }
    if (table->is_upsert) (void)map_put(&insert->keys, text_builder_view(&inserts->key), inserts);
    text_append_char(&insert->rows, insert->rows.length == 0 ? '[' : ',');
    pg_row_append(&insert->rows, table);
}

void pg_inserts_send(struct pg_inserts *inserts, struct pg_session *session)
{
    for (uint32_t i = 0; i < inserts->count; i++) {
        text_append_char(&inserts->items[i].rows, ']');
        pg_send(session, inserts->items[i].sql.data, PG_ARGS(inserts->items[i].rows.data));
    }
    MAP_EACH (entry, &inserts->latest) pg_table_send_guard(inserts->items[(uintptr_t)entry->value - 1].table, session);
}

void pg_inserts_free(struct pg_inserts *inserts)
{
    for (uint32_t i = 0; i < inserts->count; i++) {
        text_builder_free(&inserts->items[i].columns);
        text_builder_free(&inserts->items[i].sql);
        text_builder_free(&inserts->items[i].rows);
        map_free(&inserts->items[i].keys);
    }
    free(inserts->items);
    map_free(&inserts->latest);
    text_builder_free(&inserts->columns);
    text_builder_free(&inserts->key);
}
