/* Tests the contract of worker/connectors/api/sink.h on every connector. The test owns the connection and acts as its
 * receiver. The console is the file sink with a different descriptor, so it has no fixture of its own. */
#include <arpa/inet.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <unistd.h>

#include "common/base/workdir.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/catalog/connector_type.h"
#include "tests/unit/loop_until.h"
#include "tests/unit/test.h"
#include "worker/connectors/mqtt/codec.h"
#include "worker/connectors/registry.h"

#define UNLIMITED SIZE_MAX
#define HTTP_RESPONSE "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"
#define PUBACK_BYTES 4u
#define SERIES 0xabcu
#define QUEUED_MAX 10000u /* Every sink must apply backpressure before it has queued this many outputs. */

struct scene;

struct fixture {
    const char *type, *client;
    const char *scheme; /* NULL if the sink writes to a file. */
    /* Handles the first request in `in` and returns its size, or 0 if it is incomplete. */
    size_t (*serve)(struct scene *s, struct text in);
    size_t response_bytes;
    const char *timeout_param; /* NULL if the sink has no response timeout. Paho relies on the keepalive. */
};

struct scene {
    const struct fixture *fixture;
    struct data_thread thread;
    struct connector_params params;
    struct connection_stats stats;
    char target[64]; /* The URL or path. */

    struct connection *connection; /* NULL after on_closed. */
    bool is_in_call; /* True while the loop is not running, when callbacks are forbidden. */
    uint64_t published, settled, undelivered, connects, ends, capacities, closes;

    int listener, fd;
    size_t bytes_read, bytes_max; /* The receiver fails once it has read bytes_max bytes. */
    bool is_stalled; /* The receiver reads nothing. */
    size_t response_bytes_left; /* The receiver then sends nothing more on the current connection. */
    bool is_retrying; /* The owner reconnects after each failure, and outputs may be repeated. */
    struct bytes_buffer in;
    uint64_t received;
};

/* ---- Receivers ---- */

static const char *find(struct text in, struct text wanted)
{
    return memmem(in.data, in.length, wanted.data, wanted.length);
}

/* The payload of output n is the number n. Each output must arrive once, in order and with its identity. */
static void receive(struct scene *s, struct text request, struct text payload)
{
    char id[OUTPUT_ID_BYTES_MAX];
    uint64_t number;
    if (payload.length > LIMIT_PAYLOAD_BYTES_MAX) return;
    CHECK_INT(text_parse_u64(payload, UINT64_MAX, &number), 0);
    if (!s->is_retrying || number > s->received) CHECK_INT(number, ++s->received);
    CHECK(s->fixture->scheme == NULL ||
          find(request, output_id_format((struct output_id){SERIES, number}, id)) != NULL);
}

static void respond(struct scene *s, struct text response)
{
    size_t length = response.length < s->response_bytes_left ? response.length : s->response_bytes_left;
    s->response_bytes_left -= length;
    (void)send(s->fd, response.data, length, MSG_NOSIGNAL);
}

static size_t serve_file(struct scene *s, struct text in)
{
    struct text line, rest;
    if (!text_cut(in, '\n', &line, &rest)) return 0;
    receive(s, line, line);
    return line.length + 1;
}

static size_t serve_http(struct scene *s, struct text in)
{
    struct text separator = TEXT("\r\n\r\n"), header = TEXT("Content-Length: ");
    const char *end = find(in, separator);
    if (end == NULL) return 0;
    size_t head = (size_t)(end - in.data) + separator.length,
           body = strtoul(find(in, header) + header.length, NULL, 10);
    if (in.length < head + body) return 0;
    receive(s, text_slice(in.data, head), text_slice(in.data + head, body));
    respond(s, TEXT(HTTP_RESPONSE));
    return head + body;
}

