/* Tests that the probe distinguishes an MQTT broker from a port that merely accepts connections. */
#include "worker/mqtt/probe.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "tests/unit/test.h"
#include "tests/unit/worker/rig/broker.h"
#include "tests/unit/worker/rig/script_broker.h"

#define PATIENCE_MS 30000u /* Timeout for probes that expect a response. Long enough for a busy machine. */
#define BRIEF_MS 300u /* Timeout for probes that expect no response. */

struct asked {
    bool is_answered;
    char why_not[256]; /* Empty if the broker is reachable. */
};
static void on_answered(void *self, const char *why_not)
{
    struct asked *asked = self;
    asked->is_answered = true;
    (void)snprintf(asked->why_not, sizeof asked->why_not, "%s", why_not == NULL ? "" : why_not);
}
/* Probes `port` and returns the error, or "" on success. `param` and `value` add a connector parameter unless `param`
 * is NULL. */
static const char *ask_within(uint32_t patience_ms, uint16_t port, const char *more, const char *value)
{
    static struct asked asked;
    struct connector_params params = { 0 };
    struct mqtt_probe_target target = { .client_id = "perun-1", .patience_ms = patience_ms };
    struct text_builder why = { 0 };
    char number[8];
    uv_loop_t loop;
    (void)snprintf(number, sizeof number, "%u", port);
    int rc = connector_params_add(&params, TEXT("host"), TEXT("127.0.0.1"), NULL, &why);
    if (rc == 0) rc = connector_params_add(&params, TEXT("port"), text_of(number), NULL, &why);
    /* Only the Paho client supports WebSocket. */
    if (rc == 0) rc = connector_params_add(&params, TEXT("client"), TEXT("paho"), NULL, &why);
    if (rc == 0 && more != NULL) rc = connector_params_add(&params, text_of(more), text_of(value), NULL, &why);
    if (rc == 0) rc = mqtt_options_read(&target.broker, &params, &why);
    INVARIANT(rc == 0 && uv_loop_init(&loop) == 0);
    asked = (struct asked){ 0 };
    struct mqtt_probe *probe = mqtt_probe_open(&loop, &target, on_answered, &asked);
    while (!asked.is_answered) (void)uv_run(&loop, UV_RUN_ONCE);
    mqtt_probe_drop(probe);
    (void)uv_run(&loop, UV_RUN_DEFAULT);
    INVARIANT(uv_loop_close(&loop) == 0);
    connector_params_free(&params);
    return asked.why_not;
}
static const char *ask(uint16_t port, const char *more, const char *value)
{
    return ask_within(PATIENCE_MS, port, more, value);
}

TEST(probe_accepts_login_refusals_but_reports_connection_errors)
{
    struct broker broker, guarded, tls;
    char ca_file[96];
    broker_start(&broker);
    broker_start_guarded(&guarded, "u", "p");
    broker_start_tls(&tls);
    (void)snprintf(ca_file, sizeof ca_file, "%s/ca.pem", tls.folder);
    CHECK_STR(ask(broker.port, NULL, NULL), "");
    CHECK_STR(ask(broker.port, "version", "3.1.1"), "");
    CHECK_STR(ask(guarded.port, NULL, NULL), "");
    CHECK_STR(ask(tls.port, "ca_file", ca_file), "");
    CHECK(strstr(ask(tls.port, "tls", "true"), "certificate") != NULL);
    CHECK(strstr(ask(tls.port, "ca_file", "/nowhere"), "cannot load the TLS certificate or key files") != NULL);
    CHECK(ask(tls.port, NULL, NULL)[0] != '\0');
    broker_stop(&broker);
    CHECK(strstr(ask(broker.port, NULL, NULL), ": connection refused") != NULL);
    broker_end(&broker);
    broker_end(&guarded);
    broker_end(&tls);
}

#define BYTES(...) (struct bytes){ (const uint8_t[]){ __VA_ARGS__ }, sizeof((const uint8_t[]){ __VA_ARGS__ }) }
TEST(probe_validates_the_connack)
{
    struct script_broker script;
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_ONLY_311, (struct bytes){ 0 }, false);
    CHECK_STR(ask(script.port, NULL, NULL), "");
    script_broker_set(&script, SCRIPT_ONLY_311_HANGS_UP, (struct bytes){ 0 }, false);
    CHECK_STR(ask(script.port, NULL, NULL), "");
    script_broker_set(&script, SCRIPT_BYTES, BYTES(0x20, 3, 0, 0x88, 0), false);
    CHECK(strstr(ask(script.port, NULL, NULL), ": broker unavailable") != NULL);
    script_broker_set(&script, SCRIPT_BYTES, BYTES('H', 'T', 'T', 'P', '/', '1', '.', '1', ' ', '4', '0', '0'), false);
    CHECK(strstr(ask(script.port, NULL, NULL), ": protocol error") != NULL);
    script_broker_set(&script, SCRIPT_BYTES, BYTES(0x20), false);
    CHECK(strstr(ask_within(BRIEF_MS, script.port, NULL, NULL), ": no response") != NULL);
    script_broker_close(&script);
}

TEST(probe_fails_if_the_port_only_listens)
{
    struct sockaddr_in address = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
    socklen_t length = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    INVARIANT(bind(listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(listener, 16) == 0);
    INVARIANT(getsockname(listener, (struct sockaddr *)&address, &length) == 0);
    CHECK(strstr(ask_within(BRIEF_MS, ntohs(address.sin_port), NULL, NULL), ": no response") != NULL);
    /* For WebSocket, the probe checks only that the port accepts connections. */
    CHECK_STR(ask(ntohs(address.sin_port), "websocket", "/mqtt"), "");
    (void)close(listener);
}
