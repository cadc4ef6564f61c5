/* Compares the pipelines of two specs by name. The group's history and its events both show the result. */
#include "coordinator/control/state/spec_changes.h"

#include "common/base/map.h"

static void put_change(struct json_writer *w, const char *pipeline, const char *change)
{
    json_begin_object(w);
    json_field_cstr(w, "pipeline", pipeline);
    json_field_cstr(w, "change", change);
    json_end_object(w);
}

void spec_changes_write(struct json_writer *w, const struct spec *before, const struct spec *after, uint32_t listed_max)
{
    OWNED(map) unmatched = {0};
    uint32_t count = 0, old_count = before == NULL ? 0 : before->pipelines.count;
    for (uint32_t i = 0; i < old_count; i++)
        map_put_cstr(&unmatched, before->pipelines.items[i].name, &before->pipelines.items[i]);
    json_field_array(w, "changes");
    for (uint32_t i = 0; i < after->pipelines.count; i++) {
        const struct spec_pipeline *next = &after->pipelines.items[i], *old = map_remove_cstr(&unmatched, next->name);
        if ((old == NULL || !spec_pipeline_equal(old, next)) && count++ < listed_max)
            put_change(w, next->name, old == NULL ? "added" : "changed");
    }
    for (uint32_t i = 0; i < old_count; i++)
        if (map_get_cstr(&unmatched, before->pipelines.items[i].name) != NULL && count++ < listed_max)
            put_change(w, before->pipelines.items[i].name, "removed");
    json_end_array(w);
    json_field_u64(w, "changes_count", count);
}
