/* Tests which state survives an edit, and that the preview of the edit agrees with the engine.
 *
 * Each case edits a program and runs a script, once on processing time and once on event time. In a script:
 * - `A5` sends an event to stream A, with k = 1, v = 5 and w = 50. `B5` does the same for stream B.
 * - `@7` advances the time to second 7.
 * - `|` applies the edit, and a second `|` rolls it back.
 * The expected output lists the values of all results after the first `|`. It repeats each `@` that produces results.
 */
#include <stdlib.h>

#include "common/base/tzdata.h"
#include "common/vpl/program/program.h"
#include "tests/unit/test.h"
#include "common/engine/pipeline.h"

#define IN_ORDER ", allowed_lateness: 0s, idle: null"
#define START_S 1800000000u /* A multiple of one hour. */

struct edit {
    const char *program; /* The definition of stream S. `<<old|new>>` marks each change. */
    const char *script, *output;
    enum state_effect effect;
};
struct rig {
    const struct edit *edit;
    const char *time; /* Further arguments of the source. */
    struct program *program;
    struct pipeline *pipeline;
    uint32_t updates, second;
    bool is_advancing;
    struct text_builder output;
};

static void on_output(void *self, const struct pipeline_output *output)
{
    struct rig *rig = self;
    OWNED(text_builder) fields = {0};
    if (rig->updates == 0 || output->kind == PIPELINE_OUTPUT_LINE || output->stream.data[0] != 'S') return;
    if (rig->is_advancing) text_append_format(&rig->output, " @%u", rig->second);
    rig->is_advancing = false;
    pipeline_output_fields(output, &fields);
    text_append_char(&rig->output, ' ');
    for (size_t i = 1; i + 1 < fields.length; i++)
        if (fields.data[i] != '"') text_append_char(&rig->output, fields.data[i]);
}

static struct program *compile(const struct rig *rig, bool is_edited)
{
    OWNED(text_builder) marked = {0}, source = {0};
    OWNED(diag_list) why = {0};
    struct program *program = NULL;
    text_append_format(&marked,
                       "connector Mq = mqtt(host: \"h\")\nstream In = E.from(Mq, topic: \"in\"%s)\n"
                       "stream A = In.where(to == \"A\")\nstream B = In.where(to == \"B\")\n%s%s\n",
                       rig->time,
                       strstr(rig->edit->program, "stream S") != NULL ? "" : "stream S = ", rig->edit->program);
    const char *rest = marked.data;
    for (const char *open; (open = strstr(rest, "<<")) != NULL;) {
        const char *bar = strchr(open, '|'), *close = strstr(bar, ">>"), *from = is_edited ? bar + 1 : open + 2;
        text_append(&source, text_slice(rest, (size_t)(open - rest)));
        text_append(&source, text_slice(from, (size_t)((is_edited ? close : bar) - from)));
        rest = close + 2;
    }
    text_append_cstr(&source, rest);
    if (vpl_compile(&program, text_builder_view(&source), &(struct vpl_options){.mode = VPL_DEPLOY, .zones = &tzdata},
                    &why) != 0)
        for (uint32_t i = 0; i < why.count; i++) fprintf(stderr, "%s: %s\n", rig->edit->program, why.items[i].message);
    INVARIANT(program != NULL);
    return program;
}

/* Replaces the pipeline with one that runs `program` on the same state. Returns true if it reports a reset. */
static bool restart(struct rig *rig, const struct program *program)
{
    OWNED(bytes_buffer) state = {0}, loaded = {0}, taken = {0};
    OWNED(text_builder) reason = {0}, taken_reason = {0};
    OWNED(diag_list) why = {0};
    struct pipeline *before = rig->pipeline;
    struct pipeline_options options = {.on_output = on_output, .self = rig};
    INVARIANT(pipeline_create(&rig->pipeline, program, &options, &why) == 0);
    if (before == NULL) return false;
    /* Taking the state directly must have the same result as loading a snapshot. */
    struct pipeline *restored = pipeline_create_like(rig->pipeline);
    pipeline_write_state(before, &state);
    if (pipeline_read_state(restored, bytes_buffer_view(&state), &reason) != 0 ||
        pipeline_take_state(rig->pipeline, before, &taken_reason) != 0)
        text_append_cstr(&rig->output, " (the state was rejected)");
    pipeline_write_state(restored, &loaded);
    pipeline_write_state(rig->pipeline, &taken);
    if (loaded.length != taken.length || memcmp(loaded.data, taken.data, taken.length) != 0 ||
        pipeline_memory_bytes(restored) != pipeline_memory_bytes(rig->pipeline) ||
        !text_equal(text_builder_view(&reason), text_builder_view(&taken_reason)))
        text_append_cstr(&rig->output, " (the taken state differs)");
    pipeline_free(restored);
    pipeline_free(before);
    return reason.length > 0;
}

static void update(struct rig *rig)
{
    OWNED(arena) arena = {0};
    struct program *next = compile(rig, ++rig->updates % 2 == 1);
    const struct state_change *changes = state_manifest_compare(&rig->program->manifest, &next->manifest, &arena);
    enum state_effect effect = STATE_KEPT;
    for (uint32_t i = 0; i < rig->program->manifest.count && effect != STATE_RESET; i++)
        if (changes[i].effect != STATE_KEPT) effect = changes[i].effect;
    if (rig->updates == 1 && effect != rig->edit->effect) text_append_cstr(&rig->output, " (wrong preview)");
    if (restart(rig, next) != (effect == STATE_RESET)) text_append_cstr(&rig->output, " (wrong report)");
    program_free(rig->program);
    rig->program = next;
}

