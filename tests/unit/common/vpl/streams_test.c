/* Tests the diagnostics for stream sources, operators and their parameters. */
#include "tests/unit/common/vpl/compiled.h"

#define FROM MQ "stream S = A.from(Mq, topic: \"t\")"

TEST(sources_are_streams_or_event_types)
{
    CHECK_CODES("stream A = B\nstream C = A", "W031 1:12");
    CHECK_CODES("stream C = A\nstream A = B", "W031 2:12");
    CHECK_CODES("stream Reading = Reading.where(x > 1)", "W031 1:18");
    CHECK_CODES(FROM "\nstream T = A", "");
    CHECK_CODES("event Reading: x: int\nstream A = Readin", "W030 2:12|W031 2:12");
    CHECK_CODES("event A: x: int\nevent B extends AB: y: int", "W030 2:17");
    CHECK_STR(messages_of("event Reading: x: int\nstream A = Readng.where(true)"),
              "f:2:12: warning W030: event type `Readng` is not declared, but the similar name `Reading` is (did you "
              "mean `Reading`?)\n"
              "f:2:12: warning W031: event type `Readng` has no source (add a stream with `Readng.from(...)`)\n");
}

TEST(stream_cycles_are_rejected)
{
    CHECK_CODES("stream A = B\nstream B = A", "E026 1:8");
    CHECK_STR(messages_of("stream A = B.where(x)\nstream B = merge(C, D)\nstream C = A"),
              "f:1:8: error E026: streams form a cycle: A, C, B, A (a stream cannot read its own output, so change the "
              "source of one of these streams)\n"
              "f:2:21: warning W031: event type `D` has no source (add a stream with `D.from(...)`)\n");
}

TEST(connectors_are_found_or_suggested)
{
    CHECK_CODES("stream S = A.from(Mq, topic: \"t\")", "E030 1:19");
    CHECK_CODES("stream S = A.from(Cluster, topic: \"t\")", "");
    CHECK_CODES("stream S = A.from(Cluster).to(Cluster)", "E136 1:28");
    CHECK_CODES("stream S = A.from(Cluster).where(x > 1).to(Cluster)", "W040 1:41");
    CHECK_STR(messages_of(MQ "stream S = A.from(Mqtt, topic: \"t\")"),
              "f:2:19: error E030: no connector named \"Mqtt\" (declare it: `connector Mqtt = mqtt(host: \"...\")`)\n");
    CHECK_STR(messages_of(MQ "stream S = A.from(Mw, topic: \"t\")"),
              "f:2:19: error E030: no connector named \"Mw\" (did you mean `Mq`?)\n");
    CHECK_CODES("connector M = mqtt(host \"x\")\nstream S = A.from(M, topic: \"t\")", "E013 1:25");
}

TEST(connector_parameters_are_checked)
{
    CHECK_CODES("connector M = mqtt()", "E022 1:15");
    CHECK_CODES("connector M = mqtt(url: \"tcp://h:1\")", "");
    CHECK_CODES("connector M = mqtt(host: 5)", "E034 1:26");
    CHECK_CODES("connector M = mqtt(host: \"h\", port: \"1883\", qos: \"0\", tls: false)", "");
    CHECK_CODES("connector M = mqtt(host: \"h\", port: 0)", "E034 1:37");
    CHECK_CODES("connector M = mqtt(host: \"h\", port: 65536)", "E034 1:37");
    CHECK_CODES("connector M = mqtt(host: \"h\", tls: 1)", "E034 1:36");
    CHECK_CODES("connector M = mqtt(host: \"h\", qos: 3)", "E034 1:36");
    CHECK_CODES("connector M = mqtt(host: \"h\", qos: 2)", "");
    CHECK_CODES("connector M = mqtt(hots: \"h\", host: \"x\")", "E037 1:20");
    CHECK_CODES("let h = \"h\"\nconnector M = mqtt(host: h)", "");
    CHECK_CODES("connector M = mqtt(host: \"a\" + \"b\")", "E013 1:30");
    CHECK_CODES("connector K = redis(brokers: [\"a\", 5, -1.5, null], x: a.b,)", "");
}

TEST(supported_connector_types_depend_on_the_mode)
{
    struct text redis = TEXT("connector K = redis()\nstream S = A.from(K, topic: \"t\").to(K)");
    CHECK_STR(codes_of_text(redis, VPL_CHECK), "W032 2:19|W032 2:37");
    CHECK_STR(codes_of_text(redis, VPL_SIMULATE), "W032 2:19|W032 2:37");
    CHECK_STR(codes_of_text(redis, VPL_RUN), "E032 2:19|E032 2:37");
    CHECK_STR(codes_of_text(redis, VPL_DEPLOY), "E032 2:19|E032 2:37");
    struct text http = TEXT("connector K = http(url: \"http://h/\")\nstream S = A.from(K, topic: \"t\").to(K)");
    CHECK_STR(codes_of_text(http, VPL_CHECK), "W032 2:19");
    CHECK_STR(codes_of_text(http, VPL_RUN), "E032 2:19");
    CHECK_STR(codes_of_text(http, VPL_DEPLOY), "E032 2:19");
    struct text console = TEXT("connector K = console()\nstream S = A.to(K)");
    CHECK_STR(codes_of_text(console, VPL_RUN), "W031 2:12");
    CHECK_STR(codes_of_text(console, VPL_DEPLOY), "W031 2:12|E035 2:17");
}

