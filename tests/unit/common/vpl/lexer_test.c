/* Tests the lexing of literals, escapes, comments and invalid characters. */
#include "tests/unit/common/vpl/compiled.h"

TEST(invalid_characters_are_reported_at_their_position)
{
    CHECK_CODES("let a = 1 ; let b = 2", "E014 1:11");
    CHECK_CODES("let a = 1\nlet b = $\n", "E014 2:9|E013 3:1");
    CHECK_CODES("let a = \xc3\xa9 1", "E014 1:9");
    CHECK_CODES("# caf\xff\xff ok\nlet a = 1", "E014 1:6");
    CHECK_CODES("let a = \"\xed\xa0\x80\"", "E014 1:10");
}

TEST(columns_count_code_points_and_a_tab_is_one)
{
    CHECK_CODES("/* \xc3\xa9\xe2\x98\x95 */ \tlet a = foo()", "E050 1:19");
    CHECK_CODES("let s = \"a\nb\" + foo()", "E050 2:6");
    CHECK_CODES("let a = 1\r\nlet b = foo()\r\n", "E050 2:9");
}

TEST(comments_and_strings_must_be_closed)
{
    CHECK_CODES("let a = 1 /* never", "E015 1:11");
    CHECK_CODES("let a = \"never\n", "E015 1:9");
    CHECK_CODES("let a = \"never\\\"", "E015 1:9");
    CHECK_CODES("let a = 1 /* /* */\nlet b = 2 # to the end /*\n", "");
}

TEST(escapes_are_decoded_or_reported)
{
    CHECK_CODES("let a = \"\\\" \\\\ \\n \\t \\r \\u{1F600} \\u00e9 \\ud83d\\ude00\"", "");
    CHECK_CODES("let a = \"x\\d\"", "W019 1:11");
    CHECK_CODES("let a = \"\\u{110000}\"", "E017 1:10");
    CHECK_CODES("let a = \"\\u{}\"", "E017 1:10");
    CHECK_CODES("let a = \"\\u12\"", "E017 1:10");
    CHECK_CODES("let a = \"\\ud83d x\"", "E017 1:10");
    CHECK_CODES("let a = \"\\ude00\"", "E017 1:10");
    CHECK_CODES("let a = \"\\ud800\\\" \"", "E017 1:10");
    CHECK_STR(dump_of("let a = \"\\u{e9}\\u00e9\\d\\n\""),
              "load a at 1:9\n    0 constant \"\xc3\xa9\xc3\xa9\\\\d\\x0a\"\n    1 return\n");
}

TEST(out_of_range_numbers_are_rejected)
{
    CHECK_CODES("let a = 9223372036854775807", "");
    CHECK_CODES("let a = -9223372036854775808", "");
    CHECK_CODES("let a = 18446744073709551615", "");
    CHECK_CODES("let a = 1 - 18446744073709551616", "E016 1:13");
    CHECK_CODES("let a = 18446744073709551616", "E016 1:9");
    CHECK_CODES("let a = 007", "");
    CHECK_CODES("let a = 1.7976931348623157e308", "");
    CHECK_CODES("let a = 1e309", "E016 1:9");
    CHECK_CODES("let a = 1e-400", "");
    CHECK_CODES("let a = 5x", "E016 1:9");
    CHECK_CODES("let a = 1.5s", "E016 1:9");
    CHECK_CODES("let a = 1e", "E016 1:9");
}

TEST(durations_are_whole_milliseconds)
{
    CHECK_STR(
        dump_of("let a = [1ms, 2s, 3m, 4h, 5d, 6000us, 7000000ns]"),
        "load a at 1:9\n    0 constant [1ms, 2000ms, 180000ms, 14400000ms, 432000000ms, 6ms, 7ms]\n    1 return\n");
    CHECK_CODES("let a = 1us", "W018 1:9");
    CHECK_STR(messages_of("let a = 1500us"), "f:1:9: warning W018: duration is rounded up to 2 ms\n");
    CHECK_CODES("let a = 9223372036854775807ms", "");
    CHECK_CODES("let a = 9223372036854776s", "E016 1:9");
    CHECK_CODES("let a = 1h30m", "E016 1:9");
}

TEST(timestamps_must_be_valid_dates)
{
    CHECK_STR(dump_of("let a = [@1970-01-01, @2024-02-29T12:00:00.123456Z, @2026-03-01T10:00:00+02:00, @0001-01-01]"),
              "load a at 1:9\n    0 constant [@0, @1709208000123, @1772352000000, @-62135596800000]\n    1 return\n");
    CHECK_CODES("let a = @9999-12-31T23:59:59.999Z", "");
    CHECK_CODES("let a = @2023-02-29", "E016 1:9");
    CHECK_CODES("let a = @2023-13-01", "E016 1:9");
    CHECK_CODES("let a = @2023-01-01T25:00:00", "E016 1:9");
    CHECK_CODES("let a = @0001-01-01T00:00:00+01:00", "E016 1:9");
    CHECK_CODES("let a = @now", "E016 1:9");
    CHECK_CODES("let a = @2023-01-01T00:00:00-5m", "");
}

TEST(long_names_and_strings_are_rejected)
{
    CHECK_STR(codes_of_text(repeated("let ", "a", 128, " = 1"), VPL_CHECK), "");
    CHECK_STR(codes_of_text(repeated("let ", "a", 129, " = 1"), VPL_CHECK), "E094 1:5");
    CHECK_STR(codes_of_text(repeated("let a = \"", "a", 8192, "\""), VPL_CHECK), "");
    CHECK_STR(codes_of_text(repeated("let a = \"", "a", 8193, "\""), VPL_CHECK), "E094 1:9");
}

TEST(source_size_is_limited)
{
    CHECK_STR(codes_of_text(repeated("", " ", 64 * 1024, ""), VPL_CHECK), "");
    CHECK_STR(codes_of_text(repeated("", " ", 64 * 1024 + 1, ""), VPL_CHECK), "E019 1:1");
}
