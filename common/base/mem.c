/* Allocation wrappers that abort on failure, and huge page support. */
#include "common/base/mem.h"

#include <malloc.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>

#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25 /* Added in Linux 6.1. Older kernels reject it. */
#endif

static _Thread_local volatile bool has_failed;

bool mem_has_failed(void)
{
    return has_failed;
}

static void *checked(void *memory)
{
    if (memory != NULL) return memory;
    has_failed = true;
    panic_at(__FILE__, __LINE__, "out of memory");
}

void *mem_alloc(size_t size_bytes)
{
    return checked(malloc(size_bytes == 0 ? 1 : size_bytes));
}

void *mem_zalloc(size_t size_bytes)
{
    return checked(calloc(1, size_bytes == 0 ? 1 : size_bytes));
}

/* Requests huge pages for the aligned part of an allocation. This reduces TLB misses in large, randomly accessed
 * tables. */
static void use_huge_pages(uintptr_t memory, size_t size_bytes)
{
    uintptr_t first = (memory + MEM_HUGE_PAGE_BYTES - 1) / MEM_HUGE_PAGE_BYTES,
              end = (memory + size_bytes) / MEM_HUGE_PAGE_BYTES;
    (void)madvise((void *)(first * MEM_HUGE_PAGE_BYTES), (end - first) * MEM_HUGE_PAGE_BYTES, MADV_HUGEPAGE);
}

void *mem_zalloc_array(size_t count, size_t size_bytes)
{
    void *memory = checked(calloc(count == 0 ? 1 : count, size_bytes == 0 ? 1 : size_bytes));
    if (count * size_bytes >= 2 * MEM_HUGE_PAGE_BYTES) use_huge_pages((uintptr_t)memory, count * size_bytes);
    return memory;
}

void *mem_realloc_array(void *old, size_t count, size_t size_bytes)
{
    if (count == 0) count = 1;
    return checked(reallocarray(old, count, size_bytes));
}

char *mem_strndup(const char *source, size_t length_bytes)
{
    char *copy = mem_alloc(length_bytes + 1);
    if (length_bytes > 0) memcpy(copy, source, length_bytes);
    copy[length_bytes] = '\0';
    return copy;
}

char *mem_strdup(const char *source)
{
    return mem_strndup(source, strlen(source));
}

void mem_free_at(char **at)
{
    free(*at);
    *at = NULL;
}

void mem_replace(char **at, const char *source)
{
    char *copy = source == NULL ? NULL : mem_strdup(source);
    free(*at);
    *at = copy;
}

void mem_trim(void)
{
    (void)malloc_trim(0);
}

/* MADV_COLLAPSE ignores the system's transparent huge page setting, so check the setting explicitly. */
static bool are_huge_pages_enabled(void)
{
    char setting[64];
    FILE *file = fopen("/sys/kernel/mm/transparent_hugepage/enabled", "re");
    bool are_enabled =
        file != NULL && fgets(setting, sizeof setting, file) != NULL && strstr(setting, "[never]") == NULL;
    if (file != NULL) (void)fclose(file);
    return are_enabled;
}

void mem_make_huge_page(uintptr_t number)
{
    if (are_huge_pages_enabled())
        (void)madvise((void *)(number * MEM_HUGE_PAGE_BYTES), MEM_HUGE_PAGE_BYTES, MADV_COLLAPSE);
}