static void send_event(struct rig *rig, char stream, uint32_t v)
{
    OWNED(text_builder) json = {0};
    struct pipeline_result result;
    uint32_t now_s = START_S + rig->second;
    text_append_format(&json, "{\"to\":\"%c\",\"k\":1,\"v\":%u,\"w\":%u,\"ts\":%u000,\"old\":%u}", stream, v, v * 10,
                       now_s, now_s - 3600);
    pipeline_input(rig->pipeline, 0, TEXT("in"), bytes_of(json.data, json.length), now_s * UINT64_C(1000), &result);
    pipeline_batch_end(rig->pipeline);
}

static bool run_edit(const struct edit *edit, const char *time)
{
    struct rig rig = {.edit = edit, .time = time};
    rig.program = compile(&rig, false);
    for (const char *at = edit->script; *at != '\0'; at += strcspn(at, " "), at += *at == ' ') {
        uint32_t number = (uint32_t)strtoul(at + 1, NULL, 10);
        if (restart(&rig, rig.program)) text_append_cstr(&rig.output, " (reset without an edit)");
        rig.is_advancing = *at == '@';
        if (rig.is_advancing) rig.second = number;
        if (*at == '|')
            update(&rig);
        else
            send_event(&rig, *at, number);
    }
    const char *output = text_builder_cstr(&rig.output) + (rig.output.length > 0);
    bool is_expected = strcmp(output, edit->output) == 0;
    if (!is_expected)
        fprintf(stderr, "%s%s\n  got      %s\n  expected %s\n", edit->program, time, output, edit->output);
    text_builder_free(&rig.output);
    pipeline_free(rig.pipeline);
    program_free(rig.program);
    return is_expected;
}

static uint32_t count_failures(const struct edit *edits, size_t count)
{
    uint32_t failures = 0;
    for (size_t i = 0; i < count; i++)
        failures += !run_edit(&edits[i], "") || !run_edit(&edits[i], ", time: ts" IN_ORDER);
    return failures;
}

#define KEPT STATE_KEPT
#define RESET STATE_RESET
#define SUM ".aggregate(s: sum(v))"

TEST(a_reference_to_an_earlier_item_has_the_identity_of_its_expression)
{
    static const struct edit edits[] = {
        {"A.select(f: w * 2, v: <<w * 2|f>> + 1)" SUM, "A3 | A1", "s:82", KEPT},
        {"A.select(<<f|g>>: w * 2, v: <<f|g>> + 1)" SUM, "A3 | A1", "s:82", KEPT},
        {"A.select(f: w * <<2|3>>, v: f + 1)" SUM, "A3 | A1", "s:31", RESET},
        {"A.select(*, f: w * <<2|3>>).select(f: 0, v: f + 1)" SUM, "A3 | A1", "s:31", RESET},
        {"A.aggregate(s: sum(v), d: <<sum(v)|s>> * 2)", "A3 | A1", "s:4,d:8", KEPT},
        {"A.emit(n: (prev(n) ?? 0) + v<<|, big: n == 4>>)", "A3 | A1", "n:4,big:true", KEPT},
        {"stream P = A.select(x: <<v|w>>)\nstream S = P.aggregate(e: first(P))", "A3 | A1", "e:{x:10}", RESET},
    };
    CHECK(count_failures(edits, ARRAY_COUNT(edits)) == 0);
}

TEST(edits_of_running_aggregates)
{
    static const struct edit edits[] = {
        {"A" SUM ".where(s < <<10|20>>)", "A3 | A1", "s:4", KEPT},
        {"A<<|.print().where(v > 0)>>" SUM "<<|.print().limit(5)>>", "A3 | A1", "s:4", KEPT},
        {"<<|stream X = B.window(2).aggregate(n: sum(w))\n>>stream S = A" SUM, "A3 | A1", "s:4", KEPT},
        {"<<A|merge(B, A)>>" SUM, "A3 | B1", "s:4", KEPT},
        {"A.aggregate(<<s: sum(v)|twice: 2 * sum(A.v)>>)", "A3 | A1", "twice:8", KEPT},
        {"A.aggregate(<<s: sum(v), m: max(w)|m: max(w), s: sum(v)>>)", "A3 | A1", "m:30,s:4", KEPT},
        {"A.aggregate(<<|n: count(), a: avg(v), >>s: sum(v))", "A3 | A1 | A2", "n:1,a:1.0,s:4 s:6", KEPT},
        {"A.aggregate(s: sum(v)<<|, d: variance(v)>>)", "A9 | A1 A3", "s:10 s:13,d:2.0", KEPT},
        {"A.aggregate(<<n: count(), |>>s: sum(v))", "A3 | A1 | A2", "s:4 n:1,s:6", KEPT},
        {"A.aggregate(<<|f: first(w), >>g: first(v))", "A3 | A1 A2", "f:10,g:3 f:10,g:3", KEPT},
        {"A.aggregate(s: sum(<<v|w>>), n: count())", "A3 | A1 | A2", "s:10,n:2 s:2,n:3", RESET},
        {"A.aggregate(e: ema(v, <<3|7>>), f: ema(v, 3))", "A3 | A1", "e:1.0,f:2.0", KEPT},
        {"A.partition_by(<<k|[k]>>)" SUM ".emit(s)", "A3 | A1", "s:1", RESET},
        {"A<<|.aggregate(v: last(v), n: count())>>.limit(2).emit(v)", "A3 | A1 A2", "v:1", KEPT},
        {"stream S<<|2>> = A" SUM, "A3 | A1", "s:1", STATE_REMOVED},
    };
    CHECK_INT(count_failures(edits, ARRAY_COUNT(edits)), 0);
}

