/* Tests the layout rules, which determine where statements and blocks end. */
#include "tests/unit/common/vpl/compiled.h"

TEST(a_statement_continues_as_long_as_the_grammar_allows)
{
    CHECK_CODES("stream A = B\n.where(x > 1)\n   .emit(x:\nx)", "W031 1:12");
    CHECK_CODES("let a = 1 +\n2\n* 3", "");
    CHECK_CODES("let a = 1\n+ 2\nlet b =\na", "");
}

TEST(minus_and_open_brackets_begin_a_statement_at_its_indentation)
{
    CHECK_CODES("let a = 1\n- 2", "W022 2:1");
    CHECK_CODES("let a = 1\n  - 2", "");
    CHECK_CODES("let a = 1\n(2)", "W022 2:1");
    CHECK_CODES("let a = \"s\"\n[0]", "W022 2:1");
    CHECK_CODES("let a = (1\n- 2)", "");
    CHECK_STR(dump_of("fn f(x):\n  x\n  -x\n"), "function f params 1 locals 1 stack 1 reads\n    0 local 0\n    1 "
                                                "pop\n    2 local 0\n    3 negate\n    4 return\n");
    CHECK_STR(
        dump_of("fn f(x):\n  x\n    -x\n"),
        "function f params 1 locals 1 stack 2 reads\n    0 local 0\n    1 local 0\n    2 subtract\n    3 return\n");
}

TEST(a_return_value_must_be_on_the_same_line)
{
    CHECK_STR(dump_of("fn f(x):\n  return\n  x\n"),
              "function f params 1 locals 1 stack 1 reads\n    0 null\n    1 return\n    2 local 0\n    3 return\n");
    CHECK_CODES("fn f(x):\n  return (x +\n1)\n", "");
}

TEST(a_dedent_ends_a_block)
{
    CHECK_CODES("fn f(x):\n    if x:\n        1\n    else:\n        2\nlet a = 1\n", "");
    CHECK_CODES("fn f(x):\n    x\n  .y\n", "E013 3:3");
    CHECK_CODES("fn f(x):\n    let a = 1\n      let b = 2\n", "E013 3:7");
    CHECK_CODES("fn f(x):\n  let a = 1 let b = 2\n", "E013 2:13");
    CHECK_CODES("fn f(x):\n\tif x:\n\t\t1\n", "");
}

TEST(a_block_may_be_on_its_header_line)
{
    CHECK_CODES("fn f(x): x\nlet a = f(1)\n", "");
    CHECK_CODES("fn f(x): if x: 1\nelse: 2\n", "");
    CHECK_CODES("fn f(x):\n  for i in 3: print(i)\n  while x: break\n  x\n", "");
    CHECK_STR(dump_of("fn f(x):\n  if x:\n    if x: 1\n  else: 2\n"),
              "function f params 1 locals 1 stack 1 reads\n    0 local 0\n    1 truth\n    2 coalesce 5\n"
              "    3 null\n    4 return\n    5 jump_unless_true 16\n    6 local 0\n    7 truth\n"
              "    8 coalesce 11\n    9 null\n    10 return\n    11 jump_unless_true 14\n    12 constant 1\n"
              "    13 return\n    14 null\n    15 return\n    16 constant 2\n    17 return\n");
}

TEST(an_empty_block_is_reported_at_its_header)
{
    CHECK_CODES("fn f(x):\nlet a = 1\n", "E015 1:1");
    CHECK_CODES("fn f(x):\n  if x:\n  x\n", "E015 2:3");
    CHECK_CODES("fn f(x):", "E015 1:1");
    CHECK_CODES("config:\nlet a = 1", "W023 1:1|E015 1:1");
}

TEST(event_fields_end_with_their_indentation)
{
    CHECK_CODES("event A: x: int y: str, z: [int]?\nstream B = A\n", "W031 2:12");
    CHECK_CODES("event A:\n  x: int\n  y: {str: (int, float)}\nstream B = A.where(y is null)\n", "W031 4:12");
    CHECK_CODES("event A:\nstream B = A\n", "W031 2:12");
    CHECK_CODES("event A: x: int\n  y: Stream<Stream<int>>\nlet b = 1", "");
    CHECK_CODES("event A:\n  x: int\nx: int\n", "W022 3:1|E013 3:2");
}

TEST(blocks_count_toward_the_nesting_limit)
{
    struct text_builder source = {0};
    text_append_cstr(&source, "fn f(x):\n");
    for (unsigned depth = 1; depth <= 63; depth++) {
        for (unsigned i = 0; i < depth; i++) text_append_char(&source, ' ');
        text_append_cstr(&source, "if x:\n");
    }
    for (unsigned i = 0; i < 64; i++) text_append_char(&source, ' ');
    size_t length = source.length;
    text_append_cstr(&source, "x\n");
    CHECK_STR(codes_of(text_builder_cstr(&source)), "");
    source.length = length;
    text_append_cstr(&source, "if x: x\n");
    CHECK_STR(codes_of(text_builder_cstr(&source)), "E018 65:71");
    text_builder_free(&source);
}

TEST(parsing_resumes_at_the_next_declaration)
{
    CHECK_CODES("let a = )\nlet b = (\nstream C = A.where(\nfn g(): foo()\n", "E013 1:9|E015 2:9|E015 3:19|E050 4:9");
    CHECK_CODES("stream A = = B\nx := 1\nstream D = A.where(y)\n", "E013 1:12|E040 2:1");
    CHECK_CODES("steam A = B\nlet b = 1", "E013 1:1");
    CHECK_CODES(") let a = 1\nlet b = foo()", "E013 1:1|E050 2:9");
}
