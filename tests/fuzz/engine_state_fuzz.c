/* Fuzzes the restore of corrupted pipeline state. The engine must either reject the state or keep producing valid JSON
 * for further events and timers.
 *
 * The target builds a valid snapshot from programs that together use every stateful operator. The fuzzer input selects
 * the program and the bytes to overwrite. */
#include <inttypes.h>
#include <stdio.h>

#include "common/json/scan.h"
#include "common/vpl/program/program.h"
#include "common/engine/pipeline.h"

#define START_MS UINT64_C(1772359203123)
#define OUTPUTS_MAX 200000u /* Detects runaway output. Valid state produces far fewer outputs. */

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static const char *const programs[] = {
    "stream D = A.distinct(k).emit(k)\n"
    "stream Da = A.partition_by(k).distinct().emit()\n"
    "stream L = A.partition_by(k).limit(3)\n"
    "stream P = A.partition_by(k).emit(v, one: prev(v), two: prev(v, 2))\n"
    "stream C = A.partition_by(k).changed(v, by: 2, every: 3s)\n"
    "stream Ca = A.changed()\n"
    "stream H = A.partition_by(k).debounce(2s).window(3).aggregate(k, n: count())\n"
    "stream T = A.emit(k, v, list: [v, t]).partition_by(k).throttle(2s)\n"
    "stream Dl = A.partition_by(k).delay(2s)\n"
    "stream La = A.partition_by(t).window(latest_by: k, keep: 3s).aggregate(m: max(v), s: sum(v), n: count(v))\n"
    "stream Ea = A.partition_by(k).window(4s, early: 1s, keep: 3s).aggregate(a: time_avg(v), i: increase(v))\n"
    "stream Beat = timer(5s)\n"
    "stream Hot = A.partition_by(k).alarm(when: v > 3, clear: v < 2, for: 1s, clear_for: 1s, repeat: 2s)\n"
    "stream Gone = A.partition_by(t).alarm(absent: 1s)\n"
    "stream Seen = B.partition_by(k).alarm(clear_for: 2s)\n"
    "stream Row = A.lookup(B, k).partition_by(t).alarm(when: v > B.v and hour(now(), \"UTC\") > 0, for: B.k * 1s)\n"
    "stream Few = A.partition_by(k).window(1s).aggregate(n: count(), t: last(t)).alarm(when: n < 1)\n"
    "stream Many = A.partition_by(k).window(last: 3s).aggregate(n: count()).alarm(when: n > 1)\n",

    "stream N = A.partition_by(k).window(4).aggregate(k, s: sum(v), d: stddev(v), a: avg(v), l: last(t), f: first(t), "
    "c: collect(t))\n"
    "stream S = A.partition_by(t).window(4, sliding: 2).aggregate(t, s: sum(v), m: max(v), q: median(v), b: top(2, v, "
    "k), d: variance(v))\n"
    "stream W = A.window(3s).aggregate(e: ema(v, 3), b: top(2, v), n: count_distinct(t), l: min(t))\n"
    "stream K = A.window(3s, sliding: 1s, keep: 5s).aggregate(s: sum(v), m: min(v), p: percentile(v, 90), d: "
    "stddev(v))\n"
    "stream G = A.window(4s, sliding: 2s).partition_by(k).aggregate(k, s: sum(v), p: median(v))\n"
    "stream G2 = A.partition_by().window(3).partition_by(k).aggregate(k, s: sum(v))\n"
    "stream E = A.partition_by(k).window(2s).emit(k, v)\n"
    "stream U = A.window(3, sliding: 1).emit(v, t)\n"
    "stream I = A.window(session: 2s).aggregate(n: count())\n"
    "stream R = A.window(while: k).aggregate(n: count(), k: last(k))\n",

    "pattern Both = A as a AND SEQ(B as b, B where v > b.v as d) within 10s partition by k\n"
    "stream G = Both.emit(a: a.v, d: d.v)\n"
    "stream J = join(A, B).on(A.k == B.k).window(3s).emit(k: A.k, x: B.v, t: A.t)\n"
    "stream Jw = join(A, B).on(A.k == B.k).window(3s)\n"
    "stream Lk = A.lookup(B, k: k).debounce(1s).emit(k, x: B.v)\n"
    "stream Q = A as a -> B where v > a.v as b -> A as c .within(4s).partition_by(k).emit(a: a.v, c: c.t)\n"
    "stream O = A as a -> B+ where v >= a.v as b -> A where v > 7 as c .within(5s).emit(n: len(b), v: b.v)\n"
    "stream F = A+ as a -> B as b .within(3s).emit(n: len(a), t: a.t)\n"
    "stream Whole = A as a -> B as b .within(9s)\n"
    "stream Hops = A as a -> B where k == a.k as b -> A where v == b.v .within(9s).emit(t: a.t)\n"
    "stream X = A as a -> B as b .not(A where v > 8).within(4s).emit(v: a.v)\n"
    "stream Y = A as a .not(B where k == a.k).within(2s).emit(t: a.t)\n",

    "stream J = join(all A, all B?).on(k and A.v < B.v).window(3s).emit(t: A.t, v: B.v)\n"
    "stream S = A{2,} as a -> B where v > avg(a.v) .within(3s).emit(c: collect(a.t), d: stddev(a.v), f: a[0])\n"
    "stream K = A as a -> A+ where k == a.k as b -> B where v > 6 .within(5s).where(max(b.t) != b[1].t)\n"
    "pattern P = A{2} as a OR SEQ(A as x, B, NOT B) within 1s\n"
    "stream O = P.strict().once().emit(s: sum(a.v), t: x.t)\n",

    "connector Mq = mqtt(host: \"h\")\n"
    "stream In = A.from(Mq, topic: \"in\", time: ts, allowed_lateness: 2s, idle: null)\n"
    "stream W = In.partition_by(k).window(3s, sliding: 1s).aggregate(k, n: count(), s: sum(v))\n"
    "stream H = In.debounce(1s)\n"
    "stream Hot = In.partition_by(k).alarm(when: v > 3, for: 1s, repeat: 2s)\n"
    "stream T = B.from(Mq, topic: \"in\", time: ts)\n"
    "stream Row = In.lookup(T, k).partition_by(t).alarm(when: v > T.v, for: 1s)\n"
    "stream Many = In.partition_by(k).window(last: 3s).aggregate(n: count()).alarm(when: n > 1)\n"
    "stream Up = In.window(2s).aggregate(i: increase(v, max_per_hour: 5))\n",
};

