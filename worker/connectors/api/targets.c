/* Builds and copies the targets of a database connection. */
#include "worker/connectors/api/targets.h"

#include "common/base/mem.h"

static void add(struct targets *targets, struct text topic, const char *fields)
{
    targets->tables = mem_realloc_array(targets->tables, targets->tables_count + 1, sizeof *targets->tables);
    targets->tables[targets->tables_count++] =
        (struct target_table){mem_strndup(topic.data, topic.length), mem_strdup(fields)};
}

void targets_add_table(struct targets *targets, struct text topic, const struct text *fields, uint32_t fields_count)
{
    OWNED(text_builder) lines = {0};
    for (uint32_t i = 0; i < fields_count; i++) text_append_format(&lines, "%.*s\n", TEXT_ARGS(fields[i]));
    add(targets, topic, text_builder_cstr(&lines));
}

void targets_append(struct text_builder *out, const struct targets *targets)
{
    for (uint32_t i = 0; i < targets->tables_count; i++)
        text_append_format(out, "%s:%s", targets->tables[i].topic, targets->tables[i].fields);
    if (targets->query != NULL) text_append_cstr(out, targets->query);
}

struct targets targets_copy(const struct targets *targets)
{
    struct targets copy = {0};
    if (targets == NULL) return copy;
    for (uint32_t i = 0; i < targets->tables_count; i++)
        add(&copy, text_of(targets->tables[i].topic), targets->tables[i].fields);
    mem_replace(&copy.query, targets->query);
    return copy;
}

void targets_free(struct targets *targets)
{
    for (uint32_t i = 0; i < targets->tables_count; i++) {
        free(targets->tables[i].topic);
        free(targets->tables[i].fields);
    }
    free(targets->tables);
    free(targets->query);
    *targets = (struct targets){0};
}
