/* Reads the conditions in the file record of `perun run`. */
#include "coordinator/api/file_conditions.h"

#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/mem.h"

struct file_conditions file_conditions_read(const char *path)
{
    OWNED(text_builder) text = {0}, why = {0};
    struct file_conditions out = {0};
    if (path == NULL || file_load(path, LIMIT_FILE_RECORD_BYTES_MAX, &text, &why) != 0 ||
        json_parse_trusted(&out.record, text_builder_view(&text)) != 0)
        return out;
    const struct json *objects = json_get(out.record, "objects");
    out.items = mem_zalloc_array(json_count(objects) + 1, sizeof *out.items);
    for (const struct json *o = json_first(objects); o != NULL; o = json_next(o)) {
        enum condition_type type = condition_find(json_text_or(o, "condition", NULL));
        if (type != CONDITION_TYPES)
            out.items[out.count++] =
                (struct file_condition){type, json_text_or(o, "file", ""), json_text_or(o, "cause", NULL),
                                        json_text_or(o, "fix", NULL), json_u64_or(o, "since_ms", 0)};
    }
    return out;
}

void file_conditions_free(struct file_conditions *conditions)
{
    free(conditions->items);
    json_free(conditions->record);
}
