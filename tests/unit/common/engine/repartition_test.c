/* Tests the redistribution of state when the replica count changes. The combined outputs of all replicas must equal the
 * outputs of a single pipeline that receives every input. */
#include <stdio.h>
#include <stdlib.h>

#include "common/base/mem.h"
#include "common/vpl/program/program_key.h"
#include "tests/unit/test.h"
#include "common/engine/pipeline.h"

#define TEST_REPLICAS_MAX 5u
#define INPUTS_PER_RESCALE 700u /* Number of inputs between two rescales. */
#define SOURCE(options) "connector Mq = mqtt(host: \"h\")\nstream In = E.from(Mq, topic: \"in\"" options ")\n"

struct replicas {
    const struct program *program;
    struct pipeline *items[TEST_REPLICAS_MAX];
    uint32_t count;
    uint64_t outputs, sum; /* `sum` adds up the hashes of the outputs, so it does not depend on their order. */
    uint64_t incomplete_outputs;
    struct text_builder reset_message;
};

static void on_output(void *self, const struct pipeline_output *output)
{
    struct replicas *all = self;
    all->outputs++;
    all->incomplete_outputs += memmem(output->payload.data, output->payload.length, "_incomplete", 11) != NULL;
    all->sum += bytes_hash(text_hash(BYTES_HASH_SEED, output->stream), output->payload.data, output->payload.length);
}

static void open_all(struct replicas *all, uint32_t count)
{
    OWNED(diag_list) why = {0};
    all->count = count;
    for (uint32_t i = 0; i < count; i++) {
        struct pipeline_options options = {.on_output = on_output,
                                           .self = all,
                                           .partition_key = "k",
                                           .replica = i,
                                           .replicas = count,
                                           .seed = i + count};
        INVARIANT(pipeline_create(&all->items[i], all->program, &options, &why) == 0);
    }
}

static void close_all(struct replicas *all)
{
    for (uint32_t i = 0; i < all->count; i++) pipeline_free(all->items[i]);
}

/* Writes and restores a snapshot, to verify that repartitioned state can be replicated to a standby. */
static int round_trip_state(struct pipeline *pipeline)
{
    OWNED(bytes_buffer) state = {0};
    pipeline_write_state(pipeline, &state);
    return pipeline_replace_state(pipeline, bytes_buffer_view(&state));
}

static int rescale(struct replicas *all, uint32_t count)
{
    struct bytes_buffer states[TEST_REPLICAS_MAX] = {0};
    uint32_t before = all->count;
    int rc = 0;
    for (uint32_t i = 0; i < before; i++) pipeline_write_state(all->items[i], &states[i]);
    close_all(all);
    open_all(all, count);
    for (uint32_t i = 0; rc == 0 && i < count; i++) {
        struct pipeline_share share = {.kind = count > 1 ? SHARD_HASH : SHARD_NONE};
        for (uint32_t k = 0; rc == 0 && k < before; k++)
            rc = pipeline_import_share(all->items[i], bytes_buffer_view(&states[k]), share, &all->reset_message);
        pipeline_finish_import(all->items[i]);
        if (rc == 0) rc = round_trip_state(all->items[i]);
    }
    for (uint32_t i = 0; i < before; i++) bytes_buffer_free(&states[i]);
    return rc;
}

/* Sends input number `n` to all replicas. The inputs have keys of every type and out-of-order timestamps. */
static void send_input(struct replicas *all, uint32_t n)
{
    static const char *const odd[] = {"null",
                                      "true",
                                      "7.0",
                                      "7",
                                      "2.5",
                                      "[1]",
                                      "{\"a\":\"b\"}",
                                      "\"\"",
                                      "12105675798371893505",
                                      "12105675798371893506",
                                      "12105675798371893507",
                                      "10000000000000000000",
                                      "1e19"};
    char key[16], payload[128];
    uint32_t mixed = n * 2654435761u >> 8, which = mixed % 40;
    struct pipeline_result result;
    (void)snprintf(key, sizeof key, which % 2 == 0 ? "%u" : which % 4 == 1 ? "\"%u\"" : "\"d%u\"", which);
    int length =
        snprintf(payload, sizeof payload, "{\"k\":%s,\"n\":%u,\"v\":%u,\"ts\":%u}",
                 which < ARRAY_COUNT(odd) ? odd[which] : key, n, mixed / 40 % 4, 100000 + n * 10 - mixed % 300);
    for (uint32_t i = 0; i < all->count; i++) {
        pipeline_input(all->items[i], 0, TEXT("in"), bytes_of(payload, (size_t)length), 100000 + n * 10, &result);
        pipeline_batch_end(all->items[i]);
    }
}

