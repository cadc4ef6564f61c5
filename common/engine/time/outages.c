/* Records outages in event time and measures timeouts around them. */
#include "common/engine/time/outages.h"

#include "common/base/clock.h"

void outages_add(struct outages *outages, int64_t from_ms, int64_t length_ms)
{
    struct outage *items = outages->items, *last = outages->count == 0 ? NULL : &items[outages->count - 1];
    if (length_ms <= 0) return;
    /* Without events in between, a second outage begins at the same event time as the first. */
    if (last != NULL && from_ms <= last->until_ms) {
        last->until_ms = clock_shifted(last->until_ms, length_ms);
        return;
    }
    if (outages->count == LIMIT_OUTAGES_MAX) memmove(items, items + 1, --outages->count * sizeof *items);
    items[outages->count++] = (struct outage){from_ms, clock_shifted(from_ms, length_ms)};
}

bool outages_end_by(struct outages *outages, int64_t limit_ms)
{
    bool has_changed = false;
    for (struct outage *outage = outages->items; outage < outages->items + outages->count; outage++) {
        int64_t until_ms = clock_later(outage->from_ms, limit_ms);
        has_changed |= until_ms < outage->until_ms;
        outage->until_ms = clock_earlier(outage->until_ms, until_ms);
    }
    return has_changed;
}

int64_t outages_deadline(const struct outages *outages, int64_t start_ms, int64_t length_ms)
{
    int64_t deadline_ms = start_ms + length_ms;
    for (const struct outage *outage = outages->items; length_ms > 0 && outage < outages->items + outages->count;
         outage++)
        if (outage->until_ms > start_ms && outage->from_ms < deadline_ms)
            deadline_ms += outage->until_ms - clock_later(outage->from_ms, start_ms);
    return deadline_ms;
}

struct bytes outages_view(const struct outages *outages)
{
    return bytes_of(outages->items, outages->count * sizeof *outages->items);
}

bool outages_read(struct outages *out, struct bytes in)
{
    struct outages read = {0};
    int64_t previous_ms = CLOCK_MS_MIN;
    while (in.length > 0) {
        struct outage *outage = &read.items[read.count];
        if (read.count++ == LIMIT_OUTAGES_MAX || !bytes_take(&in, outage, sizeof *outage)) return false;
        if (outage->from_ms < previous_ms || outage->until_ms < outage->from_ms || !clock_is_valid(outage->until_ms))
            return false;
        previous_ms = outage->until_ms;
    }
    *out = read;
    return true;
}
