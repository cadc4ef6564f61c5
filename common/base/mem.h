/* Thread-safe heap allocation that never returns NULL. Running out of memory aborts the process, because callers could
 * not recover to a consistent state. Release memory with free(). */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include "common/base/macros.h"

__attribute__((malloc, returns_nonnull)) void *mem_alloc(size_t size_bytes);
__attribute__((malloc, returns_nonnull)) void *mem_zalloc(size_t size_bytes);
/* Allocates a zeroed array of `count` elements. Aborts if the total size overflows. */
__attribute__((malloc, returns_nonnull)) void *mem_zalloc_array(size_t count, size_t size_bytes);
/* Resizes `old`, which may be NULL, to `count` elements. New elements are uninitialized. */
__attribute__((returns_nonnull)) void *mem_realloc_array(void *old, size_t count, size_t size_bytes);
/* Returns a NUL-terminated copy that the caller owns. */
__attribute__((malloc, returns_nonnull)) char *mem_strndup(const char *source, size_t length_bytes);
__attribute__((malloc, returns_nonnull)) char *mem_strdup(const char *source);
/* Frees *at and sets it to NULL. */
void mem_free_at(char **at);
/* Frees *at and replaces it with a copy of `source`, or with NULL if `source` is NULL. */
void mem_replace(char **at, const char *source);
/* Returns unused heap pages to the operating system. This takes milliseconds, so call it only after freeing a lot of
 * memory. */
void mem_trim(void);
/* True if this thread is aborting because an allocation failed. Safe in a signal handler. */
bool mem_has_failed(void);
#define MEM_HUGE_PAGE_BYTES (2u << 20)
/* Asks the kernel to collapse a region into one huge page, which copies the data but speeds up random access. `number`
 * is the address divided by MEM_HUGE_PAGE_BYTES. Failure is ignored. */
void mem_make_huge_page(uintptr_t number);
