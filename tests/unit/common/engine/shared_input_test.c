/* Runs random programs on dirty payloads, once with a shared input and once alone, and compares all that they produce.
 * SHARED_INPUT_SEEDS sets the number of runs. */
#include "common/engine/shared_input.h"

#define ZLIB_CONST
#include <zlib.h>

#include "common/model/metadata.h"
#include "common/base/rng.h"
#include "common/engine/pipeline.h"
#include "common/vpl/program/program.h"
#include "tests/unit/test.h"

#define MEMBERS 8u
#define MESSAGES 300u
#define START_MS UINT64_C(1772359200000)
#define PICK(rng, items) ((items)[rng_below((rng), ARRAY_COUNT(items))])

struct run { /* One of the two pipelines of a member. */
    struct pipeline *pipeline;
    struct text_builder log; /* The outputs and results of the current message. */
};

struct member {
    struct program *program;
    struct run sharing, alone;
};

struct message {
    struct text topic;
    struct bytes payload;
    struct metadata metadata;
    uint64_t now_ms;
    uint64_t suspend_after; /* The number of events after which the pipelines suspend the message. */
};

/* ---- Programs ---- */

static void append_stream(struct rng *rng, struct text_builder *out, unsigned number, bool has_time)
{
    static const char *const types[] = {"A", "A", "B"}, *const topics[] = {"in/+", "in/#", "in/1"};
    static const char *const fields[] = {"a",     "b",       "c",   "o",    "o.a",    "o.b",
                                         "o.o.a", "o.o.o.c", "b.a", "data", "data.a", "type"};
    static const char *const options[] = {"",
                                          "",
                                          "",
                                          "",
                                          ", type: null",
                                          ", type: \"c\"",
                                          ", sequence: \"a\"",
                                          ", format: \"cbor\"",
                                          ", format: \"msgpack\"",
                                          ", format: \"value\"",
                                          ", format: \"sparkplug\"",
                                          ", compression: \"gzip\"",
                                          ", format: \"cbor\", compression: \"gzip\""};
    static const char *const operators[] = {"",
                                            ".emit()",
                                            ".emit(v: %s, w: %s)",
                                            ".emit(v: %s, w: %s, h: header(\"h\"))",
                                            ".where(%s != null).select(v: %s)",
                                            ".partition_by(%s).emit(v: %s, n: (prev(n) ?? 0) + 1)",
                                            ".window(3).aggregate(v: first(%s), w: last(%s))",
                                            ".partition_by(%s).debounce(50ms).emit(v: %s)"};
    text_append_format(out, "stream S%u = %s", number, PICK(rng, types));
    text_append_format(out, ".from(mq, topic: \"%s\", dead_letter: \"dead\"", PICK(rng, topics));
    text_append_cstr(out, PICK(rng, options));
    if (has_time)
        text_append_format(out, ", time: %s, allowed_lateness: 30ms, idle: null", rng_below(rng, 2) ? "ts" : "o.ts");
    text_append_char(out, ')');
    for (const char *at = PICK(rng, operators); *at != '\0'; at++) {
        text_append(out, *at == '%' ? text_of(PICK(rng, fields)) : text_slice(at, 1));
        at += *at == '%';
    }
    text_append_format(out, ".to(mq, topic: \"out/%u\")\n", number);
}

static void log_bytes(struct run *run, const void *data, size_t length)
{
    text_append_format(&run->log, " %zu:", length);
    text_append(&run->log, text_slice(data, length));
}

static void on_output(void *self, const struct pipeline_output *output)
{
    log_bytes(self, output->topic.data, output->topic.length);
    log_bytes(self, output->payload.data, output->payload.length);
}

