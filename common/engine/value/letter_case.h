/* Simple (one-to-one) Unicode case mapping, independent of the locale. A code point without a mapping is returned
 * unchanged. Thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

uint32_t letter_upper(uint32_t point);
uint32_t letter_lower(uint32_t point);
