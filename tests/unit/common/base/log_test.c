/* Tests the truncation, quoting and repetition of log lines. */
#include "common/base/log.h"

#include <fcntl.h>
#include <unistd.h>

#include "tests/unit/test.h"

/* True if the line has the form {"key":"value",...}, followed by a newline. */
static bool is_object_of_strings(const char *at)
{
    for (char before = '{'; *at == before && at[1] == '"'; before = before == ':' ? ',' : ':') {
        for (at += 2; *at != '"'; at++)
            if (*at == '\0' || (*at == '\\' && *++at == '\0')) return false;
        if (strcmp(++at, "}\n") == 0) return before == ':';
    }
    return false;
}

TEST(truncated_json_lines_are_valid)
{
    int ends[2];
    char line[8192];
    OWNED(text_builder) value = {0};
    CHECK_INT(pipe(ends), 0);
    log_configure(&(struct log_options){.format = LOG_JSON, .level = LOG_INFO, .fd = ends[1]});
    for (int i = 0; i < 100; i++) text_append_cstr(&value, "\xe2\x82\xac \"\xff");
    /* Backslashes double in length and fill the line. Letters fill the buffer of the fields first. */
    for (const char *filler = "x\\"; *filler != '\0'; filler++) {
        OWNED(text_builder) padding = {0};
        bool is_valid = true;
        while (is_valid && padding.length < 3700) {
            text_append_char(&padding, *filler);
            log_event(EVENT_CONFIG_WARNING, "a=%s b=%s", text_builder_cstr(&padding),
                      log_quote(text_builder_cstr(&value)));
            ssize_t length = read(ends[0], line, sizeof line - 1);
            line[length < 0 ? 0 : length] = '\0';
            is_valid = is_object_of_strings(line) && text_is_utf8(text_of(line));
        }
        CHECK(is_valid);
    }
    log_configure(&(struct log_options){.level = LOG_INFO, .fd = STDERR_FILENO});
    CHECK(close(ends[0]) == 0 && close(ends[1]) == 0);
}

TEST(quoted_values_have_no_control_characters)
{
    const char reordering[] = {'a', '\xe2', '\x80', '\xae', 'b', '\0'}; /* U+202E reverses the text in a terminal. */
    CHECK_STR(log_quote(reordering), "\"a\\u202eb\"");
    CHECK_STR(log_quote("a\nb"), "\"a\\nb\"");
}

TEST(pipelines_with_one_problem_have_the_same_hash)
{
    uint64_t hash = log_problem_hash("pipeline=g/a stream=A line=2 events=1 topic=in/1 cause=\"3 s late\"");
    CHECK(hash == log_problem_hash("pipeline=g/b stream=B line=7 events=4 topic=in/1 cause=\"9 s late\""));
    CHECK(hash != log_problem_hash("pipeline=g/b stream=A line=2 events=1 topic=in/2 cause=\"3 s late\""));
    CHECK(hash != log_problem_hash("pipeline=g/b stream=A line=2 events=1 topic=in/1 cause=\"3 s early\""));
}

TEST(log_once_ignores_counts_but_not_codes_or_names)
{
    static const struct {
        const char *first, *second;
        bool is_new;
    } pairs[] = {
        {"total=1 cause=\"3 rows are 2.5s late\"", "total=20 cause=\"41 rows are 10s late\"", false},
        {"topic=a/1 cause=\"at 2026-01-01T10:00:00Z\"", "topic=b/2 cause=\"at 2026-01-02T11:00:00Z\"", false},
        {"reason=\"Key (id)=(1) exists\"", "reason=\"Key (id)=(22) exists\"", false},
        {"reason=\"HTTP 400\"", "reason=\"HTTP 404\"", true},
        {"status=401", "status=503", true},
        {"why=\"broker 10.0.0.1:1883: refused\"", "why=\"broker 10.0.0.1:1884: refused\"", true},
        {"why=\"broker mq:1883: refused\"", "why=\"broker mq:1884: refused\"", true},
        {"worker=w1", "worker=w2", true},
    };
    int ends[2];
    char line[512];
    CHECK_INT(pipe(ends), 0);
    CHECK_INT(fcntl(ends[0], F_SETFL, O_NONBLOCK), 0);
    log_configure(&(struct log_options){.level = LOG_INFO, .fd = ends[1]});
    for (size_t i = 0; i < ARRAY_COUNT(pairs); i++) {
        log_once(EVENT_OUTPUT_REFUSED, "%s", pairs[i].first);
        CHECK(read(ends[0], line, sizeof line) > 0);
        log_once(EVENT_OUTPUT_REFUSED, "%s", pairs[i].second);
        CHECK_INT(read(ends[0], line, sizeof line) > 0, pairs[i].is_new);
    }
    log_configure(&(struct log_options){.level = LOG_INFO, .fd = STDERR_FILENO});
    CHECK(close(ends[0]) == 0 && close(ends[1]) == 0);
}