/* Returns false if the compiler rejects the streams. */
static bool open_member(struct member *member, const char *streams)
{
    OWNED(text_builder) source = {0};
    OWNED(diag_list) why = {0};
    text_append_format(&source, "connector mq = mqtt(host: \"h\")\n%s", streams);
    if (vpl_compile(&member->program, text_builder_view(&source), &(struct vpl_options){.mode = VPL_SIMULATE}, &why) !=
        0)
        return false;
    struct run *runs[] = {&member->sharing, &member->alone};
    for (size_t i = 0; i < ARRAY_COUNT(runs); i++) {
        struct pipeline_options options = {.on_output = on_output, .self = runs[i]};
        INVARIANT(pipeline_create(&runs[i]->pipeline, member->program, &options, &why) == 0);
    }
    return true;
}

static void open_random_member(struct member *member, struct rng *rng)
{
    OWNED(text_builder) streams = {0};
    do {
        bool has_time = rng_below(rng, 3) == 0;
        text_builder_clear(&streams);
        for (unsigned i = 0, count = 1 + (unsigned)rng_below(rng, 3); i < count; i++)
            append_stream(rng, &streams, i, has_time);
    } while (!open_member(member, text_builder_cstr(&streams)));
}

static void close_member(struct member *member)
{
    pipeline_free(member->sharing.pipeline);
    pipeline_free(member->alone.pipeline);
    text_builder_free(&member->sharing.log);
    text_builder_free(&member->alone.log);
    program_free(member->program);
}

/* ---- Payloads ---- */

/* `layout` chooses the keys and types, and `rng` the values. Keys repeat, and some are escaped. */
static void append_object(struct rng *layout, struct rng *rng, struct text_builder *out, unsigned depth,
                          uint64_t now_ms)
{
    static const char *const keys[] = {"a",       "b",    "c",    "o",          "o", "\\u0061",
                                       "\\u006f", "data", "type", "event_type", "",  "x"};
    static const char *const strings[] = {"A", "A", "B", "C", "", "\\u0041", "x,\\\"y", "\xc3\xa9"};
    static const char *const others[] = {"null", "true", "false", "[1,{\"a\":2}]", "{}", "1.5e3"};
    text_append_format(out, "{\"ts\":%" PRIu64, now_ms - rng_below(rng, 60));
    for (uint64_t count = rng_below(layout, 8); count > 0; count--) {
        const char *key = PICK(layout, keys);
        uint64_t kind = rng_below(layout, 4);
        text_append_format(out, rng_below(layout, 8) == 0 ? " , \"%s\" : " : ",\"%s\":", key);
        if (depth < 3 && (kind == 0 || strcmp(key, "o") == 0))
            append_object(layout, rng, out, depth + 1, now_ms);
        else if (kind == 1)
            text_append_format(out, "\"%s\"", PICK(rng, strings));
        else if (kind == 2)
            text_append_format(out, "%u", (unsigned)rng_below(rng, 5));
        else
            text_append_cstr(out, PICK(rng, others));
    }
    text_append_char(out, '}');
}

/* Layouts recur, so that the scanner caches them. */
static void append_event(struct rng *rng, struct text_builder *out, uint64_t seed, uint64_t now_ms)
{
    static const char *const envelopes[] = {
        "{\"type\":\"A\",\"data\":", "{\"type\":\"C\",\"timestamp\":1,\"data\":", "{\"event_type\":\"B\",\"data\":"};
    struct rng layout;
    rng_init(&layout, rng_below(rng, 8) == 0 ? rng_next(rng) : seed * 4 + rng_below(rng, 4));
    bool is_envelope = rng_below(&layout, 4) == 0;
    if (is_envelope) text_append_cstr(out, PICK(&layout, envelopes));
    append_object(&layout, rng, out, 0, now_ms);
    if (is_envelope) text_append_char(out, '}');
}

static void replace(struct text_builder *payload, struct text prefix, struct text content)
{
    OWNED(text_builder) result = {0};
    text_append(&result, prefix);
    text_append(&result, content);
    text_builder_clear(payload);
    text_append(payload, text_builder_view(&result));
}