TEST(upstream_items_constants_and_functions_are_substituted)
{
    static const struct edit edits[] = {
        {"A.select(x: v<<| * 2>>).aggregate(s: sum(x), n: count())", "A3 | A1", "s:2,n:2", RESET},
        {"stream U = A.emit(*<<|, v: v * 2>>)\nstream S = U" SUM, "A3 | A1", "s:2", RESET},
        {"stream U = A.partition_by([<<v|w>>, k]).aggregate(x: <<v|w>> + 0, n: count())\nstream S = "
         "U.partition_by().aggregate(s: "
         "sum(x))",
         "A3 | A1", "s:10", RESET},
        {"A.partition_by(topic(<<0|1>>))" SUM ".emit(s)", "A3 | A1", "s:1", RESET},
        {"A.partition_by(topic()).window(2).aggregate(<<|t: topic(), >>s: sum(v))", "A3 | A1", "t:in,s:4", KEPT},
        {"A.select(v, y: <<1|2>>)" SUM, "A3 | A1", "s:4", KEPT},
        {"A.select(<<x|y>>: v).aggregate(s: sum(<<x|y>>))", "A3 | A1", "s:4", KEPT},
        {"A<<|.select(x: v + w)>>.aggregate(s: sum(<<v + w|x>> + 1))", "A3 | A1", "s:46", KEPT},
        {"A.select(v, id: <<k|k * 1>>).partition_by(id)" SUM ".emit(s)", "A3 | A1", "s:1", RESET},
        {"let c = 2\nstream S = A.aggregate(s: sum(v * <<2|c>>))", "A3 | A1", "s:8", KEPT},
        {"let c = <<2|3>>\nlet d = c + 1\nstream S = A.aggregate(s: sum(v * d))", "A3 | A1", "s:4", RESET},
        {"fn f(x):\n  return x * 2\nstream S = A.aggregate(s: sum(<<v * 2|f(v)>>))", "A3 | A1", "s:8", KEPT},
        {"fn <<f|g>>(x):\n  let <<y|z>> = x\n  return <<y|z>>\nstream S = A.aggregate(s: sum(<<f|g>>(v)))", "A3 | A1",
         "s:4", KEPT},
        {"fn g():\n  return <<1|2>>\nfn f(x):\n  if x > 0:\n    return f(x - 1)\n  return g()\nstream S = "
         "A.aggregate(s: sum(f(v)))",
         "A3 | A1", "s:2", RESET},
        {"fn f():\n  return v\nstream S = A.select(v: <<v|w>>).aggregate(s: sum(f()))", "A3 | A1", "s:10", RESET},
        {"fn f():\n  emit X(v: <<v|w>>)\nstream S = A.process(f()).aggregate(s: sum(v), n: count())", "A3 | A1",
         "s:10,n:2", RESET},
        {"stream U = B.select(v: <<v|w>>)\nstream S = merge(A, U)" SUM, "B3 | A1", "s:1", RESET},
        {"stream U = A.window(1).aggregate(v: <<min|max>>(v))\nstream S = U" SUM, "A3 | A1", "s:1", RESET},
        {"stream U = A.window(1).aggregate(<<|n: count(), >>v: min(v))\nstream S = U" SUM, "A3 | A1", "s:4", KEPT},
    };
    CHECK_INT(count_failures(edits, ARRAY_COUNT(edits)), 0);
}

#define ADD_CALLS ".aggregate(<<|m: max(w), n: count(), >>s: sum(v))"

