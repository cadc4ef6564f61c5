/* Exact conversion between JSON numbers and 64-bit integers or doubles. All functions are thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/text.h"

enum number_kind {
    NUMBER_INT,
    NUMBER_FLOAT,
    NUMBER_UINT, /* An integer from 2^63 to 2^64 - 1. */
    NUMBER_OVERFLOW, /* Too large for a double. */
};

struct number { /* A parsed number. The struct is small enough to be returned in two registers. */
    enum number_kind kind;
    union {
        int64_t i; /* Set for NUMBER_INT. */
        uint64_t u; /* Set for NUMBER_UINT. */
        double f; /* Set for NUMBER_FLOAT. Always finite. */
    };
};

/* Parses `source`, which must be a valid JSON number. Returns an integer if the number has no fraction or exponent and
 * fits in int64 or uint64. Otherwise returns the correctly rounded double, or NUMBER_OVERFLOW. */
struct number number_parse(struct text source);
/* Returns the length of the JSON number at the start of [at, end), or 0 if there is no valid number. */
size_t number_length(const char *at, const char *end);

/* Buffer size for the formatting functions, which may write scratch bytes past the end of the result. */
#define NUMBER_TEXT_BYTES 40
/* These functions write a NUL-terminated number to `out` and return its length. A double must be finite, and is written
 * as the shortest decimal that round-trips. Zero and 1e-5 <= |x| < 1e16 use fixed notation with at least one decimal
 * place. Other values use scientific notation, such as 1.5e300. */
size_t number_format_i64(int64_t value, char out[NUMBER_TEXT_BYTES]);
size_t number_format_u64(uint64_t value, char out[NUMBER_TEXT_BYTES]);
size_t number_format_f64(double value, char out[NUMBER_TEXT_BYTES]);
/* True if parsing and reformatting `source` would produce the same bytes, so the caller can simply copy them. May
 * return a false negative for long numbers. */
bool number_is_shortest(struct text source);

/* The powers 5^0 to 5^27. Higher powers do not fit in 64 bits. */
#define NUMBER_POWER_OF_FIVE_MAX 27
extern const uint64_t number_powers_of_five[NUMBER_POWER_OF_FIVE_MAX + 1];
