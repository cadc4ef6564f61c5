/* Tests declarations, assignments, function calls and static type checks. */
#include "tests/unit/common/vpl/compiled.h"

TEST(duplicate_declarations_are_rejected)
{
    CHECK_CODES("event A: x: int\nevent A: y: int", "E001 2:7");
    CHECK_CODES("stream A = B\nstream A = C", "W031 1:12|E002 2:8|W031 2:12");
    CHECK_CODES("fn f(): 1\nfn f(x): x", "E003 2:4");
    CHECK_CODES(MQ MQ, "E004 2:11");
    CHECK_CODES("type T = int\ntype T = str", "E007 2:6");
    CHECK_CODES("let a = 1\nvar a = 2", "E008 2:5");
    CHECK_STR(messages_of("let a = 1\nvar a = 2"),
              "f:2:5: error E008: global `a` is already declared on line 1 (rename one of the declarations)\n");
}

TEST(streams_and_patterns_share_a_namespace)
{
    CHECK_CODES("pattern P = SEQ(A, B)\npattern P = SEQ(A, C)", "E006 2:9");
    CHECK_CODES("pattern P = SEQ(A, B)\nstream P = C", "E002 2:8|W031 2:12");
    CHECK_CODES("event A: x: int\nstream A = A\nlet B = 1\nfn B(): 2", "W031 2:12");
}

TEST(duplicate_names_in_lists_are_rejected)
{
    CHECK_CODES("event A: x: int x: str", "E009 1:17");
    CHECK_CODES("fn f(x, y, x): x", "E009 1:12");
    CHECK_CODES("connector M = mqtt(host: \"a\", port: 1, host: \"b\")", "E009 1:40");
    CHECK_CODES("stream A = B.emit(x: 1, y: 2, x: 3)", "W031 1:12|E009 1:31");
    CHECK_CODES("stream A = B.select(x, x)", "W031 1:12|E009 1:24");
}

TEST(only_var_globals_can_be_assigned)
{
    CHECK_CODES("var a = 1\na := a + 1", "");
    CHECK_CODES("let a = 1\na := 2", "E040 2:1");
    CHECK_CODES("const a = 1\na := 2", "E040 2:1");
    CHECK_CODES("a := 2\nvar a = 1", "E040 1:1");
    CHECK_CODES("abcdef := 2", "E040 1:1");
    CHECK_STR(messages_of("let a = 1\na := 2"),
              "f:2:1: error E040: cannot assign to `a` (declare a new global with `let`)\n");
}

TEST(globals_cannot_read_events)
{
    CHECK_CODES("let a = x", "E041 1:9");
    CHECK_CODES("let a = b\nlet b = 1", "E041 1:9");
    CHECK_CODES("let a = timestamp", "E041 1:9");
    CHECK_CODES("let a = event_type", "E041 1:9");
    CHECK_CODES("let a = now()", "E041 1:9");
    CHECK_CODES("let a = event_time()", "E041 1:9");
    CHECK_CODES("fn f(x): x + y\nlet a = f(1)", "E041 2:9");
    CHECK_CODES("fn f(x): g(x)\nfn g(x): f(x) + now()\nlet a = f(1)", "E041 3:9");
    CHECK_CODES("fn f(x): x + b\nlet b = 2\nlet a = f(1)", "");
    CHECK_STR(messages_of("let a = x.y"), "f:1:9: error E041: a global cannot read field `x` (globals are evaluated "
                                          "before any event arrives, so move the expression into a stream)\n");
}

TEST(functions_assign_variables_and_parameters)
{
    CHECK_CODES("fn f(x):\n  var y = 1\n  y := 2\n  x := y\n  x", "");
    CHECK_CODES("fn f(x):\n  let y = 1\n  y := 2", "E040 3:3");
    CHECK_CODES("fn f(x):\n  z := 2", "E040 2:3");
    CHECK_CODES("var g = 1\nfn f(x):\n  g := 2", "E040 3:3");
    CHECK_CODES("fn f(x):\n  for i in 3:\n    i := 2", "E040 3:5");
    CHECK_CODES("fn f(x):\n  if x:\n    var y = 1\n  y := 2", "E040 4:3");
}

