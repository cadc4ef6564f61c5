/* Tests routing, API keys, pagination and the error format without starting a server. */
#include "common/net/api.h"
#include "tests/unit/test.h"

static const struct api_route routes[] = {
    {HTTP_GET, "/a", API_ROLE_NONE, 0, NULL},
    {HTTP_POST, "/a", API_ROLE_OPERATOR, 1, NULL},
    {HTTP_GET, "/a/{id}", API_ROLE_VIEWER, 2, NULL},
    {HTTP_GET, "/a/special", API_ROLE_VIEWER, 3, NULL},
    {HTTP_POST, "/a/{group}/{id}/move", API_ROLE_VIEWER, 4, NULL},
};
static int find_route(enum http_method method, const char *path, struct api_match *match)
{
    enum api_found result = api_route_find(routes, ARRAY_COUNT(routes), method, text_of(path), match);
    return result == API_FOUND ? match->route->id : result == API_FOUND_PATH_ONLY ? -405 : -404;
}
TEST(routes_are_found_by_method_and_segments)
{
    struct api_match match;
    CHECK_INT(find_route(HTTP_GET, "/a", &match), 0);
    CHECK_INT(find_route(HTTP_HEAD, "/a", &match), 0);
    CHECK_INT(find_route(HTTP_POST, "/a", &match), 1);
    CHECK_INT(find_route(HTTP_GET, "/a/x y", &match), 2);
    CHECK_TEXT(match.params[0], "x y");
    CHECK_INT(find_route(HTTP_GET, "/a/special", &match), 3); /* A literal segment takes precedence over a parameter. */
    CHECK_INT(find_route(HTTP_POST, "/a/g/py#1/move", &match), 4);
    CHECK_INT(match.params_count, 2);
    CHECK_TEXT(match.params[1], "py#1");
    CHECK_INT(find_route(HTTP_DELETE, "/a", &match), -405);
    CHECK_STR(match.allow, "GET, HEAD, POST, OPTIONS");
    static const char *const unmatched[] = {"", "/", "a", "/a/", "/a//", "/ab", "/a/x/y", "/a/g/p/move/", "//a"};
    for (size_t i = 0; i < ARRAY_COUNT(unmatched); i++) CHECK_INT(find_route(HTTP_GET, unmatched[i], &match), -404);
}
TEST(api_keys_map_to_roles)
{
    static const struct api_key keys[] = {{.key = "k1", .name = "ci", .role = API_ROLE_OPERATOR},
                                          {.key = "k2", .name = "boss", .role = API_ROLE_ADMIN}};
    const char *actor;
    CHECK_INT(api_role_of(NULL, 0, TEXT("whatever"), &actor), API_ROLE_ADMIN);
    CHECK_STR(actor, "anonymous");
    CHECK_INT(api_role_of(keys, 2, TEXT("k1"), &actor), API_ROLE_OPERATOR);
    CHECK_STR(actor, "ci");
    CHECK_INT(api_role_of(keys, 2, TEXT("k2"), &actor), API_ROLE_ADMIN);
    CHECK_INT(api_role_of(keys, 2, TEXT(""), &actor), API_ROLE_NONE);
    CHECK_INT(api_role_of(keys, 2, TEXT("k1 "), &actor), API_ROLE_NONE);
    enum api_role role;
    CHECK(api_role_parse("deploy", &role) && role == API_ROLE_OPERATOR);
    CHECK(!api_role_parse("god", &role));
}
TEST(request_ids_are_checked)
{
    CHECK(api_is_request_id(TEXT("a.B_9-")));
    CHECK(!api_is_request_id(TEXT("")));
    CHECK(!api_is_request_id(TEXT("a b")));
    CHECK(!api_is_request_id(TEXT("a\n")));
    char long_id[130];
    memset(long_id, 'x', sizeof long_id);
    CHECK(api_is_request_id(text_slice(long_id, 128)));
    CHECK(!api_is_request_id(text_slice(long_id, 129)));
}
TEST(pagination_reports_has_more)
{
    struct text_builder out = {0};
    struct json_writer w;
    w = json_writer_of(&out);
    json_begin_object(&w);
    api_page_write(&w, (struct api_page){.limit = 2, .offset = 1}, 4);
    CHECK_STR(text_builder_cstr(&out),
              "{\"total\":4,\"pagination\":{\"total\":4,\"limit\":2,\"offset\":1,\"has_more\":true}");
    text_builder_clear(&out);
    w = json_writer_of(&out);
    json_begin_object(&w);
    api_page_write(&w, (struct api_page){.limit = 2, .offset = 2}, 4);
    CHECK_STR(text_builder_cstr(&out),
              "{\"total\":4,\"pagination\":{\"total\":4,\"limit\":2,\"offset\":2,\"has_more\":false}");
    text_builder_clear(&out);
    w = json_writer_of(&out);
    json_begin_object(&w);
    api_page_write(&w, (struct api_page){.limit = 1, .offset = UINT64_C(9007199254740991)}, 4);
    CHECK(text_ends_with(text_builder_view(&out), "\"has_more\":false}"));
    text_builder_free(&out);
}
TEST(page_ends_after_the_item_that_reaches_the_size_limit)
{
    struct api_page page = {.limit = 5, .offset = 2};
    CHECK(!api_page_includes(&page, 1, 0) && api_page_includes(&page, 2, LIMIT_PAGE_BYTES_MAX) &&
          api_page_includes(&page, 3, LIMIT_PAGE_BYTES_MAX - 1));
    CHECK_INT((int64_t)page.limit, 5);
    CHECK(!api_page_includes(&page, 4, LIMIT_PAGE_BYTES_MAX) && !api_page_includes(&page, 5, 0));
    CHECK_INT((int64_t)page.limit, 2);
}
TEST(error_body_is_valid_json_for_any_message)
{
    struct text_builder out = {0};
    api_append_error(&out, "a \"b\" \\ \n \xC3\xA9 \xFF\xC3", "some_code", "r-1", ",\"limit_bytes\":5");
    CHECK_STR(text_builder_cstr(&out),
              "{\"error\":\"a \\\"b\\\" \\\\ \\\\u000a \xC3\xA9 \xEF\xBF\xBD\xEF\xBF\xBD\",\"code\":\"some_code\","
              "\"request_id\":\"r-1\",\"limit_bytes\":5}");
    text_builder_free(&out);
}
