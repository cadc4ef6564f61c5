/* Memory that is never NULL: out of memory aborts, because no caller could go on in a defined state. */
#pragma once

#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include "common/base/macros.h"

__attribute__((malloc, returns_nonnull)) void *mem_alloc(size_t size_bytes);
__attribute__((malloc, returns_nonnull)) void *mem_zalloc(size_t size_bytes);
/* Array of `count` elements of `size_bytes`; aborts when the product overflows. Zeroed. */
__attribute__((malloc, returns_nonnull)) void *mem_zalloc_array(size_t count, size_t size_bytes);
/* Grows or shrinks `old` (may be NULL) to `count` elements; new elements are not zeroed. */
__attribute__((returns_nonnull)) void *mem_realloc_array(void *old, size_t count, size_t size_bytes);
/* A NUL-terminated copy; the caller owns it. */
__attribute__((malloc, returns_nonnull)) char *mem_strndup(const char *source, size_t length_bytes);
__attribute__((malloc, returns_nonnull)) char *mem_strdup(const char *source);
/* free(*at); *at = NULL */
void mem_free_at(char **at);
/* Replaces *at by a copy of `source` (NULL allowed: *at becomes NULL). */
void mem_replace(char **at, const char *source);
/* Much was freed: gives back to the system the pages that nothing lies on. Takes milliseconds. */
void mem_trim(void);
#define MEM_HUGE_PAGE_BYTES (2u << 20)
/* The small pages of an address / MEM_HUGE_PAGE_BYTES become one, if the system can. That copies them; afterwards they are faster to read at random. */
void mem_make_huge_page(uintptr_t number);
