/* Tests the ordering, truncation and formatting of diagnostics, and compiling arbitrary input. */
#include "common/base/rng.h"
#include "tests/unit/common/vpl/compiled.h"

TEST(diagnostics_are_sorted_and_limited_to_twenty)
{
    CHECK_STR(codes_of_text(repeated("", "foo\n", 20, ""), VPL_CHECK),
              "W022 1:1|W022 2:1|W022 3:1|W022 4:1|W022 5:1|W022 6:1|W022 7:1|W022 8:1|W022 9:1|W022 10:1|W022 "
              "11:1|W022 12:1|W022 13:1|"
              "W022 14:1|W022 15:1|W022 16:1|W022 17:1|W022 18:1|W022 19:1|W022 20:1");
    /* Errors take priority over warnings. */
    CHECK_STR(codes_of_text(repeated("", "foo\n", 30, "let a = ;"), VPL_CHECK),
              "W022 1:1|W022 2:1|W022 3:1|W022 4:1|W022 5:1|W022 6:1|W022 7:1|W022 8:1|W022 9:1|W022 10:1|W022 "
              "11:1|W022 12:1|W022 13:1|"
              "W022 14:1|W022 15:1|W022 16:1|W022 17:1|W022 18:1|E014 31:9|E013 31:10|+12");
}

TEST(an_error_beyond_the_limit_still_rejects_the_program)
{
    struct program *program = NULL;
    struct diag_list why = {0};
    CHECK_INT(vpl_compile(&program, repeated("", "foo\n", 30, "let a = x"), NULL, &why), ERR_INVALID);
    CHECK(program == NULL);
    CHECK_INT(why.count, 20);
    CHECK_STR(why.items[19].code, "E041");
    CHECK_INT(why.errors, 1);
    CHECK_INT(why.dropped, 11);
    diag_list_free(&why);
}

TEST(text_output_shows_the_source_line_and_the_omitted_count)
{
    struct diag_list why = {0};
    struct text_builder out = {0};
    struct program *program = NULL;
    struct text source = TEXT("let a = 1\r\n\tlet \xc3\xa9 = 2\n");
    CHECK_INT(vpl_compile(&program, source, NULL, &why), ERR_INVALID);
    vpl_diag_text(&out, &(struct vpl_file){"dir/f.vpl", source}, &why);
    CHECK_STR(text_builder_cstr(&out), "dir/f.vpl:2:6: error E014: `\xc3\xa9` is not allowed in a name "
                                       "(names may contain only ASCII letters, digits and `_`; use `Type[\"...\"]` to "
                                       "read a field with any other name)\n"
                                       "  \tlet \xc3\xa9 = 2\n  \t    ^\n"
                                       "dir/f.vpl:2:8: error E013: expected a name, found `=`\n"
                                       "  \tlet \xc3\xa9 = 2\n  \t      ^\n");
    text_builder_clear(&out);
    diag_list_free(&why);
    struct text many = repeated("", "foo\n", 22, "");
    CHECK_INT(vpl_compile(&program, many, NULL, &why), 0);
    vpl_diag_text(&out, &(struct vpl_file){"f", many}, &why);
    CHECK(text_ends_with(text_builder_view(&out), "\nf: 2 more not shown\n"));
    text_builder_free(&out);
    diag_list_free(&why);
    program_free(program);
}

/* Returns the source excerpt of the program's only diagnostic. */
static const char *excerpt_of(struct text source)
{
    static char excerpt[2048];
    struct diag_list why = {0};
    struct text_builder out = {0};
    struct program *program = NULL;
    if (vpl_compile(&program, source, NULL, &why) == 0 || why.count != 1) return "not one error";
    vpl_diag_text(&out, &(struct vpl_file){"f", source}, &why);
    const char *first = strchr(text_builder_cstr(&out), '\n');
    snprintf(excerpt, sizeof excerpt, "%s", first == NULL ? "" : first + 1);
    text_builder_free(&out);
    diag_list_free(&why);
    return excerpt;
}

TEST(the_caret_aligns_after_tabs_and_wide_or_combining_characters)
{
    CHECK_STR(excerpt_of(TEXT("let a = \"\xe6\xbc\xa2\xe5\xad\x97\" $")),
              "  let a = \"\xe6\xbc\xa2\xe5\xad\x97\" $\n                 ^\n");
    CHECK_STR(excerpt_of(TEXT("let a = \"e\xcc\x81\" $")), "  let a = \"e\xcc\x81\" $\n              ^\n");
    CHECK_STR(excerpt_of(TEXT("let a = \"\xf0\x9f\x98\x80\" $")),
              "  let a = \"\xf0\x9f\x98\x80\" $\n               ^\n");
    CHECK_STR(excerpt_of(TEXT("let a =\t1\t$")), "  let a =\t1\t$\n         \t \t^\n");
}