TEST(edits_of_windows)
{
    static const struct edit edits[] = {
        {"A.window(10s)" ADD_CALLS, "A3 | A1 @10 A2 @20", "@10 s:4 @20 m:20,n:1,s:2", KEPT},
        {"A.window(2)" ADD_CALLS, "A3 | A1 A2 A4", "s:4 m:40,n:2,s:6", KEPT},
        {"A.window(session: 5s)" ADD_CALLS, "A3 | A1 @5 A2 @10", "@5 s:4 @10 m:20,n:1,s:2", KEPT},
        {"A.window(while: v > 2)" ADD_CALLS, "A3 | A4 A1 A5", "s:7 m:10,n:1,s:1", KEPT},
        {"A.window(20s, sliding: 10s)" ADD_CALLS, "A3 @10 | A1 @20 @30", "@20 s:4 @30 m:10,n:1,s:1", KEPT},
        {"A.window(3, sliding: 1)" ADD_CALLS, "A1 A2 A3 A4 | A5 A6 A7", "s:12 s:15 m:70,n:3,s:18", KEPT},
        {"A.window(10s).partition_by(k)" ADD_CALLS ".emit(<<|m, >>s)", "A3 | A1 @10 A2 @20", "@10 s:4 @20 m:20,s:2",
         KEPT},
        {"A.window(10s).aggregate(a: sum(<<v|w>>) / count(), n: count())", "A3 | A1 @10", "@10 n:2", RESET},
        {"A.window(10s).aggregate(<<m: max(v), |>>s: sum(v))", "A3 | A9 | A1 @10", "@10 s:13", KEPT},
        {"A.window(10s).aggregate(<<|c: collect(w), >>d: collect(v))", "A3 | A1 @10 A2 @20",
         "@10 d:[3,1] @20 c:[20],d:[2]", KEPT},
        {"A.window(3).aggregate(<<|c: collect(w), m: median(v), >>s: sum(v))", "A3 A1 | A2 A4 A5 A6",
         "s:6 c:[40,50,60],m:5.0,s:15", KEPT},
        {"A.window(3).aggregate(<<c: collect(w), |>>s: sum(v))", "A3 A1 | A2", "s:6", KEPT},
        {"A.window(2, sliding: 1).aggregate(<<|c: collect(w), d: count_distinct(w), >>m: median(v))",
         "A1 A3 | A5 A7 A9", "m:4.0 c:[50,70],d:2,m:6.0 c:[70,90],d:2,m:8.0", KEPT},
        {"A.window(20s, sliding: 10s).aggregate(<<|c: collect(v), m: median(w), >>n: count())",
         "A1 @10 A3 | A5 @20 A7 @30 @40", "@20 n:3 @30 n:3 @40 c:[7],m:70.0,n:1", KEPT},
        {"A.window(10s).aggregate(<<|e: ema(v, 3), >>f: first(v), c: collect(v))", "A3 | A1 @10 A2 @20",
         "@10 f:3,c:[3,1] @20 e:2.0,f:2,c:[2]", KEPT},
        {"A.window(10s).aggregate(<<e: ema(v, 3), |>>f: first(v), c: collect(v))", "A3 | A1 @10 A2 @20",
         "@10 f:3,c:[3,1] @20 f:2,c:[2]", KEPT},
        {"A.window(20s, sliding: 10s).aggregate(<<|e: ema(v, 3), >>s: sum(v))", "A1 @10 A3 | A5 @20 A7 | A1 @30",
         "@20 s:9 @30 s:16", KEPT},
        {"A.window(10s).aggregate(t: top(<<1|2>>, v), u: top(2, w))", "A3 | A1 @10", "@10 u:[30,10]", RESET},
        {"A.partition_by(k).window(10s).aggregate(<<|k, >>s: sum(v))", "A3 | @10", "@10 k:1,s:3", KEPT},
        {"A.window(last: 10s)" ADD_CALLS, "A3 @5 | A1 @12 A2", "s:4 m:20,n:2,s:3", KEPT},
        {"A.window(last: 2).aggregate(<<|w, d: count_distinct(v), >>s: sum(v))", "A3 | A1 A2", "w:10,s:4 w:20,d:2,s:3",
         KEPT},
        {"A.window(last: <<10s|20s>>)" SUM, "A3 | A1", "s:1", RESET},
        {"A.window(1h, zone: \"<<Europe/Berlin|Europe/Paris>>\")" SUM, "A3 | A1 @3600", "@3600 s:1", RESET},
        {"A.window(10s).aggregate(<<|d: window_end() - window_start() == 10s, >>s: sum(v))", "A3 | @10",
         "@10 d:true,s:3", KEPT},
        {"A.window(10s<<|, keep: 1d>>).aggregate(<<|t: time_avg(v), >>s: sum(v))", "A3 | A2 @10 @15 A4 @20",
         "@10 s:5 @20 t:3.0,s:4", KEPT},
        {"A.window(10s).aggregate(<<|s: sum(v), >>i: increase(v))", "A3 @25 | A5 @30", "@30 s:5,i:2", KEPT},
        {"A.window(10s).aggregate(<<i: increase(v), |>>s: sum(v))", "A3 @25 | A5 @30", "@30 s:5", KEPT},
        {"A.window(10s, keep: <<1m|15s>>).aggregate(a: integral(v))", "A3 | @10 @20 @30", "@10 a:30.0 @20 a:15.0",
         KEPT},
        {"A.window(10s).aggregate(i: increase(v<<|, strict: true>>))", "A30 A35 | A34 @10", "@10 i:39", KEPT},
        {"A.aggregate(i: increase(v, strict: <<true|false>>))", "A30 A35 | A34 A36", "i:5 i:6", KEPT},
        {"A.aggregate(i: increase(v<<|, max_per_hour: 9>>))", "A30 A35 | A90 A36", "i:5 i:6", KEPT},
        {"A.aggregate(i: increase(v, <<strict: true|max_per_hour: 9>>))", "A30 A35 | A90 A36", "i:5 i:6", KEPT},
        {"A.aggregate(i: increase(v<<, max_per_hour: 9|>>))", "A30 A35 | A90", "i:60", KEPT},
        {"A.aggregate(i: increase(v, max_per_hour: <<9|1>>))", "A30 A31 A0 A1 A2 | A3 A9", "i:4 i:4", KEPT},
        {"A.window(20s, sliding: 10s).aggregate(i: increase(v, max_per_hour: <<9|8>>)).where(i > 0)",
         "A30 A35 @10 A37 | A46 @20", "@20 i:7", KEPT},
        {"A.aggregate(<<a: increase(v), |>>i: increase(v, max_per_hour: 9))", "A30 A90 | A36", "i:6", KEPT},
        {"A.window(10s<<|, early: 4s>>)" SUM, "A3 @5 | @7 @8 @10", "@8 s:3 @10 s:3", KEPT},
        {"A.window(10s<<, early: 4s|>>)" SUM, "A3 @5 | @8 @10", "@10 s:3", KEPT},
        {"A.window(10s, early: <<4s|3s>>)" SUM, "A3 @5 | @6 @8 @9 @10", "@6 s:3 @9 s:3 @10 s:3", KEPT},
        {"A.window(latest_by: v, keep: <<1m|5s>>)" SUM, "A3 @2 A4 | @5 @7", "@5 s:4 @7 s:0", KEPT},
        {"A.window(latest_by: v, keep: 1d).aggregate(<<|m: max(v), x: max(w), >>s: sum(v))", "A3 | A1", "m:3,x:10,s:4",
         KEPT},
        {"A.window(latest_by: <<v|w>>, keep: 1d)" SUM, "A3 | A1", "s:1", RESET},
        {"A.delay(<<9s|5s>>).emit(v)", "A1 @2 A3 | @5 @7", "@5 v:1 @7 v:3", KEPT},
        {"A.window(<<60s|1m>>)" SUM, "A3 | A1 @60", "@60 s:4", KEPT},
        {"A.window(10s<<|, keep: 25s>>)" SUM, "A3 | @10 @20 @30", "@10 s:3 @20 s:0", KEPT},
        {"A.window(10s<<, keep: 1m|>>)" SUM, "A3 | @10 @20", "@10 s:3", KEPT},
        {"A.window(<<10s|20s>>)" SUM, "A3 | A1 @20", "@20 s:1", RESET},
        {"A.window(10s<<|, sliding: 5s>>)" SUM, "A3 | A1 @5", "@5 s:1", RESET},
        {"A.window(<<2|3>>)" SUM, "A3 | A1 A1 A1", "s:3", RESET},
        {"A.window(while: v > <<2|1>>)" SUM, "A3 | A4 A0", "s:4", RESET},
        {"A.window(10s).emit(v<<|, w>>)", "A3 | A1 @10", "@10 v:3,w:30 v:1,w:10", KEPT},
        {"A.select(v: <<v|w>>).window(10s)", "A3 | A1 @10", "@10 v:10", RESET},
    };
    CHECK_INT(count_failures(edits, ARRAY_COUNT(edits)), 0);
}