/* Writes containers with indefinite lengths. Strings keep their escapes, and all other scalars become integers. */
static void append_cbor(struct text_builder *out, struct scan_value value)
{
    struct scan_value key, item;
    uint64_t number;
    if (value.kind == SCAN_OBJECT || value.kind == SCAN_ARRAY) {
        struct scan_cursor cursor = scan_cursor_of(value.text);
        bool is_object = value.kind == SCAN_OBJECT;
        text_append_cstr(out, is_object ? "\xbf" : "\x9f");
        while (is_object ? scan_next_member(&cursor, &key, &item) : scan_next_element(&cursor, &item)) {
            if (is_object) append_cbor(out, key);
            append_cbor(out, item);
        }
        text_append_cstr(out, "\xff");
    } else if (value.kind == SCAN_STRING || value.kind == SCAN_ESCAPED) {
        text_append_format(out, "\x78%c%.*s", (int)value.text.length, TEXT_ARGS(value.text));
    } else {
        if (text_parse_u64(value.text, UINT64_MAX, &number) != 0) number = (uint8_t)value.text.data[0];
        text_append_cstr(out, "\x1b");
        for (int shift = 56; shift >= 0; shift -= 8) text_append_char(out, (char)(number >> shift));
    }
}

static void encode_cbor(struct text_builder *payload)
{
    OWNED(text_builder) out = {0};
    struct scan_value root;
    INVARIANT(scan_document(text_builder_view(payload), &root) == SCAN_OK);
    append_cbor(&out, root);
    replace(payload, TEXT(""), text_builder_view(&out));
}

static void gzip(struct text_builder *payload)
{
    OWNED(text_builder) out = {0};
    z_stream stream = {.next_in = (const Bytef *)payload->data, .avail_in = (uInt)payload->length};
    INVARIANT(deflateInit2(&stream, Z_BEST_SPEED, Z_DEFLATED, 16 + MAX_WBITS, 1, Z_DEFAULT_STRATEGY) == Z_OK);
    stream.avail_out = (uInt)deflateBound(&stream, stream.avail_in);
    stream.next_out = (Bytef *)text_builder_reserve(&out, stream.avail_out);
    INVARIANT(deflate(&stream, Z_FINISH) == Z_STREAM_END && deflateEnd(&stream) == Z_OK);
    replace(payload, TEXT(""), text_slice(out.data, stream.total_out));
}

/* Successive payloads have the same address, and padding often gives them the same length. */
static void make_payload(struct rng *rng, struct text_builder *out, uint64_t seed, uint64_t now_ms)
{
    static const char damage[] = {'"', '\\', ',', '}', '[', '7', '\0', '\xff'};
    bool is_array = rng_below(rng, 4) == 0;
    if (out->length > 0 && rng_below(rng, 8) == 0) {
        out->data[rng_below(rng, out->length)] = PICK(rng, damage);
        return;
    }
    text_builder_clear(out);
    if (is_array) text_append_char(out, '[');
    for (uint64_t i = 0, count = is_array ? rng_below(rng, 6) : 1; i < count; i++) {
        if (i > 0) text_append_char(out, ',');
        append_event(rng, out, seed, now_ms);
    }
    if (is_array) text_append_char(out, ']');
    for (size_t unit = rng_below(rng, 2) ? 1 : 1024; out->length % unit != 0;) text_append_char(out, ' ');
    switch (rng_below(rng, 12)) {
    case 0:
    case 1:
    case 2: encode_cbor(out); break;
    case 3: replace(out, TEXT("\xef\xbb\xbf"), text_builder_view(out)); break;
    case 4: replace(out, text_slice("\0\0\0\0\1", 5), text_builder_view(out)); break;
    default: break;
    }
    if (rng_below(rng, 6) == 0) gzip(out);
    if (rng_below(rng, 24) == 0) out->length = rng_below(rng, 2) * rng_below(rng, out->length);
}

/* ---- Comparison ---- */