static void on_output(void *self, const struct pipeline_output *output)
{
    uint32_t *count = self;
    struct scan_value value;
    bool is_json =
        scan_document(text_slice((const char *)output->payload.data, output->payload.length), &value) == SCAN_OK;
    INVARIANT(is_json && ++*count < OUTPUTS_MAX);
}

/* Sends events of types A and B at 500 ms intervals. */
static void feed_events(struct pipeline *p, uint32_t from, uint32_t to)
{
    struct pipeline_result result;
    char event[160];
    for (uint32_t i = from; i < to; i++) {
        uint64_t now_ms = START_MS + 500 * (uint64_t)i;
        /* The huge exponent forces sums into their wide representation. */
        const char *suffix = i % 5 == 0 ? "e200" : i % 2 == 0 ? ".5" : "";
        int length = snprintf(event, sizeof event,
                              "{\"event_type\":\"%s\",\"k\":%u,\"v\":%u%s,\"t\":\"string %u\",\"ts\":%" PRIu64 "}",
                              i % 3 == 2 ? "B" : "A", i % 4 / 2, i * 7 % 11, suffix, i % 3, now_ms - i % 3 * 700);
        pipeline_input(p, PIPELINE_INJECTED, TEXT("in"), bytes_of(event, (size_t)length), now_ms, &result);
        pipeline_batch_end(p);
    }
}

static struct pipeline *create(const struct program *program, uint32_t *outputs)
{
    struct pipeline_options options = {.on_output = on_output, .self = outputs, .outputs_per_advance = 20};
    struct diag_list why = {0};
    struct pipeline *p = NULL;
    int rc = pipeline_create(&p, program, &options, &why);
    INVARIANT(rc == 0);
    diag_list_free(&why);
    return p;
}