TEST(return_break_and_continue_require_a_function_or_loop)
{
    CHECK_CODES("return 1", "E013 1:1");
    CHECK_CODES("break", "E013 1:1");
    CHECK_CODES("while true: continue", "E013 1:13");
    CHECK_CODES("fn f(): break", "E013 1:9");
    CHECK_CODES("fn f():\n  while true:\n    if true: continue\n    break\n", "");
}

TEST(statements_at_top_level_have_no_effect)
{
    CHECK_CODES("print(1)", "W022 1:1");
    CHECK_CODES("if true: print(1)\nelse: print(2)", "W022 1:1");
    CHECK_CODES("for i in [1]: print(i)", "W022 1:1");
    CHECK_CODES("while false: 1", "W022 1:1");
    CHECK_STR(messages_of("1 + 1"),
              "f:1:1: warning W022: top-level statement has no effect (remove it, or move it into a function)\n");
}

TEST(config_has_no_effect)
{
    CHECK_CODES("config mqtt { host: \"a\", port: 5 }", "W023 1:1");
    CHECK_CODES("config mqtt { host: \"a\"\n port: 5 }\nlet a = 1", "W023 1:1");
    CHECK_CODES("config:\n  a: 1\n  b: [1, -2, x.y]\nlet a = 1", "W023 1:1");
    CHECK_CODES("config: a: 1 b: true", "W023 1:1");
}

TEST(errors_in_declaration_loops_point_to_the_original_source)
{
    CHECK_CODES("for i in 1..=2:\n    stream Out{i} = Msg.where(shard == {i})\n        .emit(x: 1)\nlet a = foo()",
                "W031 2:21|E050 4:9");
    CHECK_CODES("for i in 0..3:\r\n\tlet a{i} = \"\xc3\xa4{i}\" + b({i})\r\nlet c = d()", "E050 2:22|E050 3:9");
    CHECK_CODES("for i in 0..2:\n  for j in 0..2:\n    let a{i}{j} = \"{i}{i}{j}\\q\" + b(1)", "W019 3:29|E050 3:35");
    CHECK_CODES("for i in 0..0:\n  nonsense (", "");
    CHECK_STR(
        messages_of("for i in 7..9:\n  for k in 0..2:\n    let a{i} = {k}"),
        "f:3:9: error E008: global `a7` is already declared on line 3 (i=7, k=1) (rename one of the declarations)\n");
}

TEST(loops_have_limits)
{
    CHECK_CODES("for i in 0..10000:\n  let a{i} = 1", "");
    CHECK_STR(messages_of("for i in 0..10001:\n  let a{i} = 1\nlet b = c()"),
              "f:1:1: error E092: declaration loop has too many iterations: 10001 (the limit is 10000)\n");
    CHECK_CODES("for i in 0..9223372036854775807:\n  x", "E092 1:1");
    CHECK_STR(messages_of("for i in 0..9999:\n  # \n  for k in 0..9999:\n    let a{i}x{k} = 1"),
              "f:3:3: error E092: expanded loops make the program larger than the limit of 1024 KiB (i=6)\n");
    struct text_builder nested = {0};
    for (int i = 0; i < 10; i++) text_append_format(&nested, "%*sfor v%d in 0..1:\n", i, "", i);
    text_append_format(&nested, "%*slet a = 1", 10, "");
    CHECK_CODES(text_builder_cstr(&nested), "");
    text_builder_clear(&nested);
    for (int i = 0; i < 11; i++) text_append_format(&nested, "%*sfor v%d in 0..1:\n", i, "", i);
    text_append_format(&nested, "%*slet a = 1", 11, "");
    CHECK_CODES(text_builder_cstr(&nested), "E092 11:11");
    text_builder_free(&nested);
}