static void log_result(struct run *run, const struct pipeline_result *result)
{
    text_append_format(&run->log, "\noutcome=%d sequence=%d/%" PRIu64 " late=%d reason=%s cause=%s steps=%" PRIu64,
                       result->outcome, result->sequence_status, result->sequence_number, result->is_late,
                       result->reason == NULL ? "" : result->reason, result->cause == NULL ? "" : result->cause,
                       pipeline_steps(run->pipeline));
    log_bytes(run, result->rejected.data, result->rejected.length);
    if (result->decoded != NULL) log_bytes(run, result->decoded->data, result->decoded->length);
}

/* Like the runtime, this continues a suspended message without the shared input. */
static void process(struct run *run, struct shared_input *shared, const struct message *message)
{
    struct pipeline *p = run->pipeline;
    struct pipeline_result result;
    text_builder_clear(&run->log);
    pipeline_set_metadata(p, &message->metadata);
    pipeline_share_input(p, shared);
    pipeline_input(p, 0, message->topic, message->payload, message->now_ms, &result);
    log_result(run, &result);
    for (uint64_t events = 1; result.has_more; events++) {
        if (events == message->suspend_after) {
            pipeline_share_input(p, NULL);
            if (!pipeline_seek(p, 0, message->topic, message->payload, message->now_ms, pipeline_suspend(p))) break;
        }
        pipeline_next(p, &result);
        log_result(run, &result);
    }
    pipeline_share_input(p, NULL);
    pipeline_set_metadata(p, NULL);
    pipeline_batch_end(p);
    log_bytes(run, pipeline_counters(p), sizeof(struct pipeline_counters));
}

static bool has_same_results(struct member *member, struct shared_input *shared, const struct message *message)
{
    process(&member->sharing, shared, message);
    process(&member->alone, NULL, message);
    return text_equal(text_builder_view(&member->sharing.log), text_builder_view(&member->alone.log));
}

static void check_seed(uint64_t seed, uint64_t *outputs, uint64_t *hits)
{
    OWNED(text_builder) payload = {0};
    struct member members[MEMBERS] = {0};
    struct shared_input shared;
    struct rng rng;
    rng_init(&rng, seed);
    shared_input_init(&shared);
    for (struct member *member = members; member < members + MEMBERS; member++) open_random_member(member, &rng);
    for (unsigned i = 0; i < MESSAGES; i++) {
        struct message message = {.topic = rng_below(&rng, 2) ? TEXT("in/1") : TEXT("in/2"),
                                  .now_ms = START_MS + i * 10,
                                  .suspend_after = rng_below(&rng, 12)};
        make_payload(&rng, &payload, seed, message.now_ms);
        message.payload = bytes_of(payload.data, payload.length);
        shared_input_begin(&shared);
        for (unsigned k = 0; k < MEMBERS; k++)
            if (rng_below(&rng, 8) > 0 && !has_same_results(&members[k], &shared, &message))
                test_fail(__FILE__, __LINE__, "seed %" PRIu64 ": member %u differs at message %u", seed, k, i);
        if (rng_below(&rng, 30) > 0) continue;
        struct member *edited = &PICK(&rng, members);
        close_member(edited);
        open_random_member(edited, &rng);
        if (rng_below(&rng, 2)) shared_input_forget_pipelines(&shared);
    }
    for (struct member *member = members; member < members + MEMBERS; member++) {
        *outputs += pipeline_counters(member->sharing.pipeline)->outputs_published;
        close_member(member);
    }
    *hits += shared_scan_hits(shared.scan);
    shared_input_free(&shared);
}

TEST(a_shared_input_changes_no_results)
{
    uint64_t seeds = test_setting("SHARED_INPUT_SEEDS", TEST_MANY(40, 10)), outputs = 0, hits = 0;
    for (uint64_t seed = 0; seed < seeds; seed++) check_seed(seed, &outputs, &hits);
    CHECK(outputs > seeds * MESSAGES / 2 && hits > seeds * MESSAGES * 2);
}

/* Passes the message twice to two members. Returns the scans that the second pass has saved, or -1 if any
 * result differs. */
