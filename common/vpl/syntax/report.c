/* Collects and renders diagnostics, and suggests similar names. */
#include "common/vpl/syntax/report.h"

#include <ctype.h>
#include <inttypes.h>

#include "common/base/utf8.h"

enum code_severity { CODE_ERROR, CODE_NEW_ERROR, CODE_WARNING };

static const struct {
    const char *name;
    enum code_severity severity;
    const char *hint;
} codes[CODE_COUNT] = {
#define X(code, severity, hint) {#code, CODE_##severity, hint},
#include "common/vpl/syntax/diagnostics.def"
#undef X
};

uint32_t front_file(const struct front *front, struct position at)
{
    return at.origin == 0 ? 0 : front->origins.items[at.origin - 1].file;
}

const char *front_line(struct front *front, struct position at, struct position from)
{
    if (front_file(front, at) == front_file(front, from)) return front_format(front, "line %u", at.line);
    uint32_t origin = at.origin;
    while (origin != 0 && !front->origins.items[origin - 1].is_file) origin = front->origins.items[origin - 1].outer;
    if (origin == 0) return front_format(front, "line %u of the main file", at.line);
    return front_format(front, "line %u of %.*s", at.line, TEXT_ARGS(front->origins.items[origin - 1].name));
}

static bool is_after(const struct front *front, struct position a, struct position b)
{
    uint32_t a_file = front_file(front, a), b_file = front_file(front, b);
    if (a_file != b_file) return a_file > b_file;
    return a.line > b.line || (a.line == b.line && a.column > b.column);
}

/* Returns the index at which to insert a finding at `at`, after any findings with the same position. */
static uint32_t insertion_index(const struct front *front, struct position at)
{
    uint32_t place = front->findings_count;
    while (place > 0 && is_after(front, front->findings[place - 1].at, at)) place--;
    return place;
}

/* Chooses the finding to drop from a full list: the last warning, or else the last error. Returns findings_count if the
 * new finding should be dropped. */
static uint32_t choose_dropped(const struct front *front, enum code_severity severity, uint32_t place)
{
    uint32_t warnings_end = front->findings_count;
    while (warnings_end > 0 && codes[front->findings[warnings_end - 1].code].severity != CODE_WARNING) warnings_end--;
    bool is_kept = severity != CODE_WARNING ? warnings_end > 0 || place < front->findings_count : place < warnings_end;
    if (!is_kept) return front->findings_count;
    return (warnings_end > 0 ? warnings_end : front->findings_count) - 1;
}

/* True if the diagnostic was already reported for another iteration of a declaration loop. */
static bool is_repeated(const struct front *front, enum code code, struct position at, uint32_t place)
{
    for (; at.origin != 0 && place > 0 && !is_after(front, at, front->findings[place - 1].at); place--)
        if (front->findings[place - 1].code == code && front->findings[place - 1].at.origin != at.origin) return true;
    return false;
}

/* Appends the values of the enclosing loop variables, such as " (i=3, j=1". Returns false if there is no enclosing loop
 * in the same file. */
static bool append_loop_values(const struct front *front, uint32_t index, struct text_builder *out)
{
    if (index == 0 || front->origins.items[index - 1].is_file) return false;
    const struct origin *copy = &front->origins.items[index - 1];
    bool has_outer = append_loop_values(front, copy->outer, out);
    text_append_format(out, "%s%.*s=%" PRIu64, has_outer ? ", " : " (", TEXT_ARGS(copy->name), copy->value);
    return true;
}

/* Returns the edit of the first corrected line in the hint. Its replacement is NULL if there is no such line. */
static struct front_edit edit_in(const struct front *front, const char *hint)
{
    const char *first = hint == NULL ? NULL : strstr(hint, "write `");
    for (uint32_t i = 0; first != NULL && i < front->offered.count; i++)
        if (text_starts_with(text_of(first), front->offered.items[i].hint)) return front->offered.items[i];
    return (struct front_edit){0};
}

