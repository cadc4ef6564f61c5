/* Wraps the PCRE2 interpreter and measures its work.
 *
 * PCRE2's own match limit does not bound the running time. It restarts at every start position and ignores the
 * characters that a repeat scans. Patterns are therefore compiled with a callout before each item, and the callout
 * counts the steps. */
#include "common/base/regex.h"

#define PCRE2_CODE_UNIT_WIDTH 8
#include <pcre2.h>
#include <stdio.h>

#include "common/base/limits.h"
#include "common/base/mem.h"

#define SUBJECT_BYTES_PER_STEP 16u
#define ITEM_BYTES_PER_WEIGHT 32u /* A long character class is searched linearly for each character. */

struct regex {
    pcre2_code *code;
    uint32_t groups_count;
    uint32_t depth_max; /* The number of backtracking frames that fit in LIMIT_REGEX_STACK_BYTES_MAX. */
    size_t hidden_scan_max; /* See hidden_scan_max(). */
};

struct regex_matcher {
    pcre2_match_data *data; /* Owns the backtracking frames. */
    pcre2_match_context *context;
    /* The remaining fields describe the current search. */
    struct text subject;
    uint64_t steps, steps_max;
    size_t hidden_scan;
    size_t position, item_bytes; /* The subject position and the length of the pattern item at the last callout. */
    uint32_t captured_count; /* The highest group that is set, plus 1. */
};

/* ---- Compiling ---- */
static bool contains(struct text pattern, const char *part)
{
    return memmem(pattern.data, pattern.length, part, strlen(part)) != NULL;
}

/* Returns an upper bound for the characters that one item can read before it fails. No callout observes that work.
 * Backreferences, grapheme clusters and script runs have no bound. For other items, it is the `n` of `{n}`. */
static size_t hidden_scan_max(const pcre2_code *code, struct text pattern)
{
    uint32_t backreferences = 0;
    (void)pcre2_pattern_info(code, PCRE2_INFO_BACKREFMAX, &backreferences);
    if (backreferences > 0 || contains(pattern, "\\X") || contains(pattern, "sr:") || contains(pattern, "script_run:"))
        return SIZE_MAX;
    size_t largest = 0;
    for (size_t i = 0; i < pattern.length; i++) {
        if (pattern.data[i] != '{') continue;
        size_t count = 0;
        for (; i + 1 < pattern.length && pattern.data[i + 1] >= '0' && pattern.data[i + 1] <= '9'; i++)
            count = count * 10 + (size_t)(pattern.data[i + 1] - '0');
        if (count > largest) largest = count;
    }
    return largest;
}

static bool may_ignore_case(struct text pattern)
{
    bool is_in_options = false;
    for (size_t i = 1; i < pattern.length; i++) {
        char c = pattern.data[i];
        if (is_in_options && c == 'i') return true;
        is_in_options = (c == '?' && pattern.data[i - 1] == '(') || (is_in_options && c >= 'A' && c <= 'z');
    }
    return false;
}

/* Returns the highest code point that can be written at this position, or 0 for ASCII and continuation bytes. */
static uint32_t code_point_max(struct text pattern, size_t at)
{
    unsigned char c = (unsigned char)pattern.data[at];
    bool is_escape =
        c == '{' && at >= 2 && pattern.data[at - 2] == '\\' && memchr("xoN", pattern.data[at - 1], 3) != NULL;
    if (is_escape || c >= 0xf0) return 0x10ffff;
    if (c >= 0xe0) return 0xffff;
    return c >= 0xc0 ? 0x7ff : 0;
}

uint64_t regex_compile_cost(struct text pattern)
{
    uint64_t cost = 0;
    bool may_end_range = false;
    if (!may_ignore_case(pattern)) return 0;
    for (size_t i = 0; i < pattern.length; i++) {
        uint32_t end = code_point_max(pattern, i);
        if (may_end_range) cost += end;
        may_end_range = pattern.data[i] == '-' || (may_end_range && end == 0);
    }
    return cost;
}

/* A heap limit in the pattern would make a result depend on the memory that earlier searches have allocated. */
static bool is_supported(const struct regex *regex, struct regex_error *error)
{
    uint32_t limit;
    *error = (struct regex_error){0};
    if (regex->groups_count > LIMIT_REGEX_GROUPS_MAX)
        snprintf(error->message, sizeof error->message, "more than %u capture groups", LIMIT_REGEX_GROUPS_MAX);
    else if (pcre2_pattern_info(regex->code, PCRE2_INFO_HEAPLIMIT, &limit) == 0)
        snprintf(error->message, sizeof error->message, "LIMIT_HEAP is not supported");
    return error->message[0] == '\0';
}