TEST(edits_of_aggregates_that_store_their_values)
{
    static const struct edit edits[] = {
        {"A.window(10s<<, early: 1s|>>).aggregate(m: median(v))", "A3 A9 @5 | A4 @10", "@10 m:4.0", KEPT},
        {"A.window(10s<<|, early: 2s>>).aggregate(m: median(v))", "A3 A9 @7 | @8 A4 @10", "@8 m:6.0 @10 m:4.0", KEPT},
        {"A.window(last: 2).aggregate(<<|e: ema(v, 1), >>f: ema(v, 3))", "A1 A3 | A5 A9", "f:4.0 e:9.0,f:7.0", KEPT},
    };
    CHECK_INT(count_failures(edits, ARRAY_COUNT(edits)), 0);
}

TEST(edits_of_operators_with_history)
{
    static const struct edit edits[] = {
        {"A.emit(<<|q: prev(w), >>p: prev(v))", "A3 | A1 A2", "p:3 q:10,p:1", KEPT},
        {"A.emit(p: prev(v, 2)<<|, q: prev(v, 3)>>)", "A1 A2 A3 A4 | A5 A6 | A7", "p:3 p:4,q:3 p:5", KEPT},
        {"A<<|.where(prev(w) is null)>>.emit(p: prev(v))", "A3 | A1", "p:3", KEPT},
        {"A.emit(p: prev(v)<<|, d: v - prev(v)>>)", "A3 | A5", "p:3,d:2", KEPT},
        {"A.emit(<<|p: prev(v), >>d: v - prev(v))", "A3 | A5", "p:3,d:2", KEPT},
        {"A.where(v - prev(v) > <<5|1>>).emit(v)", "A3 | A5", "v:5", KEPT},
        {"A.emit(<<t|u>>: (prev(<<t|u>>) ?? 0) + v<<|, w>>)", "A3 | A1", "u:4,w:10", KEPT},
        {"A.emit(t: (prev(t) ?? 0) + <<v|w>>)", "A3 | A1", "t:10", RESET},
        {"A.select(v, x: <<k|w>>).emit(p: prev(v), q: prev(x))", "A3 | A1", "p:3", RESET},
        {"A.emit(l: latest(if v > 2 then v else null)<<|, p: prev(w)>>)", "A3 | A1", "l:3", KEPT},
        {"A.changed(v<<|, by: 2, every: 5s>>).emit(v)", "A3 | A4 @5 A3", "v:3", KEPT},
        {"A.changed(v<<|, w>>).emit(v)", "A3 | A3", "v:3", RESET},
        {"A.changed().emit(<<v|w>>)", "A3 | A3 A4", "w:40", KEPT},
        {"A.distinct(v).emit(<<v|w>>)", "A3 | A3 A4", "w:40", KEPT},
        {"A.distinct(<<w|v>>).emit(v)", "A3 | A30", "v:30", RESET},
        {"A.select(v<<|, w>>).distinct()", "A3 | A3", "v:3,w:30", RESET},
        {"A.<<first()|limit(2)>>.emit(v)", "A1 A2 | A3 A4", "v:3", KEPT},
        {"A.limit(<<3|1>>).emit(v)", "A1 A2 | A3 | A4 A5", "v:4", KEPT},
        {"A.debounce(5s).emit(<<v|w>>)", "A3 | @5", "@5 w:30", KEPT},
        {"A.select(v<<|, w>>).debounce(5s)", "A3 | @5", "@5 v:3", KEPT},
        {"A<<|.select(*, v: v * 2)>>.debounce(5s).emit(v)", "A3 | @5", "", RESET},
        {"A.<<debounce|throttle>>(5s).emit(v)", "A3 | @5", "", RESET},
        {"A.debounce(2s).debounce(<<5s|6s>>).emit(v)", "A3 @3 | @7 @8", "@8 v:3", KEPT},
        {"A<<.debounce(5s)|>>.emit(v)", "A3 | @5", "", STATE_REMOVED},
    };
    CHECK_INT(count_failures(edits, ARRAY_COUNT(edits)), 0);
}

