/* Tests the identities by which a source recognizes the repeated outputs of other pipelines. */
#include "common/base/limits.h"
#include "tests/unit/test.h"
#include "worker/connectors/mqtt/origins.h"

static bool add(struct origins *origins, uint64_t series, uint64_t count)
{
    return origins_add(origins, &(struct connection_message){
                                    .topic = TEXT("t"), .payload = bytes_of("{}", 2), .origin = {series, count}});
}

TEST(only_a_formatted_identity_is_parsed)
{
    static const char *const malformed[] = {"",
                                            "00000000000000ab-",
                                            "00000000000000ab-0",
                                            "00000000000000ab-01",
                                            "00000000000000AB-1",
                                            "0000000000000ab-12",
                                            "00000000000000ab-1x",
                                            "00000000000000ab-18446744073709551616"};
    char buffer[OUTPUT_ID_BYTES_MAX];
    struct output_id id = output_id_parse(output_id_format((struct output_id){0x9f3c61d2a07be415, UINT64_MAX}, buffer));
    CHECK(id.series == 0x9f3c61d2a07be415 && id.count == UINT64_MAX);
    for (size_t i = 0; i < ARRAY_COUNT(malformed); i++) CHECK_INT(output_id_parse(text_of(malformed[i])).count, 0);
}

TEST(window_covers_the_repeats_of_a_quiet_writer_and_survives_serialization)
{
    struct origins origins = {0}, next = {0};
    struct bytes_buffer saved = {0};
    const uint64_t last = LIMIT_REPEATED_OUTPUTS_MAX * 5 / 4; /* The window has just been trimmed. */
    for (uint64_t count = 1; count <= last; count++) CHECK(add(&origins, 1, count));
    for (uint64_t count = 1; count <= LIMIT_ORIGINS_MAX; count++) CHECK(add(&origins, 2, count));
    origins_write(&origins, &saved);
    CHECK(origins_read(&next, bytes_buffer_view(&saved)));
    for (uint64_t age = 0; age < LIMIT_REPEATED_OUTPUTS_MAX; age++) CHECK(!add(&next, 1, last - age));
    CHECK(add(&next, 1, last + 1));
    origins_free(&next);
    CHECK(!origins_read(&next, bytes_of(saved.data, saved.length - 1)));
    origins_free(&next);
    origins_free(&origins);
    bytes_buffer_free(&saved);
}

TEST(memory_is_bounded_and_quiet_series_shrink_first)
{
    struct origins origins = {0};
    const uint64_t last = 1000, series_count = 2 * LIMIT_ORIGIN_SERIES_MAX;
    for (uint64_t series = 1; series <= series_count; series++)
        for (uint64_t count = 1; count <= last; count++) CHECK(add(&origins, series, count));
    CHECK_INT(origins.series.count, LIMIT_ORIGIN_SERIES_MAX);
    CHECK(origins.count <= LIMIT_ORIGINS_MAX);
    CHECK(!add(&origins, series_count - 50, 1));
    CHECK(!add(&origins, LIMIT_ORIGIN_SERIES_MAX + 1, last - 255));
    CHECK(add(&origins, 1, last));
    origins_free(&origins);
}
