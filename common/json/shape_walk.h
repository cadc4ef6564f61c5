/* The two matching passes described in shape.h, compiled once per instruction set. Masks have one bit per byte, with
 * the first byte in the lowest bit. The including file must provide:
 * - LANES: the vector width in bytes.
 * - VECTORS: the name of the struct shape_vectors to define.
 * - whole_block(at), last_block(source, left): quote and comma masks for 64 bytes, or for the shorter final block.
 * - put_boundaries(out, at, bits): appends `at` plus the index of each set bit and returns the new end. May write past
 *   it.
 * - bits_parity(bits): the prefix XOR of the bits.
 * - is_plain_string(w, at, end): true for valid UTF-8 without quotes, backslashes or control characters.
 * - non_digit_mask(w, at, length): a mask of the non-digits in up to LANES bytes.
 * - span_matches(at, span): true if 32 bytes are within the span's ranges.
 * - span_matches_tail(at, span, skipped): like span_matches, for [at + skipped, at + 32). It may load and ignore bytes
 *   before `span`, which is safe because a span is never at the start of its segment struct. */
#include <string.h>

#include "common/base/limits.h"
#include "common/json/number.h"
#include "common/json/shape.h"
#include "common/json/shape_extract.h"

/* ---- Pass 1: split the message into segments ---- */
static inline uint64_t commas_of(struct block_masks b, bool ignore_quotes, uint64_t *is_inside, uint64_t *quoted_commas)
{
    if (ignore_quotes) return b.commas;
    uint64_t inside = bits_parity(b.quotes) ^ *is_inside;
    *is_inside = (inside >> 63) != 0 ? UINT64_MAX : 0;
    *quoted_commas |= b.commas & inside;
    return b.commas & ~inside;
}

/* Finds the segment boundaries and returns their count, or 0 if there are too many. With `ignore_quotes`, commas inside
 * strings also count as boundaries, which is faster. */
static inline uint32_t find_boundaries(struct shape_walk *w, bool ignore_quotes)
{
    struct text source = w->source;
    /* `is_inside` is all ones if the previous block ended inside a string. */
    uint64_t is_inside = 0, quoted_commas = 0;
    uint32_t *next = w->boundaries, *last = next + SHAPE_BOUNDARIES_MAX - 1, at = 0, length = (uint32_t)source.length;
    *next++ = 0;
    for (; at < length - length % 64; at += 64) {
        next = put_boundaries(next, at,
                              commas_of(whole_block(source.data + at), ignore_quotes, &is_inside, &quoted_commas));
        if (UNLIKELY(next > last)) return 0;
    }
    if (at < length)
        next = put_boundaries(next, at,
                              commas_of(last_block(source, length - at), ignore_quotes, &is_inside, &quoted_commas));
    if (UNLIKELY(next > last)) return 0;
    *next = length;
    if (!ignore_quotes) w->has_commas = quoted_commas != 0;
    return (uint32_t)(next - w->boundaries) + 1;
}

/* ---- Pass 2: check each segment ---- */
/* True if the range is a valid JSON number. Digits with at most one decimal point are checked with one vector, and
 * other forms use number_length. A loop over the digits would cause branch mispredictions, because their count varies
 * between messages. */
static inline bool is_number(const struct shape_walk *w, const char *at, const char *end)
{
    size_t length = (size_t)(end - at);
    if (length == 0) return false;
    if (length > LANES) return number_length(at, end) == length;
    uint64_t non_digits = non_digit_mask(w, at, length);
    if (non_digits == 0) return *at != '0' || length == 1;
    uint32_t point = bits_first(non_digits);
    bool is_decimal = at[point] == '.' && (non_digits & (non_digits - 1)) == 0 && point > 0 && point + 1 < length &&
                      (*at != '0' || point == 1);
    return is_decimal || number_length(at, end) == length;
}

static inline bool is_literal(const char *at, size_t length)
{
    if (length == 4) return memcmp(at, "true", 4) == 0 || memcmp(at, "null", 4) == 0;
    return length == 5 && memcmp(at, "false", 5) == 0;
}

/* Slow path for a segment that matches no cached pattern. Checks the prefix, suffix and scalar separately, then learns
 * a new pattern. */
__attribute__((noinline)) static bool segment_matches_slow(struct shape_walk *w, struct shape_segment *segment,
                                                           const char *at, const char *end)
{
    size_t length = (size_t)(end - at);
    if (length < segment->prefix_length + segment->suffix_length ||
        !text_equal_short(text_slice(at, segment->prefix_length), text_slice(segment->prefix, segment->prefix_length)))
        return false;
    const char *scalar = at + segment->prefix_length, *suffix = end - segment->suffix_length;
    if (!text_equal_short(text_slice(suffix, segment->suffix_length),
                          text_slice(segment->suffix, segment->suffix_length)))
        return false;
    bool is_ok = false;
    switch ((enum shape_scalar)segment->scalar) {
    case SHAPE_STRING:
        is_ok = is_plain_string(w, scalar, suffix) || scan_is_string(scalar, suffix, &w->has_escapes);
        break;
    case SHAPE_NUMBER: is_ok = is_number(w, scalar, suffix); break;
    case SHAPE_LITERAL: is_ok = is_literal(scalar, (size_t)(suffix - scalar)); break;
    case SHAPE_NO_SCALAR: is_ok = scalar == suffix; break;
    }
    if (is_ok && length <= SHAPE_PATTERN_BYTES_MAX) shape_pattern_learn(segment, w->number, at, length);
    return is_ok;
}

