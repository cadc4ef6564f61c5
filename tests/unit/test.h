/* The unit test framework. TEST defines and registers a test, and the CHECK macros make assertions. The last line of
 * output is "N passed, N failed". */
#pragma once

#include <inttypes.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include "common/base/text.h"

/* Maximum time to wait for an expected event. The value is generous so that tests pass on a busy machine. It must stay
 * below the 30 s keepalive interval, or a keepalive could wake a stuck connection and hide a bug. */
#define TEST_TIMEOUT_MS 20000u
/* Time limit for a whole test. If a test exceeds the limit, the runner prints the test's name and aborts. */
#define TEST_SECONDS_MAX 900u

/* Selects an iteration count: `few` in sanitizer builds, which are much slower, and `all` otherwise. */
#if defined(__SANITIZE_ADDRESS__) || defined(__SANITIZE_THREAD__)
#define TEST_MANY(all, few) (few)
#else
#define TEST_MANY(all, few) (all)
#endif

/* Returns the numeric value of an environment variable, or `fallback` if the variable is unset or invalid. Use this to
 * make randomized tests run longer on demand. */
uint64_t test_setting(const char *name, uint64_t fallback);

/* Returns the number of heap bytes in use. Also works under sanitizers, whose allocators bypass mallinfo2(). */
size_t test_heap_bytes(void);

/* Returns a free loopback port. No other test on this machine gets the same port until this process exits. */
uint16_t test_port(void);

typedef void (*test_fn)(void);
void test_register(const char *name, const char *file, test_fn run);
void test_fail(const char *file, int line, const char *format, ...) PRINTF_LIKE(3, 4);
void test_check_text(const char *file, int line, const char *expression, struct text got, struct text expected);

#define TEST(name) \
    static void test_##name(void); \
    __attribute__((constructor)) static void test_register_##name(void) \
    { \
        test_register(#name, __FILE__, test_##name); \
    } \
    static void test_##name(void)

/* If the condition is false, marks the test as failed and returns from the current function. */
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
/* These macros compare two strings and print both on a mismatch. Unlike CHECK, they continue after a failure. */
#define CHECK_STR(got, expected) test_check_text(__FILE__, __LINE__, #got, text_of(got), text_of(expected))
#define CHECK_TEXT(got, expected) test_check_text(__FILE__, __LINE__, #got, (got), text_of(expected))
