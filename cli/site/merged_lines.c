/* Merges the lines that differ only in their pipeline and its details. */
#include "cli/site/merged_lines.h"

#include "common/base/log.h"
#include "common/base/map.h"
#include "common/base/mem.h"

#define PIPELINE_KEY " pipeline="
#define NAMES_SHOWN_MAX 20u

struct merged_line {
    struct merged_line *next;
    uint64_t problem, due_ms;
    char *text; /* The line of the first pipeline. */
    struct map pipelines; /* Set of names, in the order of their arrival. */
};

bool merged_lines_add(struct merged_lines *lines, const char *line, uint64_t now_ms)
{
    const char *fields = strstr(line, PIPELINE_KEY);
    if (fields == NULL) return false;
    struct text name, rest;
    (void)text_cut(text_of(fields + strlen(PIPELINE_KEY)), ' ', &name, &rest);
    if (text_starts_with(name, "\"")) return false; /* The line already lists several pipelines. */
    uint64_t problem = text_hash(log_problem_hash(fields), text_slice(line, (size_t)(fields - line)));
    struct merged_line **at = &lines->first;
    /* A second line of the same pipeline is about another of its operators, or about a later occurrence. */
    while (*at != NULL && ((*at)->problem != problem || map_get(&(*at)->pipelines, name) != NULL)) at = &(*at)->next;
    if (*at == NULL) {
        *at = mem_zalloc(sizeof **at);
        **at = (struct merged_line){
            .problem = problem, .due_ms = now_ms + MERGED_LINES_DELAY_MS, .text = mem_strdup(line)};
    }
    (void)map_put(&(*at)->pipelines, name, *at);
    return true;
}

uint64_t merged_lines_due_ms(const struct merged_lines *lines)
{
    return lines->first == NULL ? UINT64_MAX : lines->first->due_ms;
}

bool merged_lines_take(struct merged_lines *lines, uint64_t now_ms, struct text_builder *out)
{
    struct merged_line *line = lines->first;
    if (line == NULL || now_ms < line->due_ms) return false;
    size_t count = 0;
    text_append_cstr(out, line->text);
    MAP_EACH (entry, &line->pipelines) {
        if (count > 0 && count <= NAMES_SHOWN_MAX)
            text_append_format(out, "%s%s", count == 1 ? " also=\"" : ", ", entry->key);
        count++;
    }
    if (count - 1 > NAMES_SHOWN_MAX) text_append_format(out, " and %zu more", count - 1 - NAMES_SHOWN_MAX);
    if (count > 1) text_append_char(out, '"');
    lines->first = line->next;
    map_free(&line->pipelines);
    free(line->text);
    free(line);
    return true;
}
