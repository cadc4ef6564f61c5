/* Measures the engine's time per event by running a program on events that are preloaded into memory.
 *
 * The events are timed in slices over several rounds. The `best` result adds up the fastest time of each slice, which
 * covers all events but filters out other load. The `p50` result is the median round.
 *
 * The optional arguments `STREAMS number|text` clone the program's only stream. This allows more streams than a source
 * file may declare.
 *
 * The optional arguments `peers LIBRARY PATH above|equal OPERAND` compare the engine with the parsers in
 * engine_peers.cpp. The engine and a parser alternate on each slice, which is small enough to stay in the CPU cache and
 * is rarely interrupted. The reported ratio is the median over all slices. */
#include <dlfcn.h>
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/vpl/program/program.h"
#include "common/engine/pipeline.h"

#define BATCH_EVENTS 64u /* Typical number of events per read on a busy connection. */
#define SLICE_EVENTS 1000u
#define PADDING_BYTES 64u /* simdjson may read this far past the last line. */

struct bench {
    struct text *lines;
    uint32_t lines_count;
    struct pipeline *pipeline;
    struct program *program;
    uint64_t outputs;
    uint64_t bytes;
};

static void on_output(void *self, const struct pipeline_output *output)
{
    struct bench *b = self;
    b->outputs++;
    b->bytes += output->payload.length;
}

static struct text read_all(const char *path)
{
    FILE *file = fopen(path, "re");
    if (file == NULL || fseek(file, 0, SEEK_END) != 0) exit(2);
    size_t size = (size_t)ftell(file);
    char *data = mem_zalloc(size + PADDING_BYTES);
    rewind(file);
    if (fread(data, 1, size, file) != size) exit(2);
    fclose(file);
    return text_slice(data, size);
}

static void read_lines(struct bench *b, struct text all, uint32_t count_max)
{
    struct text line;
    b->lines = mem_zalloc_array(count_max, sizeof *b->lines);
    while (b->lines_count < count_max && text_cut(all, '\n', &line, &all)) b->lines[b->lines_count++] = line;
}

/* Replaces the only stream with `count` copies that compare against different constants. Only the first ten constants
 * can match an event, so the number of matches does not grow with `count`. */
static void clone_stream(struct program *program, uint32_t count, bool is_string)
{
    struct program_stream *streams = mem_zalloc_array(count, sizeof *streams);
    struct program_operator *operators = mem_zalloc_array((size_t)count * 2, sizeof *operators);
    struct predicate *predicates = mem_zalloc_array(count, sizeof *predicates);
    struct constant *constants = mem_zalloc_array(count, sizeof *constants);
    struct program_consumer *consumers = mem_zalloc_array(count, sizeof *consumers);
    INVARIANT(program->streams_count == 1 && program->predicates_count == 1 &&
              program->streams[0].operators_count <= 2);
    for (uint32_t i = 0; i < count; i++) {
        char *name = mem_alloc(32);
        int length = snprintf(name, 32, "value-%05u", i);
        constants[i] = is_string
                           ? (struct constant){.kind = CONSTANT_STRING, .string = text_slice(name, (size_t)length)}
                           : (struct constant){.kind = CONSTANT_FLOAT, .number = i < 10 ? 99.0 + i / 100.0 : 200.0 + i};
        predicates[i] = program->predicates[0];
        predicates[i].constant = i;
        streams[i] = program->streams[0];
        memcpy(&operators[2 * i], streams[i].operators, streams[i].operators_count * sizeof *operators);
        operators[2 * i].predicate = i;
        streams[i].operators = &operators[2 * i];
        consumers[i] = (struct program_consumer){.stream = i};
    }
    struct program_type *type = (struct program_type *)(uintptr_t)&program->types[0];
    type->consumers = consumers;
    type->consumers_count = count;
    program->streams = streams;
    program->streams_count = count;
    program->predicates = predicates;
    program->predicates_count = count;
    program->constants = constants;
    program->constants_count = count;
}