static size_t serve_mqtt(struct scene *s, struct text in)
{
    struct mqtt_frame frame;
    struct mqtt_publish publish;
    if (mqtt_frame_read(bytes_of(in.data, in.length), &frame) != 0) return 0;
    size_t length = frame.head_bytes + frame.body_bytes;
    if (in.length < length) return 0;
    if (mqtt_frame_type(&frame) == MQTT_CONNECT) respond(s, TEXT("\x20\x03\0\0\0")); /* CONNACK */
    if (mqtt_frame_type(&frame) == MQTT_PINGREQ) respond(s, TEXT("\xd0\0")); /* PINGRESP */
    if (mqtt_frame_type(&frame) == MQTT_DISCONNECT) (void)shutdown(s->fd, SHUT_WR);
    if (mqtt_frame_type(&frame) != MQTT_PUBLISH) return length;
    OWNED(bytes_buffer) ack = {0};
    INVARIANT(mqtt_publish_read(frame.first, bytes_of(in.data + frame.head_bytes, frame.body_bytes), true, &publish) ==
              0);
    receive(s, text_slice(in.data, length), text_slice((const char *)publish.payload.data, publish.payload.length));
    mqtt_ack_write(&ack, MQTT_PUBACK, publish.id);
    respond(s, text_slice((const char *)ack.data, ack.length));
    return length;
}

static void drop_socket(struct scene *s)
{
    if (s->fixture->scheme == NULL) return;
    (void)close(s->fd);
    s->fd = -1;
    s->in.length = 0;
    s->response_bytes_left = UNLIMITED;
}

