/* Tests event injection, its rate limit, and the streaming of a pipeline's outputs. */
#include <stdio.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "tests/unit/test.h"
#include "tests/unit/worker/api/rig.h"

#define HOT "stream Hot = Reading.where(n > 10)"
#define EVENTS "/api/v1/pipelines/id-1/events"
#define BATCH "/api/v1/pipelines/id-1/events-batch"

TEST(injection_returns_the_outputs_of_the_event)
{
    struct rig rig;
    rig_open(&rig, &(struct rig_options){0});
    (void)rig_add(&rig, "px", HOT);
    struct rig_reply reply =
        rig_post(&rig, EVENTS, "{\"event_type\":\"Reading\",\"fields\":{\"n\":11,\"s\":\"\\u00e9\\\"\"}}");
    CHECK_INT(reply.status, 200);
    CHECK_STR(reply.body, "{\"accepted\":true,\"output_events\":[{\"event_type\":\"Reading\",\"fields\":{\"n\":11,"
                          "\"s\":\"\xC3\xA9\\\"\"}}]}");
    rig_reply_free(&reply);
    reply = rig_post(&rig, EVENTS, "{\"event_type\":\"Reading\"}");
    CHECK_STR(reply.body, "{\"accepted\":true,\"output_events\":[]}");
    rig_reply_free(&reply);
    CHECK_STR(rig_error(rig_post(&rig, EVENTS, "{}")), "400 invalid_request");
    CHECK_STR(rig_error(rig_post(&rig, EVENTS, "{\"event_type\":\"\"}")), "400 invalid_request");
    CHECK_STR(rig_error(rig_post(&rig, EVENTS, "{\"event_type\":\"A\",\"fields\":[]}")), "400 invalid_request");
    rig.pipelines[0].is_running = false;
    CHECK_STR(rig_error(rig_post(&rig, EVENTS, "{\"event_type\":\"Reading\"}")), "503 not_ready");
    rig_close(&rig);
}
TEST(batch_skips_invalid_events_and_returns_flat_outputs)
{
    struct rig rig;
    rig_open(&rig, &(struct rig_options){0});
    (void)rig_add(&rig, "px", HOT);
    struct rig_reply reply =
        rig_post(&rig, BATCH,
                 "{\"events\":[{\"event_type\":\"Reading\",\"fields\":{\"n\":1}},{\"event_type\":\"Reading\","
                 "\"fields\":{\"n\":20}},7,{\"fields\":{}},{\"event_type\":\"Reading\",\"fields\":3}]}");
    CHECK_INT(reply.status, 200);
    CHECK_STR(reply.body,
              "{\"accepted\":2,\"output_events\":[{\"event_type\":\"Reading\",\"n\":20}],\"processing_time_us\":5}");
    rig_reply_free(&reply);
    reply = rig_post(&rig, BATCH, "{\"events\":[]}");
    CHECK_INT(json_u64_or(reply.json, "accepted", 9), 0);
    rig_reply_free(&reply);
    CHECK_STR(rig_error(rig_post(&rig, BATCH, "{}")), "400 invalid_request");
    CHECK_STR(rig_error(rig_post(&rig, BATCH, "{\"events\":{}}")), "400 invalid_request");
    rig_close(&rig);
}
TEST(batches_have_a_higher_body_limit_than_single_events)
{
    struct rig rig;
    struct text_builder body = {0};
    rig_open(&rig, &(struct rig_options){0});
    (void)rig_add(&rig, "px", HOT);
    text_append_cstr(&body, "{\"events\":[");
    for (unsigned i = 0; i < 1100; i++)
        text_append_format(&body, "%s{\"event_type\":\"Reading\",\"fields\":{\"n\":1,\"padding\":\"%1000u\"}}",
                           i == 0 ? "" : ",", i);
    text_append_cstr(&body, "]}");
    CHECK(body.length > (1u << 20));
    struct rig_reply reply = rig_post(&rig, BATCH, text_builder_cstr(&body));
    CHECK_INT(json_u64_or(reply.json, "accepted", 0), 1100);
    rig_reply_free(&reply);
    CHECK_STR(rig_error(rig_post(&rig, EVENTS, text_builder_cstr(&body))), "413 body_too_large");
    text_builder_free(&body);
    rig_close(&rig);
}
TEST(injections_above_the_rate_limit_are_refused)
{
    struct rig rig;
    unsigned refused = 0;
    rig_open(&rig, &(struct rig_options){.rate_limit = 1});
    (void)rig_add(&rig, "px", HOT);
    uint64_t began_ms = clock_monotonic_ms();
    for (unsigned i = 0; i < 5; i++) {
        struct rig_reply reply = rig_post(&rig, EVENTS, "{\"event_type\":\"Reading\"}");
        if (reply.status == 429) {
            CHECK_INT(json_u64_or(reply.json, "retry_after_seconds", 0), 1);
            CHECK_STR(rig_header(&reply, "retry-after"), "1");
            refused++;
        }
        rig_reply_free(&reply);
    }
    /* On a slow machine, the limiter admits one more request for each elapsed second. */
    CHECK(refused + (clock_monotonic_ms() - began_ms) / 1000 >= 2);
    struct rig_reply reply = rig_get(&rig, "/api/v1/pipelines");
    CHECK_INT(reply.status, 200); /* The rate limit does not apply to reads. */
    rig_reply_free(&reply);
    rig_close(&rig);
}