static void load(struct bench *b, const char *path, uint32_t predicates, const char *kind)
{
    struct diag_list why = {0};
    struct vpl_options options = {.mode = VPL_SIMULATE};
    struct pipeline_options pipeline = {.on_output = on_output, .self = b};
    if (vpl_compile(&b->program, read_all(path), &options, &why) != 0) {
        fprintf(stderr, "%s:%u: %s\n", path, why.items[0].line, why.items[0].message);
        exit(1);
    }
    if (predicates > 0) clone_stream(b->program, predicates, text_is(text_of(kind), "text"));
    if (pipeline_create(&b->pipeline, b->program, &pipeline, &why) != 0) exit(1);
}

static void run_lines(struct bench *b, uint32_t first, uint32_t end)
{
    struct pipeline_result result;
    for (uint32_t i = first; i < end; i++) {
        pipeline_input(b->pipeline, 0, TEXT("in/1"), bytes_of(b->lines[i].data, b->lines[i].length), i, &result);
        if (i % BATCH_EVENTS == BATCH_EVENTS - 1) pipeline_batch_end(b->pipeline);
    }
    pipeline_batch_end(b->pipeline);
}

/* Runs all events once and returns the ns per event. Records the fastest time of each slice in `bests`. */
static double run_round(struct bench *b, double *bests)
{
    uint64_t start_ns = clock_monotonic_ns(), slice_start_ns = start_ns;
    for (uint32_t first = 0, slice = 0; first < b->lines_count; first += SLICE_EVENTS, slice++) {
        uint32_t end = b->lines_count - first < SLICE_EVENTS ? b->lines_count : first + SLICE_EVENTS;
        run_lines(b, first, end);
        uint64_t now = clock_monotonic_ns();
        double ns = (double)(now - slice_start_ns);
        if (bests[slice] == 0 || ns < bests[slice]) bests[slice] = ns;
        slice_start_ns = now;
    }
    return (double)(slice_start_ns - start_ns) / b->lines_count;
}

static double best_ns_per_event(const struct bench *b, const double *bests)
{
    double sum = 0;
    for (uint32_t first = 0, slice = 0; first < b->lines_count; first += SLICE_EVENTS, slice++) sum += bests[slice];
    return sum / b->lines_count;
}

static int compare_doubles(const void *a, const void *b)
{
    double x = *(const double *)a, y = *(const double *)b;
    return (x > y) - (x < y);
}

/* ---- Comparison with other JSON parsers ---- */
struct peers {
    void *self;
    size_t (*run)(void *peers, int is_cjson, const struct text *lines, size_t count);
};

static struct peers open_peers(char **args)
{
    struct peers peers;
    void *(*open)(const char *path, const char *comparison, const char *operand);
    void *library = dlopen(args[0], RTLD_NOW);
    if (library == NULL) {
        fprintf(stderr, "%s\n", dlerror());
        exit(2);
    }
    *(void **)&open = dlsym(library, "peers_open");
    *(void **)&peers.run = dlsym(library, "peers_run");
    peers.self = open(args[1], args[2], args[3]);
    return peers;
}

static double run_peer(const struct bench *b, const struct peers *peers, int is_cjson, uint32_t first,
                       uint64_t *matches)
{
    uint64_t start_ns = clock_monotonic_ns();
    *matches += peers->run(peers->self, is_cjson, &b->lines[first], SLICE_EVENTS);
    return (double)(clock_monotonic_ns() - start_ns) / SLICE_EVENTS;
}

static double run_slice(struct bench *b, uint32_t first)
{
    uint64_t start_ns = clock_monotonic_ns();
    run_lines(b, first, first + SLICE_EVENTS);
    return (double)(clock_monotonic_ns() - start_ns) / SLICE_EVENTS;
}

/* Loads a slice into the CPU cache. Returns a checksum so that the reads are not optimized away. */
static unsigned warm_cache(const struct bench *b, uint32_t first)
{
    unsigned sum = 0;
    for (uint32_t i = first; i < first + SLICE_EVENTS; i++)
        for (size_t at = 0; at < b->lines[i].length; at++) sum += (unsigned char)b->lines[i].data[at];
    return sum;
}

