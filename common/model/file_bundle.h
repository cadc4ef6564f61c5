/* The data files that are deployed with a program, such as the CSV files of its lookup tables. */
#pragma once

#include "common/base/arena.h"
#include "common/model/connector_def.h"
#include "common/base/text.h"

struct file_bundle { /* Borrows its memory. A zeroed struct is empty. */
    const struct named_text *items; /* The name of each file as the program spells it, and its UTF-8 content. */
    uint32_t items_count;
    bool is_omitted; /* The program is only inspected and never runs, so the compiler accepts missing files. */
};

/* Returns the content of a file, or NULL if the bundle has no such file. */
static inline const char *file_bundle_find(const struct file_bundle *bundle, struct text name)
{
    for (uint32_t i = 0; i < bundle->items_count; i++)
        if (text_is(name, bundle->items[i].name)) return bundle->items[i].value;
    return NULL;
}

/* Returns a deep copy that `arena` owns. */
static inline struct file_bundle file_bundle_copy(struct file_bundle bundle, struct arena *arena)
{
    struct named_text *items = arena_alloc(arena, (bundle.items_count + 1) * sizeof *items);
    for (uint32_t i = 0; i < bundle.items_count; i++) {
        items[i].name = arena_text(arena, text_of(bundle.items[i].name)).data;
        items[i].value = arena_text(arena, text_of(bundle.items[i].value)).data;
    }
    bundle.items = items;
    return bundle;
}

#define PROGRAM_ZONE_FILE_PREFIX "zoneinfo:" /* Precedes the name of a time zone whose rules are in a bundle. */