/* Appends a version of `source` that has the same state, but with other layouts and timeouts. */
static void append_edited(struct text_builder *out, const char *source)
{
    static const char *const insertions[][2] = {{".aggregate(s: ", "collect(ts), y: max(ts), z: "},
                                                {".aggregate(k, ", "y: min(ts), "},
                                                {"n: len(b), ", "y: collect(b.ts), z: b[-2].v, "},
                                                {"n: len(a), ", "y: max(a.ts), "},
                                                {".emit(a: ", "a.ts, z: "},
                                                {".emit(k: ", "ts, z: "},
                                                {"two: ", "prev(v, 3), z: "},
                                                {".within(", "1"},
                                                {".debounce(", "1"},
                                                {"session: ", "1"}};
    for (; *source != '\0'; source++) {
        text_append_char(out, *source);
        for (size_t i = 0; i < ARRAY_COUNT(insertions); i++)
            if (text_ends_with(text_builder_view(out), insertions[i][0])) text_append_cstr(out, insertions[i][1]);
    }
}

static const struct program *program_at(size_t at, bool is_edited) /* Each program is compiled once and cached. */
{
    static struct program *compiled[ARRAY_COUNT(programs)][2];
    struct vpl_options vpl = {.mode = VPL_SIMULATE};
    OWNED(diag_list) why = {0};
    OWNED(text_builder) edited = {0};
    if (compiled[at][is_edited] != NULL) return compiled[at][is_edited];
    append_edited(&edited, programs[at]);
    int rc = vpl_compile(&compiled[at][is_edited], text_of(is_edited ? edited.data : programs[at]), &vpl, &why);
    INVARIANT(rc == 0);
    return compiled[at][is_edited];
}

/* Overwrites part of the state. The four bytes in `data` select the offset, width and value. */
static void corrupt_state(struct bytes_buffer *state, const uint8_t *data)
{
    static const int64_t numbers[] = {0,
                                      1,
                                      -1,
                                      2,
                                      255,
                                      UINT16_MAX,
                                      INT32_MAX,
                                      UINT32_MAX,
                                      INT64_MAX,
                                      INT64_MAX - 1,
                                      INT64_MIN,
                                      START_MS,
                                      START_MS + 9000,
                                      START_MS - 86400000,
                                      253402300799999,
                                      -62135596800000};
    size_t at = (size_t)(data[0] | data[1] << 8) % state->length, width = data[2] % 3 == 0   ? 1
                                                                          : data[2] % 3 == 1 ? 4
                                                                                             : 8;
    int64_t number = width == 1 ? data[3] : numbers[data[3] % ARRAY_COUNT(numbers)];
    if (width > state->length - at) width = state->length - at;
    memcpy(state->data + at, &number, width);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    uint32_t outputs = 0, events = size > 1 ? data[1] % 32 : 0;
    /* Two bits select whether the edited program writes and whether it reads the snapshot. */
    size_t at = size > 0 ? data[0] % ARRAY_COUNT(programs) : 0, versions = size > 1 ? data[1] / 32 : 0;
    struct bytes_buffer state = {0};
    struct text_builder reset_operators = {0};
    struct pipeline *p = create(program_at(at, (versions & 1) != 0), &outputs);
    feed_events(p, 0, events);
    pipeline_write_state(p, &state);
    pipeline_free(p);
    state.length -= BYTES_CRC_BYTES;
    for (size_t i = 2; i + 4 <= size; i += 4) corrupt_state(&state, data + i);
    bytes_buffer_append_crc(&state, 0); /* A wrong checksum would hide the validation behind it. */
    p = create(program_at(at, (versions & 2) != 0), &outputs);
    int rc = pipeline_read_state(p, bytes_buffer_view(&state), &reset_operators);
    INVARIANT(rc == 0 || size >= 6); /* Shorter inputs leave the state intact, so it must be accepted. */
    if (rc == 0) {
        feed_events(p, events, events + 12);
        for (uint64_t s = 0; s < 20; s++) pipeline_advance(p, START_MS + 500 * events + 6000 + 1000 * s);
        pipeline_write_state(p, &state);
        INVARIANT(pipeline_replace_state(p, bytes_of(state.data, 1)) == ERR_CORRUPT);
        pipeline_flush(p);
    } else {
        INVARIANT(!pipeline_has_state(p));
    }
    pipeline_free(p);
    text_builder_free(&reset_operators);
    bytes_buffer_free(&state);
    return 0;
}