static struct program *compile(const char *source)
{
    OWNED(diag_list) why = {0};
    struct program *program = NULL;
    return vpl_compile(&program, text_of(source), &(struct vpl_options){.mode = VPL_DEPLOY, .partition_key = "k"},
                       &why) == 0
               ? program
               : NULL;
}

static void check_matches_single_pipeline(const char *source)
{
    static const uint32_t counts[] = {5, 3, 1, 4, 2};
    struct program *program = compile(source);
    CHECK_STR(program == NULL ? source : "", "");
    struct replicas one = {.program = program}, many = {.program = program};
    open_all(&one, 1);
    open_all(&many, 2);
    for (uint32_t n = 1; n < (ARRAY_COUNT(counts) + 1) * INPUTS_PER_RESCALE; n++) {
        send_input(&one, n);
        send_input(&many, n);
        if (n % INPUTS_PER_RESCALE == 0) CHECK_INT(rescale(&many, counts[n / INPUTS_PER_RESCALE - 1]), 0);
    }
    CHECK_STR(text_builder_cstr(&many.reset_message), "");
    CHECK_STR(one.outputs > 0 && many.outputs == one.outputs && many.sum == one.sum ? "" : source, "");
    text_builder_free(&many.reset_message);
    close_all(&one);
    close_all(&many);
    program_free(program);
}

TEST(equal_event_times_yield_different_points_after_a_rescale)
{
    struct program *program = compile(SOURCE(", time: ts") "stream T = In.to(Mq, topic: \"o\", format: \"influx\")");
    CHECK(program != NULL);
    struct replicas all = {.program = program};
    open_all(&all, 1);
    send_input(&all, 1);
    uint64_t first = all.sum;
    CHECK_INT(rescale(&all, 3), 0);
    CHECK_INT(rescale(&all, 1), 0);
    send_input(&all, 1);
    CHECK_INT(all.outputs, 2);
    CHECK(all.sum - first != first);
    close_all(&all);
    program_free(program);
}

