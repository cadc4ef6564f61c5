/* Tests URL parsing and the masking of credentials in URLs. */
#include "common/base/url.h"

#include "tests/unit/test.h"

#define ANY (URL_HTTP | URL_WEBSOCKET | URL_MQTT)

TEST(http_and_websocket_urls_are_parsed)
{
    struct url url;
    CHECK_INT(url_parse(&url, "http://localhost:9100/api?x=1", ANY, NULL), 0);
    CHECK_STR(url.host, "localhost");
    CHECK_STR(url.authority, "localhost:9100");
    CHECK_STR(url.target, "/api?x=1");
    CHECK_INT(url.port, 9100);
    CHECK(!url.is_tls && url.kind == URL_HTTP && url.has_port);
    CHECK_INT(url_parse(&url, "wss://[::1]/ws", ANY, NULL), 0);
    CHECK_STR(url.host, "::1");
    CHECK_STR(url.authority, "[::1]");
    CHECK_INT(url.port, 443);
    CHECK(url.is_tls && url.kind == URL_WEBSOCKET && !url.has_port);
    CHECK_INT(url_parse(&url, "WS://h", ANY, NULL), 0);
    CHECK_STR(url.target, "");
    CHECK_INT(url.port, 80);
}

TEST(mqtt_urls_have_default_ports)
{
    static const struct {
        const char *source;
        unsigned port;
        bool is_tls;
    } cases[] = {{"mqtt://h", 1883, false},
                 {"tcp://h/", 1883, false},
                 {"mqtts://h", 8883, true},
                 {"ssl://[fe80::1]:1", 1, true}};
    struct url url;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        CHECK_INT(url_parse(&url, cases[i].source, URL_MQTT, NULL), 0);
        CHECK_INT(url.port, cases[i].port);
        CHECK(url.is_tls == cases[i].is_tls);
    }
}

TEST(credentials_are_accepted_only_where_allowed)
{
    struct url url;
    const char *why = "";
    CHECK_INT(url_parse_with_user(&url, "mqtt://us%40er:p%3aw:@x@host:7/", URL_MQTT, &why), 0);
    CHECK_STR(url.username, "us@er");
    CHECK_STR(url.password, "p:w:@x");
    CHECK_STR(url.authority, "host:7");
    CHECK_INT(url_parse_with_user(&url, "mqtt://user@[::1]", URL_MQTT, &why), 0);
    CHECK_STR(url.username, "user");
    CHECK_STR(url.password, "");
    CHECK_STR(url.host, "::1");
    CHECK_INT(url_parse(&url, "http://user:pw@host", URL_HTTP, &why), ERR_INVALID);
    CHECK_STR(why, "must not contain a user name or password");
    static const char *const bad[] = {"mqtt://%4@h", "mqtt://%@h", "mqtt://%00@h", "mqtt://u:%zz@h"};
    for (size_t i = 0; i < ARRAY_COUNT(bad); i++)
        CHECK_INT(url_parse_with_user(&url, bad[i], URL_MQTT, NULL), ERR_INVALID);
}

TEST(invalid_urls_are_rejected_with_a_reason)
{
    static const struct {
        const char *source, *why;
    } bad[] = {
        {"", "http"},
        {"localhost:9100", "http"},
        {"ftp://h/", "http"},
        {"mqtt://h/", "http"},
        {"http://", "host"},
        {"http:///x", "host"},
        {"http://h:0/", "port"},
        {"http://h:65536/", "port"},
        {"http://h:x/", "port"},
        {"http://u@h/", "user"},
        {"http://h/a b", "spaces"},
        {"http://h/\r\nx: y", "spaces"},
        {"http://h/#f", "#"},
        {"http://[::1", "brackets"},
        {"http://[::1]x/", "brackets"},
        {"http://::1:9100", "brackets"},
        {"http://[h]:1", "brackets"},
    };
    struct url url;
    for (size_t i = 0; i < ARRAY_COUNT(bad); i++) {
        const char *why = "";
        CHECK_INT(url_parse(&url, bad[i].source, URL_HTTP, &why), ERR_INVALID);
        if (strstr(why, bad[i].why) == NULL) test_fail(__FILE__, __LINE__, "%s: %s", bad[i].source, why);
    }
}

TEST(addresses_are_formatted_and_url_secrets_are_masked)
{
    struct text_builder out = {0};
    char host[URL_HOST_BYTES];
    uint16_t port;
    url_append_address(&out, "::1", 9101);
    CHECK_STR(text_builder_cstr(&out), "[::1]:9101");
    CHECK_INT(url_split_address("[::1]:9101", host, &port), 0);
    CHECK_STR(host, "::1");
    CHECK_INT(port, 9101);
    CHECK_INT(url_split_address("c1", host, &port), ERR_INVALID);
    static const char *const masked[][2] = {
        {"mqtt://u:secret@h:1/", "mqtt://u:***@h:1/"},
        {"mqtt://u@h/a:b@c", "mqtt://u@h/a:b@c"},
        {"env:URL", "env:URL"},
        {"http://h:1/x", "http://h:1/***"},
        {"HTTPS://h/a/b&c@d/", "HTTPS://h/***"},
        {"http://h/", "http://h/"},
        {"wss://h/mqtt?k=v", "wss://h/mqtt?k=***"},
        {"https://u:pw@h/x?a=1&token=t&&b=&flag", "https://u:***@h/***?a=***&token=***&&b=&***"},
        {"http://h?q=a:b@c/d", "http://h?q=***"},
        {"a/b?c=d", "a/b?c=d"},
        {"/mqtt?token=t://u", "/mqtt?token=***"}};
    for (size_t i = 0; i < ARRAY_COUNT(masked); i++) {
        text_builder_clear(&out);
        url_append_masked(&out, text_of(masked[i][0]));
        CHECK_STR(text_builder_cstr(&out), masked[i][1]);
    }
    text_builder_free(&out);
}