#define PAIR "A as a -> B as b .partition_by(k)"
#define LOOP "A -> B+ as b -> A .partition_by(k)"
#define JOIN "join(A, B).on(k)"

/* The events lack the fields x and y. */
TEST(the_causes_of_an_alarm_follow_their_fields_through_an_edit)
{
    static const struct edit edits[] = {
        {"A.alarm(when: <<v > 4 or x|x or v > 4>>).emit(transition)", "A5 | A5 A3", "transition:cleared", KEPT},
        {"A.alarm(when: v > <<4|6>> or x).emit(transition)", "A5 | A5", "transition:cleared", KEPT},
        {"A.alarm(when: <<|y or >>x or v > 4).emit(transition)", "A5 | A3", "transition:cleared", KEPT},
        {"A.alarm(when: <<v > 4 or w < 20|x or w < 20>>).emit(transition)", "A5 | A3", "", KEPT},
        {"A.alarm(when: [0, 1][v] > 0<<| or v == 7>>).emit(v)", "A1 | A7 A3 A0", "v:0", KEPT},
    };
    CHECK_INT(count_failures(edits, ARRAY_COUNT(edits)), 0);
}

TEST(a_waiting_jump_of_a_counter_survives_an_edit)
{
    static const struct edit edits[] = {
        {"A.aggregate(i: increase(v)<<|, n: count()>>)", "A10 A11 A9000 | A9001", "i:8991,n:1", KEPT},
        {"A.aggregate(i: increase(v)<<|, n: count()>>)", "A10 A11 A9000 | A12", "i:2,n:1", KEPT},
        {"A.aggregate(i: increase(v<<|, max_per_hour: 50>>))", "A10 A11 A9000 | A9001", "i:1", KEPT},
    };
    CHECK_INT(count_failures(edits, ARRAY_COUNT(edits)), 0);
}

TEST(changed_timeouts_apply_from_the_original_start)
{
    static const struct edit edits[] = {
        {"A.debounce(<<5s|9s>>).emit(v)", "A3 @4 | @8 @9", "@9 v:3", KEPT},
        {"A.debounce(<<9s|5s>>).emit(v)", "A3 @2 | @4 @5", "@5 v:3", KEPT},
        {"A.debounce(<<9s|2s>>).emit(v)", "A3 @4 | @4", "@4 v:3", KEPT},
        {"A.debounce(<<5s|9s>>).emit(v)", "A3 @1 | @2 | @4 @5", "@5 v:3", KEPT},
        {"A.debounce(<<9s|1s>>).window(2s)" SUM, "A3 @4 | @4 @6", "@6 s:3", KEPT},
        {"A.throttle(<<5s|9s>>).emit(v)", "A1 A3 @4 | @8 @9", "@9 v:3", KEPT},
        {"A.window(session: <<5s|9s>>)" SUM, "A3 @4 | @8 A1 @16 @17", "@17 s:4", KEPT},
        {"A.window(session: <<9s|2s>>)" SUM, "A3 @4 | A1 @6", "s:3 @6 s:1", KEPT},
        {"A as a .not(B).partition_by(k).within(<<5s|9s>>).emit(v: a.v)", "A3 @4 | @9 @10", "@10 v:3", KEPT},
        {"A as a .not(B).partition_by(k).within(<<9s|2s>>).emit(v: a.v)", "A3 @3 A4 @4 | @4 @6", "@4 v:3 @6 v:4", KEPT},
        {PAIR ".within(<<5s|9s>>).emit(v: a.v)", "A3 @4 A4 | @10 B1", "v:4", KEPT},
        {PAIR ".within(<<9s|2s>>).emit(v: a.v)", "A3 @4 A4 | B1", "v:4", KEPT},
        {PAIR "<<.within(5s)|>>.emit(v: a.v)", "A3 | @99 B1", "v:3", KEPT},
        {"A as a -> A where v == 0 .partition_by(k).within(<<5s|9s>>).emit(v: a.v)", "A3 @4 A4 | @10 A0", "v:4", KEPT},
        {"A as a -> A where v == 0 .partition_by(k)<<|.within(9s)>>.emit(v: a.v)", "A3 @4 A4 | @10 A0", "v:4", KEPT},
        {JOIN ".window(<<5s|9s>>).emit(v: A.v)", "A3 @4 | @9 B1 @10 B2", "v:3", KEPT},
        {JOIN ".window(<<9s|2s>>).emit(v: A.v)", "A3 @4 | B1", "", KEPT},
        {"timer(10s<<|, zone: \"UTC\">>).emit(n: (prev(n) ?? 0) + 1)", "@1 @10 | @35", "@35 n:2 n:3", KEPT},
        {"timer(<<10s|4s>>).emit(n: (prev(n) ?? 0) + 1)", "@1 @10 | @11 @12", "@12 n:2", KEPT},
    };
    CHECK_INT(count_failures(edits, ARRAY_COUNT(edits)), 0);
}

