/* Tests the fast path that evaluates simple conditions without the VM. Each condition `c` is compared with `(c) ==
 * true`, which is equivalent but always runs on the VM. */
#include <inttypes.h>

#include "common/base/err.h"
#include "common/base/rng.h"
#include "common/vpl/program/program.h"
#include "tests/unit/test.h"
#include "common/engine/pipeline.h"

static const char *pick(struct rng *rng, const char *const *from, size_t count)
{
    return from[rng_below(rng, count)];
}

static void append_condition(struct text_builder *out, struct rng *rng, unsigned depth)
{
    static const char *const paths[] = {"a", "b", "o.x", "o.x.y", "flag", "timestamp"};
    static const char *const operators[] = {"==", "!=", "<", "<=", ">", ">="};
    static const char *const values[] = {"1",
                                         "1.0",
                                         "-2.5",
                                         "\"a\"",
                                         "\"\"",
                                         "g",
                                         "9007199254740993",
                                         "null",
                                         "true",
                                         "1s",
                                         "9223372036854775807",
                                         "-9223372036854775808",
                                         "9223372036854775808.0",
                                         "-9.3e18",
                                         "1.5e300",
                                         "-0.0"};
    static const char *const sets[] = {"[1, \"a\", null]", "\"abc\"", "l", "[]"};
    uint64_t kind = rng_below(rng, depth == 0 ? 5 : 8);
    if (kind == 0) {
        text_append_cstr(out, pick(rng, paths, ARRAY_COUNT(paths)));
    } else if (kind == 1) {
        text_append_format(out, "%s is %snull", pick(rng, paths, ARRAY_COUNT(paths)),
                           rng_below(rng, 2) == 0 ? "" : "not ");
    } else if (kind == 2) {
        text_append_format(out, "%s %s %s", pick(rng, paths, ARRAY_COUNT(paths)),
                           rng_below(rng, 2) == 0 ? "in" : "not in", pick(rng, sets, ARRAY_COUNT(sets)));
    } else if (kind < 5) {
        const char *path = pick(rng, paths, ARRAY_COUNT(paths)), *value = pick(rng, values, ARRAY_COUNT(values));
        const char *operator= pick(rng, operators, ARRAY_COUNT(operators));
        bool is_swapped = rng_below(rng, 3) == 0;
        text_append_format(out, "%s %s %s", is_swapped ? value : path, operator, is_swapped ? path : value);
    } else {
        text_append_cstr(out, kind == 5 ? "not (" : "(");
        append_condition(out, rng, depth - 1);
        if (kind > 5) {
            text_append_cstr(out, kind == 6 ? ") and (" : ") or (");
            append_condition(out, rng, depth - 1);
        }
        text_append_cstr(out, ")");
    }
}

static const char *const events[] = {
    "{}",
    "{\"a\":1,\"b\":\"a\",\"flag\":true}",
    "{\"a\":1.0,\"b\":null,\"o\":{\"x\":1}}",
    "{\"a\":\"a\",\"o\":{\"x\":{\"y\":-2.5}},\"flag\":\"true\"}",
    "{\"a\":9007199254740993,\"b\":9007199254740992,\"o\":[]}",
    "{\"a\":[1],\"b\":{},\"o\":{\"x\":[],\"x\":\"a\"},\"timestamp\":1}",
    "{\"a\":9223372036854775807,\"b\":-9223372036854775808,\"o\":{\"x\":9.223372036854775e18}}",
    "{\"a\":-0.0,\"b\":9007199254740994.0,\"o\":{\"x\":-9.223372036854775808e18}}",
    "{\"a\":-2.4999999999999996,\"b\":1.0000000000000002,\"o\":{\"x\":0}}",
    "{\"a\":true,\"b\":\"\",\"flag\":false,\"o\":{\"x\":{\"y\":null}}}",
    "{\"a\":-2.5,\"b\":2,\"timestamp\":\"a\",\"o\":{\"x\":\"\\u0061\"}}",
};

static void on_output(void *self, const struct pipeline_output *output)
{
    unsigned *matched = self;
    *matched |= text_is(output->stream, "Tree") ? 1 : 2;
}