TEST(rescaled_replicas_match_a_single_pipeline)
{
    static const char *const streams[] = {
        "stream T = In.partition_by(k).window(5).aggregate(sum: sum(n))",
        "stream T = In.partition_by(k).distinct(v, keep: 1s).emit(n)",
        "stream R = In.where(v == 0)\nstream T = In.lookup(R, k, keep: 1s).emit(n, row: R.n)",
        "stream R = In.partition_by(k).distinct(v, keep: 2s)\nstream T = In.lookup(R, k, keep: 1s).emit(n, row: R.n)",
        "stream T = In.partition_by(k).window(2s, sliding: 500ms).aggregate(sum: sum(n), most: max(v))",
        "stream T = In.partition_by(k).window(session: 400ms).aggregate(sum: sum(n))",
        "stream T = In.partition_by(k).emit(n, before: prev(n))",
        "stream T = In.partition_by(k).changed(v).throttle(1s)",
        "stream T = In.partition_by(k).debounce(300ms).limit(40)",
        "stream T = In.partition_by(k).delay(700ms)",
        "stream T = In.partition_by(k).window(latest_by: v, keep: 900ms).aggregate(sum: sum(n), ids: count())",
        "stream T = In.partition_by(k).window(2s, early: 300ms, keep: 1s).aggregate(a: integral(v), i: increase(n))",
        "stream T = In.distinct(k)",
        "stream T = In.distinct([v, k])",
        "stream T = In.partition_by([v, k]).window(2s).aggregate(v, sum: sum(n))",
        "stream Rows = In.where(n % 7 == 0)\nstream T = In.lookup(Rows, v).emit(n, row: Rows.n)",
        "stream T = In.partition_by(k).distinct([v, \"a\"])",
        "stream T = In where v == 0 as a -> In where v == 1 as b .within(2s).partition_by(k).emit(a: a.n, b: b.n)",
        "stream A = In.where(v < 2)\nstream B = In.where(v >= 2)\nstream T = join(A, B).on(A.k == "
        "B.k).window(2s).emit(a: A.n, b: B.n)",
        "stream T = In{2,} as a -> In where v == 1 .within(2s).partition_by(k).once().emit(a: a[0].n, s: sum(a.n))",
        "stream A = In.where(v < 2)\nstream B = In.where(v >= 2)\n"
        "stream T = join(all A, B?).on(k).window(2s).emit(a: A.n, b: B.n)",
        "stream Rows = In.where(v == 0)\nstream T = In.lookup(Rows, k: k).emit(n, row: Rows.n)",
        "stream T = In.emit(copy: k, k: v, n).partition_by([k, copy]).window(2s).aggregate(sum: sum(n))",
        "stream T = In.emit(ids: {dev: k}, v).distinct([v, ids.dev])",
        "stream A = In.where(v < 2).emit(a: k, k: v % 2, n)\nstream B = In.where(v >= 2).emit(b: k, k: v % 2, n)\n"
        "stream T = join(A, B).on(k and A.a == B.b).window(2s).emit(a: A.n, b: B.n)",
        "stream Rows = In.partition_by(k).changed(v).emit(row: k, n)\n"
        "stream T = In.lookup(Rows, row: k).emit(n, row: Rows.n)",
        "stream T = In.partition_by(k).window(last: 1s).aggregate(n: count()).alarm(when: n > 2)",
        "stream T = In.partition_by(k).window(500ms).aggregate(n: count()).alarm(when: n > 0)",
        "stream T = timer(1s).emit(at: now())",
    };
    /* With the last source, many events are behind the watermark and some are late. */
    static const char *const sources[] = {SOURCE(""), SOURCE(", time: ts, allowed_lateness: 500ms, idle: null"),
                                          SOURCE(", time: ts, allowed_lateness: 0s, idle: null")};
    for (size_t i = 0; i < ARRAY_COUNT(sources) * ARRAY_COUNT(streams); i++) {
        OWNED(text_builder) source = {0};
        text_append_format(&source, "%s%s", sources[i % ARRAY_COUNT(sources)], streams[i / ARRAY_COUNT(sources)]);
        check_matches_single_pipeline(text_builder_cstr(&source));
    }
}

/* Sends the ids `first` to 19 of each of 20 keys. The spelling of a key alternates between its ids. */
static void send_spellings(struct replicas *all, uint32_t first, uint64_t now_ms)
{
    for (uint32_t n = first * 20; n < 400; n++) {
        char payload[64];
        struct pipeline_result result;
        int length = snprintf(payload, sizeof payload,
                              n / 20 % 2 == 0 ? "{\"k\":%u,\"v\":%u}" : "{\"k\":\"%u\",\"v\":%u}", n % 20, n / 20);
        for (uint32_t i = 0; i < all->count; i++) {
            pipeline_input(all->items[i], 0, TEXT("in"), bytes_of(payload, (size_t)length), now_ms, &result);
            pipeline_batch_end(all->items[i]);
        }
    }
}

TEST(the_ids_of_a_partition_move_with_it_whatever_their_spelling)
{
    struct program *program = compile(
        SOURCE("") "stream T = In.partition_by(k).window(latest_by: v, keep: 5s).aggregate(n: count()).where(n == 0)");
    struct replicas all = {.program = program};
    OWNED(text_builder) streams = {0};
    open_all(&all, 1);
    send_spellings(&all, 0, 100000);
    CHECK_INT(rescale(&all, 3), 0);
    for (uint32_t i = 0; i < 3; i++) pipeline_advance(all.items[i], 110000);
    CHECK_INT(all.outputs, 20);
    /* The replicas now get some keys in one spelling each. After the merge, each key must become empty once. */
    send_spellings(&all, 10, 120000);
    CHECK_INT(rescale(&all, 1), 0);
    CHECK(pipeline_take_collisions(all.items[0], &streams) > 0);
    pipeline_advance(all.items[0], 130000);
    CHECK_INT(all.outputs, 40);
    CHECK(!pipeline_has_state(all.items[0]));
    close_all(&all);
    program_free(program);
}