void report(struct front *front, enum code code, struct position at, const char *hint, const char *format, ...)
{
    uint32_t place = insertion_index(front, at);
    front->errors += codes[code].severity == CODE_ERROR;
    front->new_errors += codes[code].severity == CODE_NEW_ERROR;
    if (codes[code].severity == CODE_NEW_ERROR) PUSH(front, &front->fixes, edit_in(front, hint));
    front->offered.count = 0;
    front->latest = NULL;
    if (is_repeated(front, code, at, place)) return;
    if (front->findings_count == ARRAY_COUNT(front->findings)) {
        uint32_t dropped_index = choose_dropped(front, codes[code].severity, place);
        front->dropped++;
        if (dropped_index == front->findings_count) return;
        front->findings_count--;
        memmove(&front->findings[dropped_index], &front->findings[dropped_index + 1],
                (front->findings_count - dropped_index) * sizeof front->findings[0]);
        place -= dropped_index < place;
    }
    OWNED(text_builder) message = {0};
    va_list args;
    va_start(args, format);
    text_append_format_list(&message, format, args);
    va_end(args);
    if (append_loop_values(front, at.origin, &message)) text_append_char(&message, ')');
    memmove(&front->findings[place + 1], &front->findings[place],
            (front->findings_count - place) * sizeof front->findings[0]);
    front->findings[place] =
        (struct front_finding){.code = code,
                               .at = at,
                               .hint = hint == NULL ? codes[code].hint : hint,
                               .message = arena_strndup(&front->arena, text_builder_cstr(&message), message.length)};
    front->findings_count++;
    front->latest = &front->findings[place];
}

static struct text line_of(struct text source, uint32_t line)
{
    for (uint32_t i = 1; i < line; i++) {
        const char *end = source.length == 0 ? NULL : memchr(source.data, '\n', source.length);
        if (end == NULL) return (struct text){0};
        source = text_slice(end + 1, source.length - (size_t)(end + 1 - source.data));
    }
    const char *end = source.length == 0 ? NULL : memchr(source.data, '\n', source.length);
    size_t length = end == NULL ? source.length : (size_t)(end - source.data);
    if (length > 0 && source.data[length - 1] == '\r') length--;
    return text_slice(source.data, length);
}

/* Records the end of the word that `diag` points at and its suggested replacement, for use by editors. */
static void mark_word(struct diag *diag, struct text source)
{
    struct text line = line_of(source, diag->line), hint = text_of(diag->hint), before = TEXT(SUGGESTION_PREFIX);
    size_t at = 0, end;
    for (uint32_t column = 1; column < diag->column && at < line.length; column++)
        for (at++; at < line.length && ((uint8_t)line.data[at] & 0xC0) == 0x80;) at++;
    for (end = at; end < line.length && (isalnum((uint8_t)line.data[end]) || line.data[end] == '_');) end++;
    if (end == at) return;
    diag->end_column = diag->column + (uint32_t)(end - at);
    if (strncmp(hint.data, before.data, before.length) == 0)
        diag->fix = text_slice(hint.data + before.length, strcspn(hint.data + before.length, "`"));
}

void report_finish(struct front *front, struct text written, struct diag_list *why)
{
    bool is_strict = !front->options->was_accepted;
    uint32_t errors = why->errors + front->errors + (is_strict ? front->new_errors : 0);
    for (uint32_t i = 0; i < front->findings_count; i++) {
        const struct front_finding *found = &front->findings[i];
        enum code_severity severity = codes[found->code].severity;
        bool is_error = severity == CODE_ERROR || (severity == CODE_NEW_ERROR && is_strict);
        struct diag *diag = diag_add(why, is_error ? DIAG_ERROR : DIAG_WARNING, codes[found->code].name, found->at.line,
                                     found->at.column, found->hint, "%s", found->message);
        diag->file = front_file(front, found->at);
        if (found->at.origin == 0) mark_word(diag, written);
    }
    why->errors = errors;
    why->dropped += front->dropped;
}

void report_keeping(struct front *front, uint32_t from, uint32_t to, const char *replacement, const char *advice)
{
    front->fixes.items[front->fixes.count - 1] = (struct front_edit){from, to, replacement, NULL};
    if (front->latest == NULL) return;
    front->latest->keeping = advice;
    if (front->options->was_accepted) front->latest->hint = front_format(front, "to keep the results, %s", advice);
}

const char *report_new_error_code(const struct front_finding *finding)
{
    return codes[finding->code].severity == CODE_NEW_ERROR ? codes[finding->code].name : NULL;
}

void *front_grow(struct front *front, void *items, uint32_t count, size_t size_bytes)
{
    if (count > 0 && (count < 4 || (count & (count - 1)) != 0)) return items;
    void *grown = arena_zalloc(&front->arena, (count == 0 ? 4 : (size_t)count * 2) * size_bytes);
    if (count > 0) memcpy(grown, items, count * size_bytes);
    return grown;
}

const char *front_format(struct front *front, const char *format, ...)
{
    OWNED(text_builder) built = {0};
    va_list args;
    va_start(args, format);
    text_append_format_list(&built, format, args);
    va_end(args);
    return arena_strndup(&front->arena, text_builder_cstr(&built), built.length);
}

/* ---- Corrected lines ---- */

const char *front_source(struct front *front, uint32_t from, uint32_t to)
{
    return arena_strndup(&front->arena, front->source.data + from, to - from);
}

