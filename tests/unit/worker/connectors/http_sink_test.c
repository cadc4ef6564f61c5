/* Tests starting and stopping an HTTP connector. tests/process/connectors/http_sink_test.py covers the handling of
 * responses. */
#include <stdio.h>

#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

/* An MQTT broker can act as the server, because the connector is considered up as soon as its TCP connection opens. */
TEST(an_idle_http_connector_closes)
{
    struct broker server;
    struct rig rig;
    char url[64];
    broker_start(&server);
    (void)snprintf(url, sizeof url, "http://127.0.0.1:%u/", server.port);
    struct named_text params[] = {{"url", url}};
    struct connector_def connector = {.name = "hook", .type = "http", .params = params, .params_count = 1};
    struct run_assignment spec = {.pipeline_id = "p1",
                                  .group = "grp",
                                  .name = "px",
                                  .epoch = 1,
                                  .replicas = 1,
                                  .source = "stream Out = Reading.to(hook)",
                                  .connectors = &connector,
                                  .connectors_count = 1};
    rig_open_owner(&rig);
    CHECK_INT(host_start(rig.host, &spec), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(host_stop(rig.host, "p1", 1, false));
    CHECK(rig_until_state(&rig, RUN_STOPPED));
    rig_close(&rig);
    broker_destroy(&server);
}
