/* Tests the format of dead letters and of the payload samples in the log. */
#include "worker/runtime/output/dead_letter.h"

#include <stdlib.h>

#include "common/base/mem.h"
#include "tests/unit/test.h"

TEST(dead_letter_has_the_documented_fields)
{
    struct text_builder out = {0};
    dead_letter_append(&out, &(struct dead_letter){.reason = "malformed_json",
                                                   .topic = TEXT("in/1"),
                                                   .pipeline = "grp/px",
                                                   .worker = "w-7",
                                                   .at_wall_ms = 0,
                                                   .payload = bytes_of("{x", 2)});
    CHECK_STR(text_builder_cstr(&out),
              "{\"reason\":\"malformed_json\",\"topic\":\"in/1\",\"pipeline\":\"grp/px\",\"worker\":\"w-7\","
              "\"at\":\"1970-01-01T00:00:00.000Z\",\"payload\":\"e3g=\",\"truncated\":false}");
    text_builder_free(&out);
}
TEST(dead_letter_payload_is_truncated_at_64_kib)
{
    struct text_builder out = {0};
    size_t length = DEAD_LETTER_PAYLOAD_BYTES_MAX + 1;
    char *payload = mem_zalloc(length);
    dead_letter_append(&out, &(struct dead_letter){.reason = "too_large",
                                                   .topic = TEXT("t"),
                                                   .pipeline = "p",
                                                   .worker = "w",
                                                   .payload = bytes_of(payload, length)});
    CHECK(text_ends_with(text_builder_view(&out), "\"truncated\":true}"));
    CHECK(out.length > (DEAD_LETTER_PAYLOAD_BYTES_MAX + 2) / 3 * 4 &&
          out.length < (DEAD_LETTER_PAYLOAD_BYTES_MAX + 2) / 3 * 4 + 200);
    free(payload);
    text_builder_free(&out);
}
TEST(base64_pads_as_in_rfc_4648)
{
    static const char *const pairs[][2] = {
        {"", ""}, {"f", "Zg=="}, {"fo", "Zm8="}, {"foo", "Zm9v"}, {"foob", "Zm9vYg=="}};
    for (size_t i = 0; i < ARRAY_COUNT(pairs); i++) {
        struct text_builder out = {0}, expected = {0};
        dead_letter_append(&out, &(struct dead_letter){.reason = "r",
                                                       .pipeline = "p",
                                                       .worker = "w",
                                                       .payload = bytes_of(pairs[i][0], strlen(pairs[i][0]))});
        text_append_format(&expected, "\"payload\":\"%s\",", pairs[i][1]);
        CHECK(strstr(text_builder_cstr(&out), text_builder_cstr(&expected)) != NULL);
        text_builder_free(&out);
        text_builder_free(&expected);
    }
}
TEST(a_sample_for_the_log_is_printable_and_bounded)
{
    struct text_builder out = {0};
    dead_letter_append_sample(&out, bytes_of("a\"\\\n\xFFzzzz", 9), 6);
    CHECK_STR(text_builder_cstr(&out), "\"a\\\"\\\\\\x0a\\xffz\"");
    text_builder_free(&out);
}
