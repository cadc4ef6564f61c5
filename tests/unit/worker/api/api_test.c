/* Tests the routes of the worker's REST API with valid and invalid requests. */
#include <stdio.h>
#include <stdlib.h>

#include "common/base/mem.h"
#include "tests/unit/test.h"
#include "tests/unit/worker/api/rig.h"

#define HOT "stream Hot = Reading.where(n > 10)"

TEST(pipelines_are_listed_in_pages)
{
    struct rig rig;
    rig_open(&rig, &(struct rig_options){0});
    for (unsigned i = 0; i < 3; i++) {
        char name[8];
        (void)snprintf(name, sizeof name, "p%u", i);
        (void)rig_add(&rig, name, HOT);
    }
    struct rig_reply reply = rig_get(&rig, "/api/v1/pipelines?limit=2&offset=1");
    CHECK_INT(reply.status, 200);
    CHECK_INT(json_count(json_get(reply.json, "pipelines")), 2);
    CHECK_INT(json_u64_or(reply.json, "total", 0), 3);
    const struct json *page = json_get(reply.json, "pagination");
    CHECK_INT(json_u64_or(page, "limit", 0), 2);
    CHECK_INT(json_u64_or(page, "offset", 0), 1);
    CHECK_INT(json_bool_or(page, "has_more", true), false);
    const struct json *p = json_first(json_get(reply.json, "pipelines"));
    CHECK_STR(json_text_or(p, "name", ""), "p1");
    CHECK_STR(json_text_or(p, "status", ""), "running");
    CHECK_STR(json_text_or(p, "source", ""), HOT);
    CHECK(json_is(json_get(p, "error"), JSON_NULL));
    rig_reply_free(&reply);
    CHECK_STR(rig_error(rig_get(&rig, "/api/v1/pipelines?limit=0")), "400 invalid_parameter");
    CHECK_STR(rig_error(rig_get(&rig, "/api/v1/pipelines?limit=1001")), "400 invalid_parameter");
    CHECK_STR(rig_error(rig_get(&rig, "/api/v1/pipelines?offset=x")), "400 invalid_parameter");
    rig_close(&rig);
}
TEST(responses_include_the_request_id_and_worker_id)
{
    struct rig rig;
    rig_open(&rig, &(struct rig_options){0});
    struct rig_reply reply = rig_send(&rig, &(struct rig_request){.path = "/health", .request_id = "r-1"});
    CHECK_STR(rig_header(&reply, "x-request-id"), "r-1");
    CHECK_STR(rig_header(&reply, "x-perun-node"), "w-1");
    CHECK_STR(json_text_or(reply.json, "status", ""), "healthy");
    CHECK_STR(json_text_or(reply.json, "worker_id", ""), "w-1");
    rig_reply_free(&reply);
    reply = rig_send(&rig, &(struct rig_request){.path = "/health", .request_id = "not allowed!"});
    CHECK_INT(strlen(rig_header(&reply, "x-request-id")), 36);
    rig_reply_free(&reply);
    rig_close(&rig);
}
TEST(unknown_paths_and_methods_are_rejected)
{
    struct rig rig;
    rig_open(&rig, &(struct rig_options){0});
    CHECK_STR(rig_error(rig_get(&rig, "/api/v1/nothing")), "404 not_found");
    CHECK_STR(rig_error(rig_get(&rig, "/api/v1/pipelines/x")), "404 pipeline_not_found");
    CHECK_STR(rig_error(rig_get(&rig, "/api/v1/pipelines/x/metrics")), "404 pipeline_not_found");
    CHECK_STR(rig_error(rig_get(&rig, "/api/v1/pipelines/x/logs")), "404 pipeline_not_found");
    CHECK_STR(rig_error(rig_get(&rig, "/api/v1/pipelines/x/export?export=1")), "404 pipeline_not_found");
    CHECK_STR(rig_error(rig_post(&rig, "/api/v1/pipelines/x/events", "{\"event_type\":\"A\"}")),
              "404 pipeline_not_found");
    struct rig_reply reply =
        rig_send(&rig, &(struct rig_request){.method = HTTP_PUT, .path = "/api/v1/pipelines", .body = "{}"});
    CHECK_STR(rig_header(&reply, "allow"), "GET, HEAD, OPTIONS");
    CHECK_STR(rig_error(reply), "405 method_not_allowed");
    reply = rig_send(&rig, &(struct rig_request){.method = HTTP_OPTIONS, .path = "/api/v1/pipelines"});
    CHECK_INT(reply.status, 204);
    rig_reply_free(&reply);
    rig_close(&rig);
}
TEST(api_key_is_required_only_for_api_routes)
{
    struct rig rig;
    rig_open(&rig, &(struct rig_options){.api_key = "s3cret"});
    struct rig_request request = {.path = "/api/v1/pipelines"};
    CHECK_STR(rig_error(rig_send(&rig, &request)), "401 invalid_api_key");
    request.key = "s3cres";
    CHECK_STR(rig_error(rig_send(&rig, &request)), "401 invalid_api_key");
    request.key = "s3cret";
    struct rig_reply reply = rig_send(&rig, &request);
    CHECK_INT(reply.status, 200);
    rig_reply_free(&reply);
    static const char *const open[] = {"/health", "/ready", "/livez", "/readyz", "/metrics"};
    for (size_t i = 0; i < ARRAY_COUNT(open); i++) {
        reply = rig_get(&rig, open[i]);
        CHECK_INT(reply.status, 200);
        rig_reply_free(&reply);
    }
    rig_close(&rig);
}
TEST(readiness_depends_on_the_coordinator_connection)
{
    struct rig rig;
    rig_open(&rig, &(struct rig_options){0});
    rig.status = (struct worker_status){.transport = "none"};
    struct rig_reply reply = rig_get(&rig, "/ready");
    CHECK_INT(reply.status, 503);
    CHECK_STR(json_text_or(reply.json, "reason", ""), "Not connected to a coordinator");
    rig_reply_free(&reply);
    reply = rig_get(&rig, "/readyz");
    CHECK_INT(reply.status, 503);
    CHECK_STR(json_text_or(reply.json, "status", ""), "not_ready");
    CHECK_INT(json_count(json_get(reply.json, "checks")), 4);
    rig_reply_free(&reply);
    rig.status = (struct worker_status){.coordinator = "http://c1:9100",
                                        .transport = "ws",
                                        .is_identified = true,
                                        .has_desired = true,
                                        .streams_count = 2};
    reply = rig_get(&rig, "/ready");
    CHECK_INT(reply.status, 200);
    CHECK_INT(json_u64_or(reply.json, "streams_count", 0), 2);
    rig_reply_free(&reply);
    reply = rig_get(&rig, "/health");
    CHECK_STR(json_text_or(reply.json, "coordinator", ""), "http://c1:9100");
    CHECK_STR(json_text_or(reply.json, "transport", ""), "ws");
    rig_reply_free(&reply);
    reply = rig_get(&rig, "/readyz");
    CHECK_INT(reply.status, 200);
    rig_reply_free(&reply);
    worker_api_on_stopping(rig.api);
    reply = rig_get(&rig, "/readyz");
    CHECK_INT(reply.status, 503);
    rig_reply_free(&reply);
    reply = rig_get(&rig, "/livez");
    CHECK_INT(reply.status, 200);
    CHECK_STR(json_text_or(json_first(json_get(reply.json, "checks")), "name", ""), "event_loop");
    rig_reply_free(&reply);
    rig_close(&rig);
}

