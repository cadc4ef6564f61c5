/* Tests the defaults and validation of MQTT connector parameters. */
#include "worker/connectors/mqtt/options.h"

#include "tests/unit/test.h"

static int read_options(struct mqtt_options *out, const char *const *pairs, struct text_builder *why)
{
    struct connector_params params = {0};
    int rc = 0;
    for (; *pairs != NULL && rc == 0; pairs += 2)
        rc = connector_params_add(&params, text_of(pairs[0]), text_of(pairs[1]), NULL, why);
    if (rc == 0) rc = mqtt_options_read(out, &params, why);
    connector_params_free(&params);
    return rc;
}
#define OPTIONS(...) \
    (const char *const[]) \
    { \
        __VA_ARGS__, NULL \
    }
TEST(mqtt_options_have_the_documented_defaults)
{
    struct mqtt_options o;
    struct text_builder why = {0};
    CHECK_INT(read_options(&o, OPTIONS("host", "b1"), &why), 0);
    CHECK_STR(o.host, "b1");
    CHECK_INT(o.port, 1883);
    CHECK_INT(o.keepalive_s, 60);
    CHECK_INT(o.silence_ms, 1500);
    CHECK_INT(o.response_timeout_ms, 5000);
    CHECK(o.is_v5 && !o.is_clean && !o.is_tls);
    mqtt_options_free(&o);
    CHECK_INT(read_options(&o, OPTIONS("host", "b1", "tls", "true", "version", "3.1.1", "clean", "1"), &why), 0);
    CHECK_INT(o.port, 8883);
    CHECK(!o.is_v5 && o.is_clean && o.is_tls);
    mqtt_options_free(&o);
    CHECK_INT(read_options(&o, OPTIONS("url", "mqtts://b2:18830"), &why), 0);
    CHECK_STR(o.host, "b2");
    CHECK_INT(o.port, 18830);
    CHECK(o.is_tls && o.websocket_path == NULL);
    mqtt_options_free(&o);
    CHECK_INT(read_options(&o, OPTIONS("url", "ws://b3:9001/a/b"), &why), 0);
    CHECK_STR(o.host, "b3");
    CHECK_INT(o.port, 9001);
    CHECK_STR(o.websocket_path, "/a/b");
    CHECK_STR(o.address, "websocket b3:9001");
    CHECK(!o.is_tls);
    mqtt_options_free(&o);
    CHECK_INT(read_options(&o, OPTIONS("url", "wss://b4"), &why), 0);
    CHECK_INT(o.port, 443);
    CHECK_STR(o.websocket_path, "/mqtt");
    CHECK(o.is_tls);
    mqtt_options_free(&o);
    CHECK_INT(read_options(&o, OPTIONS("host", "b5", "websocket", "/x"), &why), 0);
    CHECK_INT(o.port, 80);
    mqtt_options_free(&o);
    text_builder_free(&why);
}
TEST(certificate_file_or_tls_url_requires_tls)
{
    static const char *const files[] = {"ca_file", "ca", "cert_file", "key_file"};
    static const char *const no[] = {"false", "FALSE", "no", "0"};
    struct mqtt_options o;
    struct text_builder why = {0};
    for (size_t i = 0; i < ARRAY_COUNT(files); i++) {
        CHECK_INT(read_options(&o, OPTIONS("host", "b1", files[i], "/x.pem"), &why), 0);
        CHECK(o.is_tls && o.port == 8883);
        mqtt_options_free(&o);
        CHECK_INT(read_options(&o, OPTIONS("host", "b1", files[i], "/x.pem", "tls", no[i]), &why), ERR_INVALID);
        CHECK_STR(text_builder_cstr(&why), "parameter tls must be true or omitted when a certificate file is set");
        text_builder_clear(&why);
        CHECK_INT(read_options(&o, OPTIONS("url", "mqtts://b1", "tls", no[i]), &why), ERR_INVALID);
        CHECK_STR(text_builder_cstr(&why), "parameter tls must be true or omitted when the URL uses TLS");
        text_builder_clear(&why);
    }
    text_builder_free(&why);
}
TEST(mqtt_option_errors_name_the_parameter)
{
    static const char *const cases[][3] = {
        {"host", "", "parameter host is missing"},
        {"port", "0", "parameter port must be a number from 1 to 65535"},
        {"port", "x", "parameter port must be a number from 1 to 65535"},
        {"version", "6", "parameter version must be 5 or 3.1.1"},
        {"tls", "maybe", "parameter tls must be true or false"},
        {"silence_ms", "600001", "parameter silence_ms must be a number from 0 to 600000"},
        {"response_timeout_ms", "99", "parameter response_timeout_ms must be a number from 100 to 600000"},
        {"websocket", "/a\r\nx: y", "parameter websocket must be a path such as /mqtt"},
        {"websocket", "mqtt", "parameter websocket must be a path such as /mqtt"},
        {"keepalive", "70000", "parameter keepalive must be a number from 1 to 65535"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct mqtt_options o;
        struct text_builder why = {0};
        bool is_host = strcmp(cases[i][0], "host") == 0;
        int rc =
            read_options(&o, OPTIONS(is_host ? "clean" : "host", is_host ? "0" : "b1", cases[i][0], cases[i][1]), &why);
        CHECK_INT(rc, ERR_INVALID);
        CHECK_STR(text_builder_cstr(&why), cases[i][2]);
        text_builder_free(&why);
    }
}
TEST(every_reason_code_has_a_name_and_a_class)
{
    static const uint8_t success[] = {0x00, 0x01, 0x02, 0x04, 0x10, 0x11, 0x18, 0x19}, either[] = {0x80, 0x83};
    static const uint8_t temporary[] = {0x88, 0x89, 0x8B, 0x8D, 0x8E, 0x91, 0x92,
                                        0x93, 0x96, 0x97, 0x98, 0x9C, 0x9F, 0xA0};
    static const uint8_t of_output[] = {0x81, 0x82, 0x87, 0x90, 0x95, 0x99, 0x9A, 0x9B};
    static const uint8_t of_client[] = {0x84, 0x85, 0x86, 0x8A, 0x8C, 0x8F, 0x94, 0x9D, 0x9E, 0xA1, 0xA2};
    for (int code = 0; code <= UINT8_MAX; code++) {
        bool is_final = memchr(of_output, code, sizeof of_output) != NULL;
        enum mqtt_reason_class class = memchr(success, code, sizeof success) != NULL                   ? MQTT_SUCCESS
                                       : memchr(temporary, code, sizeof temporary) != NULL             ? MQTT_TEMPORARY
                                       : is_final || memchr(of_client, code, sizeof of_client) != NULL ? MQTT_PERMANENT
                                                                                                       : MQTT_EITHER;
        bool is_named = strstr(mqtt_reason_text(code), "unknown") == NULL;
        CHECK_INT(mqtt_reason_class(code), class);
        CHECK_INT(is_named, class != MQTT_EITHER || memchr(either, code, sizeof either) != NULL);
        CHECK_INT(mqtt_is_permanent_refusal(code), is_final);
        if (code >= 0x80)
            CHECK_INT(mqtt_connack_end(code), class == MQTT_PERMANENT ? CONNECTION_REFUSED : CONNECTION_BUSY);
    }
    CHECK_STR(mqtt_reason_text(4), "disconnect with will message");
    CHECK_STR(mqtt_connack_text(4), "bad user name or password");
    CHECK_INT(mqtt_connack_end(3), CONNECTION_BUSY);
    CHECK_INT(mqtt_connack_end(5), CONNECTION_REFUSED);
}