TEST(edits_of_sequences_joins_and_tables)
{
    static const struct edit edits[] = {
        {PAIR ".emit(<<|w: a.w, >>v: a.v)", "A3 | B1", "w:30,v:3", KEPT},
        {PAIR "<<|.where(a.w > 35)>>.emit(v: a.v)", "A3 A4 | B1", "v:4", KEPT},
        {PAIR ".emit(v: <<a.v|b.timestamp - a.timestamp == 4s>>)", "A3 @2 | @4 B1", "v:true", KEPT},
        {PAIR "<<|.debounce(1s)>>.emit(v: a.<<v|w>>)", "A3 | B1 @1 A4 | B1", "@1 v:30 v:4", KEPT},
        {PAIR ".debounce(1s).emit(v: a.<<v|w>>)", "A3 B1 | @1", "@1 v:30", KEPT},
        {"A as <<a|x>> -> B where k == <<a|x>>.k and v > <<a|x>>.v .emit(<<v|w>>)", "A3 | B1 B4", "w:30", KEPT},
        {"A as a -> B+ as b -> A as c .partition_by(k).emit(n: len(b)<<|, w: b.w>>)", "A3 B1 B2 | A4", "n:2,w:20",
         KEPT},
        {"A as a -> B+ as b -> A as c .partition_by(k).emit(n: len(b)<<|, w: b[0].w>>)", "A3 B1 | B2 A4", "n:2,w:10",
         KEPT},
        {"stream U = A.select(k, v, w<<|, x: 1>>)\nstream S = U as a -> B .partition_by(k).emit(v: a.<<v|w>>)",
         "A3 | B1", "v:30", KEPT},
        {"stream U = A.select(k, v: <<v|w>>)\nstream S = U as a -> B .partition_by(k).emit(v: a.v)", "A3 | B1", "",
         RESET},
        {"A as a -> B where v > <<5|0>> .partition_by(k).emit(v: a.v)", "A3 | B1", "", RESET},
        {PAIR "<<|.not(A)>>.within(9s).emit(v: a.v)", "A3 | B1", "", RESET},
        {PAIR "<<|.strict()>>.emit(v: a.v)", "A3 | B1", "", RESET},
        {PAIR "<<.once()|>>.emit(v: a.v)", "A3 | B1", "", RESET},
        {"A{<<2|3>>} as a .partition_by(k).emit(v: a.v)", "A3 | A4 A5 A6", "v:6", RESET},
        {"A{2} as a .partition_by(k).strict().once().emit(v: a[0].<<v|w>>)", "A3 | A4", "v:30", KEPT},
        {LOOP ".emit(<<|m: max(b.w), c: collect(b.v), >>s: sum(b.v))", "A1 B2 B3 | B4 A1 B5 A1", "s:9 m:50,c:[5],s:5",
         KEPT},
        {LOOP ".emit(<<|c: collect(b.w), l: b[-2].v, >>d: collect(b.v))", "A1 B2 | B3 B4 A1", "l:3,d:[2,3,4]", KEPT},
        {LOOP "<<|.throttle(1s)>>.emit(n: len(b), v: b.v, s: sum(b.v))", "A1 B2 B3 | A1", "n:2,v:3,s:5", KEPT},
        {"A+ as <<a|x>> -> B .partition_by(k).within(<<9s|5s>>).emit(s: sum(<<a|x>>.v)<<|, m: max(x.w)>>)",
         "A1 @3 | A2 A3 @6 B1", "s:5,m:30", KEPT},
        {"A+ as a -> B .partition_by(k)<<|.within(5s)>>.emit(v: a.v)", "A1 | B1", "", RESET},
        {"join(all A, B).on(k).window(<<5s|9s>>).emit(v: A.<<v|w>>)", "A3 @2 A4 A5 | @10 B1", "v:40 v:50", KEPT},
        {"join(A, B?).on(k).window(<<5s|9s>>).emit(v: A.<<v|w>>)", "A3 | @9 @10", "@10 v:30", KEPT},
        {"join(all A, B?).on(k).window(<<9s|2s>>).emit(v: A.v)", "A3 @3 A4 @4 | @4 @6", "@4 v:3 @6 v:4", KEPT},
        {"join(<<|all >>A, B).on(k).window(9s).emit(v: A.v)", "A3 | B1", "", RESET},
        {JOIN ".window(9s).emit(<<|w: A.w, >>v: A.v)", "A3 | B1", "w:30,v:3", KEPT},
        {JOIN ".window(9s)<<|.partition_by().throttle(1s)>>.emit(v: A.<<v|w>>)", "A3 | B1 | B2", "v:30 v:3", KEPT},
        {"join(A, B).on(<<k|A.k == B.k and A.w > B.w>>).window(9s).emit(v: B.v)", "A3 | B4 B1", "v:1", KEPT},
        {"join(A, B).on(<<k|v>>).window(9s).emit(v: A.v)", "A3 | B1", "", RESET},
        {"B.lookup(A, k).where(v > <<5|0>>).emit(x: A.<<v|w>>)", "A3 | B1", "x:30", KEPT},
        {"B.lookup(A, k).debounce(1s).emit(x: A.<<v|w>>)", "A3 B1 | @1", "@1 x:30", KEPT},
        {"stream T = A.aggregate(k: last(k), s: sum(v))\nstream S = B.lookup(T, <<k|s: v>>).emit(v, x: T.s)", "A3 | B1",
         "v:1", RESET},
    };
    CHECK_INT(count_failures(edits, ARRAY_COUNT(edits)), 0);
}