void front_append_as_one_line(struct text_builder *out, const char *code)
{
    for (const char *c = code; *c != '\0';) {
        const char *start = c;
        while (isspace((uint8_t)*c) || *c == '#' || strncmp(c, "/*", 2) == 0) {
            const char *end = *c == '/' ? strstr(c + 2, "*/") : NULL;
            c = end != NULL ? end + 2 : isspace((uint8_t)*c) ? c + 1 : c + strcspn(c, "\n");
        }
        if (*c == '\0') return;
        if (c > start && start > code) text_append_char(out, ' ');
        start = c++;
        if (*start == '"')
            while (*c != '\0' && *c++ != *start) c += c[-1] == '\\' && *c != '\0';
        text_append(out, text_slice(start, (size_t)(c - start)));
    }
}

const char *front_corrected(struct front *front, uint32_t from, uint32_t to, const char *replacement)
{
    /* Further errors are rarely shown, and a long line with many of them would take quadratic time. */
    if (front->errors + front->new_errors > 2 * LIMIT_VPL_DIAGNOSTICS_MAX) return "";
    OWNED(text_builder) line = {0};
    uint32_t start = from, end = to;
    while (start > 0 && front->source.data[start - 1] != '\n') start--;
    while (end < front->source.length && front->source.data[end] != '\n') end++;
    front_append_as_one_line(&line, front_format(front, "%s%s%s", front_source(front, start, from), replacement,
                                                 front_source(front, to, end)));
    struct front_edit edit = {from, to, front_format(front, "%s", replacement),
                              front_format(front, "write `%s`", text_builder_cstr(&line))};
    PUSH(front, &front->offered, edit);
    return edit.hint;
}

/* ---- Rendering diagnostics with a source excerpt ---- */

#define EXCERPT_COLUMNS_MAX 100u /* Longer lines are truncated around the caret. */
#define EXCERPT_BEFORE_MAX 60u /* Maximum number of columns before the caret in a truncated line. */

/* Common ranges of double-width and zero-width characters, from the Unicode 15 EastAsianWidth data. */
static const struct {
    uint32_t first, last;
    uint8_t width;
} widths[] = {
    {0x300, 0x36f, 0},     {0x1100, 0x115f, 2},   {0x1ab0, 0x1aff, 0},   {0x200b, 0x200f, 0},   {0x20d0, 0x20ff, 0},
    {0x231a, 0x231b, 2},   {0x23e9, 0x23ec, 2},   {0x2614, 0x2615, 2},   {0x2648, 0x2653, 2},   {0x26a1, 0x26a1, 2},
    {0x26bd, 0x26be, 2},   {0x26c4, 0x26c5, 2},   {0x26d4, 0x26d4, 2},   {0x2705, 0x2705, 2},   {0x270a, 0x270b, 2},
    {0x2728, 0x2728, 2},   {0x274c, 0x274e, 2},   {0x2753, 0x2757, 2},   {0x2b50, 0x2b55, 2},   {0x2e80, 0x303e, 2},
    {0x3041, 0x33ff, 2},   {0x3400, 0x4dbf, 2},   {0x4e00, 0xa4cf, 2},   {0xac00, 0xd7a3, 2},   {0xf900, 0xfaff, 2},
    {0xfe00, 0xfe0f, 0},   {0xfe20, 0xfe2f, 0},   {0xfe30, 0xfe6f, 2},   {0xff00, 0xff60, 2},   {0xffe0, 0xffe6, 2},
    {0x1f300, 0x1f64f, 2}, {0x1f680, 0x1f6ff, 2}, {0x1f900, 0x1f9ff, 2}, {0x20000, 0x3fffd, 2}, {0xe0100, 0xe01ef, 0},
};

static uint32_t width_of(uint32_t c)
{
    for (uint32_t i = 0; c >= widths[0].first && i < ARRAY_COUNT(widths) && c >= widths[i].first; i++)
        if (c <= widths[i].last) return widths[i].width;
    return 1;
}

/* One source column: a code point or an invalid byte. */
struct glyph {
    struct text text; /* The text to display. */
    uint32_t width;
    uint32_t length; /* Length in the source, in bytes. */
};

static struct glyph glyph_at(struct text line, size_t at)
{
    uint32_t length = utf8_length(line.data + at, line.data + line.length);
    unsigned char first = (unsigned char)line.data[at];
    char escaped[TEXT_ESCAPED_BYTES];
    bool is_control = length == 0 || first == 0x7f || (first < ' ' && first != '\t') ||
                      text_escape_control(text_slice(line.data + at, length), escaped) > 0;
    /* Print U+FFFD instead, so that the source cannot send control sequences to the terminal. */
    if (is_control) return (struct glyph){TEXT("\xef\xbf\xbd"), 1, length == 0 ? 1 : length};
    uint32_t point;
    (void)utf8_decode(line.data + at, &point);
    return (struct glyph){text_slice(line.data + at, length), width_of(point), length};
}