TEST(a_source_rejects_the_topic_arguments_of_sinks)
{
    CHECK(strstr(codes_of_text(TEXT("stream S = A.from(K, path: \"/t\")"), VPL_CHECK), "E037 1:22") != NULL);
    CHECK(strstr(codes_of_text(TEXT("stream S = A.from(K, table: \"t\")"), VPL_CHECK), "E037 1:22") != NULL);
    struct text http = TEXT("connector K = http(url: \"http://h/\")\nstream S = A.from(K, path: \"/t\")");
    CHECK_STR(codes_of_text(http, VPL_DEPLOY), "E032 2:19|E037 2:22");
}

TEST(topics_are_required_and_validated)
{
    CHECK_CODES(MQ "stream S = A.from(Mq)", "E033 2:14");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"a/#/b\")", "E033 2:30");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"a+/b\")", "E033 2:30");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"\")", "E033 2:30");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"+/a/+/#\")", "");
    CHECK_CODES(FROM ".to(Mq)", "E033 2:35");
    CHECK_CODES(FROM ".to(Mq, topic: \"a/#\")", "E033 2:49");
    CHECK_CODES(FROM ".to(Mq, topic: \"\")", "E033 2:49");
    CHECK_CODES(FROM ".to(Mq, topic: \"a/${b.c}/$$\")", "");
    CHECK_CODES(FROM ".to(Mq, topic: \"a/${b\")", "E033 2:49");
    CHECK_CODES(FROM ".to(Mq, topic: \"a/${b + 1}\")", "");
    CHECK_CODES(FROM ".to(Mq, topic: \"a/${}\")", "E033 2:49");
    CHECK_CODES("connector M = mqtt(host: \"h\", topic: \"a/#\")\nstream S = A.from(M).to(M)", "E033 2:22");
}

TEST(parameters_of_from_are_checked)
{
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: 5)", "E034 2:30");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", qos: 2)", "");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", qos: 3)", "E034 2:40");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", qos: \"1\")", "E034 2:40");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", share: \"a/b\")", "E034 2:42");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", dead_letter: \"a/+\")", "E033 2:48");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", sequence: \"\")", "E034 2:45");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", sequence: 5)", "E034 2:45");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", sequence: \"n\", share: \"g\")", "E022 2:14");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", sequence: \"n\")", "");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", topc: \"x\")", "E037 2:35");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", topic: \"x\")", "E022 2:35");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", time: a.b, allowed_lateness: 2s)", "");
    CHECK_CODES(
        MQ
        "stream S = A.from(Mq, topic: \"t\", time: b * 1000).allowed_lateness(2s)\nstream T = A.from(Mq, topic: \"u\")",
        "E036 3:14");
    CHECK_CODES(MQ "stream S = A.from(Mq, topic: \"t\", time: b).where(x).allowed_lateness(2s)", "E023 2:53");
    CHECK_CODES(MQ "stream S = A.from()", "E013 2:19");
    CHECK_CODES(MQ "let t = \"x/#\"\nstream S = A.from(Mq, topic: t)", "");
}

TEST(parameters_of_to_are_checked)
{
    CHECK_CODES(FROM ".to()", "E022 2:35");
    CHECK_CODES(FROM ".to(\"Mq\")", "E022 2:35");
    CHECK_CODES(FROM ".to(Mq, \"t\")", "E022 2:42");
    CHECK_CODES(FROM ".to(Mq, topic: \"t\", retain: 1)", "E034 2:62");
    CHECK_CODES(FROM ".to(Mq, topic: \"t\", topic: \"t\")", "E022 2:54");
    CHECK_CODES(FROM ".to(Mq, topic: \"o\", quality: 1)", "E037 2:54");
}