TEST(excerpts_replace_terminal_control_characters)
{
    CHECK_STR(excerpt_of(TEXT("let a = 1 # \x1b[2J\x07\xc2\x9b\x7f\r x\xff")),
              "  let a = 1 # \xef\xbf\xbd[2J\xef\xbf\xbd\xef\xbf\xbd\xef\xbf\xbd\xef\xbf\xbd x\xef\xbf\xbd\n           "
              "             ^\n");
}

TEST(a_long_line_is_shown_around_the_caret)
{
    char expected[600], before[62], after[40];
    memset(before, 'x', 61);
    memset(after, 'x', 39);
    before[61] = after[39] = '\0';
    /* A line of 100 columns is shown in full. A longer line is truncated to 60 columns before the caret and 39 after
     * it. */
    CHECK(strstr(excerpt_of(repeated("let a = 1 #", "x", 88, "\xff")), "\xe2\x80\xa6") == NULL);
    snprintf(expected, sizeof expected, "  \xe2\x80\xa6%.60s\xef\xbf\xbd\n   %60s^\n", before, "");
    CHECK_STR(excerpt_of(repeated("let a = 1 #", "x", 89, "\xff")), expected);
    snprintf(expected, sizeof expected, "  \xe2\x80\xa6%.60s\xef\xbf\xbd%s\xe2\x80\xa6\n   %60s^\n", before, after, "");
    char source[400];
    snprintf(source, sizeof source, "let a = 1 #%061d\xff%040d", 0, 0);
    for (char *at = strchr(source, '#') + 1; *at != '\0'; at++) *at = *at == '0' ? 'x' : *at;
    CHECK_STR(excerpt_of(text_of(source)), expected);
}

TEST(an_empty_program_is_valid)
{
    CHECK_CODES("", "");
    CHECK_CODES("\n\n  # nothing\n", "");
    CHECK_STR(codes_of_text((struct text){0}, VPL_DEPLOY), "");
}

static const char *const pieces[] = {
    "stream ",
    "A",
    "B ",
    " = ",
    ".",
    "where",
    "(",
    ")",
    "[",
    "]",
    "{",
    "}",
    "x",
    " > ",
    "1",
    "5s",
    "\"",
    "\\u",
    "\n",
    "\n  ",
    "\n    ",
    "fn f(x):",
    "if ",
    "else:",
    "elif x:",
    "for i in ",
    "while ",
    "return ",
    "break",
    "let a = ",
    ":=",
    "->",
    "all ",
    "as ",
    "merge(",
    "join(",
    "sequence(",
    "pattern P = ",
    "SEQ(",
    "NOT ",
    "event E:",
    "type T = ",
    "connector C = mqtt(",
    "host: ",
    ",",
    "..",
    "**",
    "-",
    "not ",
    " and ",
    " or ",
    " in ",
    " is ",
    "null",
    "@2020-01-01",
    "1e5",
    "9223372036854775808",
    "/*",
    "*/",
    "#",
    "=>",
    "then ",
    "??",
    "emit",
    "config:",
    "import ",
    "context ",
    "timer(",
    ".to(C, topic: \"${a}\")",
    ".from(C)",
    "\xff",
    "\xc3\xa9",
    ">>",
    "Stream<",
};

/* Checks only that the compiler returns, and that it fails exactly when it reports an error. */
static void compile_any(struct text source)
{
    const char *codes = codes_of_text(source, VPL_DEPLOY);
    CHECK(strstr(codes, "differ") == NULL);
}

TEST(random_text_never_crashes_the_compiler)
{
    struct rng rng;
    rng_init(&rng, 20260301);
    struct text_builder source = {0};
    for (unsigned round = 0; round < 3000; round++) {
        text_builder_clear(&source);
        uint64_t count = rng_next(&rng) % 120;
        for (uint64_t i = 0; i < count; i++) text_append_cstr(&source, pieces[rng_next(&rng) % ARRAY_COUNT(pieces)]);
        compile_any(text_builder_view(&source));
    }
    text_builder_free(&source);
}

TEST(random_bytes_never_crash_the_compiler)
{
    struct rng rng;
    rng_init(&rng, 7);
    char bytes[300];
    for (unsigned round = 0; round < 2000; round++) {
        size_t length = rng_next(&rng) % sizeof bytes;
        for (size_t i = 0; i < length; i++)
            bytes[i] = (char)(round % 2 == 0 ? rng_next(&rng) : rng_next(&rng) % 96 + 32);
        compile_any(text_slice(bytes, length));
    }
}
