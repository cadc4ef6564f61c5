/* Tests that JSON log lines stay valid when they are truncated. */
#include "common/base/log.h"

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
