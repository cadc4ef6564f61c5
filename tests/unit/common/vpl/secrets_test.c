/* Tests masking and restoring connector secrets in source text. */
#include "common/vpl/syntax/secrets.h"

#include "tests/unit/common/vpl/compiled.h"

static struct text_builder result, program;

static const char *masked(const char *source)
{
    text_builder_clear(&program);
    vpl_append_masked(&program, text_of(source));
    return text_builder_cstr(&program);
}

static const char *restored(const char *source, const char *stored)
{
    text_builder_clear(&result);
    vpl_append_restored(&result, text_of(source), text_of(stored));
    return text_builder_cstr(&result);
}

TEST(passwords_are_masked)
{
    CHECK_STR(masked("connector A = mqtt(host: \"h\", username: \"u\", password: \"p\\\"w\", port: 1) # p\nstream S = "
                     "X.from(A, topic: \"t\")"),
              "connector A = mqtt(host: \"h\", username: \"u\", password: \"***\", port: 1) # p\nstream S = X.from(A, "
              "topic: \"t\")");
    CHECK_STR(masked("connector A = http(url: \"https://u:pw@h/x\", token: \"t\")"),
              "connector A = http(url: \"https://u:***@h/***\", token: \"***\")");
    CHECK_STR(masked("connector A = http(base_url: \"https://h/x\")"),
              "connector A = http(base_url: \"https://h/***\")");
    CHECK_STR(masked("connector A = mqtt(url: \"mqtt://u@h:1/x:y@z\", pasword: \"pw\")"),
              "connector A = mqtt(url: \"mqtt://u@h:1/x:y@z\", pasword: \"***\")");
    CHECK_STR(
        masked(
            "let pw: str = \"x\"\nlet same = pw\nlet other = \"y\"\nconnector A = mqtt(host: other, password: same)"),
        "let pw: str = \"***\"\nlet same = pw\nlet other = \"y\"\nconnector A = mqtt(host: other, password: same)");
    CHECK_STR(masked("for i in 0..2:\n  let pw{i}1 = \"x\"\n  connector A{i} = mqtt(password: pw{i}1)\n  connector "
                     "B{i} = mqtt(password: \"p{i}\")"),
              "for i in 0..2:\n  let pw{i}1 = \"***\"\n  connector A{i} = mqtt(password: pw{i}1)\n  connector B{i} = "
              "mqtt(password: \"***\")");
    CHECK_STR(masked("fn f():\n  let a = \"b\"\nlet a = (\"x\")\nconnector A = mqtt(qos: (1), host: a, password: a, "
                     "username: a)"),
              "fn f():\n  let a = \"***\"\nlet a = (\"***\")\nconnector A = mqtt(qos: (1), host: a, password: a, "
              "username: a)");
    CHECK_STR(masked("connector A = mqtt(host: \"h\", ca_file: \"/ca\", password: \"file:pw\")"),
              "connector A = mqtt(host: \"h\", ca_file: \"/ca\", password: \"file:pw\")");
    CHECK_STR(masked("stream S = X.where(password == \"x\")"), "stream S = X.where(password == \"x\")");
    CHECK_STR(masked("connector A = mqtt("), "connector A = mqtt(");
    CHECK_STR(masked(""), "");
}

TEST(passwords_in_commented_out_connectors_are_masked)
{
    CHECK_STR(masked("# connector A = mqtt(host: \"h\",\n#   password: \"p#w\")\nlet b = 1"),
              "# connector A = mqtt(host: \"h\",\n#   password: \"***\")\nlet b = 1");
    CHECK_STR(masked("/* connector A = http(url: \"http://h/?key=k\", token: \"t\") */"),
              "/* connector A = http(url: \"http://h/?key=***\", token: \"***\") */");
    CHECK_STR(masked("connector A = mqtt(host: \"h\", # 1) the 5\" one\n  password: \"new\")"),
              "connector A = mqtt(host: \"h\", # 1) the 5\" one\n  password: \"***\")");
    CHECK_STR(masked("connector A = mqtt(host: \"h\", # the 5\" one\n  # password: \"old\",\n  password: \"new\")"),
              "connector A = mqtt(host: \"h\", # the 5\" one\n  # password: \"***\",\n  password: \"***\")");
    CHECK_STR(masked("#let pw = \"old\"\nlet pw = \"new\"\n#connector A = mqtt(password: pw)"),
              "#let pw = \"***\"\nlet pw = \"***\"\n#connector A = mqtt(password: pw)");
    CHECK_STR(
        masked("# it's \\\" one\nconnector A = mqtt(host: \"h\") /* 5\" */ # connector B = mqtt(password: \"old\")"),
        "# it's \\\" one\nconnector A = mqtt(host: \"h\") /* 5\" */ # connector B = mqtt(password: \"***\")");
    CHECK_STR(masked("# the connector \"A\" (password: \"none\")"), "# the connector \"A\" (password: \"none\")");
}

