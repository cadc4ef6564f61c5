/* Tests that the consumer index skips only streams whose condition is false. Each condition `c` is compared with `(c)
 * == true`, which is equivalent but never indexed. */
#include "common/base/err.h"
#include "common/base/rng.h"
#include "common/vpl/program/program.h"
#include "tests/unit/test.h"
#include "common/engine/pipeline.h"

#define STREAMS 120u

struct matches {
    struct text_builder streams; /* Names of the streams that produced an output, in order. */
};

static void on_output(void *self, const struct pipeline_output *output)
{
    struct matches *matches = self;
    text_append(&matches->streams, output->stream);
    text_append_char(&matches->streams, ' ');
}

/* Creates a pipeline with random conditions. `rng` is passed by value so that the indexed and unindexed pipelines get
 * the same conditions. */
static struct pipeline *load(struct program **program, struct rng rng, bool is_indexed, struct matches *matches)
{
    static const char *const operators[] = {">", ">=", "<", "<=", "==", "==", "==", "!="};
    static const char *const values[] = {"\"a\"", "\"b\"", "9007199254740993", "9007199254740992.0", "null", "true"};
    struct text_builder source = {0};
    struct diag_list why = {0};
    struct pipeline *pipeline = NULL;
    struct vpl_options options = {.mode = VPL_SIMULATE};
    struct pipeline_options pipeline_options = {.on_output = on_output, .self = matches};
    for (unsigned i = 0; i < STREAMS; i++) {
        char value[32];
        const char *operator= operators[rng_below(&rng, ARRAY_COUNT(operators))],
                   *path = rng_below(&rng, 3) == 0 ? "o.w" : "v";
        if (rng_below(&rng, 3) == 0)
            snprintf(value, sizeof value, "%s", values[rng_below(&rng, strcmp(operator, "==") == 0 ? 6 : 4)]);
        else
            snprintf(value, sizeof value, "%d.%s", (int)rng_below(&rng, 20), rng_below(&rng, 2) == 0 ? "0" : "5");
        text_append_format(
            &source, is_indexed ? "stream S%u = E.where(%s %s %s)\n" : "stream S%u = E.where((%s %s %s) == true)\n", i,
            path, operator, value);
    }
    INVARIANT(vpl_compile(program, text_builder_view(&source), &options, &why) == 0);
    INVARIANT(pipeline_create(&pipeline, *program, &pipeline_options, &why) == 0);
    text_builder_free(&source);
    diag_list_free(&why);
    return pipeline;
}

TEST(consumer_index_does_not_change_outputs)
{
    static const char *const values[] = {"7",
                                         "7.0",
                                         "7.5",
                                         "-1",
                                         "1e3",
                                         "19.5",
                                         "\"a\"",
                                         "\"b\"",
                                         "\"c\"",
                                         "\"\\u0061\"",
                                         "9007199254740993",
                                         "9007199254740992",
                                         "null",
                                         "true",
                                         "[1]",
                                         "{\"w\":3}"};
    struct rng rng;
    rng_init(&rng, 7);
    for (unsigned round = 0; round < 20; round++) {
        struct matches matches[2] = {0};
        struct program *programs[2];
        struct pipeline *pipelines[2] = {load(&programs[0], rng, true, &matches[0]),
                                         load(&programs[1], rng, false, &matches[1])};
        for (unsigned i = 0; i < 60; i++) {
            char event[128];
            struct pipeline_result results[2];
            int length =
                snprintf(event, sizeof event, "{\"type\":\"E\",\"v\":%s,\"o\":{\"w\":%s}}",
                         values[rng_below(&rng, ARRAY_COUNT(values))], values[rng_below(&rng, ARRAY_COUNT(values))]);
            for (unsigned p = 0; p < 2; p++) {
                text_builder_clear(&matches[p].streams);
                pipeline_input(pipelines[p], PIPELINE_INJECTED, TEXT(""), bytes_of(event, (size_t)length), 0,
                               &results[p]);
                pipeline_batch_end(pipelines[p]);
            }
            CHECK_STR(text_builder_cstr(&matches[0].streams), text_builder_cstr(&matches[1].streams));
            CHECK_INT(results[0].outcome, results[1].outcome);
            CHECK_INT(results[0].outputs, results[1].outputs);
        }
        CHECK_INT(pipeline_operators_count(pipelines[0]), STREAMS);
        for (unsigned i = 0; i < STREAMS; i++) {
            struct pipeline_operator operators[2] = {pipeline_operator(pipelines[0], i),
                                                     pipeline_operator(pipelines[1], i)};
            CHECK(operators[0].events_in == 60 && operators[1].events_in == 60);
            CHECK(operators[0].events_out == operators[1].events_out);
        }
        for (unsigned p = 0; p < 2; p++) {
            pipeline_free(pipelines[p]);
            program_free(programs[p]);
            text_builder_free(&matches[p].streams);
        }
        (void)rng_next(&rng);
    }
}
