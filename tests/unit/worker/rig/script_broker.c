/* Implements the scripted MQTT broker. See script_broker.h. */
#include "tests/unit/worker/rig/script_broker.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <poll.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/macros.h"
#include "tests/unit/dead_host.h"

#define POLL_MS 20
#define QUEUED_PAUSE_MS 2500

static const uint8_t connack_5[] = {0x20, 3, 0, 0, 0}, connack_311[] = {0x20, 2, 0, 0},
                     connack_resumed[] = {0x20, 2, 1, 0};
static const uint8_t refusal_5[] = {0x20, 3, 0, 0x84, 0};

struct conn {
    struct script_broker *broker;
    int fd;
    struct bytes_buffer input;
    size_t length; /* Body length of the last packet read. */
    bool is_v5;
    bool has_subscribed; /* The script follows only the first SUBSCRIBE. */
};
/* Reads the next packet into `body` and returns its first header byte. Returns -1 if the client disconnects or the
 * connection must be closed. */
static int conn_read_packet(struct conn *c, uint8_t body[256])
{
    for (;;) {
        /* Test packets are short, so the Remaining Length fits in one byte. */
        size_t length = c->input.length >= 2 ? c->input.data[1] : 0;
        if (c->input.length >= 2 && c->input.length >= 2 + length) {
            int first = c->input.data[0];
            memcpy(body, c->input.data + 2, length);
            c->length = length;
            bytes_buffer_consume(&c->input, 2 + length);
            return first;
        }
        struct pollfd poller = {.fd = c->fd, .events = POLLIN};
        if (atomic_load(&c->broker->is_stopping) || atomic_exchange(&c->broker->should_disconnect, false)) return -1;
        if (atomic_load(&c->broker->should_drop_packets)) {
            socket_drop_incoming(c->fd, true);
            atomic_store(&c->broker->should_drop_packets, false);
        }
        if (poll(&poller, 1, POLL_MS) <= 0) continue;
        ssize_t got = recv(c->fd, bytes_buffer_reserve(&c->input, 4096), 4096, 0);
        if (got <= 0) return -1;
        c->input.length += (size_t)got;
    }
}
static void conn_send(const struct conn *c, const uint8_t *data, size_t length)
{
    if (length > 0) (void)!send(c->fd, data, length, MSG_NOSIGNAL);
}
static bool script_is(struct conn *c, enum script_kind kind)
{
    pthread_mutex_lock(&c->broker->mutex);
    bool has = c->broker->kind == kind;
    pthread_mutex_unlock(&c->broker->mutex);
    return has;
}
static bool script_is_qos_1(struct conn *c)
{
    return script_is(c, SCRIPT_QOS_1) || script_is(c, SCRIPT_QOS_1_UNANNOUNCED);
}
static void handle_subscribe_qos_1(struct conn *c, const uint8_t *body)
{
    uint8_t suback[16] = {0x90, 2, body[0], body[1]}, granted = script_is(c, SCRIPT_QOS_1) ? 1 : 2;
    for (size_t at = 2; at + 2 < c->length && suback[1] < 14; at += 3u + body[at + 1])
        suback[2 + suback[1]++] = granted;
    conn_send(c, suback, 2u + suback[1]);
}
static void handle_publish(struct conn *c, const uint8_t *body)
{
    atomic_fetch_add(&c->broker->publications, 1);
    const uint8_t *id = body + 2 + body[1];
    if (script_is_qos_1(c)) conn_send(c, (const uint8_t[]){0x40, 2, id[0], id[1]}, 4);
}
static void handle_subscribe(const struct conn *c, const uint8_t *body)
{
    uint8_t suback[] = {0x90, 4, body[0], body[1], 0, 1};
    if (c->is_v5) {
        conn_send(c, suback, sizeof suback);
        return;
    }
    suback[1] = 3, suback[4] = 1;
    conn_send(c, suback, sizeof suback - 1);
}
/* Sends the scripted bytes if the current script is `when`. Returns true if the connection must then be closed. */
static bool send_script(struct conn *c, enum script_kind when)
{
    struct script_broker *broker = c->broker;
    pthread_mutex_lock(&broker->mutex);
    bool is_now = broker->kind == when, should_close = is_now && broker->is_closing_after;
    if (is_now) conn_send(c, broker->bytes, broker->bytes_count);
    pthread_mutex_unlock(&broker->mutex);
    return should_close;
}
static bool handle_connect(struct conn *c, const uint8_t *body)
{
    c->is_v5 = body[6] == 5;
    atomic_store(&c->broker->level, body[6]);
    pthread_mutex_lock(&c->broker->mutex);
    enum script_kind kind = c->broker->kind;
    pthread_mutex_unlock(&c->broker->mutex);
    if (kind == SCRIPT_BYTES) return send_script(c, kind);
    bool is_refused =
        c->is_v5 && (kind == SCRIPT_ONLY_311 || kind == SCRIPT_ONLY_311_DISCONNECTS || script_is_qos_1(c));
    if (is_refused && kind == SCRIPT_ONLY_311) conn_send(c, refusal_5, sizeof refusal_5);
    if (is_refused) return true;
    if (c->is_v5)
        conn_send(c, connack_5, sizeof connack_5);
    else if (script_is_qos_1(c) && c->broker->has_session)
        conn_send(c, connack_resumed, sizeof connack_resumed);
    else
        conn_send(c, connack_311, sizeof connack_311);
    c->broker->has_session = true;
    return send_script(c, SCRIPT_BYTES_AFTER_CONNACK);
}
static void send_queued(struct conn *c)
{
    (void)send_script(c, SCRIPT_QUEUED);
    (void)poll(NULL, 0, QUEUED_PAUSE_MS);
}
static void serve(struct conn *c)
{
    static const uint8_t pong[] = {0xd0, 0};
    uint8_t body[256];
    bool should_close = false;
    for (int first; !should_close && (first = conn_read_packet(c, body)) >= 0;) {
        if (first == 0x10) should_close = handle_connect(c, body);
        if (first == 0x82) {
            if (script_is(c, SCRIPT_QUEUED) && !c->has_subscribed) send_queued(c);
            if (script_is_qos_1(c))
                handle_subscribe_qos_1(c, body);
            else
                handle_subscribe(c, body);
            should_close =
                !c->has_subscribed && (send_script(c, SCRIPT_BYTES_AFTER_SUBACK) || send_script(c, SCRIPT_QOS_1) ||
                                       send_script(c, SCRIPT_QOS_1_UNANNOUNCED));
            c->has_subscribed = true;
        }
        if (first == 0xc0 && !script_is(c, SCRIPT_MUTE)) conn_send(c, pong, sizeof pong);
        if (first == 0xc0) atomic_fetch_add(&c->broker->pings, 1);
        if (first >> 4 == 3) handle_publish(c, body);
        if (first >> 4 == 6) atomic_fetch_add(&c->broker->releases, 1);
        if (first == 0xe0) should_close = true;
    }
}
static void *run(void *arg)
{
    struct script_broker *broker = arg;
    while (!atomic_load(&broker->is_stopping)) {
        struct pollfd poller = {.fd = broker->listener, .events = POLLIN};
        if (poll(&poller, 1, POLL_MS) <= 0) continue;
        struct conn conn = {.broker = broker, .fd = accept(broker->listener, NULL, NULL)};
        atomic_fetch_add(&broker->connections, 1);
        serve(&conn);
        (void)close(conn.fd);
        bytes_buffer_free(&conn.input);
    }
    return NULL;
}
void script_broker_open(struct script_broker *broker)
{
    struct sockaddr_in address = {.sin_family = AF_INET};
    socklen_t length = sizeof address;
    *broker = (struct script_broker){0};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    broker->listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    INVARIANT(bind(broker->listener, (struct sockaddr *)&address, sizeof address) == 0 &&
              listen(broker->listener, 16) == 0);
    INVARIANT(getsockname(broker->listener, (struct sockaddr *)&address, &length) == 0);
    broker->port = ntohs(address.sin_port);
    pthread_mutex_init(&broker->mutex, NULL);
    INVARIANT(pthread_create(&broker->thread, NULL, run, broker) == 0);
}
void script_broker_set(struct script_broker *broker, enum script_kind kind, struct bytes bytes, bool is_closing_after)
{
    INVARIANT(bytes.length <= sizeof broker->bytes);
    pthread_mutex_lock(&broker->mutex);
    broker->kind = kind;
    broker->is_closing_after = is_closing_after;
    broker->bytes_count = bytes.length;
    if (bytes.length > 0) memcpy(broker->bytes, bytes.data, bytes.length);
    pthread_mutex_unlock(&broker->mutex);
}
void script_broker_close(struct script_broker *broker)
{
    atomic_store(&broker->is_stopping, true);
    (void)pthread_join(broker->thread, NULL);
    (void)close(broker->listener);
    pthread_mutex_destroy(&broker->mutex);
}