/* Returns the first column to display, at most EXCERPT_BEFORE_MAX columns before the caret. Returns 1 if the whole line
 * fits. */
static uint32_t first_shown(struct text line, uint32_t column)
{
    uint32_t count = 0;
    for (size_t i = 0; i < line.length && count <= EXCERPT_COLUMNS_MAX; i += glyph_at(line, i).length) count++;
    return count <= EXCERPT_COLUMNS_MAX || column <= EXCERPT_BEFORE_MAX ? 1 : column - EXCERPT_BEFORE_MAX;
}

/* Appends the source line with a caret below `column`. The padding preserves tabs and character widths, so the caret
 * lines up in any terminal. */
static void append_excerpt(struct text_builder *out, struct text line, uint32_t column)
{
    static const char ellipsis[] = "\xe2\x80\xa6";
    OWNED(text_builder) padding = {0};
    uint32_t first = first_shown(line, column), at = 1;
    size_t i = 0;
    if (line.length == 0) return;
    for (; at < first && i < line.length; at++) i += glyph_at(line, i).length;
    text_append_format(out, "  %s", first > 1 ? ellipsis : "");
    text_append_format(&padding, "  %s", first > 1 ? " " : "");
    for (; i < line.length && at < first + EXCERPT_COLUMNS_MAX; at++) {
        struct glyph glyph = glyph_at(line, i);
        bool is_tab = text_is(glyph.text, "\t");
        text_append(out, glyph.text);
        for (uint32_t k = 0; at < column && k < glyph.width; k++) text_append_char(&padding, is_tab ? '\t' : ' ');
        i += glyph.length;
    }
    text_append_format(out, "%s\n%s^\n", i < line.length ? ellipsis : "", text_builder_cstr(&padding));
}

void vpl_diag_text(struct text_builder *out, const struct vpl_file *files, const struct diag_list *list)
{
    for (uint32_t i = 0; i < list->count; i++) {
        const struct diag *d = &list->items[i];
        text_append_format(out, "%s:%u:%u: %s %s: %s", files[d->file].name, d->line, d->column,
                           diag_severity_name(d->severity), d->code, d->message);
        if (d->hint[0] != '\0') text_append_format(out, " (%s)", d->hint);
        text_append_char(out, '\n');
        append_excerpt(out, line_of(files[d->file].source, d->line), d->column);
    }
    if (list->dropped > 0) text_append_format(out, "%s: %u more not shown\n", files[0].name, list->dropped);
}

/* ---- Suggestions ---- */
/* Work budget for suggestions in one compilation. Only a source with far more errors than can be shown reaches it. */
#define WORK_MAX 4000000u

static const struct {
    enum foreign_name_context where;
    const char *word, *here;
} foreign_names[] = {
#define X(where, word, here) {where, word, here},
#include "common/vpl/syntax/foreign_names.def"
#undef X
};

const char *suggest_equivalent(enum foreign_name_context where, struct text word)
{
    for (uint32_t i = 0; i < ARRAY_COUNT(foreign_names); i++)
        if (foreign_names[i].where == where && text_is(word, foreign_names[i].word)) return foreign_names[i].here;
    return NULL;
}

struct suggest suggest_start(struct front *front, struct text wanted)
{
    return (struct suggest){
        .front = front, .nearest = nearest_start(wanted), .is_over_budget = front->suggest_work > WORK_MAX};
}

void suggest_offer(struct suggest *suggest, struct text candidate)
{
    if (suggest->is_over_budget) return;
    suggest->nearest.work = 0;
    nearest_offer(&suggest->nearest, candidate);
    suggest->front->suggest_work += suggest->nearest.work;
    suggest->is_over_budget = suggest->front->suggest_work > WORK_MAX;
    if (suggest->is_over_budget) suggest->nearest.best = TEXT("");
}

void suggest_offer_standard(struct suggest *suggest, const char *name)
{
    static const char *const compatibility_spellings[] = {"filter",           "having",  "first",  "watermark",
                                                          "allowed_lateness", "context", "config", "type",
                                                          "coalesce",         "if_null", "is_null"};
    for (size_t i = 0; i < ARRAY_COUNT(compatibility_spellings); i++)
        if (strcmp(name, compatibility_spellings[i]) == 0) return;
    suggest_offer(suggest, text_of(name));
}

const char *suggest_hint(struct front *front, const struct suggest *suggest, const char *otherwise)
{
    if (suggest->nearest.best.length == 0) return otherwise;
    return front_format(front, SUGGESTION_PREFIX "%.*s`?", TEXT_ARGS(suggest->nearest.best));
}
