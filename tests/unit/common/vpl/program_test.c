/* Tests the routes, conditions, items, topics and connectors of compiled programs. */
#include "tests/unit/common/vpl/compiled.h"

TEST(a_filter_pipeline_becomes_a_route_a_predicate_and_a_sink)
{
    CHECK_STR(dump_of("connector Mq = mqtt(host: \"h\", port: 1883)\nevent R: v: float\n"
                      "stream Hot = R.from(Mq, topic: \"in/#\", qos: 0, share: \"g\", dead_letter: \"d\")\n"
                      ".where(v > 28).to(Mq, topic: \"hot\")\n"),
              "connector Mq mqtt host=\"h\" port=\"1883\"\n"
              "type R declared from feeds Hot.0 reads v\n"
              "stream Hot reads v\n"
              "  from R Mq topic \"in/#\" qos 0 share g dead_letter d\n"
              "  where (> v 28)\n    0 field v\n    1 constant 28\n    2 greater\n    3 return\n"
              "  to Mq qos 1\n   topic \"hot\"\n");
}

TEST(simple_conditions_compile_to_predicates)
{
    CHECK_STR(dump_of("let m = 5\nstream S = E.where(not (a.b == \"x\" or 3 < c) and f and g in [1, 2] and h != m and "
                      "i is not null)"),
              "load m at 1:9\n    0 constant 5\n    1 return\ntype E feeds S.0 reads a.b c f g h i\n"
              "stream S terminal reads a.b c f g h i\n  type E\n"
              "  where (and (and (!= a.b \"x\") (<= c 3)) (true f) (in g [1, 2]) (!= h global m) (is not null i))\n"
              "    0 field a.b\n    1 constant \"x\"\n    2 equal 2\n    3 jump_if 8\n    4 constant 3\n"
              "    5 field c\n    6 less\n    7 or\n    8 not\n    9 jump_if 27\n    10 field f\n    11 truth\n"
              "    12 and\n    13 jump_if 27\n    14 field g\n    15 constant [1, 2]\n    16 in 2\n    17 and\n"
              "    18 jump_if 27\n    19 field h\n    20 global m\n    21 not_equal 2\n    22 and\n"
              "    23 jump_if 27\n    24 field i\n    25 is_not_null\n    26 and\n    27 return\n");
    CHECK(strstr(dump_of("stream S = E.where(a + 1 > 2)"), "  where\n") != NULL);
    CHECK(strstr(dump_of("stream S = E.where(timestamp > 2)"), "  where\n") != NULL);
    CHECK(strstr(dump_of("stream S = E.where(event_type == \"x\")"), "  where\n") != NULL);
    CHECK(strstr(dump_of("stream S = E.where(a > b)"), "  where\n") != NULL);
    CHECK(strstr(dump_of("stream S = E.where(len(a) > 1 and b == 1)"), "  where\n") != NULL);
    CHECK(strstr(dump_of("stream S = E.where(E.a > 1.5)"), "  where (> a float 1.5)\n") != NULL);
    CHECK(strstr(dump_of("stream S = E.where(a?.b[0] > 1)"), "  where\n") != NULL);
}

TEST(qualifiers_are_the_source_its_alias_and_its_root_type)
{
    CHECK(strstr(dump_of("stream S = E as x where x.a > 1 .where(E.b > 1)"), "(> a 1)") != NULL);
    CHECK(strstr(dump_of("stream S = E as x where x.a > 1 .where(E.b > 1)"), "(> b 1)") != NULL);
    CHECK(strstr(dump_of("stream S = E.where(true)\nstream T = S.where(E.a > S.b.c)"),
                 "0 field a\n    1 field b.c\n") != NULL);
    CHECK(strstr(deployed_dump_of("stream S = E.emit(a: 1)\nstream T = S.where(E.a > 1)"), "(> E.a 1)") != NULL);
    CHECK(strstr(deployed_dump_of("stream S = E.emit(x: E.a).where(E.a > 1)"), "(> E.a 1)") != NULL);
    CHECK(strstr(dump_of("let E = 1\nstream S = E.where(E.a > 1)"), "global E\n    1 member \"a\"") != NULL);
    CHECK(strstr(dump_of("stream S = E.where(E.timestamp.x == E.event_type)"),
                 "0 timestamp timestamp\n    1 member \"x\"\n    2 event_type") != NULL);
    CHECK(strstr(dump_of("stream S = merge(A, stream b = B).where(A.x > b.y)"), "0 field x\n    1 field y") != NULL);
}

TEST(a_merge_has_one_input_per_source)
{
    CHECK_STR(dump_of("stream A = X\nstream M = merge(A.where(a > 1), B, A.where(c), B.where(d))"),
              "type X feeds A.0 reads a c\ntype B feeds M.1 reads a c\nstream A feeds M.0 reads\n  type X\n"
              "stream M terminal reads a c\n  stream A (or (> a 1) (true c))\n    0 field a\n    1 constant 1\n"
              "    2 greater\n    3 jump_if 7\n    4 field c\n    5 truth\n    6 or\n    7 return\n  type B\n");
}