static void send_to(struct pipeline *pipeline, const char *payload)
{
    struct pipeline_result result;
    pipeline_input(pipeline, 0, TEXT("in"), bytes_of(payload, strlen(payload)), 100000, &result);
    pipeline_batch_end(pipeline);
}

TEST(merging_two_spellings_of_a_key_keeps_an_active_alarm_or_else_the_last_imported_state)
{
    struct program *program =
        compile(SOURCE("") "stream Hot = In.partition_by(k).alarm(when: v > 0, for: 5s)\n"
                           "stream Sum = In.partition_by(k).aggregate(sum: sum(v)).where(sum == 102)\n");
    for (uint32_t active = 0; active < 2; active++) {
        struct replicas all = {.program = program};
        OWNED(text_builder) streams = {0};
        /* Both replicas accept every key. */
        open_all(&all, 1);
        all.items[1] = all.items[0];
        open_all(&all, 1);
        all.count = 2;
        send_to(all.items[0], "{\"k\":7,\"v\":1}");
        send_to(all.items[1], "{\"k\":\"7\",\"v\":2}");
        pipeline_advance(all.items[active], 110000);
        CHECK_INT(rescale(&all, 1), 0);
        CHECK_INT(pipeline_take_collisions(all.items[0], &streams), 2);
        CHECK_STR(text_builder_cstr(&streams), "Hot (line 3), Sum (line 4)");
        pipeline_advance(all.items[0], 120000);
        CHECK_INT(all.outputs, 1); /* The pending alarm would have been raised by now. */
        send_to(all.items[0], "{\"k\":7,\"v\":100}");
        CHECK_INT(all.outputs, 2); /* The sum is 102. */
        send_to(all.items[0], "{\"k\":7,\"v\":-1}");
        CHECK_INT(all.outputs, 3); /* The alarm is cleared. */
        close_all(&all);
    }
    program_free(program);
}

TEST(paused_silence_timers_keep_their_remaining_duration_across_a_rescale)
{
    struct program *program = compile(SOURCE("") "stream T = In.partition_by(k).debounce(10s)");
    struct replicas all = {.program = program};
    open_all(&all, 2);
    for (uint32_t n = 0; n < 10; n++) send_input(&all, n);
    for (uint32_t i = 0; i < 2; i++) {
        pipeline_set_listening(all.items[i], 0, PIPELINE_NOT_LISTENING, 102000 + i * 3000);
        pipeline_advance(all.items[i], 200000);
    }
    CHECK_INT(rescale(&all, 1), 0);
    pipeline_set_listening(all.items[0], 0, PIPELINE_LISTENING, 300000);
    CHECK_INT(pipeline_due_ms(all.items[0]) / 1000, 305);
    pipeline_advance(all.items[0], 306000);
    CHECK_INT(pipeline_due_ms(all.items[0]) / 1000, 308);
    close_all(&all);
    program_free(program);
}

TEST(merging_replicas_fires_timers_due_between_their_clocks)
{
    struct program *program =
        compile(SOURCE("") "stream T = In.partition_by(k).window(session: 5s).aggregate(n: count())");
    struct replicas one = {.program = program}, two = {.program = program};
    open_all(&one, 1);
    open_all(&two, 2);
    for (uint32_t n = 0; n < 200; n++) {
        send_input(&one, n);
        send_input(&two, n);
    }
    pipeline_advance(one.items[0], 200000);
    pipeline_advance(two.items[1], 200000);
    CHECK(two.outputs < one.outputs);
    CHECK_INT(rescale(&two, 1), 0);
    CHECK(two.outputs == one.outputs && two.sum == one.sum);
    close_all(&one);
    close_all(&two);
    program_free(program);
}

TEST(streams_not_keyed_by_the_partition_key_are_reset_and_reported_once)
{
    struct program *program = compile(
        SOURCE("") "stream A = In.partition_by(k ?? 0).limit(9).window(500)\nstream B = In.partition_by(k).limit(9)\n"
                   "stream C = In.distinct()");
    struct replicas all = {.program = program};
    open_all(&all, 2);
    for (uint32_t n = 0; n < 200; n++) send_input(&all, n);
    CHECK(!program_is_divisible(&program->streams[1], SHARD_HASH));
    CHECK(program_is_divisible(&program->streams[2], SHARD_HASH));
    CHECK_INT(rescale(&all, 3), 0);
    CHECK_STR(text_builder_cstr(&all.reset_message), "the update changed the partitioning of A, C");
    text_builder_free(&all.reset_message);
    close_all(&all);
    program_free(program);
}