static void poll_receiver(struct scene *s)
{
    char buffer[65536];
    if (s->fd < 0) s->fd = accept4(s->listener, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
    ssize_t count = s->fd < 0 ? -1 : read(s->fd, buffer, sizeof buffer);
    if (count < 0) return;
    if (count == 0 || s->bytes_read + (size_t)count > s->bytes_max) {
        drop_socket(s);
        return;
    }
    s->bytes_read += (size_t)count;
    bytes_buffer_append(&s->in, buffer, (size_t)count);
    for (size_t used; (used = s->fixture->serve(s, text_slice((const char *)s->in.data, s->in.length))) > 0;)
        bytes_buffer_consume(&s->in, used);
}

/* Makes the receiver fail after `bytes` more bytes. A server then disconnects, and a file reaches its size limit. */
static void fail_after(struct scene *s, size_t bytes)
{
    struct rlimit limit;
    s->bytes_max = bytes == UNLIMITED ? UNLIMITED : s->bytes_read + bytes;
    if (s->fixture->scheme != NULL) return;
    (void)signal(SIGXFSZ, SIG_IGN);
    INVARIANT(getrlimit(RLIMIT_FSIZE, &limit) == 0);
    limit.rlim_cur = bytes == UNLIMITED ? limit.rlim_max : s->bytes_max;
    INVARIANT(setrlimit(RLIMIT_FSIZE, &limit) == 0);
}

static void open_receiver(struct scene *s)
{
    if (s->fixture->scheme == NULL) {
        (void)snprintf(s->target, sizeof s->target, "/tmp/perun-sink-XXXXXX");
        s->fd = mkstemp(s->target);
        return;
    }
    uint16_t port = test_port();
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    s->listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    (void)setsockopt(s->listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    INVARIANT(bind(s->listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(s->listener, 8) == 0);
    (void)snprintf(s->target, sizeof s->target, "%s://127.0.0.1:%u", s->fixture->scheme, port);
}

/* ---- The connection's owner ---- */

static struct scene *enter_callback(void *self)
{
    struct scene *s = self;
    INVARIANT(!s->is_in_call);
    return s;
}
static void on_connected(void *self, bool has_session UNUSED)
{
    enter_callback(self)->connects++;
}
static void on_ended(void *self, enum connection_end end UNUSED, const char *reason)
{
    enter_callback(self)->ends++;
    CHECK(reason[0] != '\0');
}
static void on_settled(void *self, uint32_t failed)
{
    struct scene *s = enter_callback(self);
    s->settled = s->connection->settled;
    CHECK_INT(failed, 0);
}
static void on_refused(void *self UNUSED, const struct connection_publication *publication UNUSED, const char *reason)
{
    test_fail(__FILE__, __LINE__, "an output was discarded: %s", reason);
}
static void on_undelivered(void *self, const struct connection_publication *publication)
{
    struct scene *s = enter_callback(self);
    CHECK_INT(publication->number, s->settled + ++s->undelivered);
    CHECK(publication->id.series == SERIES && publication->id.count == publication->number);
}
static void on_capacity(void *self)
{
    enter_callback(self)->capacities++;
}
static void on_closed(void *self)
{
    struct scene *s = enter_callback(self);
    s->connection = NULL;
    s->closes++;
}
static bool can_take(void *self UNUSED)
{
    return true;
}

static const struct connection_events events = {.on_connected = on_connected,
                                                .on_ended = on_ended,
                                                .on_settled = on_settled,
                                                .on_refused = on_refused,
                                                .on_undelivered = on_undelivered,
                                                .on_capacity = on_capacity,
                                                .on_closed = on_closed,
                                                .can_take = can_take};

struct goal {
    struct scene *scene;
    const uint64_t *counter;
    uint64_t value;
};
static bool is_reached(void *arg)
{
    const struct goal *goal = arg;
    struct scene *s = goal->scene;
    if (!s->is_stalled) poll_receiver(s);
    if (s->is_retrying && s->ends > 0) {
        s->ends = 0;
        s->connection->class->connect(s->connection);
    }
    return *goal->counter >= goal->value;
}
static bool wait_for(struct scene *s, const uint64_t *counter, uint64_t value)
{
    s->is_in_call = false;
    bool is_in_time = loop_until(&s->thread.loop, is_reached, &(struct goal){s, counter, value}, TEST_TIMEOUT_MS);
    s->is_in_call = true;
    return is_in_time;
}
static bool wait_delivered(struct scene *s)
{
    return wait_for(s, &s->settled, s->published) && wait_for(s, &s->received, s->published);
}
static bool connect_sink(struct scene *s)
{
    s->connection->class->connect(s->connection);
    return wait_for(s, &s->connects, s->connects + 1);
}
static bool close_sink(struct scene *s, enum connection_close how)
{
    s->connection->class->close(s->connection, how, s->is_stalled ? 100 : TEST_TIMEOUT_MS);
    return wait_for(s, &s->closes, s->closes + 1);
}
static void publish(struct scene *s, unsigned count)
{
    for (unsigned i = 0; i < count; i++) {
        OWNED(text_builder) payload = {0};
        text_append_u64(&payload, ++s->published);
        struct connection_publication output = {.topic = TEXT("out"),
                                                .payload = bytes_of(payload.data, payload.length),
                                                .delivery = DELIVERY_AT_LEAST_ONCE,
                                                .number = s->published,
                                                .id = {SERIES, s->published}};
        CHECK_INT(s->connection->class->sink->publish(s->connection, &output), 0);
    }
    s->connection->class->sink->flush(s->connection);
}

static void open_sink(struct scene *s, const char *param, const char *value)
{
    static const struct workdir workdir = {.path = "/tmp"};
    struct connection_options options = {.thread = &s->thread,
                                         .workdir = &workdir,
                                         .params = &s->params,
                                         .session_id = "contract",
                                         .stats = &s->stats,
                                         .events = &events,
                                         .self = s};
    const struct connection_class *class = connector_class_find(text_of(s->fixture->type), s->fixture->client);
    OWNED(text_builder) why = {0};
    INVARIANT(connector_params_add(&s->params, text_of(param), text_of(value), NULL, &why) == 0);
    INVARIANT(class->open(&s->connection, &options, &why) == 0);
}

static void run_scene(const struct fixture *fixture, void (*test)(struct scene *s))
{
    struct scene s = {.fixture = fixture,
                      .listener = -1,
                      .fd = -1,
                      .bytes_max = UNLIMITED,
                      .response_bytes_left = UNLIMITED,
                      .is_in_call = true};
    rng_init(&s.thread.rng, 1);
    INVARIANT(uv_loop_init(&s.thread.loop) == 0);
    INVARIANT(mailbox_open(&s.thread.mailbox, &s.thread.loop, thread_task_run, &s.thread) == 0);
    open_receiver(&s);
    open_sink(&s, fixture->scheme == NULL ? "path" : "url", s.target);
    test(&s);
    s.is_retrying = false;
    fail_after(&s, UNLIMITED);
    INVARIANT(s.connection == NULL || close_sink(&s, CONNECTION_ABANDON));
    if (s.fd >= 0) (void)close(s.fd);
    (void)(s.listener < 0 ? unlink(s.target) : close(s.listener));
    mailbox_close(s.thread.mailbox, NULL, NULL);
    (void)uv_run(&s.thread.loop, UV_RUN_DEFAULT);
    INVARIANT(uv_loop_close(&s.thread.loop) == 0);
    connector_params_free(&s.params);
    bytes_buffer_free(&s.in);
}

/* ---- The contract ---- */

#define ON_FIXTURE(name, label, ...) \
    TEST(label##_sink_##name) \
    { \
        run_scene(&(struct fixture){__VA_ARGS__}, name); \
    }
#define CONTRACT(name) \
    static void name(struct scene *s); \
    ON_FIXTURE(name, native, "mqtt", "native", "mqtt", serve_mqtt, PUBACK_BYTES, "response_timeout_ms") \
    ON_FIXTURE(name, paho, "mqtt", "paho", "mqtt", serve_mqtt, PUBACK_BYTES, NULL) \
    ON_FIXTURE(name, http, "http", NULL, "http", serve_http, sizeof HTTP_RESPONSE - 1, "timeout_ms") \
    ON_FIXTURE(name, file, "file", NULL, NULL, serve_file, 0, NULL) \
    static void name(struct scene *s)

/* If this test fails, add the new connector to CONTRACT, or to tests/process/connectors/sink_contract_test.py if it
 * needs a real server. */
TEST(every_sink_has_a_fixture)
{
    OWNED(text_builder) types = {0};
    connector_append_types(&types);
    CHECK_STR(text_builder_cstr(&types), "mqtt, http, alertmanager, postgres, nats, kafka, file, console");
}

CONTRACT(delivers_everything_before_a_graceful_close)
{
    publish(s, 3);
    CHECK(connect_sink(s));
    publish(s, 10);
    CHECK(close_sink(s, CONNECTION_KEEP_SESSION) && wait_delivered(s));
    CHECK_INT(s->undelivered + s->ends, 0);
}

CONTRACT(applies_backpressure_during_an_outage_and_loses_nothing)
{
    CHECK(connect_sink(s));
    fail_after(s, 0);
    publish(s, 1);
    CHECK(wait_for(s, &s->ends, 1));
    while (!s->connection->class->sink->is_full(s->connection) && s->published < QUEUED_MAX) publish(s, 1);
    CHECK(s->published < QUEUED_MAX && s->settled == 0);
    fail_after(s, UNLIMITED);
    s->capacities = 0;
    CHECK(connect_sink(s) && wait_delivered(s) && wait_for(s, &s->capacities, 1));
}

CONTRACT(completes_an_output_that_was_interrupted)
{
    CHECK(connect_sink(s));
    fail_after(s, 1);
    publish(s, 3);
    CHECK(wait_for(s, &s->ends, 1));
    fail_after(s, UNLIMITED);
    CHECK_INT(s->settled, 0);
    CHECK(connect_sink(s) && wait_delivered(s));
}

static void close_while_stalled(struct scene *s, enum connection_close how)
{
    publish(s, 2);
    CHECK(connect_sink(s) && wait_delivered(s));
    fail_after(s, 0);
    s->is_stalled = true;
    publish(s, 3);
    CHECK(close_sink(s, how));
    CHECK(s->settled == 2 && s->undelivered == 3);
}

CONTRACT(returns_undelivered_outputs_when_abandoned)
{
    close_while_stalled(s, CONNECTION_ABANDON);
}

CONTRACT(returns_undelivered_outputs_when_a_close_times_out)
{
    close_while_stalled(s, CONNECTION_KEEP_SESSION);
}

CONTRACT(recovers_from_a_stall_at_each_byte_of_a_response)
{
    if (s->fixture->timeout_param == NULL) return;
    CHECK(close_sink(s, CONNECTION_ABANDON));
    open_sink(s, s->fixture->timeout_param, "100");
    s->is_retrying = true;
    CHECK(connect_sink(s));
    for (size_t bytes = 0; bytes < s->fixture->response_bytes; bytes++) {
        s->response_bytes_left = bytes;
        publish(s, 2);
        CHECK(wait_delivered(s));
    }
}

CONTRACT(is_not_blocked_by_an_oversized_output)
{
    CHECK(connect_sink(s));
    void *zeros = mem_zalloc(LIMIT_PAYLOAD_BYTES_MAX + 1);
    struct connection_publication large = {.topic = TEXT("out"),
                                           .payload = bytes_of(zeros, LIMIT_PAYLOAD_BYTES_MAX + 1)};
    int rc = s->connection->class->sink->publish(s->connection, &large);
    free(zeros);
    CHECK(rc == 0 || rc == ERR_TOO_BIG);
    publish(s, 2);
    CHECK(wait_delivered(s));
}
