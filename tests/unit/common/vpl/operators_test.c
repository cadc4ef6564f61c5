/* Tests the diagnostics for windows, aggregates, sequences and unsupported operators. */
#include "tests/unit/common/vpl/compiled.h"

#define FROM MQ "stream S = A.from(Mq, topic: \"t\")"

TEST(each_unsupported_operator_reports_one_e090)
{
    CHECK_CODES(FROM ".fork(anything [1, {2}]).order_by(x)", "E090 2:35|E090 2:59");
    CHECK_STR(messages_of(FROM ".map(x)"), "f:2:35: error E090: `.map` is not supported yet (use `.select`)\n");
}

TEST(a_stream_has_at_most_one_window_of_positive_size)
{
    CHECK_CODES(FROM ".window(10s, sliding: 5s)", "");
    CHECK_CODES("let d = 10s\n" FROM ".window(session: d)", "");
    CHECK_CODES(FROM ".window(0)", "E062 2:42");
    CHECK_CODES(FROM ".window(-5s)", "E062 2:42");
    CHECK_CODES(FROM ".window(x)", "E062 2:42");
    CHECK_CODES(FROM ".window(\"5s\")", "E062 2:42");
    CHECK_CODES(FROM ".limit(0)", "E062 2:41");
    CHECK_CODES(FROM ".window(5, size: 3)", "E037 2:45");
    CHECK_CODES(FROM ".window()", "E022 2:35");
    CHECK_CODES(FROM ".window(5).window(6)", "E012 2:45");
    CHECK_CODES(FROM ".window(5).partition_by(k)", "W002 2:45");
}

TEST(aggregates_are_checked)
{
#define AGGREGATE FROM ".window(5).aggregate(n: "
    CHECK_CODES(AGGREGATE "count(), s: sum(x) / count(distinct(y)), m: max(1, 2), e: ema(x, 3), q: round(avg(x * 2)))",
                "");
    CHECK_CODES(AGGREGATE "cont())", "E070 2:58");
    CHECK_CODES(AGGREGATE "sum())", "E071 2:58");
    CHECK_CODES(AGGREGATE "sum(x, y))", "E051 2:58");
    CHECK_CODES(AGGREGATE "ema(x, 0))", "E072 2:65");
    CHECK_CODES(AGGREGATE "ema(x, n))", "E072 2:65");
    CHECK_CODES(AGGREGATE "percentile(x, 101))", "E072 2:72");
    CHECK_CODES(AGGREGATE "percentile(x, 99.5))", "");
    CHECK_CODES(AGGREGATE "x)", "E073 2:58");
    CHECK_CODES(AGGREGATE "sum(x) + A.y)", "E073 2:69");
    CHECK_CODES(AGGREGATE "1, n: 2)", "E009 2:61");
    CHECK_CODES(FROM ".aggregate(n: count())", "");
    CHECK_CODES(FROM ".window(5).aggregate(a: count()).aggregate(b: count())", "E011 2:67");
    CHECK_STR(messages_of(FROM ".window(5).aggregate(n: x)"),
              "f:2:58: error E073: field `x` must be used inside an aggregate function (for example, `last(x)`)\n");
}

TEST(having_should_follow_an_aggregate)
{
    CHECK_CODES(FROM ".having(x > 1)", "W010 2:35");
    CHECK_CODES(FROM ".window(5).aggregate(n: count()).having(n > 1 and m)", "E136 2:84");
}

TEST(sequences_are_checked)
{
    CHECK_CODES(FROM "\nstream Q = S as a -> S where id == a.id as b -> all S as c .within(1m).emit(x: a.id)", "");
    CHECK_CODES(FROM "\nstream Q = sequence(a: S, b: all S where id == a.id .within(5s)).within(1m)", "");
    CHECK_CODES(FROM "\nstream Q = S -> S", "W016 3:12|W028 3:12");
    CHECK_CODES(FROM "\nstream Q = S -> S.where(x) -> S .within(1m)", "W028 3:12|W011 3:19");
    CHECK_CODES(FROM "\nstream Q = S -> not S", "E024 3:14");
    CHECK_CODES(FROM "\nstream Q = S as a .not(S where x == a.x).within(30s)", "");
    CHECK_CODES(FROM "\nstream Q = S.within(5s)", "E020 3:14");
    CHECK_CODES("pattern P = (SEQ(A as x, NOT B, C* where c > x.y as z) OR D) AND E? within 5m partition by k",
                "W025 1:66");
    CHECK_CODES("pattern P = NOT SEQ(A, B)", "E025 1:13");
    CHECK_CODES("pattern P = NOT (A AND B)", "E025 1:13");
    CHECK_CODES("pattern P = SEQ(A, B)\nstream S = P.emit(x: A.x)", "W031 1:17|W031 1:20|W016 2:12|W028 2:12");
    CHECK_CODES("pattern P = SEQ(NOT A, B?)", "E025 1:17|W025 1:24");
    CHECK_CODES("pattern P = SEQ(A*, B?)", "W025 1:17");
    CHECK_STR(codes_of_text(repeated("pattern P = SEQ(A", ", A", 31, ")"), VPL_CHECK), "");
    CHECK_STR(codes_of_text(repeated("pattern P = SEQ(A", ", A", 32, ")"), VPL_CHECK), "E094 1:113");
}
