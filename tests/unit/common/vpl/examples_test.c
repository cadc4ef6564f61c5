/* Tests that the example programs from the VPL reference compile with the expected warnings. */
#include "tests/unit/common/vpl/compiled.h"

TEST(p1_pass_through_types_rejects)
{
    CHECK_CODES("connector Mq = mqtt(host: \"localhost\", port: 1883)\n"
                "# P1 pass-through, types, rejects\n"
                "event Reading: id: int value: float\n"
                "stream Hot = Reading.from(Mq, topic: \"in/#\").where(value > 28).to(Mq, topic: \"hot\")\n"
                "stream Gap = Reading.where(value is null).emit(id: id).to(Mq, topic: \"gap\")\n",
                "");
}

TEST(p2_numbers_and_types)
{
    CHECK_CODES("stream Ge = N.where(v >= 10).emit(k: \"ge\", v: v)\n"
                "stream Eq = N.where(v == 10).emit(k: \"eq\", v: v)\n"
                "stream Ne = N.where(v != 10).emit(k: \"ne\", v: v)\n"
                "stream Big = N.where(v > 9007199254740992.0).emit(k: \"big\", v: v)\n"
                "stream Lt = N.where(v < \"b\").emit(k: \"lt\", v: v)\n",
                "W031 1:13");
}

TEST(p3_logic)
{
    CHECK_CODES("stream L = E.where((a > 1 or b > 1) and c == \"x\").emit(id: id)\n"
                "stream M = E.where(not flag).emit(id: id)\n"
                "stream I = E.where(c not in [\"y\", \"z\"]).emit(id: id)\n"
                "stream T = E.where(if a > 5 then flag else c == \"x\").emit(id: id)\n"
                "stream D = E.where((a ?? 0) + (b ?? 0) >= 3).emit(id: id, who: o.name ?? \"absent\")\n",
                "W031 1:12");
}

TEST(p4_and_p5_arithmetic_shapes_and_topics)
{
    CHECK_CODES(MQ "stream A = P.from(Mq, topic: \"in\").emit(id: id, q: x / y, r: x % y, f: x * 1.5, n: -x, m: x - "
                   "-3, p: 2 ** 3 ** 2, "
                   "h: 2 ** -1, z: x + 0, w: x * 0)\n",
                "");
    CHECK_CODES(MQ "stream Pass = Ev.from(Mq, topic: \"in\").to(Mq, topic: \"pass\")\n"
                   "stream Pick = Ev.where(a is not null or d.x is not null)"
                   ".emit(event_type: \"Picked\", a: a, deep: d.x, tag: tags[0], d: d)"
                   ".to(Mq, topic: \"site/${a}/ev\")\n",
                "");
}

TEST(p6_functions_and_globals)
{
    CHECK_CODES(MQ "let limit = 10\n"
                   "const names = [\"lo\", \"hi\"]\n"
                   "fn band(v: int) -> str: if v > limit then names[1] else names[0]\n"
                   "fn stars(n: int) -> str:\n"
                   "    var s = \"\"\n"
                   "    for i in 0..n:\n"
                   "        s := s + \"*\"\n"
                   "    s\n"
                   "stream Out1 = Msg.where(shard == 1)\n"
                   "    .emit(b: band(v), s: stars(1), up: upper(name), n: len(name), f: name[0:3], "
                   "esc: \"q\\\"\\t1\").to(Mq, topic: \"out/1\")\n",
                "W031 10:15");
}

TEST(p7_chains_and_merges)
{
    CHECK_CODES(MQ "stream Base = Ev.from(Mq, topic: \"in\")\n"
                   "stream Hi = Base.where(v > 10).emit(k: \"hi\", v: v)\n"
                   "stream Lo = Base.where(v <= 10).emit(k: \"lo\", v: v)\n"
                   "stream All = merge(Hi, Lo).to(Mq, topic: \"all\")\n",
                "");
}
