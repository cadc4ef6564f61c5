/* The whole unit test framework: TEST registers a sentence, CHECK compares, the last line is "N passed, N failed". */
#pragma once

#include <inttypes.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include "common/base/text.h"

/* How long a test waits for what must happen: it only guards against hanging, so that a busy machine is no failure. It is below
 * the half minute after which a quiet connection asks by itself: nothing that waits may be saved by that. */
#define TEST_PATIENCE_MS 20000u
/* The same for a whole test, whatever it waits for and how often: the run ends and names it. */
#define TEST_SECONDS_MAX 900u

/* How many repetitions: all, or few where a sanitizer makes each take many times as long. `./test.sh unit` has all. */
#if defined(__SANITIZE_ADDRESS__) || defined(__SANITIZE_THREAD__)
#define TEST_MANY(all, few) (few)
#else
#define TEST_MANY(all, few) (all)
#endif

/* A number from the environment, for searches that are longer than the suite. */
uint64_t test_setting(const char *name, uint64_t otherwise);

/* Allocated and not freed, by the allocator that is in use: that of a sanitizer tells mallinfo nothing. */
size_t test_heap_bytes(void);

/* A free port of loopback that no other test on this machine is given while this process lives. */
uint16_t test_port(void);

typedef void (*test_fn)(void);
void test_register(const char *name, const char *file, test_fn run);
void test_fail(const char *file, int line, const char *format, ...) PRINTF_LIKE(3, 4);
void test_check_text(const char *file, int line, const char *what, struct text got, struct text expected);

#define TEST(name) \
    static void test_##name(void); \
    __attribute__((constructor)) static void test_register_##name(void) { test_register(#name, __FILE__, test_##name); } \
    static void test_##name(void)

/* A failed check fails the test and leaves it. */
#define CHECK(condition) \
    do { \
        if (!(condition)) { \
            test_fail(__FILE__, __LINE__, "%s", #condition); \
            return; \
        } \
    } while (0)
#define CHECK_INT(got, expected) \
    do { \
        long long got_value = (long long)(got), expected_value = (long long)(expected); \
        if (got_value != expected_value) { \
            test_fail(__FILE__, __LINE__, "%s is %lld, expected %lld", #got, got_value, expected_value); \
            return; \
        } \
    } while (0)
/* Strings; shows both. Goes on after a failure. */
#define CHECK_STR(got, expected) test_check_text(__FILE__, __LINE__, #got, text_of(got), text_of(expected))
#define CHECK_TEXT(got, expected) test_check_text(__FILE__, __LINE__, #got, (got), text_of(expected))
