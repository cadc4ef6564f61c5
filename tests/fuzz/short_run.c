/* A deterministic replacement for libFuzzer, used by the regular test suite. Use tests/fuzz/run for longer runs.
 *
 * Without arguments, the driver runs the corpus and then mutations of it for 5 s of CPU time. With file arguments, it
 * runs only those files. A crashing input is saved next to the binary as NAME.crash. */
#include <fcntl.h>
#include <glob.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/macros.h"
#include "common/base/mem.h"
#include "common/base/rng.h"

#define BYTES_MAX 4096u
#define MUTATIONS_MAX 8u
#define CHUNK_BYTES_MAX 32u
#define SEARCH_NS UINT64_C(5000000000)
#define RUNS_PER_CLOCK_CHECK 64u /* Reading the clock takes as long as running a small input. */

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
/* Provided by the sanitizer runtime. NULL in builds without sanitizers. */
void __sanitizer_set_death_callback(void (*callback)(void)) __attribute__((weak));

struct input {
    uint8_t data[BYTES_MAX];
    size_t size;
};

static char crash_path[4096];
static const uint8_t *current; /* The input that is being tested. */
static size_t current_size;

/* Saves the current input to the crash file. Must be async-signal-safe. */
static void save_crash_input(void)
{
    int fd = open(crash_path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
    (void)!write(fd, current, current_size);
    (void)close(fd);
    (void)!write(STDERR_FILENO, "\nFAILED: the input is in ", 25);
    (void)!write(STDERR_FILENO, crash_path, strlen(crash_path));
    (void)!write(STDERR_FILENO, "\n", 1);
}
static void on_abort(int number)
{
    (void)number;
    save_crash_input();
}

/* Runs the target on an exactly sized heap copy of the input, so that ASan detects out-of-bounds reads. */
static void run(const struct input *input)
{
    uint8_t *copy = mem_alloc(input->size + (input->size == 0));
    memcpy(copy, input->data, input->size);
    current = copy;
    current_size = input->size;
    (void)LLVMFuzzerTestOneInput(copy, input->size);
    free(copy);
}

static void read_input(struct input *out, const char *path)
{
    FILE *file = fopen(path, "rb");
    INVARIANT(file != NULL);
    out->size = fread(out->data, 1, sizeof out->data, file);
    (void)fclose(file);
}

/* Replaces `removed` bytes at a random offset with `size` bytes from `chunk`. */
static void replace(struct input *input, struct rng *rng, const uint8_t *chunk, size_t size, size_t removed)
{
    size_t at = rng_below(rng, input->size + 1);
    if (removed > input->size - at) removed = input->size - at;
    if (input->size - removed + size > BYTES_MAX) return;
    memmove(input->data + at + size, input->data + at + removed, input->size - at - removed);
    memcpy(input->data + at, chunk, size);
    input->size = input->size - removed + size;
}

static void mutate(struct input *input, struct rng *rng, const struct input *other)
{
    uint8_t chunk[CHUNK_BYTES_MAX];
    size_t size = 1 + rng_below(rng, CHUNK_BYTES_MAX), random = rng_next(rng);
    bool can_splice = other->size > 0;
    size_t from = can_splice ? rng_below(rng, other->size) : 0;
    if (can_splice && size > other->size - from) size = other->size - from;
    if (can_splice) memcpy(chunk, other->data + from, size);
    switch (rng_below(rng, 5)) {
    case 0: replace(input, rng, (const uint8_t *)&random, 1, 1); return;
    case 1: replace(input, rng, (const uint8_t *)&random, 1 + rng_below(rng, sizeof random), 0); return;
    case 2: replace(input, rng, chunk, 0, size); return;
    case 3: replace(input, rng, chunk, can_splice ? size : 0, 0); return;
    case 4: replace(input, rng, chunk, can_splice ? size : 0, size); return;
    }
}

int main(int argc, char **argv)
{
    glob_t files = {0};
    struct rng rng;
    rng_init(&rng, 1);
    (void)snprintf(crash_path, sizeof crash_path, "%s.crash", argv[0]);
    (void)signal(SIGABRT, on_abort);
    if (__sanitizer_set_death_callback != NULL) __sanitizer_set_death_callback(save_crash_input);
    for (int i = 1; i < argc; i++) INVARIANT(glob(argv[i], i > 1 ? GLOB_APPEND : 0, NULL, &files) == 0);
    if (argc == 1) INVARIANT(glob(FUZZ_INPUTS, GLOB_BRACE, NULL, &files) == 0);
    struct input *inputs = mem_zalloc_array(files.gl_pathc + 1, sizeof *inputs), *mutated = &inputs[files.gl_pathc];
    for (size_t i = 0; i < files.gl_pathc; i++) {
        read_input(&inputs[i], files.gl_pathv[i]);
        run(&inputs[i]);
    }
    uint32_t runs = 0;
    for (uint64_t end_ns = argc > 1 ? 0 : clock_thread_ns() + SEARCH_NS;
         runs % RUNS_PER_CLOCK_CHECK != 0 || clock_thread_ns() < end_ns; runs++) {
        *mutated = inputs[rng_below(&rng, files.gl_pathc)];
        for (uint64_t left = 1 + rng_below(&rng, MUTATIONS_MAX); left > 0; left--)
            mutate(mutated, &rng, &inputs[rng_below(&rng, files.gl_pathc)]);
        run(mutated);
    }
    printf("%zu inputs, %u mutations\n", files.gl_pathc, runs);
    free(inputs);
    globfree(&files);
    return 0;
}
