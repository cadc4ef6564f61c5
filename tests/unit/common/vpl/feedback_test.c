/* Tests the lists of the sources that read a program's outputs. */
#include "common/vpl/program/feedback.h"

#include "tests/unit/common/vpl/compiled.h"

#define BROKERS "connector site = mqtt(host: \"a\")\nconnector cloud = mqtt(host: \"b\")\n"

static void check_readers(const char *writer, const char *reader, size_t bytes_max, const char *expected)
{
    struct program *programs[2] = {0};
    struct text_builder lists[2] = {0};
    OWNED(diag_list) why = {0};
    CHECK_INT(vpl_compile(&programs[0], text_of(writer), NULL, &why), 0);
    CHECK_INT(vpl_compile(&programs[1], text_of(reader), NULL, &why), 0);
    feedback_list_readers((const struct program *const *)programs, 2, bytes_max, lists);
    CHECK_STR(text_builder_cstr(&lists[0]), expected);
    CHECK_INT(lists[1].length, 0);
    for (size_t i = 0; i < 2; i++) {
        program_free(programs[i]);
        text_builder_free(&lists[i]);
    }
}

TEST(readers_are_the_overlapping_filters_on_the_same_broker)
{
    const char *writer = BROKERS "stream S = E.from(site, topic: \"in\")\n"
                                 "    .to(site, topic: \"out/${kind}\").to(cloud, topic: \"out/${kind}\")\n";
    const char *reader = "connector plant = mqtt(host: \"a\")\n"
                         "stream A = E.from(plant, topic: \"out/a\")\n"
                         "stream B = F.from(plant, topic: \"out/a\")\n"
                         "stream C = E.from(plant, topic: \"+/b\")\n"
                         "stream D = E.from(plant, topic: \"other/#\")\n";
    check_readers(writer, reader, 100, "site out/a\tsite +/b");
    check_readers(writer, reader, 10, "*");
    check_readers(writer, BROKERS "stream A = E.from(site, topic: \"in\")", 100, "");
}

TEST(readers_include_the_program_itself_and_those_of_dead_letters)
{
    check_readers(BROKERS "stream S = E.from(site, topic: \"in\", dead_letter: \"dead\").to(site, topic: \"mid\")\n"
                          "stream T = E.from(site, topic: \"mid\")\n",
                  BROKERS "stream A = D.from(site, topic: \"dead/#\")", 100, "site dead/#\tsite mid");
}