#define PLANT(host, password) "connector A = mqtt(host: " host ", tls: true, password: " password ")\n"
#define SITE(password) "connector B = mqtt(url: \"mqtt://u:" password "@h\") # mine\n"
#define STORED PLANT("\"h\"", "\"a\\\\b\"") SITE("pw")

TEST(a_resubmitted_masked_program_keeps_its_passwords)
{
    CHECK_STR(restored("# new\n" SITE("***") "let b = 1\n" PLANT("\"h\"", "\"***\""), STORED),
              "# new\n" SITE("pw") "let b = 1\n" PLANT("\"h\"", "\"a\\\\b\""));
    CHECK_STR(restored(PLANT("\"h\"", "\"new\""), STORED), PLANT("\"h\"", "\"new\""));
    static const char globals[] =
        "let pw = \"x\"\nlet h = \"h\"\n" PLANT("h", "pw") "# connector C = mqtt(password: \"old\")\n";
    CHECK_STR(restored(masked(globals), globals), globals); /* An unchanged program is restored completely. */
}

TEST(passwords_are_restored_only_in_unchanged_connectors)
{
    static const struct {
        const char *source, *stored;
    } cases[] = {
        {PLANT("\"elsewhere\"", "\"***\""), STORED},
        {"connector B = mqtt(url: \"mqtt://u:***@elsewhere\")", STORED},
        {"connector A = mqtt(host: \"h\", password: \"***\")", STORED}, /* TLS was removed. */
        {"connector C = mqtt(host: \"h\", tls: true, password: \"***\")", STORED},
        {"let pw = \"***\"\n" PLANT("\"h\"", "pw") "stream S = X.emit(v: pw)", STORED},
        {"let pw = \"***\"\n" PLANT("\"h\"", "pw") "stream S = X.emit(v: pw)", "let pw = \"x\"\n" PLANT("\"h\"", "pw")},
        {"stream S = X.emit(password: \"***\")", STORED},
        {"let h = \"elsewhere\"\n" PLANT("h", "\"***\""), "let h = \"h\"\n" PLANT("h", "\"x\"")},
        {"for i in 7..8:\n  " PLANT("\"h{i}\"", "\"***\""), "for i in 0..1:\n  " PLANT("\"h{i}\"", "\"x\"")},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++)
        CHECK_STR(restored(cases[i].source, cases[i].stored), cases[i].source);
    CHECK_CODES("connector C = mqtt(host: \"h\", password: \"***\")", "E034 1:41");
    CHECK_CODES("let pw = \"***\"\nconnector C = mqtt(host: \"h\", password: pw)", "E034 2:41");
    CHECK_CODES("connector C = mqtt(url: \"mqtt://u:***@h\")", "E034 1:25");
    CHECK_CODES("connector C = http(url: \"http://h/x?a=new&key=***\")", "E034 1:25");
}

TEST(env_and_file_references_are_restricted_to_sensitive_parameters)
{
    CHECK_CODES("connector C = mqtt(host: \"h\", password: \"env:HOME\", username: \"env:PERUN_SECRET_USER\")",
                "E034 1:41");
    CHECK_CODES("connector C = mqtt(url: \"file:url\", password: \"file:pw\", ca_file: \"file:ca\")", "");
    CHECK_CODES("connector C = mqtt(host: \"file:plant-password\", client_id: \"env:PERUN_SECRET_X\")",
                "E034 1:26|E034 1:60");
}