TEST(import_context_and_timer_problems_are_reported_once)
{
    CHECK_CODES("import \"a.vpl\" as x", "E093 1:1");
    CHECK_CODES("context c(a, (b))\ncontext d", "W023 1:1|W023 2:1");
    CHECK_CODES("stream T = timer(5s, [1])", "E022 1:12");
}

TEST(emitting_functions_require_process)
{
    CHECK_CODES("fn f(x):\n  emit A(x: 1, y)\nfn g(x): f(x)\n", "");
    CHECK_CODES("fn g(x): f(x)\nfn f(x):\n  emit A(x: 1)\nlet a = g(1)\nstream S = A.where(g(1) == 1)",
                "E052 4:9|W031 5:12|E052 5:20");
}

TEST(imports_cannot_be_deployed)
{
    CHECK_STR(codes_of_text(TEXT("import \"a.vpl\""), VPL_DEPLOY), "E035 1:1");
    CHECK_STR(codes_of_text(TEXT("import \"a.vpl\""), VPL_RUN), "E093 1:1");
}

TEST(function_names_and_argument_counts_are_checked)
{
    CHECK_CODES("let a = foo(1)", "E050 1:9");
    CHECK_CODES("let a = len()", "E051 1:9");
    CHECK_CODES("let a = len(1, 2)", "E051 1:9");
    CHECK_CODES("let a = get([1], 0) + get([1], 0, 2)", "");
    CHECK_CODES("let a = get([1])", "E051 1:9");
    CHECK_CODES("fn f(x, y): x\nlet a = f(1)", "E051 2:9");
    CHECK_CODES("fn len(x, y): x\nlet a = len(1, 2)", "");
    CHECK_CODES("let a = concat() + concat(1, 2, 3, 4)", "");
    CHECK_STR(messages_of("let a = uper(\"x\")"),
              "f:1:9: error E050: unknown function `uper` (did you mean `upper`?)\n");
    CHECK_STR(messages_of("let a = clamp(1)"),
              "f:1:9: error E051: `clamp` takes 3 arguments, but the call has 1 (usage: clamp(x, lo, hi))\n");
    CHECK_STR(messages_of("let a = get(1)"), "f:1:9: error E051: `get` takes 2 to 3 arguments, but the call has 1 "
                                             "(usage: get(x, k) or get(x, k, default))\n");
    CHECK_STR(messages_of("fn f(x): x\nlet a = f(1, 2)"),
              "f:2:9: error E051: `f` takes 1 argument, but the call has 2 (usage: f(x))\n");
}

TEST(the_nearest_name_is_suggested)
{
    CHECK_STR(messages_of("let a = sqr(1)"), "f:1:9: error E050: unknown function `sqr` (did you mean `sqrt`?)\n");
    CHECK_STR(messages_of("let a = sbustring(\"x\", 1)"),
              "f:1:9: error E050: unknown function `sbustring` (did you mean `substring`?)\n");
    CHECK_STR(messages_of("let a = ln(1)"), "f:1:9: error E050: unknown function `ln` (did you mean `len`?)\n");
    CHECK_STR(messages_of("let a = xyz(1)"), "f:1:9: error E050: unknown function `xyz`\n");
    CHECK_STR(messages_of("fn bbb(): 1\nfn aab(): 1\nlet a = abb()"),
              "f:3:9: error E050: unknown function `abb` (did you mean `aab`?)\n");
}

