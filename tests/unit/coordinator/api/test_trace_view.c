#include "coordinator/api/trace_view.h"
#include "tests/unit/test.h"

static void take(struct trace_view *view, const char *source, uint64_t now_ms)
{
    struct json *answer = NULL;
    struct json_error why;
    CHECK_INT(json_parse(&answer, text_of(source), &why), 0);
    trace_view_take(view, answer, now_ms);
    json_free(answer);
}

TEST(a_worker_of_the_version_before_is_understood)
{
    OWNED(trace_view) view = { .filter = { .fates = 1u << FATE_NO, .rate = 1, .has_payloads = true } };
    take(&view, "{\"events_passed\":1,\"events_filtered\":2,\"inputs\":[{\"fate\":\"passed\",\"why\":null,\"reasons\":[],\"outputs\":[\"out\"]},"
                "{\"fate\":\"filtered\",\"why\":null,\"reasons\":[{\"line\":2,\"text\":\"t is false (t = 7)\",\"rule\":\"t is false\"}],\"outputs\":[]},"
                "{\"fate\":\"filtered\",\"why\":\"late\",\"reasons\":[],\"outputs\":[]}]}", 500);
    const char *out = text_builder_cstr(&view.out);
    CHECK(strstr(out, "\"fate\":\"no\",\"operator\":2,\"text\":\"t is false (t = 7)\"") != NULL);
    CHECK(strstr(out, "\"inputs\":3,\"explained\":3,\"shown\":1,\"fates\":{\"out\":1,\"no\":2,\"skip\":0,") != NULL);
    CHECK(strstr(out, "{\"fate\":\"no\",\"operator\":null,\"text\":\"late\",\"count\":1}") != NULL);
}
