/* Tests option parsing from flags, environment variables and configuration files. */
#include "common/base/options.h"

#include "common/base/duration.h"
#include "common/base/mem.h"
#include "tests/unit/test.h"

struct sample {
    char *bind;
    uint64_t port;
    double interval;
    bool raft;
    struct option_list peers;
    uint64_t rate;
};
static const struct option table[] = {
    OPTION_ROW(struct sample, bind, "bind", TEXT, "127.0.0.1", "address")
        OPTION_ROW(struct sample, port, "port|p", U64, "9100", "port")
            OPTION_ROW(struct sample, interval, "heartbeat-interval", SECONDS, "5s", "time")
                OPTION_ROW(struct sample, raft, "raft", BOOL, "false", "raft")
                    OPTION_ROW(struct sample, peers, "raft-peers", LIST, NULL, "urls")
                        OPTION_ROW(struct sample, rate, "rate-limit|$PERUN_COORDINATOR_RATE_LIMIT", U64, "0", "limit")};

static const char *no_variable(const char *name)
{
    (void)name;
    return NULL;
}

static const char *some_variables(const char *name)
{
    if (strcmp(name, "PERUN_HEARTBEAT_INTERVAL") == 0) return "500ms";
    if (strcmp(name, "PERUN_PORT") == 0 || strcmp(name, "PERUN_BIND") == 0) return "7";
    if (strcmp(name, "PERUN_COORDINATOR_RATE_LIMIT") == 0) return "9";
    if (strcmp(name, "PERUN_RAFT_PEERS") == 0) return "http://a, http://b";
    return NULL;
}

static int parse(struct sample *out, struct option_rest *rest, struct text_builder *why,
                 const char *(*variable)(const char *), const struct map *config, int argc, char **argv)
{
    *out = (struct sample){0};
    struct option_sources sources = {.argc = argc, .argv = argv, .variable = variable, .config = config};
    return options_parse(table, ARRAY_COUNT(table), out, &sources, rest, why);
}

TEST(precedence_is_flag_then_environment_then_config_file_then_default)
{
    struct sample s;
    struct option_rest rest;
    struct text_builder why = {0};
    struct map config = {0};
    map_put_cstr(&config, "heartbeat-interval", (void *)(uintptr_t) "3");
    map_put_cstr(&config, "bind", (void *)(uintptr_t) "0.0.0.0");
    map_put_cstr(&config, "port", (void *)(uintptr_t) "81");
    char *argv[] = {(char *)"-p",           (char *)"80", (char *)"file", (char *)"--raft", (char *)"--raft-peers=x",
                    (char *)"--raft-peers", (char *)"y,z"};
    CHECK_INT(parse(&s, &rest, &why, some_variables, &config, ARRAY_COUNT(argv), argv), 0);
    CHECK_INT(s.port, 80);
    CHECK_STR(s.bind, "0.0.0.0");
    CHECK(s.interval == 0.5);
    CHECK(s.raft);
    CHECK_INT(s.peers.count, 3);
    CHECK_STR(s.peers.items[2], "z");
    CHECK_INT(s.rate, 9);
    CHECK_INT(rest.positional_count, 1);
    CHECK_STR(rest.positional[0], "file");
    options_free(table, ARRAY_COUNT(table), &s);
    option_rest_free(&rest);
    map_free(&config);
}

TEST(option_errors_name_the_option_and_suggest_a_fix)
{
    static const struct {
        const char *a, *b, *why;
    } cases[] = {
        {"--prot", "1", "unknown flag '--prot' (did you mean `--port`?); --help lists the flags"},
        {"--prot=secret", NULL, "unknown flag '--prot' (did you mean `--port`?); --help lists the flags"},
        {"--port", "x", "--port takes a whole number, not 'x'"},
        {"--port=-1", NULL, "--port takes a whole number, not '-1'"},
        {"--raft=maybe", NULL, "--raft takes true or false, not 'maybe'"},
        {"--bind", NULL, "'--bind' needs a value"},
        {"--p", "1", "unknown flag '--p'; --help lists the flags"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct sample s;
        struct option_rest rest;
        struct text_builder why = {0};
        char *argv[] = {(char *)(uintptr_t)cases[i].a, (char *)(uintptr_t)cases[i].b};
        CHECK_INT(parse(&s, &rest, &why, no_variable, NULL, cases[i].b == NULL ? 1 : 2, argv), ERR_INVALID);
        CHECK_STR(text_builder_cstr(&why), cases[i].why);
        text_builder_free(&why);
    }
}

TEST(durations_take_units_and_bare_numbers)
{
    static const struct {
        const char *text;
        double ms; /* Negative if the text is invalid. */
    } cases[] = {{"5", 5000},     {"0.5", 500},      {"0", 0},          {"250ms", 250},     {"5s", 5000},
                 {"1.5m", 90000}, {"24h", 86400000}, {"7d", 604800000}, {"1h30m", 5400000}, {"", -1},
                 {"s", -1},       {"-1", -1},        {"-1s", -1},       {"5 s", -1},        {"5sec", -1},
                 {"1h30", -1},    {"1..2s", -1},     {"1e300", -1}};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        double ms = -1;
        CHECK_INT(duration_parse(text_of(cases[i].text), 1000, &ms), cases[i].ms < 0 ? ERR_PARSE : 0);
        CHECK(ms == cases[i].ms);
    }
}

TEST(misspelled_environment_variable_is_reported)
{
    struct text_builder why = {0};
    CHECK(!options_is_misspelt(table, ARRAY_COUNT(table), TEXT("PERUN_RAFT_PEERS"), &why));
    CHECK(!options_is_misspelt(table, ARRAY_COUNT(table), TEXT("PERUN_TOMORROW"), &why));
    CHECK_STR(text_builder_cstr(&why), "");
    CHECK(options_is_misspelt(table, ARRAY_COUNT(table), TEXT("PERUN_RAFT_PERS"), &why));
    CHECK_STR(text_builder_cstr(&why),
              "ignoring unknown environment variable PERUN_RAFT_PERS (did you mean `PERUN_RAFT_PEERS`?)");
    text_builder_free(&why);
}

TEST(help_stops_parsing_and_lists_defaults_and_variables)
{
    struct sample s;
    struct option_rest rest;
    struct text_builder why = {0}, help = {0};
    char *argv[] = {(char *)"--help", (char *)"--nonsense"};
    CHECK_INT(parse(&s, &rest, &why, no_variable, NULL, 2, argv), 0);
    CHECK(rest.is_help);
    options_help(table, ARRAY_COUNT(table), &help);
    CHECK(strstr(text_builder_cstr(&help), "--port, -p N") != NULL);
    CHECK(strstr(text_builder_cstr(&help), "[127.0.0.1]\n") != NULL);
    CHECK(strstr(text_builder_cstr(&help), "(PERUN_COORDINATOR_RATE_LIMIT)") != NULL);
    text_builder_free(&help);
    options_free(table, ARRAY_COUNT(table), &s);
}