/* ---- Metrics ---- */
#define EVENT "{\"event_type\":\"Reading\",\"fields\":{\"n\":11}}"
TEST(metrics_count_injected_events)
{
    struct rig rig;
    rig_open(&rig, &(struct rig_options){0});
    (void)rig_add(&rig, "px", HOT);
    struct rig_reply reply = rig_post(&rig, "/api/v1/pipelines/id-1/events", EVENT);
    rig_reply_free(&reply);
    reply = rig_get(&rig, "/api/v1/pipelines/id-1/metrics");
    CHECK_STR(reply.body, "{\"pipeline_id\":\"id-1\",\"events_processed\":1,\"output_events_emitted\":1,\"events_"
                          "filtered\":0,\"events_late\":0,\"errors\":0,"
                          "\"dead_lettered\":0,\"operators_total\":0,\"operators\":[]}");
    rig_reply_free(&reply);
    rig_close(&rig);
}
TEST(requests_are_counted_by_route)
{
    struct rig rig;
    rig_open(&rig, &(struct rig_options){0});
    CHECK_STR(rig_error(rig_get(&rig, "/api/v1/pipelines/x")), "404 pipeline_not_found");
    CHECK_STR(rig_error(rig_get(&rig, "/api/v1/pipelines/y")), "404 pipeline_not_found");
    struct rig_reply reply = rig_get(&rig, "/metrics");
    CHECK(strstr(reply.body,
                 "perun_http_requests_total{method=\"GET\",route=\"/api/v1/pipelines/{id}\",status=\"404\"} 2\n") !=
          NULL);
    CHECK(strstr(reply.body, "perun_build_info{version=\"") != NULL);
    CHECK(strstr(reply.body, "process_resident_memory_bytes") != NULL);
    CHECK(strncmp(rig_header(&reply, "content-type"), "text/plain; version=0.0.4", 25) == 0);
    rig_reply_free(&reply);
    rig_close(&rig);
}