struct regex *regex_compile(struct text pattern, struct regex_error *error)
{
    int problem;
    size_t frame_bytes = 1;
    if (pattern.data == NULL) pattern = TEXT("");
    pcre2_code *code =
        pcre2_compile((PCRE2_SPTR)pattern.data, pattern.length,
                      PCRE2_UTF | PCRE2_NEVER_BACKSLASH_C | PCRE2_AUTO_CALLOUT, &problem, &error->offset, NULL);
    if (code == NULL) {
        (void)pcre2_get_error_message(problem, (PCRE2_UCHAR *)error->message, sizeof error->message);
        return NULL;
    }
    struct regex *regex = mem_zalloc(sizeof *regex);
    regex->code = code;
    (void)pcre2_pattern_info(code, PCRE2_INFO_CAPTURECOUNT, &regex->groups_count);
    (void)pcre2_pattern_info(code, PCRE2_INFO_FRAMESIZE, &frame_bytes);
    regex->depth_max = (uint32_t)(LIMIT_REGEX_STACK_BYTES_MAX / frame_bytes);
    regex->hidden_scan_max = hidden_scan_max(code, pattern);
    if (is_supported(regex, error)) return regex;
    regex_free(regex);
    return NULL;
}

void regex_free(struct regex *regex)
{
    if (regex == NULL) return;
    pcre2_code_free(regex->code);
    free(regex);
}

uint32_t regex_groups_count(const struct regex *regex)
{
    return regex->groups_count;
}

/* ---- Searching ---- */
static int on_callout(pcre2_callout_block *block, void *self)
{
    struct regex_matcher *m = self;
    size_t at = block->current_position, moved = at > m->position ? at - m->position : m->position - at;
    m->steps += (1 + (moved + m->hidden_scan) / SUBJECT_BYTES_PER_STEP) * (1 + m->item_bytes / ITEM_BYTES_PER_WEIGHT);
    m->position = at;
    m->item_bytes = block->next_item_length;
    return m->steps < m->steps_max ? 0 : PCRE2_ERROR_CALLOUT;
}

struct regex_matcher *regex_matcher_create(void)
{
    struct regex_matcher *m = mem_zalloc(sizeof *m);
    m->data = pcre2_match_data_create(LIMIT_REGEX_GROUPS_MAX + 1, NULL);
    m->context = pcre2_match_context_create(NULL);
    INVARIANT(m->data != NULL && m->context != NULL);
    (void)pcre2_set_callout(m->context, on_callout, m);
    return m;
}

void regex_matcher_free(struct regex_matcher *m)
{
    if (m == NULL) return;
    pcre2_match_data_free(m->data);
    pcre2_match_context_free(m->context);
    free(m);
}

enum regex_result regex_search(struct regex_matcher *m, const struct regex *regex, struct text subject,
                               uint64_t *steps_left)
{
    *m = (struct regex_matcher){
        .data = m->data,
        .context = m->context,
        .subject = subject.data == NULL ? TEXT("") : subject,
        .steps = 1 + subject.length / SUBJECT_BYTES_PER_STEP,
        .steps_max = *steps_left < LIMIT_EVALUATION_STEPS_MAX ? *steps_left : LIMIT_EVALUATION_STEPS_MAX,
        .hidden_scan = regex->hidden_scan_max < subject.length ? regex->hidden_scan_max : subject.length};
    (void)pcre2_set_depth_limit(m->context, regex->depth_max);
    int rc = PCRE2_ERROR_CALLOUT;
    if (m->steps < m->steps_max)
        rc = pcre2_match(regex->code, (PCRE2_SPTR)m->subject.data, subject.length, 0, 0, m->data, m->context);
    INVARIANT(rc != PCRE2_ERROR_NOMEMORY);
    *steps_left -= m->steps < m->steps_max ? m->steps : m->steps_max;
    if (rc > 0) {
        m->captured_count = (uint32_t)rc;
        return REGEX_MATCH;
    }
    if (rc == PCRE2_ERROR_NOMATCH || (rc <= PCRE2_ERROR_UTF8_ERR1 && rc >= PCRE2_ERROR_UTF8_ERR21))
        return REGEX_NO_MATCH;
    return rc == PCRE2_ERROR_CALLOUT || rc == PCRE2_ERROR_MATCHLIMIT ? REGEX_TOO_MANY_STEPS : REGEX_TOO_DEEP;
}

bool regex_group(const struct regex_matcher *m, uint64_t group, struct text *out)
{
    if (group >= m->captured_count) return false;
    const PCRE2_SIZE *range = pcre2_get_ovector_pointer(m->data) + 2 * group;
    if (range[0] == PCRE2_UNSET || range[0] > range[1]) return false;
    *out = text_slice(m->subject.data + range[0], range[1] - range[0]);
    return true;
}