TEST(terminal_streams_have_no_consumer_no_sink_and_an_operator)
{
    CHECK(strstr(dump_of("stream S = E"), "terminal") == NULL);
    CHECK(strstr(dump_of("stream S = E.from(Cluster)"), "terminal") == NULL);
    CHECK(strstr(dump_of("stream S = E.where(a)"), "stream S terminal") != NULL);
    CHECK(strstr(dump_of("stream S = E where a"), "stream S terminal") != NULL);
    CHECK(strstr(dump_of("stream S = E.print()"), "stream S terminal") != NULL);
    CHECK(strstr(dump_of("stream S = E.where(a).to(Cluster, topic: \"x\").print()"), "terminal") == NULL);
    CHECK(strstr(dump_of("stream S = E\nstream T = S"), "stream T terminal") != NULL);
    CHECK(strstr(dump_of("stream S = merge(A, B)"), "stream S terminal") != NULL);
}

TEST(items_and_types_of_built_events)
{
    CHECK_STR(dump_of("stream S = E.select(a, b: a.c, timestamp: 5).emit as Other (x: 1).emit()"),
              "type E feeds S.0 reads * a a.c\n"
              "stream S terminal reads * a a.c\n  type E\n"
              "  select\n   a: path a\n    0 field a\n    1 return\n   b: path a.c\n    0 field a.c\n    1 return\n"
              "   timestamp:\n    0 constant 5\n    1 return\n"
              "  emit Other\n   x:\n    0 constant 1\n    1 return\n"
              "  emit S all\n");
    CHECK(strstr(dump_of("stream S = E.print(a, \"b\").print().log(level: \"error\", data: 1)"),
                 "  print all\n  log error data\n") != NULL);
}

TEST(topic_templates_are_split_into_segments)
{
    CHECK(strstr(dump_of("let g = \"z\"\nstream S = E.to(Cluster, topic: \"a/${b.c}/$$d/${g}\", qos: 0, retain: true)"),
                 "  to Cluster qos 0 retained\n   topic \"a/\"\n   topic b.c\n    0 field b.c\n    1 return\n   topic "
                 "\"/$d/\"\n   topic \n"
                 "    0 global g\n    1 return\n") != NULL);
    CHECK(strstr(dump_of("stream S = E.to(Cluster)"), "   topic \"default/in\"\n") != NULL);
}

TEST(program_connectors_shadow_cluster_connectors)
{
    CHECK(strstr(dump_of("stream S = E.from(Cluster)"),
                 "connector Cluster mqtt external host=\"b1\" topic=\"default/in\"\n") != NULL);
    CHECK(strstr(dump_of("connector Cluster = mqtt(host: \"own\", topic: \"t\")\nstream S = E.from(Cluster)"),
                 "connector Cluster mqtt host=\"own\" topic=\"t\"\n") != NULL);
    CHECK(strstr(dump_of("connector Unused = mqtt(host: \"own\")\nstream S = E.from(Cluster)"), "Unused") == NULL);
}

TEST(loops_and_branches_of_functions)
{
    CHECK_STR(
        dump_of(
            "fn f(n):\n  var s = 0\n  for i in n:\n    if i == 3: continue\n    if i > 5: break\n    s := s + i\n  s"),
        "function f params 1 locals 6 stack 2 reads\n    0 constant 0\n    1 set_local 1\n    2 local 0\n"
        "    3 require 388\n    4 coalesce 7\n    5 null\n    6 return\n    7 for slots 2 flag 0\n"
        "    8 for_next slots 2 else 33\n    9 set_local 5\n    10 local 5\n    11 constant 3\n"
        "    12 equal 2\n    13 coalesce 16\n    14 null\n    15 return\n    16 jump_unless_true 19\n"
        "    17 jump 8\n    18 jump 19\n    19 local 5\n    20 constant 5\n    21 greater\n"
        "    22 coalesce 25\n    23 null\n    24 return\n    25 jump_unless_true 28\n    26 jump 33\n"
        "    27 jump 28\n    28 local 1\n    29 local 5\n    30 add\n    31 set_local 1\n    32 jump 8\n"
        "    33 local 1\n    34 return\n");
    CHECK_STR(dump_of("fn f(n):\n  while n > 0:\n    n := n - 1\n"),
              "function f params 1 locals 4 stack 2 reads\n    0 while slots 1 flag 0\n    1 local 0\n"
              "    2 constant 0\n    3 greater\n    4 coalesce 7\n    5 null\n    6 return\n"
              "    7 jump_unless_true 14\n    8 while_next slots 1 else 14\n    9 local 0\n    10 constant 1\n"
              "    11 subtract\n    12 set_local 0\n    13 jump 1\n    14 null\n    15 return\n");
}

TEST(function_reads_include_those_of_callees)
{
    CHECK(strstr(dump_of("fn f(x): g(x) + a\nfn g(x): b.c\nstream S = E.where(f(d) > 1)"),
                 "function f params 1 locals 1 stack 2 reads a b.c\n") != NULL);
    CHECK(strstr(dump_of("fn f(x): g(x) + a\nfn g(x): b.c\nstream S = E.where(f(d) > 1)"),
                 "type E feeds S.0 reads a b.c d\n") != NULL);
}

TEST(functions_count_as_statements)
{
    struct program *program = NULL;
    struct diag_list why = {0};
    CHECK_INT(vpl_compile(&program, TEXT("fn f(x):\n  g(x)\nfn g(x): x"), NULL, &why), 0);
    CHECK_INT(program->statements_count, 2);
    CHECK_INT(why.count, 0);
    program_free(program);
    program_free(NULL);
    diag_list_free(&why);
}