TEST(only_the_windows_that_lose_events_in_a_reset_are_marked_incomplete)
{
    struct program *program =
        compile(SOURCE("") "stream T = In.partition_by(k ?? 0).window(10s).aggregate(n: count())");
    struct replicas all = {.program = program};
    open_all(&all, 2);
    for (uint32_t n = 0; n < 1000; n++) {
        if (n == 200) CHECK_INT(rescale(&all, 3), 0);
        send_input(&all, n);
    }
    for (uint32_t i = 0; i < all.count; i++) pipeline_advance(all.items[i], 110000);
    uint64_t first_window = all.outputs;
    CHECK(first_window > 0 && all.incomplete_outputs == first_window);
    send_input(&all, 1100);
    for (uint32_t i = 0; i < all.count; i++) pipeline_advance(all.items[i], 120000);
    CHECK(all.outputs == first_window + 1 && all.incomplete_outputs == first_window);
    text_builder_free(&all.reset_message);
    close_all(&all);
    program_free(program);
}

TEST(key_in_two_snapshots_is_reported_and_a_truncated_snapshot_is_rejected)
{
    struct program *program = compile(SOURCE("") "stream T = In.partition_by(k).window(500)");
    struct replicas before = {.program = program}, next = {.program = program};
    OWNED(bytes_buffer) state = {0};
    open_all(&before, 2);
    open_all(&next, 1);
    for (uint32_t n = 0; n < 60; n++) send_input(&before, n);
    pipeline_write_state(before.items[0], &state);
    struct bytes whole = bytes_buffer_view(&state);
    struct pipeline_share all = {.kind = SHARD_NONE};
    CHECK_INT(pipeline_import_share(next.items[0], whole, all, &next.reset_message), 0);
    CHECK_STR(text_builder_cstr(&next.reset_message), "");
    CHECK_INT(pipeline_import_share(next.items[0], whole, all, &next.reset_message), 0);
    CHECK_STR(text_builder_cstr(&next.reset_message), "the update changed T");
    CHECK_INT(pipeline_import_share(next.items[0], bytes_of(whole.data, whole.length - 1), all, &next.reset_message),
              ERR_CORRUPT);
    CHECK(!pipeline_has_state(next.items[0]));
    text_builder_free(&next.reset_message);
    close_all(&before);
    close_all(&next);
    program_free(program);
}

static void check_element_is_reported(const char *source)
{
    struct program *program = compile(source);
    struct pipeline_result result;
    struct text messages[] = {TEXT("{\"k\":1,\"s\":[{\"k\":1,\"c\":1},{\"v\":2},3]}"),
                              TEXT("{\"k\":1,\"s\":[{\"k\":2,\"c\":2},{\"k\":3,\"c\":3},{\"k\":4,\"c\":4},"
                                   "{\"k\":5,\"c\":5},{\"k\":6,\"c\":6}]}")};
    struct replicas all = {.program = program};
    open_all(&all, 2);
    for (uint32_t m = 0; m < ARRAY_COUNT(messages); m++) {
        for (uint32_t i = 0; i < all.count; i++)
            pipeline_input(all.items[i], 0, TEXT("in"), bytes_of(messages[m].data, messages[m].length), 0, &result);
        CHECK_INT(pipeline_mistyped(all.items[0]) + pipeline_mistyped(all.items[1]) > 0, m);
    }
    CHECK_INT(all.outputs, 8);
    close_all(&all);
    program_free(program);
}

TEST(an_element_with_the_key_of_another_replica_is_reported)
{
    check_element_is_reported(SOURCE("") "stream N = In.unnest(s).partition_by(k).aggregate(n: count())");
    check_element_is_reported(SOURCE("") "stream N = In.emit(c: k, s).unnest(s).partition_by(c).aggregate(n: count())");
}