/* The field `old` is an hour behind, so the events would be late if the watermark were kept. */
TEST(changing_the_time_resets_only_state_that_holds_times)
{
    static const char *const times[] = {", time: <<ts|old, time_unit: \"s\">>" IN_ORDER,
                                        "<<|, time: old * 1000" IN_ORDER ">>", "<<, time: ts" IN_ORDER "|>>"};
    static const struct edit edits[] = {
        {"A.aggregate(s: sum(v), f: first(v), l: last(v))", "A3 | A1", "s:4,f:3,l:1", KEPT},
        {"A.changed(v).distinct(w).limit(2).emit(p: prev(v))", "A3 | A3 A1 A2", "p:3", KEPT},
        {"A.window(2).aggregate(s: sum(v), c: collect(v))", "A3 | A1", "s:4,c:[3,1]", KEPT},
        {"A.emit(p: prev(v), t: prev(timestamp))", "A3 | A1", "p:3", RESET},
        {"A.window(10s)" SUM, "A3 | A1 @10", "@10 s:1", RESET},
        {"A.debounce(5s).emit(v)", "A3 | @5", "", RESET},
        {PAIR ".within(9s).emit(v: a.v)", "A3 | A4 B1", "v:4", RESET},
    };
    uint32_t failures = 0;
    for (size_t i = 0; i < ARRAY_COUNT(edits); i++)
        for (size_t k = 0; k < ARRAY_COUNT(times); k++) failures += !run_edit(&edits[i], times[k]);
    CHECK_INT(failures, 0);
}

/* On event time, a lookup has a reorder buffer that belongs to its stream. The preview reports its removal. */
TEST(rows_outlive_the_stream_and_the_time_of_their_lookup)
{
    static const struct edit renames[] = {
        {"stream S<<|2>> = B.lookup(A, k: <<k|v>>).emit(x: A.v)", "A3 | B1", "x:3", KEPT},
        {"stream T = A.aggregate(k: last(k), s: sum(v))\nstream S<<|2>> = B.lookup(T, k).emit(x: T.s)", "A3 | B1",
         "x:3", KEPT},
    };
    for (size_t i = 0; i < ARRAY_COUNT(renames); i++) {
        struct edit timed = renames[i];
        timed.effect = STATE_REMOVED;
        CHECK(run_edit(&renames[i], "") && run_edit(&timed, ", time: ts"));
    }
    struct edit edit = {"stream T = A.limit(9)\nstream S = B.lookup(T, k).emit(x: T.v)", "A3 | B1", "x:3", KEPT};
    CHECK(run_edit(&edit, ", time: <<ts|old, time_unit: \"s\">>") && run_edit(&edit, "<<|, time: old * 1000>>"));
    edit.effect = STATE_REMOVED;
    CHECK(run_edit(&edit, "<<, time: ts|>>"));
}

#define BATCH "A.select(k, xs: [{\"v\": v}, {\"v\": w}])"

TEST(edits_around_unnest)
{
    static const struct edit edits[] = {
        {BATCH ".unnest(xs)<<|.where(v < 9)>>" SUM, "A3 | A1", "s:34", KEPT},
        {BATCH ".unnest(xs).select(v: v<<| * 2>>)" SUM, "A3 | A1", "s:2 s:22", RESET},
        {BATCH ".unnest(xs).debounce(<<5s|2s>>).emit(v<<|, k>>)", "A3 | @2", "@2 v:30,k:1", KEPT},
        {BATCH ".unnest(xs).window(3)" SUM "<<|.where(s > 0)>>", "A3 | A1", "s:34", KEPT},
        {"A<<|.select(v, w)>>.unnest([w])" SUM, "A3 | A1", "s:4", KEPT},
        {"A.unnest([<<v|w>>]).aggregate(s: sum(value), n: count())", "A3 | A1", "s:10,n:2", RESET},
    };
    CHECK_INT(count_failures(edits, ARRAY_COUNT(edits)), 0);
}

TEST(events_in_reorder_buffers_survive_edits)
{
    static const struct edit edits[] = {
        {"A.emit(p: prev(v)<<|, w>>)", "@2 A4 @1 A3 | @9", "@9 w:30 p:3,w:40", KEPT},
        {PAIR ".emit(v: a.<<v|w>>)", "@2 B1 @1 A3 | @9", "@9 v:30", KEPT},
        {"A.changed(<<v|w>>).emit(v)", "@2 A4 @1 A3 | @9", "@9 v:3 v:4", RESET},
        {"A.window(<<3|2>>)" SUM, "A3 A1 | @9", "@9 s:4", RESET},
        {"A as a -> B where v > <<1|2>> as b .partition_by(k).emit(v: b.v)", "@1 A1 B2 B3 | @9", "@9 v:3", RESET},
        {"join(A, B).on(<<k|v>>).window(9s).emit(v: B.v)", "A3 B1 B3 | @9", "@9 v:3", RESET},
        {"join(<<A, B|B, A>>).on(k).window(9s).emit(v: B.v)", "A3 B1 | @9", "", RESET},
        {"A.partition_by(<<k|w>>).changed(v).emit(v)", "A3 | @9", "", RESET},
        {"A.window(2)" ADD_CALLS, "A3 A1 | @9", "@9 m:30,n:2,s:4", KEPT},
        {"A.window(2s)" ADD_CALLS, "A3 @2 A4 | @1 A1 @4 A2 @20", "@20 s:4 s:4 m:20,n:1,s:2", KEPT},
        {"A.window(2s).aggregate(<<|e: ema(v, 3), >>s: sum(v))", "A3 @2 A4 | @1 A1 @4 A2 @20", "@20 s:4 s:4 e:2.0,s:2",
         KEPT},
        {"A.window(2s).aggregate(<<e: ema(v, 3), |>>s: sum(v))", "A3 @2 A4 | @1 A1 @4 A2 @20", "@20 s:4 s:4 s:2", KEPT},
    };
    uint32_t failures = 0;
    for (size_t i = 0; i < ARRAY_COUNT(edits); i++)
        failures += !run_edit(&edits[i], ", time: ts, allowed_lateness: <<5s|6s>>, idle: null");
    CHECK_INT(failures, 0);
}
