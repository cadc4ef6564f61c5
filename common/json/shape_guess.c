/* Builds byte patterns that predict a segment of the next message. Most scalars keep their format for a long time. For
 * example, a temperature may be two digits, a point and two digits for hours. While the format is stable, one range
 * check per byte validates the whole segment. */

#include "common/json/shape.h"

#define CREDIT_MAX 16u /* Pattern caching is suspended after this many misses in quick succession. */
/* A miss restores the full credit if the previous miss was more than this many messages ago. */
#define SELDOM_MESSAGES 8u
#define RETRY_MESSAGES 4096u /* Interval, in messages, at which suspended pattern caching is retried. */

const uint64_t shape_counted[2 * SHAPE_SPAN / 8] = { 0, 0, 0, 0, UINT64_MAX, UINT64_MAX, UINT64_MAX, UINT64_MAX };

void shape_guess_none(struct shape_step *step)
{
    step->credit = CREDIT_MAX;
    memset(step->lengths, 0, sizeof step->lengths);
    /* A slot is empty if its length maps to a different slot. Length 0 maps to slot 0, so use 1 there. */
    step->lengths[0] = 1;
}

static void expect(struct shape_guess *guess, size_t at, char low, char high)
{
    struct shape_span *span = &guess->spans[at / SHAPE_SPAN];
    span->low[at % SHAPE_SPAN] = (unsigned char)low;
    span->more[at % SHAPE_SPAN] = (unsigned char)(high - low);
}

/* Allows each character to vary within a range that contains no quote, backslash, control character or non-ASCII byte.
 * Returns false if the string contains such a byte. */
static bool expect_string(struct shape_guess *guess, size_t at, const char *string, size_t length)
{
    for (size_t i = 0; i < length; i++) {
        unsigned char c = (unsigned char)string[i];
        if (c < ' ' || c == '"' || c == '\\' || c > 0x7f) return false;
        if (c < '"') expect(guess, at + i, ' ', '!');
        else if (c < '\\') expect(guess, at + i, '#', '[');
        else expect(guess, at + i, ']', 0x7f);
    }
    return true;
}

/* Allows the digits to vary, but keeps the sign and decimal point fixed and forbids leading zeros. Returns false if the
 * number has an exponent. */
static bool expect_number(struct shape_guess *guess, size_t at, const char *number, size_t length)
{
    size_t first = number[0] == '-';
    for (size_t i = 0; i < length; i++) {
        char c = number[i];
        bool is_digit = c >= '0' && c <= '9';
        if (!is_digit && c != '.' && c != '-') return false;
        expect(guess, at + i, c, c);
        if (is_digit) expect(guess, at + i, '0', '9');
    }
    bool is_longer = first + 1 < length && number[first + 1] != '.';
    if (is_longer) expect(guess, at + first, '1', '9');
    return true;
}

static bool expect_bytes(struct shape_guess *guess, size_t at, const char *bytes, size_t length)
{
    for (size_t i = 0; i < length; i++) expect(guess, at + i, bytes[i], bytes[i]);
    return true;
}

static bool expect_scalar(struct shape_guess *guess, const struct shape_step *step, const char *scalar, size_t length)
{
    size_t at = step->glue_length;
    switch ((enum shape_scalar)step->scalar) {
    case SHAPE_STRING: return expect_string(guess, at, scalar, length);
    case SHAPE_NUMBER: return expect_number(guess, at, scalar, length);
    case SHAPE_WORD: return expect_bytes(guess, at, scalar, length);
    case SHAPE_NOTHING: return true;
    }
    return false;
}

/* Records a miss. Returns false if the segment's format changes so often that patterns would cost more than they
 * save. */
static bool is_worth_it(struct shape_step *step, uint32_t message)
{
    bool is_seldom = message - step->missed_at > SELDOM_MESSAGES;
    step->missed_at = message;
    if (step->credit == 0 && message % RETRY_MESSAGES != 0) return false;
    if (is_seldom || step->credit == 0) step->credit = CREDIT_MAX;
    if (--step->credit > 0) return true;
    shape_guess_none(step);
    step->credit = 0;
    return false;
}

void shape_guess_learn(struct shape_step *step, uint32_t message, const char *at, size_t length)
{
    struct shape_guess guess;
    if (length > SHAPE_GUESS_MAX || !is_worth_it(step, message)) return;
    for (size_t i = 0; i < ARRAY_COUNT(guess.spans); i++) {
        memset(guess.spans[i].low, 0, SHAPE_SPAN);
        memset(guess.spans[i].more, 0xff, SHAPE_SPAN);
    }
    size_t tail = length - step->tail_length;
    (void)expect_bytes(&guess, 0, at, step->glue_length);
    (void)expect_bytes(&guess, tail, at + tail, step->tail_length);
    if (!expect_scalar(&guess, step, at + step->glue_length, tail - step->glue_length)) return;
    step->guesses[length % SHAPE_GUESSES] = guess;
    step->lengths[length % SHAPE_GUESSES] = (uint8_t)length;
}