/* Checks a span without reading past the end of the message. `last` is the last position at which a full span can be
 * loaded. */
static inline bool span_matches_bounded(const char *at, const char *last, const struct shape_span *span)
{
    return at <= last ? span_matches(at, span) : span_matches_tail(last, span, (size_t)(at - last));
}

/* Checks a segment of any length and at any position, trying its cached pattern first. */
__attribute__((noinline)) static bool segment_matches(struct shape_walk *w, struct shape_segment *segment,
                                                      const uint32_t *boundaries)
{
    const char *at = w->source.data + boundaries[0], *last = w->source.data + w->source.length - SHAPE_SPAN;
    size_t length = boundaries[1] - boundaries[0];
    const struct shape_span *span = segment->patterns[length % SHAPE_PATTERNS].spans;
    bool is_known = segment->lengths[length % SHAPE_PATTERNS] == length && span_matches_bounded(at, last, span) &&
                    (length <= SHAPE_SPAN || span_matches_bounded(at + SHAPE_SPAN, last, span + 1));
    return is_known || segment_matches_slow(w, segment, at, at + length);
}

/* Checks all segments of the message. The boundaries are increasing and the last one is the end of the message, so
 * every byte is covered. The inner loops make no calls, which keeps their variables in registers. */
__attribute__((always_inline)) static inline bool walk(struct shape_walk *w, struct shape_segment *segment)
{
    for (const uint32_t *boundary = w->boundaries;; boundary++, segment++) {
        const char *source = w->source.data;
        size_t at = boundary[0], end = w->source.length, last = end - SHAPE_SPAN;
        for (; at <= last; at = *++boundary, segment++) {
            size_t length = boundary[1] - at, slot = length % SHAPE_PATTERNS;
            if (UNLIKELY(segment->lengths[slot] != length || length > SHAPE_SPAN ||
                         !span_matches(source + at, segment->patterns[slot].spans)))
                break;
        }
        /* Handle the segments that start less than one span before the end of the message. */
        for (; at > last && at < end; at = *++boundary, segment++) {
            size_t length = boundary[1] - at, slot = length % SHAPE_PATTERNS;
            if (UNLIKELY(segment->lengths[slot] != length ||
                         !span_matches_tail(source + last, segment->patterns[slot].spans, at - last)))
                break;
        }
        if (LIKELY(at == end)) return true;
        if (!segment_matches(w, segment, boundary)) return false;
    }
}

/* Slow path for a message that does not match the most recent shape or that has commas inside strings. */
__attribute__((noinline)) static bool find_slow(struct shapes *shapes, struct scan_event *event,
                                                struct scan_value *values)
{
    struct shape_walk *w = &shapes->walk;
    bool should_try = !w->has_commas;
    if (should_try && shapes_read_others(shapes, event, values)) return true;
    shapes->boundaries_count = find_boundaries(w, false);
    /* Quote tracking found the same boundaries, so a retry cannot match. */
    if (should_try && !w->has_commas) return false;
    return shapes_read_hot(shapes, event, values) || shapes_read_others(shapes, event, values);
}

/* Fast path: splits the message, checks it against the most recently matched shape and extracts the values. */
static bool find(struct shapes *shapes, struct text source, struct scan_event *event, struct scan_value *values)
{
    struct shape_walk *w = &shapes->walk;
    const struct shape *hot = shapes->hot;
    bool should_try =
        shapes->pause == 0 && source.length >= SHAPE_BYTES_MIN && source.length <= LIMIT_PAYLOAD_BYTES_MAX;
    if (UNLIKELY(!should_try)) {
        shapes->pause -= shapes->pause > 0;
        shapes->boundaries_count = 0;
        return false;
    }
    if (UNLIKELY(w->boundaries == NULL)) shapes_alloc_boundaries(shapes);
    w->source = source;
    w->has_escapes = false;
    w->number++;
    if (UNLIKELY(w->has_commas || hot == NULL)) return find_slow(shapes, event, values);
    shapes->boundaries_count = find_boundaries(w, true);
    if (hot->segments_count + 1 != shapes->boundaries_count || !walk(w, hot->segments) ||
        !shape_extract(hot, w, shapes->values_count, event, values))
        return find_slow(shapes, event, values);
    shapes->credit += shapes->credit < SHAPES_CREDIT_MAX;
    return true;
}

const struct shape_vectors VECTORS = {.find = find, .walk = walk};