/* Checks that the fast path and the VM agree on each message. Returns the number of messages compared, or 0 if the
 * condition does not compile. */
static unsigned compare(const char *condition, const char *const *messages, unsigned count)
{
    struct text_builder source = {0};
    struct diag_list why = {0};
    struct program *program = NULL;
    struct pipeline *pipeline = NULL;
    unsigned matched = 0, compared = 0;
    struct pipeline_options options = {.on_output = on_output, .self = &matched};
    struct vpl_options vpl = {.mode = VPL_DEPLOY};
    text_append_format(&source,
                       "let g = 1\nconst l = [1.0, \"b\"]\nstream Tree = E.where(%s).emit()\nstream Code = "
                       "E.where((%s) == true).emit()\n",
                       condition, condition);
    if (vpl_compile(&program, text_builder_view(&source), &vpl, &why) == 0 &&
        pipeline_create(&pipeline, program, &options, &why) == 0) {
        for (; compared < count; compared++) {
            struct pipeline_result result;
            matched = 0;
            pipeline_inject(pipeline, TEXT("E"), bytes_of(messages[compared], strlen(messages[compared])), 5, &result);
            if (matched == 1 || matched == 2)
                test_fail(__FILE__, __LINE__, "%s: %s matched only in evaluator %u (1 = fast path, 2 = VM)", condition,
                          messages[compared], matched);
            pipeline_batch_end(pipeline);
        }
    }
    pipeline_free(pipeline);
    program_free(program);
    diag_list_free(&why);
    text_builder_free(&source);
    return compared;
}

TEST(predicate_fast_path_matches_the_vm)
{
    struct rng rng;
    struct text_builder condition = {0};
    unsigned compared = 0;
    rng_init(&rng, 7);
    for (int i = 0; i < 600; i++) {
        text_builder_clear(&condition);
        append_condition(&condition, &rng, 3);
        compared += compare(text_builder_cstr(&condition), events, ARRAY_COUNT(events)) > 0;
    }
    text_builder_free(&condition);
    CHECK(compared > 300);
}

/* Formats digits / 10^decimals as a decimal number. */
static const char *decimal_text(char out[32], int64_t digits, unsigned decimals)
{
    uint64_t power = 1, all = (uint64_t)(digits < 0 ? -digits : digits);
    for (unsigned i = 0; i < decimals; i++) power *= 10;
    int length = snprintf(out, 32, "%s%" PRIu64, digits < 0 ? "-" : "", all / power);
    if (decimals > 0) snprintf(out + length, 32 - (size_t)length, ".%0*" PRIu64, (int)decimals, all % power);
    return out;
}

/* The fast path compares most numbers as decimals, without converting them to doubles. The result must be correct even
 * for values very close to the constant. */
TEST(decimals_close_to_a_constant_compare_correctly)
{
    static const char *const operators[] = {"==", "!=", "<", "<=", ">", ">="};
    static const uint64_t sizes[] = {10, 1000, 100000, 100000000, 100000000000};
    struct rng rng;
    rng_init(&rng, 11);
    for (int i = 0; i < 1500; i++) {
        char condition[64], number[32], near[9][64];
        const char *messages[9];
        unsigned decimals = (unsigned)rng_below(&rng, 8);
        int64_t digits =
            (int64_t)rng_below(&rng, sizes[rng_below(&rng, ARRAY_COUNT(sizes))]) * (rng_below(&rng, 2) == 0 ? 1 : -1);
        snprintf(condition, sizeof condition, "a %s %s", pick(&rng, operators, ARRAY_COUNT(operators)),
                 decimal_text(number, digits, decimals));
        /* Generate values next to the constant with the same number of decimal places, one more, and one fewer. */
        for (int k = 0; k < 9; k++) {
            int64_t scaled = k < 3 ? digits : k < 6 ? digits * 10 : digits / 10;
            unsigned scale = k < 3 ? decimals : k < 6 ? decimals + 1 : decimals == 0 ? 0 : decimals - 1;
            snprintf(near[k], sizeof near[k], "{\"a\":%s}", decimal_text(number, scaled + k % 3 - 1, scale));
            messages[k] = near[k];
        }
        CHECK_INT(compare(condition, messages, 9), 9);
    }
}
