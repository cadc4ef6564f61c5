/* Tests that the probe distinguishes an MQTT broker from a port that merely accepts connections. */
#include "worker/connectors/mqtt/shared_ops.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "tests/unit/test.h"
#include "tests/unit/worker/rig/broker.h"
#include "tests/unit/worker/rig/script_broker.h"

#define LONG_TIMEOUT_MS 30000u /* Timeout for probes that expect a response. Long enough for a busy machine. */
#define SHORT_TIMEOUT_MS 300u /* Timeout for probes that expect no response. */

struct probe_result {
    bool is_done;
    char error[256]; /* Empty if the broker is reachable. */
};
static void on_result(void *self, const char *error)
{
    struct probe_result *probe_result = self;
    probe_result->is_done = true;
    (void)snprintf(probe_result->error, sizeof probe_result->error, "%s", error == NULL ? "" : error);
}
/* Probes `port` and returns the error, or "" on success. `param` and `value` add a connector parameter unless `param`
 * is NULL. */
static const char *probe_with_timeout(uint32_t timeout_ms, uint16_t port, const char *param, const char *value)
{
    static struct probe_result probe_result;
    struct connector_params params = {0};
    struct text_builder why = {0};
    char number[8];
    uv_loop_t loop;
    (void)snprintf(number, sizeof number, "%u", port);
    int rc = connector_params_add(&params, TEXT("host"), TEXT("127.0.0.1"), NULL, &why);
    if (rc == 0) rc = connector_params_add(&params, TEXT("port"), text_of(number), NULL, &why);
    if (rc == 0 && param != NULL) rc = connector_params_add(&params, text_of(param), text_of(value), NULL, &why);
    INVARIANT(rc == 0 && uv_loop_init(&loop) == 0);
    probe_result = (struct probe_result){0};
    struct probe *probe = mqtt_probe_ops.open(&(struct probe_request){.loop = &loop,
                                                                      .params = &params,
                                                                      .session_id = "perun-1",
                                                                      .timeout_ms = timeout_ms,
                                                                      .on_result = on_result,
                                                                      .self = &probe_result});
    INVARIANT(probe != NULL);
    while (!probe_result.is_done) (void)uv_run(&loop, UV_RUN_ONCE);
    probe_drop(probe);
    (void)uv_run(&loop, UV_RUN_DEFAULT);
    INVARIANT(uv_loop_close(&loop) == 0);
    connector_params_free(&params);
    return probe_result.error;
}
static const char *run_probe(uint16_t port, const char *param, const char *value)
{
    return probe_with_timeout(LONG_TIMEOUT_MS, port, param, value);
}

TEST(probe_accepts_login_refusals_but_reports_connection_errors)
{
    struct broker broker, guarded, tls;
    char ca_file[96];
    broker_start(&broker);
    broker_start_with_password(&guarded, "u", "p");
    broker_start_tls(&tls);
    (void)snprintf(ca_file, sizeof ca_file, "%s/ca.pem", tls.directory);
    CHECK_STR(run_probe(broker.port, NULL, NULL), "");
    CHECK_STR(run_probe(broker.port, "version", "3.1.1"), "");
    CHECK_STR(run_probe(guarded.port, NULL, NULL), "");
    CHECK_STR(run_probe(tls.port, "ca_file", ca_file), "");
    CHECK(strstr(run_probe(tls.port, "tls", "true"), "certificate") != NULL);
    CHECK(strstr(run_probe(tls.port, "ca_file", "/nowhere"), "ca_file: cannot read the file") != NULL);
    CHECK(run_probe(tls.port, NULL, NULL)[0] != '\0');
    broker_stop(&broker);
    CHECK(strstr(run_probe(broker.port, NULL, NULL), ": connection refused") != NULL);
    broker_destroy(&broker);
    broker_destroy(&guarded);
    broker_destroy(&tls);
}

#define BYTES(...) \
    (struct bytes) \
    { \
        (const uint8_t[]){__VA_ARGS__}, sizeof((const uint8_t[]){__VA_ARGS__}) \
    }
TEST(probe_validates_the_connack)
{
    struct script_broker script;
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_ONLY_311, (struct bytes){0}, false);
    CHECK_STR(run_probe(script.port, NULL, NULL), "");
    script_broker_set(&script, SCRIPT_ONLY_311_DISCONNECTS, (struct bytes){0}, false);
    CHECK_STR(run_probe(script.port, NULL, NULL), "");
    script_broker_set(&script, SCRIPT_BYTES, BYTES(0x20, 3, 0, 0x88, 0), false);
    CHECK(strstr(run_probe(script.port, NULL, NULL), ": broker unavailable") != NULL);
    script_broker_set(&script, SCRIPT_BYTES, BYTES(0xe0, 1, 0xa0), false);
    CHECK(strstr(run_probe(script.port, NULL, NULL), ": maximum connect time reached") != NULL);
    script_broker_set(&script, SCRIPT_BYTES, BYTES('H', 'T', 'T', 'P', '/', '1', '.', '1', ' ', '4', '0', '0'), false);
    CHECK(strstr(run_probe(script.port, NULL, NULL), ": protocol error") != NULL);
    script_broker_set(&script, SCRIPT_BYTES, BYTES(0x20), false);
    CHECK(strstr(probe_with_timeout(SHORT_TIMEOUT_MS, script.port, NULL, NULL), ": no response") != NULL);
    script_broker_close(&script);
}

TEST(probe_fails_if_the_port_only_listens)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    INVARIANT(bind(listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(listener, 16) == 0);
    INVARIANT(getsockname(listener, (struct sockaddr *)&address, &length) == 0);
    CHECK(strstr(probe_with_timeout(SHORT_TIMEOUT_MS, ntohs(address.sin_port), NULL, NULL), ": no response") != NULL);
    CHECK(strstr(probe_with_timeout(SHORT_TIMEOUT_MS, ntohs(address.sin_port), "websocket", "/mqtt"),
                 ": no response") != NULL);
    (void)close(listener);
}