static void compare_with_peer(struct bench *b, const struct peers *peers, const char *name, int is_cjson)
{
    uint32_t slices = b->lines_count / SLICE_EVENTS;
    double *ns = mem_zalloc_array(slices + 1, sizeof *ns), *ratios = mem_zalloc_array(slices + 1, sizeof *ratios),
           engine_ns = 0;
    uint64_t matches = 0;
    unsigned sum = 0;
    b->outputs = 0;
    for (uint32_t i = 0; i < slices; i++) {
        sum += warm_cache(b, i * SLICE_EVENTS);
        if (i % 2 == 0) engine_ns = run_slice(b, i * SLICE_EVENTS);
        ns[i] = run_peer(b, peers, is_cjson, i * SLICE_EVENTS, &matches);
        if (i % 2 != 0) engine_ns = run_slice(b, i * SLICE_EVENTS);
        ratios[i] = engine_ns / ns[i];
    }
    INVARIANT(matches == b->outputs && sum != 0);
    qsort(ns, slices, sizeof *ns, compare_doubles);
    qsort(ratios, slices, sizeof *ratios, compare_doubles);
    printf("{\"name\":\"%s\",\"best\":%.3f,\"p50\":%.3f,\"ratio\":%.4f,\"ratio_p10\":%.4f,\"ratio_p90\":%.4f,"
           "\"slices\":%u,\"outputs\":%" PRIu64 "}\n",
           name, ns[0], ns[slices / 2], ratios[slices / 2], ratios[slices / 10], ratios[slices * 9 / 10], slices,
           matches);
}

/* Returns the peak resident memory in KiB. getrusage(2) is unsuitable because its peak includes the memory used before
 * exec. */
static double peak_kib(void)
{
    const char *name = "VmHWM:";
    char line[256];
    double kib = NAN;
    FILE *status = fopen("/proc/self/status", "re");
    if (status == NULL) return kib;
    while (fgets(line, sizeof line, status) != NULL) {
        if (strncmp(line, name, strlen(name)) == 0) kib = strtod(line + strlen(name), NULL);
    }
    (void)fclose(status);
    return kib;
}

int main(int argc, char **argv)
{
    if (argc < 5) {
        fprintf(stderr, "usage: engine_bench PROGRAM EVENTS COUNT ROUNDS [STREAMS number|text | peers LIBRARY PATH "
                        "above|equal OPERAND]\n");
        return 2;
    }
    struct bench b = {0};
    uint32_t rounds = (uint32_t)strtoul(argv[4], NULL, 10);
    double *ns = mem_zalloc_array(rounds + 1, sizeof *ns), *bests;
    read_lines(&b, read_all(argv[2]), (uint32_t)strtoul(argv[3], NULL, 10));
    bests = mem_zalloc_array(b.lines_count / SLICE_EVENTS + 1, sizeof *bests);
    double input_kib = peak_kib();
    bool has_peers = argc > 9 && text_is(text_of(argv[5]), "peers");
    bool has_streams = argc > 6 && !has_peers;
    load(&b, argv[1], has_streams ? (uint32_t)strtoul(argv[5], NULL, 10) : 0, has_streams ? argv[6] : "number");
    for (uint32_t i = 0; i < rounds; i++) ns[i] = run_round(&b, bests);
    qsort(ns, rounds, sizeof *ns, compare_doubles);
    printf("{\"best\":%.3f,\"p50\":%.3f,\"events\":%u,\"outputs\":%" PRIu64 ",\"peak_kib\":%.0f}\n",
           best_ns_per_event(&b, bests), ns[rounds / 2], b.lines_count, b.outputs / rounds, peak_kib() - input_kib);
    if (has_peers) {
        struct peers peers = open_peers(argv + 6);
        compare_with_peer(&b, &peers, "simdjson", 0);
        compare_with_peer(&b, &peers, "cjson", 1);
    }
    pipeline_free(b.pipeline);
    return 0;
}