TEST(operator_names_and_arguments_are_checked)
{
    CHECK_CODES("stream A = B.wher(x > 1)", "W031 1:12|E021 1:14");
    CHECK_STR(messages_of(FROM ".wher(x > 1)"),
              "f:2:35: error E021: unknown operator `wher` (did you mean `where`?)\n");
    CHECK_CODES(FROM ".where()", "E022 2:35");
    CHECK_CODES(FROM ".where(a, b)", "E022 2:35");
    CHECK_CODES(FROM ".where(x: a)", "E022 2:35");
    CHECK_CODES(FROM ".where", "E013 2:40");
    CHECK_CODES(FROM ".select()", "E022 2:35");
    CHECK_CODES(FROM ".select(x + 1)", "E022 2:42");
    CHECK_CODES(FROM ".emit(1)", "E022 2:40");
    CHECK_CODES(FROM ".emit()", "");
    CHECK_CODES(FROM ".select as T (x)", "E022 2:45");
    CHECK_CODES(FROM ".emit as T (x)", "");
    CHECK_CODES(FROM ".print(a, b: 1)", "E022 2:44");
    CHECK_CODES(FROM ".log(level: \"warning\")", "E080 2:46");
    CHECK_CODES(FROM ".log(mesage: \"x\")", "E080 2:39");
    CHECK_CODES(FROM ".log(\"x\")", "E022 2:39");
    CHECK_CODES(FROM ".log(level: \"debug\", message: a, data: {x: b})", "");
}

TEST(conditions_of_streams_are_bools)
{
    CHECK_CODES(FROM ".where(5)", "E060 2:41");
    CHECK_CODES(FROM ".where(x > 5 and y)", "");
    CHECK_CODES("event A: x: int, y: bool\n" FROM ".where(x).where(A.x)", "");
    CHECK_CODES("event A: x: int, y: bool\n" FROM ".where(y).where(A.x + 1)", "E060 3:50");
    CHECK_CODES(MQ "stream S = A where 5", "W031 2:12|E060 2:20");
}

TEST(fields_of_known_events_are_checked)
{
#define EVENT "event A: id: int name: str\n"
    CHECK_CODES(EVENT "stream S = A.where(idd > 1)", "W031 2:12|W013 2:20");
    CHECK_CODES(EVENT "stream S = A.where(A.nam == \"x\")", "W031 2:12|W013 2:22");
    CHECK_CODES(EVENT "stream S = A.where(name > 1s)", "W031 2:12|E061 2:25");
    CHECK_CODES(EVENT "stream S = A.where(name == [id])", "W031 2:12|W024 2:25");
    CHECK_CODES(EVENT "stream S = A.where(timestamp is null or event_type == \"A\" or type == 1)", "W031 2:12");
    CHECK_CODES(EVENT "stream S = A.emit(x: id)\nstream T = S.where(x > 1 and id > 1)", "W031 2:12|E136 3:30");
    CHECK_CODES(EVENT "stream S = A.emit()\nstream T = S.where(x > 1)", "W031 2:12|W013 3:20");
    CHECK_CODES(EVENT "stream S = A.select(id).where(A.id > 1)", "W031 2:12|E136 2:31");
    CHECK_CODES(EVENT "event B extends A: z: int\nstream S = B.where(id + z > y)", "W031 3:12|W013 3:29");
    CHECK_CODES("event B extends Other: z: int\nstream S = B.where(id > 1)", "W031 2:12");
    CHECK_CODES(EVENT "stream S = A as a .where(a_id > 1)", "W031 2:12|W013 2:26");
    CHECK_CODES(EVENT "let id = 1\nstream S = A.where(id > 1)", "W031 3:12|W012 3:20");
    CHECK_CODES(EVENT "stream S = merge(A, Other).where(x > 1)", "W031 2:18|W031 2:21");
    CHECK_STR(messages_of(EVENT "stream S = A as a.where(a_id > 1)"),
              "f:2:12: warning W031: event type `A` has no source (add a stream with `A.from(...)`)\n"
              "f:2:25: warning W013: event `A` has no field `a_id` (did you mean `a.id`?)\n");
    CHECK_STR(
        messages_of(EVENT "let id = 1\nstream S = A.where(id > 1)"),
        "f:3:12: warning W031: event type `A` has no source (add a stream with `A.from(...)`)\n"
        "f:3:20: warning W012: global `id` shadows a field with the same name (write `A.id` to read the field)\n");
}

TEST(merges_take_streams_types_and_conditions)
{
    CHECK_CODES(FROM "\nstream T = merge(S, stream x = A.where(x.v > 1), S.where(true))", "");
    CHECK_CODES(FROM "\nstream T = merge(S.filter(true))", "E013 3:20");
    CHECK_CODES(FROM "\nstream T = merge()", "E013 3:18");
    CHECK_CODES(FROM "\nstream T = merge(S, A.where(5))", "E060 3:29");
}

TEST(steps_have_one_condition_and_one_alias)
{
    CHECK_CODES(FROM "\nstream T = S where x == 1 as a .where(a.x > 1)", "");
    CHECK_CODES(FROM "\nstream T = all S as all", "");
    CHECK_CODES(FROM "\nstream T = S where x where y", "E013 3:22");
    CHECK_CODES(FROM "\nstream T = S as x as y", "E013 3:19");
}
