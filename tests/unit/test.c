/* The test runner. Runs all registered tests, or those whose name contains argv[1]. Exits with status 1 if a test fails
 * or no test matches. */
#include "tests/unit/test.h"

#include <malloc.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

#define TESTS_MAX 4096
/* Ports are reserved in blocks below the kernel's ephemeral range. tests/harness/process.py uses the same reservation
 * scheme. */
#define PORT_FIRST 10000u
#define PORT_BLOCKS 200u
#define PORT_BLOCK 100u

static struct {
    const char *name;
    const char *file;
    test_fn run;
} tests[TESTS_MAX];
static unsigned tests_count;
static bool has_failed;
static const char *running; /* Name of the current test. */

void test_register(const char *name, const char *file, test_fn run)
{
    INVARIANT(tests_count < TESTS_MAX);
    tests[tests_count].name = name;
    tests[tests_count].file = file;
    tests[tests_count++].run = run;
}

void test_fail(const char *file, int line, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    fprintf(stderr, "%s:%d: ", file, line);
    vfprintf(stderr, format, args);
    fputc('\n', stderr);
    va_end(args);
    has_failed = true;
}

void test_check_text(const char *file, int line, const char *expression, struct text got, struct text expected)
{
    if (text_equal(got, expected)) return;
    test_fail(file, line, "%s is\n  %.*s\nexpected\n  %.*s", expression, TEXT_ARGS(got), TEXT_ARGS(expected));
}

/* Reserves a block of ports and returns its first port. An abstract Unix socket serves as the lock, because its name
 * can be bound only once and is released when the process exits. */
static unsigned reserve_port_block(void)
{
    for (unsigned i = 0; i < PORT_BLOCKS; i++) {
        unsigned first = PORT_FIRST + ((unsigned)getpid() * 31u + i) % PORT_BLOCKS * PORT_BLOCK;
        struct sockaddr_un name = {.sun_family = AF_UNIX};
        int length = snprintf(name.sun_path + 1, sizeof name.sun_path - 1, "perun-test-ports-%u", first);
        int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
        if (bind(fd, (struct sockaddr *)&name,
                 (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + (size_t)length)) == 0)
            return first;
        (void)close(fd);
    }
    UNREACHABLE();
}

#if defined(__SANITIZE_ADDRESS__) || defined(__SANITIZE_THREAD__)
size_t __sanitizer_get_current_allocated_bytes(void);
size_t test_heap_bytes(void)
{
    return __sanitizer_get_current_allocated_bytes();
}
#else
size_t test_heap_bytes(void)
{
    return mallinfo2().uordblks + mallinfo2().hblkhd;
}
#endif

uint64_t test_setting(const char *name, uint64_t fallback)
{
    const char *value = getenv(name);
    uint64_t number;
    return value != NULL && text_parse_u64(text_of(value), UINT64_MAX, &number) == 0 ? number : fallback;
}

uint16_t test_port(void)
{
    static unsigned next;
    for (;;) {
        if (next % PORT_BLOCK == 0) next = reserve_port_block();
        struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)next++)};
        address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
        int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
        bool is_free = bind(fd, (struct sockaddr *)&address, sizeof address) == 0;
        (void)close(fd);
        if (is_free) return ntohs(address.sin_port);
    }
}

/* Signal handler. Must call only async-signal-safe functions. */
static void on_alarm(int number)
{
    static const char message[] = "\nFAILED: test exceeded TEST_SECONDS_MAX: ";
    (void)number;
    (void)!write(STDERR_FILENO, message, sizeof message - 1);
    (void)!write(STDERR_FILENO, running, strlen(running));
    (void)!write(STDERR_FILENO, "\n", 1);
    abort();
}

int main(int argc, char **argv)
{
    unsigned passed = 0, failed = 0;
    (void)signal(SIGALRM, on_alarm);
    for (unsigned i = 0; i < tests_count; i++) {
        if (argc > 1 && strstr(tests[i].name, argv[1]) == NULL) continue;
        has_failed = false;
        running = tests[i].name;
        (void)alarm(TEST_SECONDS_MAX);
        clock_t before = clock();
        tests[i].run();
        double used_s = (double)(clock() - before) / CLOCKS_PER_SEC;
        if (used_s >= 1.0) printf("%.1f s of CPU time: %s\n", used_s, tests[i].name);
        if (has_failed) fprintf(stderr, "FAILED %s (%s)\n", tests[i].name, tests[i].file);
        failed += has_failed;
        passed += !has_failed;
    }
    printf("%u passed, %u failed\n", passed, failed);
    if (failed == 0) return passed == 0;
    (void)fflush(NULL);
    _exit(1); /* A failed test may leave threads and loops running, which could make exit() hang. */
}
