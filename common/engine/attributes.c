/* Resolves and serializes the key, time and zone of outputs. */
#include "common/engine/attributes.h"

#include "common/base/clock.h"
#include "common/engine/streams.h"
#include "common/json/number.h"
#include "common/json/value.h"

#define ZONE_MARGIN_MS (400 * CLOCK_DAY_MS) /* An output carries the UTC offsets of this time around its period. */
#define ZONE_PERIOD_MS_MAX (20 * ZONE_MARGIN_MS)

struct attributes attributes_at(const struct pipeline *p, const struct program_attributes *place)
{
    struct attributes found = place->inherits ? p->current.inherited : (struct attributes){0};
    bool has_own_key = key_is_set(p->current.key);
    if (has_own_key) found.key = p->current.key;
    if (has_own_key || place->labels_count > 0) found.names = place;
    if (place->zone != NULL || (!place->inherits && place->period_ms > 0)) found.period = place;
    return found;
}

bool attributes_append_key(struct work *work, const struct attributes *attributes, struct text_builder *out)
{
    const struct program_attributes *names = attributes->names;
    struct value_text_limits limits = {.depth = VALUE_DEPTH_MAX, .length = LIMIT_PAYLOAD_BYTES_MAX};
    uint64_t steps_left = work_suspend(work);
    struct value whole = key_value(work, attributes->key);
    bool fits = true;
    text_append_char(out, '{');
    for (uint32_t i = 0; fits && i < names->labels_count; i++) {
        if (i > 0) text_append_char(out, ',');
        json_append_text(out, names->labels[i]);
        text_append_char(out, ':');
        fits = value_append_json(out, value_narrowed(names->is_array ? value_index(work, whole, value_int(i)) : whole),
                                 limits);
    }
    text_append_char(out, '}');
    work_resume(work, steps_left);
    return fits;
}

static void add_number(struct text_builder *headers, struct text name, int64_t number)
{
    char digits[NUMBER_TEXT_BYTES];
    json_object_add_text(headers, name, text_slice(digits, number_format_i64(number, digits)));
}

/* An output includes its offsets, because the program that names its zone may be gone when it is delivered. */
void attributes_add_time(struct work *work, const struct attributes *attributes, int64_t time_ms,
                         struct text_builder *headers)
{
    add_number(headers, TEXT(METADATA_TIME), time_ms);
    const struct program_attributes *period = attributes->period;
    if (period == NULL) return;
    if (period->period_ms > 0) add_number(headers, TEXT(METADATA_PERIOD), period->period_ms);
    if (period->zone == NULL) return;
    int64_t before_ms = 2 * clock_earlier(period->period_ms, ZONE_PERIOD_MS_MAX) + ZONE_MARGIN_MS;
    text_builder_clear(&work->text);
    zone_append_rules(&work->text, period->zone, clock_shifted(time_ms, -before_ms),
                      clock_shifted(time_ms, ZONE_MARGIN_MS));
    json_object_add_text(headers, TEXT(METADATA_ZONE), text_builder_view(&work->text));
}
