/* Edit distance search for spelling suggestions. */
#include "common/base/nearest.h"

#include "common/base/limits.h"

#define FAR 3u
#define BAND 2u /* Only cells this close to the diagonal can be within the maximum distance. */

struct nearest nearest_start(struct text wanted)
{
    return (struct nearest){.wanted = wanted, .distance = wanted.length < 5 ? 2 : FAR};
}

static uint32_t min_of(uint32_t a, uint32_t b)
{
    return a < b ? a : b;
}

/* Computes the optimal string alignment distance with three rolling rows, restricted to a band around the diagonal.
 * Adds the number of computed cells to *work. */
static uint32_t distance_of(struct text a, struct text b, uint32_t *work)
{
    uint32_t rows[3][LIMIT_VPL_IDENTIFIER_BYTES_MAX + 2];
    uint32_t columns = (uint32_t)b.length;
    for (uint32_t j = 0; j <= min_of(columns, BAND + 1); j++) rows[0][j] = j;
    for (uint32_t i = 1; i <= a.length; i++) {
        uint32_t *row = rows[i % 3], *above = rows[(i + 2) % 3], *above2 = rows[(i + 1) % 3], best = FAR;
        uint32_t from = i > BAND ? i - BAND : 1, to = min_of(columns, i + BAND);
        row[from - 1] = from == 1 ? i : FAR;
        for (uint32_t j = from; j <= to; j++) {
            uint32_t cost = a.data[i - 1] != b.data[j - 1];
            row[j] = min_of(min_of(above[j] + 1, row[j - 1] + 1), above[j - 1] + cost);
            bool is_swap = i > 1 && j > 1 && a.data[i - 1] == b.data[j - 2] && a.data[i - 2] == b.data[j - 1];
            if (is_swap) row[j] = min_of(row[j], above2[j - 2] + 1);
            best = min_of(best, row[j]);
        }
        row[to + 1] = FAR;
        *work += 2 * BAND + 1;
        if (best >= FAR) return FAR;
    }
    return rows[a.length % 3][b.length];
}

void nearest_offer(struct nearest *nearest, struct text candidate)
{
    struct text wanted = nearest->wanted;
    size_t gap = wanted.length > candidate.length ? wanted.length - candidate.length : candidate.length - wanted.length;
    if (gap >= FAR) return;
    if (wanted.length > LIMIT_VPL_IDENTIFIER_BYTES_MAX || candidate.length > LIMIT_VPL_IDENTIFIER_BYTES_MAX) return;
    uint32_t distance = distance_of(wanted, candidate, &nearest->work);
    if (distance == 0 || distance > nearest->distance) return;
    if (distance == nearest->distance && (nearest->best.data == NULL || text_compare(candidate, nearest->best) >= 0))
        return;
    nearest->distance = distance;
    nearest->best = candidate;
}

void nearest_append(const struct nearest *nearest, const char *prefix, struct text_builder *out)
{
    if (nearest->best.length > 0)
        text_append_format(out, " (did you mean `%s%.*s`?)", prefix, TEXT_ARGS(nearest->best));
}
