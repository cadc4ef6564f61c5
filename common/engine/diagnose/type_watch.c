/* Records and describes the event types that sources drop. See type_watch.h. */
#include "common/engine/diagnose/type_watch.h"

#include <ctype.h>

#include "common/base/mem.h"
#include "common/engine/streams.h"

#define ENTRIES_MAX 64u

struct ignored_type {
    uint32_t stream;
    uint32_t idle_calls;
    uint32_t length;
    char name[LIMIT_VPL_IDENTIFIER_BYTES_MAX];
};

/* The entries are sorted by stream. */
static void record(struct type_watch *watch, uint32_t stream, struct text type)
{
    uint32_t at = 0;
    if (watch->entries == NULL) watch->entries = mem_zalloc_array(ENTRIES_MAX, sizeof *watch->entries);
    for (; at < watch->count && watch->entries[at].stream <= stream; at++) {
        struct ignored_type *entry = &watch->entries[at];
        if (entry->stream != stream || !text_equal(text_slice(entry->name, entry->length), type)) continue;
        entry->idle_calls = 0;
        return;
    }
    if (watch->count == ENTRIES_MAX) return;
    memmove(&watch->entries[at + 1], &watch->entries[at], (watch->count++ - at) * sizeof *watch->entries);
    watch->entries[at] = (struct ignored_type){.stream = stream, .length = (uint32_t)type.length};
    memcpy(watch->entries[at].name, type.data, type.length);
}

void type_watch_record(struct pipeline *p)
{
    const struct scan_value *type = &p->input.original.scan.type;
    if (p->matched.route == PIPELINE_INJECTED || p->input.rows_only != TABLES_NONE || type->kind == SCAN_MISSING)
        return;
    struct text name = text_prefix(value_text(value_of_scan(&p->vm.work, type)), LIMIT_VPL_IDENTIFIER_BYTES_MAX);
    for (uint32_t i = 0; name.length > 0 && i < p->matched.sources_count; i++) {
        const struct source *source = p->matched.sources[i];
        if (source->from->typing == PROGRAM_TYPING_DEFAULT && source->format == p->input.format)
            record(&p->input.type_watch, source->stream, name);
    }
}

static void forget_idle(struct type_watch *watch, uint32_t idle_calls_max)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < watch->count; i++)
        if (watch->entries[i].idle_calls++ < idle_calls_max) watch->entries[count++] = watch->entries[i];
    watch->count = count;
}

bool type_watch_describe(struct pipeline *p, uint32_t idle_calls_max, size_t bytes_max, struct text_builder *out)
{
    struct type_watch *watch = &p->input.type_watch;
    forget_idle(watch, idle_calls_max);
    for (uint32_t i = 0; i < watch->count; i++) {
        const struct ignored_type *entry = &watch->entries[i];
        struct text stream = p->program->streams[entry->stream].name;
        bool is_first = i == 0 || entry[-1].stream != entry->stream;
        if (out->length + (is_first ? stream.length + strlen(" :") : 0) + 1 + entry->length > bytes_max) break;
        if (is_first) text_append_format(out, "%s%.*s:", i == 0 ? "" : " ", TEXT_ARGS(stream));
        text_append_char(out, ' ');
        for (const char *c = entry->name; c < entry->name + entry->length; c++)
            text_append_char(out, isalnum((uint8_t)*c) || *c == '_' ? *c : '?');
    }
    return watch->count > 0;
}