TEST(invalid_operand_types_are_rejected)
{
    CHECK_CODES("let a = 1 - \"x\"", "E061 1:11");
    CHECK_CODES("let a = 5s * 2 + 1m - 10ms", "");
    CHECK_CODES("let a = 2 / 5s", "E061 1:11");
    CHECK_CODES("let a = @2020-01-01 - @2019-01-01 + 5s", "");
    CHECK_CODES("let a = @2020-01-01 + 5", "E061 1:21");
    CHECK_CODES("let a = 1 < \"x\"", "E061 1:11");
    CHECK_CODES("let a = true < false", "E061 1:14");
    CHECK_CODES("let a = [1] < [2]", "E061 1:13");
    CHECK_CODES("let a = -\"x\"", "E061 1:9");
    CHECK_CODES("let a = ~5s", "E061 1:9");
    CHECK_CODES("let a = 1 == [1]", "W024 1:11");
    CHECK_CODES("let a = 1 == 1.0", "");
    CHECK_CODES("let a = 1 == null", "");
    CHECK_CODES("let a = upper(\"x\") + 1", "E061 1:20");
    CHECK_CODES("fn f(x) -> str: x\nlet a = f(1) + 2", "E061 2:14");
    CHECK_CODES("fn f(x: int): x - \"a\"", "E061 1:17");
    CHECK_CODES("let b = \"s\"\nlet a = b - 1", "E061 2:11");
    CHECK_STR(messages_of("let a = 1 - \"x\""), "f:1:11: error E061: invalid operand types: `number - string` (convert "
                                                "with `to_string(x)` or `to_float(x)`)\n");
    CHECK_STR(messages_of("let a = 1 != [1]"), "f:1:11: warning W024: comparison of number and array is always null "
                                               "(convert one operand to the type of the other)\n");
}

TEST(conditions_are_bools)
{
    CHECK_CODES("let a = if 1 then 2 else 3", "E060 1:12");
    CHECK_CODES("fn f(x):\n  if \"x\": 1\n  while 5s: 2", "E060 2:6|E060 3:9");
    CHECK_CODES("fn f(x: bool, y: [int]):\n  if x: 1\n  if y: 2", "E060 3:6");
    CHECK_STR(messages_of("fn f(): if null then 1 else 2"),
              "f:1:12: error E060: condition must be a bool, but has type null (use a comparison, such as `x > 0`)\n");
}

/* Generates `count` numbered declarations, such as "fn f0(): 1\nfn f1(): 1\n...". */
static struct text numbered(const char *before, const char *format, unsigned count, const char *after)
{
    static struct text_builder source;
    char line[128];
    text_builder_clear(&source);
    text_append_cstr(&source, before);
    for (unsigned i = 0; i < count; i++) {
        int length = snprintf(line, sizeof line, "%s%u", format, i);
        text_append(&source, text_slice(line, (size_t)length));
        text_append_cstr(&source, after);
    }
    return text_builder_view(&source);
}

TEST(declaration_counts_are_limited)
{
    CHECK_STR(codes_of_text(numbered("", "fn f", 256, "(): 1\n"), VPL_CHECK), "");
    CHECK_STR(codes_of_text(numbered("", "fn f", 257, "(): 1\n"), VPL_CHECK), "E094 257:4");
    CHECK_STR(codes_of_text(numbered("", "connector C", 32, " = http(url: \"http://u\")\n"), VPL_CHECK), "");
    CHECK_STR(codes_of_text(numbered("", "connector C", 33, " = http(url: \"http://u\")\n"), VPL_CHECK), "E094 33:11");
    CHECK_STR(codes_of_text(numbered("stream A = B.where(x)\n", "stream S", 255, " = A\n"), VPL_CHECK), "W031 1:12");
    CHECK_STR(codes_of_text(numbered("stream A = B.where(x)\n", "stream S", 256, " = A\n"), VPL_CHECK), "E094 257:8");
    CHECK_STR(codes_of_text(numbered("stream A = B.emit(", "x", 256, ": 1,\n"), VPL_CHECK), "E015 1:18");
    CHECK_STR(codes_of_text(numbered("stream A = B.emit(", "x", 257, ": 1,\n"), VPL_CHECK), "E094 257:1");
    CHECK_STR(codes_of_text(repeated("stream A = B", ".where(x)\n", 64, ""), VPL_CHECK), "W031 1:12");
    CHECK_STR(codes_of_text(repeated("stream A = B", ".where(x)\n", 65, ""), VPL_CHECK), "E094 65:1");
}
