/* Strict JSON validation, run before a document is parsed into a tree. It checks the RFC 8259 grammar, UTF-8, nesting
 * depth, value count and duplicate keys. The validator is iterative and O(n log n), so hostile input cannot exhaust the
 * stack or the CPU. It is thread-safe. */
#pragma once

#include <string.h>

#include "common/json/value.h"

#define JSON_NUMBER_BYTES_MAX 63u /* cJSON cannot parse longer numbers. */

/* Returns 0, ERR_PARSE, ERR_TOO_DEEP, ERR_TOO_BIG (more than `nodes_max` values) or ERR_EXISTS (duplicate key). On
 * error, fills *why unless `why` is NULL. */
MUST_CHECK int json_validate(struct text source, uint32_t nodes_max, struct json_error *why);

/* True if the eight bytes at `at` are ASCII characters that need no escaping in a JSON string. */
static inline bool json_are_plain(const char *at)
{
    const uint64_t each = UINT64_C(0x0101010101010101);
    uint64_t word;
    memcpy(&word, at, sizeof word);
    uint64_t quote = word ^ each * '"', backslash = word ^ each * '\\';
    /* A borrow between bytes is harmless, because it only occurs if a lower byte already failed the test. */
    uint64_t stops = (quote - each) | (backslash - each) | (word - each * 0x20) | word;
    return (stops & each * 0x80) == 0;
}
