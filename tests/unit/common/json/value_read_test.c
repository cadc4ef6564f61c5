/* Tests the accessors for parsed JSON values: types, conversions, range checks, defaults and equality. */
#include "common/json/value.h"
#include "tests/unit/test.h"

static struct json *parsed(const char *source)
{
    struct json *root = NULL;
    struct json_error why;
    if (json_parse(&root, text_of(source), &why) != 0) test_fail(__FILE__, __LINE__, "%s: %s", source, why.message);
    return root;
}

TEST(field_lookup_is_case_sensitive)
{
    struct json *root = parsed("{\"Name\":\"a\",\"name\":\"b\",\"list\":[1,2,3]}");
    CHECK_STR(json_text_or(root, "name", "-"), "b");
    CHECK_STR(json_text_or(root, "Name", "-"), "a");
    CHECK_STR(json_text_or(root, "NAME", "-"), "-");
    CHECK_INT(json_count(root), 3);
    CHECK_INT(json_count(json_get(root, "list")), 3);
    CHECK_INT(json_count(json_get(root, "name")), 0);
    CHECK_STR(json_key(json_next(json_first(root))), "name");
    CHECK_STR(json_key(root), "");
    CHECK(json_get(json_get(root, "list"), "0") == NULL);
    CHECK(json_first(json_get(root, "name")) == NULL);
    json_free(root);
}

TEST(accessors_handle_missing_values)
{
    struct text string;
    bool is_true;
    double number;
    uint64_t natural;
    int64_t integer;
    CHECK(json_get(NULL, "a") == NULL);
    CHECK(json_first(NULL) == NULL);
    CHECK(json_next(NULL) == NULL);
    CHECK_INT(json_kind(NULL), JSON_NULL);
    CHECK(!json_is(NULL, JSON_NULL));
    CHECK_INT(json_as_text(NULL, &string), ERR_NOT_FOUND);
    CHECK_INT(json_as_bool(NULL, &is_true), ERR_NOT_FOUND);
    CHECK_INT(json_as_f64(NULL, &number), ERR_NOT_FOUND);
    CHECK_INT(json_as_u64(NULL, &natural), ERR_NOT_FOUND);
    CHECK_INT(json_as_i64(NULL, &integer), ERR_NOT_FOUND);
    json_free(NULL);
}

TEST(unsigned_integers_from_2_pow_53_must_be_strings)
{
    struct json *root = parsed(
        "[0,9007199254740991,9007199254740992,-1,1.5,1e3,\"18446744073709551615\",\"18446744073709551616\",\"x\",\"\","
        "\"-1\",true,null]");
    static const struct {
        int rc;
        uint64_t value;
    } expected[] = {{0, 0},        {0, 9007199254740991}, {ERR_TOO_BIG, 0}, {ERR_TOO_BIG, 0}, {ERR_TOO_BIG, 0},
                    {0, 1000},     {0, UINT64_MAX},       {ERR_TOO_BIG, 0}, {ERR_TYPE, 0},    {ERR_TYPE, 0},
                    {ERR_TYPE, 0}, {ERR_TYPE, 0},         {ERR_TYPE, 0}};
    size_t i = 0;
    for (const struct json *at = json_first(root); at != NULL; at = json_next(at), i++) {
        uint64_t value = 0;
        CHECK_INT(json_as_u64(at, &value), expected[i].rc);
        CHECK(value == expected[i].value);
    }
    CHECK_INT(i, ARRAY_COUNT(expected));
    json_free(root);
}

TEST(integers_may_be_negative)
{
    struct json *root = parsed("[-9007199254740991,-9007199254740992,\"-9223372036854775808\",\"9223372036854775807\","
                               "\"9223372036854775808\"]");
    static const int rcs[] = {0, ERR_TOO_BIG, 0, 0, ERR_TOO_BIG};
    static const int64_t values[] = {-9007199254740991, 0, INT64_MIN, INT64_MAX, 0};
    size_t i = 0;
    for (const struct json *at = json_first(root); at != NULL; at = json_next(at), i++) {
        int64_t value = 0;
        CHECK_INT(json_as_i64(at, &value), rcs[i]);
        CHECK(value == values[i]);
    }
    json_free(root);
}

TEST(conversions_reject_other_types)
{
    struct json *root = parsed("{\"t\":\"a\\u00e9\",\"b\":true,\"n\":1.5,\"z\":null,\"o\":{}}");
    struct text string;
    bool is_true = false;
    double number;
    CHECK_INT(json_as_text(json_get(root, "t"), &string), 0);
    CHECK_TEXT(string, "a\xc3\xa9");
    CHECK_INT(json_as_text(json_get(root, "b"), &string), ERR_TYPE);
    CHECK_INT(json_as_bool(json_get(root, "b"), &is_true), 0);
    CHECK(is_true);
    CHECK_INT(json_as_bool(json_get(root, "n"), &is_true), ERR_TYPE);
    CHECK_INT(json_as_f64(json_get(root, "n"), &number), 0);
    CHECK(number > 1.49 && number < 1.51);
    CHECK_INT(json_as_f64(json_get(root, "t"), &number), ERR_TYPE);
    CHECK(json_is(json_get(root, "z"), JSON_NULL));
    CHECK_INT(json_kind(json_get(root, "o")), JSON_OBJECT);
    CHECK(json_u64_or(root, "n", 7) == 7);
    CHECK(json_bool_or(root, "z", true));
    CHECK(json_f64_or(root, "none", 2) > 1);
    json_free(root);
}

TEST(equality_ignores_field_order_but_not_element_order)
{
    struct json *a = parsed("{\"x\":[1,{\"p\":1,\"q\":2}],\"y\":\"t\",\"z\":null}");
    struct json *b = parsed("{\"z\":null,\"y\":\"t\",\"x\":[1.0,{\"q\":2,\"p\":1}]}");
    static const char *const others[] = {"{\"z\":null,\"y\":\"t\",\"x\":[{\"q\":2,\"p\":1},1]}",
                                         "{\"z\":null,\"y\":\"t\"}",
                                         "{\"z\":0,\"y\":\"t\",\"x\":[1,{\"p\":1,\"q\":2}]}",
                                         "{\"z\":null,\"Y\":\"t\",\"x\":[1,{\"p\":1,\"q\":2}]}",
                                         "{\"z\":null,\"y\":\"t\",\"x\":[1,{\"p\":1,\"q\":2},3]}",
                                         "[]",
                                         "true"};
    CHECK(json_equal(a, b));
    for (size_t i = 0; i < ARRAY_COUNT(others); i++) {
        struct json *other = parsed(others[i]);
        CHECK(!json_equal(a, other));
        CHECK(!json_equal(other, a));
        json_free(other);
    }
    CHECK(json_equal(NULL, NULL));
    CHECK(!json_equal(a, NULL));
    json_free(a);
    json_free(b);
}
