/* Builds byte patterns that predict a segment of the next message. Most scalars keep their format for a long time. For
 * example, a temperature may be two digits, a point and two digits for hours. While the format is stable, one range
 * check per byte validates the whole segment. */

#include "common/json/shape.h"

#define CREDIT_MAX 16u /* Pattern caching is suspended after this many misses in quick succession. */
/* A miss restores the full credit if the previous miss was more than this many messages ago. */
#define RARE_MISS_MESSAGES 8u
#define RETRY_MESSAGES 4096u /* Interval, in messages, at which suspended pattern caching is retried. */

const uint64_t shape_skip_mask[2 * SHAPE_SPAN / 8] = {0, 0, 0, 0, UINT64_MAX, UINT64_MAX, UINT64_MAX, UINT64_MAX};

void shape_patterns_clear(struct shape_segment *segment)
{
    segment->credit = CREDIT_MAX;
    memset(segment->lengths, 0, sizeof segment->lengths);
    /* A slot is empty if its length maps to a different slot. Length 0 maps to slot 0, so use 1 there. */
    segment->lengths[0] = 1;
}

static void expect(struct shape_pattern *pattern, size_t at, char low, char high)
{
    struct shape_span *span = &pattern->spans[at / SHAPE_SPAN];
    span->low[at % SHAPE_SPAN] = (unsigned char)low;
    span->range[at % SHAPE_SPAN] = (unsigned char)(high - low);
}

/* Allows each character to vary within a range that contains no quote, backslash, control character or non-ASCII byte.
 * Returns false if the string contains such a byte. */
static bool expect_string(struct shape_pattern *pattern, size_t at, const char *string, size_t length)
{
    for (size_t i = 0; i < length; i++) {
        unsigned char c = (unsigned char)string[i];
        if (c < ' ' || c == '"' || c == '\\' || c > 0x7f) return false;
        if (c < '"')
            expect(pattern, at + i, ' ', '!');
        else if (c < '\\')
            expect(pattern, at + i, '#', '[');
        else
            expect(pattern, at + i, ']', 0x7f);
    }
    return true;
}

/* Allows the digits to vary, but keeps the sign and decimal point fixed and forbids leading zeros. Returns false if the
 * number has an exponent. */
static bool expect_number(struct shape_pattern *pattern, size_t at, const char *number, size_t length)
{
    size_t first = number[0] == '-';
    for (size_t i = 0; i < length; i++) {
        char c = number[i];
        bool is_digit = c >= '0' && c <= '9';
        if (!is_digit && c != '.' && c != '-') return false;
        expect(pattern, at + i, c, c);
        if (is_digit) expect(pattern, at + i, '0', '9');
    }
    bool is_longer = first + 1 < length && number[first + 1] != '.';
    if (is_longer) expect(pattern, at + first, '1', '9');
    return true;
}

static bool expect_bytes(struct shape_pattern *pattern, size_t at, const char *bytes, size_t length)
{
    for (size_t i = 0; i < length; i++) expect(pattern, at + i, bytes[i], bytes[i]);
    return true;
}

static bool expect_scalar(struct shape_pattern *pattern, const struct shape_segment *segment, const char *scalar,
                          size_t length)
{
    size_t at = segment->prefix_length;
    switch ((enum shape_scalar)segment->scalar) {
    case SHAPE_STRING: return expect_string(pattern, at, scalar, length);
    case SHAPE_NUMBER: return expect_number(pattern, at, scalar, length);
    case SHAPE_LITERAL: return expect_bytes(pattern, at, scalar, length);
    case SHAPE_NO_SCALAR: return true;
    }
    return false;
}

/* Records a miss. Returns false if the segment's format changes so often that patterns would cost more than they
 * save. */
static bool should_learn(struct shape_segment *segment, uint32_t message)
{
    bool is_rare = message - segment->missed_at > RARE_MISS_MESSAGES;
    segment->missed_at = message;
    if (segment->credit == 0 && message % RETRY_MESSAGES != 0) return false;
    if (is_rare || segment->credit == 0) segment->credit = CREDIT_MAX;
    if (--segment->credit > 0) return true;
    shape_patterns_clear(segment);
    segment->credit = 0;
    return false;
}

void shape_pattern_learn(struct shape_segment *segment, uint32_t message, const char *at, size_t length)
{
    struct shape_pattern pattern;
    if (length > SHAPE_PATTERN_BYTES_MAX || !should_learn(segment, message)) return;
    for (size_t i = 0; i < ARRAY_COUNT(pattern.spans); i++) {
        memset(pattern.spans[i].low, 0, SHAPE_SPAN);
        memset(pattern.spans[i].range, 0xff, SHAPE_SPAN);
    }
    size_t suffix = length - segment->suffix_length;
    (void)expect_bytes(&pattern, 0, at, segment->prefix_length);
    (void)expect_bytes(&pattern, suffix, at + suffix, segment->suffix_length);
    if (!expect_scalar(&pattern, segment, at + segment->prefix_length, suffix - segment->prefix_length)) return;
    segment->patterns[length % SHAPE_PATTERNS] = pattern;
    segment->lengths[length % SHAPE_PATTERNS] = (uint8_t)length;
}
