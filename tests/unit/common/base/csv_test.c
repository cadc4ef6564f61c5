/* Tests the CSV reader. */
#include "common/base/csv.h"
#include "tests/unit/test.h"

/* Compares the rows with `expected`, in which an invalid row appears as its line number in parentheses. */
static void check_rows(const char *source, const char *expected)
{
    OWNED(csv_reader) csv = {.rest = text_of(source)};
    OWNED(text_builder) rows = {0};
    CHECK_INT(csv_read_header(&csv), 0);
    for (int rc; (rc = csv_next(&csv)) != ERR_NOT_FOUND;) {
        if (rc == 0)
            csv_append_object(&csv, &rows);
        else
            text_append_format(&rows, "(%" PRIu64 ")", csv.line);
    }
    CHECK_STR(text_builder_cstr(&rows), expected);
}

TEST(csv_dialects_give_the_same_rows)
{
    static const char *const sources[] = {
        "id,t\nx,1.5",
        "id,t\nid,t\nx,1.5",
        "\"id\",\"t\"\r\n\"x\",\"1.5\"\r\n\r\n",
        "sep=;\nid;t\nx;1,5\n;\n",
        "id\tt\rx\t1.5\r",
        "id | t\n \"x\" | 1.5 \n",
        "#group,false,false\n#datatype,string,double\n,id,t\n,x,1.5\n",
    };
    for (size_t i = 0; i < ARRAY_COUNT(sources); i++) check_rows(sources[i], "{\"id\":\"x\",\"t\":1.5}");
}

TEST(csv_cells_are_typed_without_changing_identifiers)
{
    check_rows("a,b,c,d\n-0.5,1e-05,TRUE,False", "{\"a\":-0.5,\"b\":1e-05,\"c\":true,\"d\":false}");
    check_rows("a,b,c,d\n007,12e3,1.,\"1,5\"", "{\"a\":\"007\",\"b\":\"12e3\",\"c\":\"1.\",\"d\":\"1,5\"}");
    check_rows("a,b\n18446744073709551615,18446744073709551616",
               "{\"a\":18446744073709551615,\"b\":\"18446744073709551616\"}");
    check_rows("a,b,c,d\n,NULL,\\N,NaN\n\"NULL\",,,", "{}{\"a\":\"NULL\"}");
    check_rows("a,b\n\"x,\"\"\n\",3\" \\ü", "{\"a\":\"x,\\\"\\n\",\"b\":\"3\\\" \\\\ü\"}");
}

TEST(an_invalid_csv_row_loses_no_other_row)
{
    check_rows("a,b\n1\n1,2,3\n\"\n\"\n\xff,3\n4,\n\"", "(2)(3)(4)(6){\"a\":4}(8)");
    check_rows("a,b\n\"x,1\n2,\n\"y\",\n", "(2){\"a\":2}{\"a\":\"y\"}");
}

TEST(invalid_csv_headers_are_rejected)
{
    static const char *const sources[] = {"", "\n", "a,a\n", "\xff\xfe", "\"a,b\n"};
    for (size_t i = 0; i < ARRAY_COUNT(sources); i++) {
        OWNED(csv_reader) csv = {.rest = text_of(sources[i])};
        CHECK_INT(csv_read_header(&csv), ERR_PARSE);
    }
}

TEST(an_incomplete_csv_row_waits_for_the_next_block)
{
    OWNED(csv_reader) csv = {.rest = TEXT("a\n\"x\n"), .has_more = true};
    CHECK_INT(csv_read_header(&csv), 0);
    CHECK_INT(csv_next(&csv), ERR_NOT_FOUND);
    CHECK_TEXT(csv.rest, "\"x\n");
}
