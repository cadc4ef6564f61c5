/* See report_outdated.h. An edit must correct all errors at once, so the advice covers as many as fit. */
#include "common/vpl/syntax/report_outdated.h"

#include <stdlib.h>

#include "common/model/condition.h"

#define NAMED_OPERATORS_MAX 3u
#define SHORTENED "; 'perun apply' of the unchanged file shows the other fixes"

static int compare_edits(const void *left, const void *right)
{
    const struct front_edit *a = left, *b = right;
    return (a->from > b->from) - (a->from < b->from);
}

struct text report_fixed_source(struct front *front)
{
    OWNED(text_builder) fixed = {0};
    uint32_t at = 0;
    qsort(front->fixes.items, front->fixes.count, sizeof *front->fixes.items, compare_edits);
    for (uint32_t i = 0; i < front->fixes.count; i++) {
        const struct front_edit *edit = &front->fixes.items[i];
        if (edit->replacement == NULL) return TEXT("");
        bool is_duplicate =
            i > 0 && edit[-1].from == edit->from && strcmp(edit[-1].replacement, edit->replacement) == 0;
        if (is_duplicate) continue;
        if (edit->from < at) return TEXT("");
        text_append(&fixed, text_slice(front->source.data + at, edit->from - at));
        text_append_cstr(&fixed, edit->replacement);
        at = edit->to;
    }
    text_append(&fixed, text_slice(front->source.data + at, front->source.length - at));
    return arena_text(&front->arena, text_builder_view(&fixed));
}

/* Without the fixed program, every stateful operator is a candidate. */
static const char *describe_resets(struct front *front, const struct state_manifest *before,
                                   const struct program *fixed)
{
    OWNED(text_builder) names = {0};
    const struct state_change *changes =
        fixed == NULL ? NULL : state_manifest_compare(before, &fixed->manifest, &front->arena);
    const char *loss = NULL;
    uint32_t count = 0;
    for (uint32_t i = 0; i < before->count; i++) {
        const struct state_identity *old = before->operators[i];
        if (changes == NULL ? old->is_rebuilt : changes[i].loss == NULL) continue;
        if (changes != NULL) loss = changes[i].loss;
        if (count++ < NAMED_OPERATORS_MAX)
            text_append_format(&names, "%s`%.*s` in `%.*s`", count > 1 ? ", " : "", TEXT_ARGS(old->name),
                               TEXT_ARGS(old->stream));
    }
    if (count == 0) return "; this resets no state";
    if (count == 1 && loss != NULL) return front_format(front, "; %s", loss);
    return front_format(front, "; this %s %s%s (see 'perun diff')", fixed == NULL ? "can reset" : "resets state of",
                        text_builder_cstr(&names), count > NAMED_OPERATORS_MAX ? " and others" : "");
}

/* Appends the fixes that keep the results, and then the others. Returns false if some are omitted for lack of space. */
static bool append_fixes(struct text_builder *out, struct front *front, size_t bytes_max)
{
    bool is_complete = front->dropped == 0;
    for (int pass = 0; pass < 2; pass++) {
        for (uint32_t i = 0; i < front->findings_count; i++) {
            const struct front_finding *found = &front->findings[i];
            if (report_new_error_code(found) == NULL || (found->keeping != NULL) != (pass == 0)) continue;
            const char *line = front_line(front, found->at, (struct position){0});
            const char *fix =
                pass == 0 ? front_format(front, "%s%s on %s", out->length == 0 ? "to keep the results, " : ", ",
                                         found->keeping, line)
                          : front_format(front, "%sthe fix for %s on %s can change the results: %s",
                                         out->length == 0 ? "" : "; ", report_new_error_code(found), line, found->hint);
            if (out->length + strlen(fix) <= bytes_max)
                text_append_cstr(out, fix);
            else
                is_complete = false;
        }
    }
    return is_complete;
}

void report_outdated(struct front *front, struct program *program, const struct program *fixed)
{
    OWNED(text_builder) fix = {0};
    const struct front_finding *first = front->findings;
    while (report_new_error_code(first) == NULL) first++;
    const char *resets = describe_resets(front, &program->manifest, fixed);
    resets = front_format(front, "%.*s", TEXT_ARGS(text_prefix(text_of(resets), CONDITION_TEXT_BYTES_MAX / 2)));
    if (!append_fixes(&fix, front, CONDITION_TEXT_BYTES_MAX - strlen(resets))) {
        text_builder_clear(&fix);
        (void)append_fixes(&fix, front, CONDITION_TEXT_BYTES_MAX - strlen(resets) - strlen(SHORTENED));
        text_append_cstr(&fix, fix.length > 0 ? SHORTENED : "'perun apply' of the unchanged file shows the fixes");
    }
    text_append_cstr(&fix, resets);
    const char *cause = front_format(front, "%s on %s: %s", report_new_error_code(first),
                                     front_line(front, first->at, (struct position){0}), first->message);
    if (front->new_errors > 1) cause = front_format(front, "%s (%u errors in all)", cause, front->new_errors);
    program->new_error = (struct program_new_error){arena_text(&program->arena, text_of(cause)).data,
                                                    arena_text(&program->arena, text_builder_view(&fix)).data};
}
