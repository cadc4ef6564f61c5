/* Adds time zone rules to the data files of a pipeline. */
#include "coordinator/api/compile/zone_rules.h"

#include "common/base/mem.h"
#include "common/base/tzdata.h"

static void add_zone(struct label_list *files, struct text name, struct text rules)
{
    OWNED(text_builder) key = {0};
    text_append_format(&key, PROGRAM_ZONE_FILE_PREFIX "%.*s", TEXT_ARGS(name));
    if (label_get(files, text_builder_cstr(&key)) != NULL) return;
    files->items = mem_realloc_array(files->items, files->count + 1, sizeof *files->items);
    files->items[files->count++] = (struct label){.key = text_builder_take(&key), .value = shared_text_new(rules)};
    labels_sort(files);
}

const char *zone_rules_list(struct arena *arena, const struct program *program)
{
    OWNED(text_builder) list = {0};
    for (uint32_t i = 0; i < program->zones_count; i++) {
        const struct zone *zone = program->zones[i];
        if (zone->rules.length > 0)
            text_append_format(&list, "%.*s\n%.*s\n", TEXT_ARGS(zone->name), TEXT_ARGS(zone->rules));
    }
    return arena_strndup(arena, text_builder_cstr(&list), list.length);
}

void zone_rules_attach(struct spec_pipeline *pipeline, const char *list)
{
    struct text rest = text_of(list), name, rules;
    while (text_cut(rest, '\n', &name, &rest) && text_cut(rest, '\n', &rules, &rest))
        add_zone(&pipeline->files, name, rules);
}

void zone_rules_refresh(struct spec_pipeline *pipeline, const struct spec_pipeline *stored)
{
    if (strcmp(pipeline->source, stored->source) != 0) return;
    for (uint32_t i = 0; i < stored->files.count; i++) {
        const struct label *file = &stored->files.items[i];
        if (!text_starts_with(text_of(file->key), PROGRAM_ZONE_FILE_PREFIX)) continue;
        OWNED(text_builder) rules = {0};
        struct text name = text_of(file->key + strlen(PROGRAM_ZONE_FILE_PREFIX));
        add_zone(&pipeline->files, name, tzdata.read(name, &rules) ? text_builder_view(&rules) : text_of(file->value));
    }
}
