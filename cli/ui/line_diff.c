/* Computes and formats line-based diffs. */
#include "cli/ui/line_diff.h"

#include <stdlib.h>

#include "common/base/mem.h"

/* Maximum size of the LCS table. For larger inputs, all lines between the first and the last change are shown as
 * changed. */
#define LCS_CELLS_MAX (16u << 20)

struct line_list line_list_split(struct text text)
{
    struct line_list lines = {0};
    struct text rest = text, line;
    size_t max_lines = 1;
    for (size_t i = 0; i < text.length; i++) max_lines += text.data[i] == '\n';
    lines.items = mem_zalloc_array(max_lines + 1, sizeof *lines.items);
    for (bool has_more = text.length > 0; has_more && rest.length > 0;) {
        has_more = text_cut(rest, '\n', &line, &rest);
        lines.items[lines.count++] = line;
    }
    return lines;
}

struct common_ends line_list_common_ends(struct line_list a, struct line_list b)
{
    size_t head = 0, tail = 0;
    while (head < a.count && head < b.count && text_equal(a.items[head], b.items[head])) head++;
    while (tail < a.count - head && tail < b.count - head &&
           text_equal(a.items[a.count - 1 - tail], b.items[b.count - 1 - tail]))
        tail++;
    return (struct common_ends){head, tail};
}

struct marked { /* A line of the diff, marked ' ', '-' or '+'. */
    char mark;
    struct text line;
};

/* Marks each line as unchanged, removed or added, using the longest common subsequence (Hunt and McIlroy, 1976). Takes
 * O(a.count * b.count) time. */
static size_t mark_changes(struct line_list a, struct line_list b, struct marked *out)
{
    size_t width = b.count + 1, count = 0;
    bool is_large = (a.count + 1) * width > LCS_CELLS_MAX;
    uint32_t *common = is_large ? NULL : mem_zalloc_array((a.count + 1) * width, sizeof *common);
    for (size_t i = is_large ? 0 : a.count; i-- > 0;)
        for (size_t j = b.count; j-- > 0;) {
            uint32_t down = common[(i + 1) * width + j], right = common[i * width + j + 1];
            common[i * width + j] = text_equal(a.items[i], b.items[j]) ? common[(i + 1) * width + j + 1] + 1
                                    : down > right                     ? down
                                                                       : right;
        }
    for (size_t i = 0, j = 0; i < a.count || j < b.count;) {
        bool is_common = !is_large && i < a.count && j < b.count && text_equal(a.items[i], b.items[j]);
        bool is_removed =
            i < a.count && (j == b.count || is_large || common[(i + 1) * width + j] >= common[i * width + j + 1]);
        if (is_common)
            out[count++] = (struct marked){' ', a.items[i++]}, j++;
        else if (is_removed)
            out[count++] = (struct marked){'-', a.items[i++]};
        else
            out[count++] = (struct marked){'+', b.items[j++]};
    }
    free(common);
    return count;
}

static bool is_near_change(const struct marked *all, size_t count, size_t i)
{
    return all[i].mark != ' ' || (i > 0 && all[i - 1].mark != ' ') || (i + 1 < count && all[i + 1].mark != ' ');
}

bool line_diff(struct text before, struct text after, const char *indent, struct text_builder *out)
{
    struct line_list a = line_list_split(before), b = line_list_split(after);
    struct common_ends same = line_list_common_ends(a, b);
    /* Keep one line of context on each side. */
    size_t first = same.head > 0 ? same.head - 1 : 0, rest = same.tail > 0 ? same.tail - 1 : 0;
    struct line_list from = {a.items + first, a.count - first - rest}, to = {b.items + first, b.count - first - rest};
    struct marked *marked = mem_zalloc_array(from.count + to.count + 1, sizeof *marked);
    size_t count = mark_changes(from, to, marked);
    bool has_changes = same.head + same.tail < a.count || same.head + same.tail < b.count, was_shown = true;
    for (size_t i = 0; has_changes && i < count; i++) {
        bool is_shown = is_near_change(marked, count, i);
        if (is_shown)
            text_append_format(out, "%s%c %.*s\n", indent, marked[i].mark, TEXT_ARGS(marked[i].line));
        else if (was_shown)
            text_append_format(out, "%s  ...\n", indent);
        was_shown = is_shown;
    }
    free(marked);
    free(a.items);
    free(b.items);
    return has_changes;
}