static int64_t saved_scans(const char *first, const char *second, struct message message)
{
    struct member members[2] = {0};
    struct shared_input shared;
    uint64_t hits = 0;
    bool is_same = true;
    INVARIANT(open_member(&members[0], first) && open_member(&members[1], second));
    message.topic = TEXT("spBv1.0/group/NDATA/node");
    message.now_ms = START_MS;
    shared_input_init(&shared);
    for (unsigned pass = 0; pass < 2; pass++) {
        hits = shared_scan_hits(shared.scan);
        shared_input_begin(&shared);
        for (unsigned i = 0; i < 2; i++) is_same &= has_same_results(&members[i], &shared, &message);
    }
    hits = shared_scan_hits(shared.scan) - hits;
    for (unsigned i = 0; i < 2; i++) close_member(&members[i]);
    shared_input_free(&shared);
    return is_same ? (int64_t)hits : -1;
}

#define STREAM(options, fields) \
    "stream S = A.from(mq, topic: \"spBv1.0/#\"" options ").emit(" fields ").to(mq, topic: \"out\")"

static struct message message_of(struct text payload)
{
    return (struct message){.payload = bytes_of(payload.data, payload.length)};
}

TEST(each_event_is_scanned_once)
{
    const char *first = STREAM("", "a"), *second = STREAM("", "v: o.b");
    CHECK_INT(saved_scans(first, second, message_of(TEXT("{\"a\":1,\"o\":{\"b\":2}}"))), 1);
    CHECK_INT(saved_scans(first, second, message_of(TEXT("{\"a\":1,"))), 1);
    /* These are first scanned as an object and as an envelope. */
    CHECK_INT(saved_scans(first, second, message_of(TEXT("[{\"a\":1},{\"a\":2},{\"a\":3}]"))), 1 + 3);
    CHECK_INT(saved_scans(first, second, message_of(TEXT("{\"type\":\"other\",\"data\":{\"a\":1}}"))), 1 + 1);
    CHECK_INT(saved_scans(STREAM(", format: \"cbor\"", "a"), STREAM(", format: \"cbor\"", "b"),
                          message_of(TEXT("\xa1"
                                          "aa\1"))),
              1);
}

TEST(a_codec_with_state_decodes_for_each_pipeline)
{
    const char *stream = STREAM(", format: \"sparkplug\"", "value");
    CHECK_INT(saved_scans(stream, stream, message_of(TEXT("\x12\x07\x0a\x01x\x20\x03\x50\x05"))), 0);
}

static void append_large_array(struct text_builder *out, unsigned count)
{
    for (unsigned i = 0; i < count; i++)
        text_append_format(out, "%c{\"a\":%u,\"o\":{\"a\":%u,\"pad\":\"%050u\"}}", i == 0 ? '[' : ',', i, i + 1, i);
    text_append_char(out, ']');
}

TEST(a_message_that_exceeds_the_shared_memory_has_the_same_results)
{
    OWNED(text_builder) payload = {0};
    append_large_array(&payload, 10000);
    int64_t saved = saved_scans(STREAM("", "a, b, c, d, e, f, g, h, i, j, k, l, m, n"),
                                STREAM("", "v: o.a, w: o.b, x: o.c"), message_of(text_builder_view(&payload)));
    CHECK(saved > 1000 && saved < 10000);
}

TEST(headers_that_are_too_large_for_one_pipeline_do_not_affect_the_next)
{
    OWNED(text_builder) payload = {0}, headers = {0};
    append_large_array(&payload, 1000);
    gzip(&payload);
    text_append_format(&headers, "{\"h\":\"%040000u\"}", 0);
    struct message message = message_of(text_builder_view(&payload));
    message.metadata.headers = text_builder_view(&headers);
    CHECK_INT(saved_scans(STREAM(", compression: \"gzip\"", "h: header(\"h\")"), STREAM(", compression: \"gzip\"", "a"),
                          message),
              0);
}
