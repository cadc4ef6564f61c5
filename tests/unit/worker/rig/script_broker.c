/* Implements the scripted MQTT broker. See script_broker.h. */
#include "tests/unit/worker/rig/script_broker.h"

#include <arpa/inet.h>
#include <linux/filter.h>
#include <netinet/in.h>
#include <poll.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/macros.h"

#define POLL_MS 20
#define BACKLOG_PAUSE_MS 2500

static const uint8_t connack_5[] = { 0x20, 3, 0, 0, 0 }, connack_311[] = { 0x20, 2, 0, 0 }, connack_resumed[] = { 0x20, 2, 1, 0 };
static const uint8_t refusal_5[] = { 0x20, 3, 0, 0x84, 0 };

struct visitor {
    struct script_broker *broker;
    int fd;
    struct bytes_buffer input;
    size_t length; /* Body length of the last packet read. */
    bool is_v5;
};
void socket_deafen(int fd, bool is_deaf)
{
    struct sock_filter nothing = BPF_STMT(BPF_RET | BPF_K, 0);
    struct sock_fprog program = { 1, &nothing };
    int none = 0;
    int rc = is_deaf ? setsockopt(fd, SOL_SOCKET, SO_ATTACH_FILTER, &program, sizeof program)
                     : setsockopt(fd, SOL_SOCKET, SO_DETACH_FILTER, &none, sizeof none);
    INVARIANT(rc == 0);
}
/* Reads the next packet into `body` and returns its first header byte. Returns -1 if the client disconnects or the
 * connection must be closed. */
static int visitor_packet(struct visitor *v, uint8_t body[256])
{
    for (;;) {
        /* Test packets are short, so the Remaining Length fits in one byte. */
        size_t length = v->input.length >= 2 ? v->input.data[1] : 0;
        if (v->input.length >= 2 && v->input.length >= 2 + length) {
            int first = v->input.data[0];
            memcpy(body, v->input.data + 2, length);
            v->length = length;
            bytes_buffer_consume(&v->input, 2 + length);
            return first;
        }
        struct pollfd poller = { .fd = v->fd, .events = POLLIN };
        if (atomic_load(&v->broker->is_stopping) || atomic_exchange(&v->broker->is_hanging_up, false)) return -1;
        if (atomic_load(&v->broker->is_going_deaf)) {
            socket_deafen(v->fd, true);
            atomic_store(&v->broker->is_going_deaf, false);
        }
        if (poll(&poller, 1, POLL_MS) <= 0) continue;
        ssize_t got = recv(v->fd, bytes_buffer_reserve(&v->input, 4096), 4096, 0);
        if (got <= 0) return -1;
        v->input.length += (size_t)got;
    }
}
static void visitor_send(const struct visitor *v, const uint8_t *data, size_t length)
{
    if (length > 0) (void)!send(v->fd, data, length, MSG_NOSIGNAL);
}
static bool visitor_has(struct visitor *v, enum script_kind kind)
{
    pthread_mutex_lock(&v->broker->mutex);
    bool has = v->broker->kind == kind;
    pthread_mutex_unlock(&v->broker->mutex);
    return has;
}
static bool visitor_has_only_qos_1(struct visitor *v)
{
    return visitor_has(v, SCRIPT_QOS_1) || visitor_has(v, SCRIPT_QOS_1_UNSAID);
}
static void visitor_subscribed_at_qos_1(struct visitor *v, const uint8_t *body)
{
    uint8_t suback[16] = { 0x90, 2, body[0], body[1] }, granted = visitor_has(v, SCRIPT_QOS_1) ? 1 : 2;
    for (size_t at = 2; at + 2 < v->length && suback[1] < 14; at += 3u + body[at + 1]) suback[2 + suback[1]++] = granted;
    visitor_send(v, suback, 2u + suback[1]);
}
static void visitor_published(struct visitor *v, const uint8_t *body)
{
    atomic_fetch_add(&v->broker->publications, 1);
    const uint8_t *id = body + 2 + body[1];
    if (visitor_has_only_qos_1(v)) visitor_send(v, (const uint8_t[]){ 0x40, 2, id[0], id[1] }, 4);
}
static void visitor_subscribed(const struct visitor *v, const uint8_t *body)
{
    uint8_t suback[] = { 0x90, 4, body[0], body[1], 0, 1 };
    if (v->is_v5) {
        visitor_send(v, suback, sizeof suback);
        return;
    }
    suback[1] = 3, suback[4] = 1;
    visitor_send(v, suback, sizeof suback - 1);
}
/* Sends the scripted bytes if the current script is `when`. Returns true if the connection must then be closed. */
static bool visitor_answer(struct visitor *v, enum script_kind when)
{
    struct script_broker *broker = v->broker;
    pthread_mutex_lock(&broker->mutex);
    bool is_now = broker->kind == when, is_over = is_now && broker->is_closing_after;
    if (is_now) visitor_send(v, broker->bytes, broker->bytes_count);
    pthread_mutex_unlock(&broker->mutex);
    return is_over;
}
static bool visitor_connect(struct visitor *v, const uint8_t *body)
{
    v->is_v5 = body[6] == 5;
    atomic_store(&v->broker->level, body[6]);
    pthread_mutex_lock(&v->broker->mutex);
    enum script_kind kind = v->broker->kind;
    pthread_mutex_unlock(&v->broker->mutex);
    if (kind == SCRIPT_BYTES) return visitor_answer(v, kind);
    bool is_refused = v->is_v5 && (kind == SCRIPT_ONLY_311 || kind == SCRIPT_ONLY_311_HANGS_UP || visitor_has_only_qos_1(v));
    if (is_refused && kind == SCRIPT_ONLY_311) visitor_send(v, refusal_5, sizeof refusal_5);
    if (is_refused) return true;
    if (v->is_v5) visitor_send(v, connack_5, sizeof connack_5);
    else if (visitor_has_only_qos_1(v) && v->broker->has_session) visitor_send(v, connack_resumed, sizeof connack_resumed);
    else visitor_send(v, connack_311, sizeof connack_311);
    v->broker->has_session = true;
    return visitor_answer(v, SCRIPT_BYTES_AFTER_CONNACK);
}
static void visitor_send_backlog(struct visitor *v)
{
    (void)visitor_answer(v, SCRIPT_BACKLOG);
    (void)poll(NULL, 0, BACKLOG_PAUSE_MS);
}
static void serve(struct visitor *v)
{
    static const uint8_t pong[] = { 0xd0, 0 };
    uint8_t body[256];
    bool is_over = false;
    for (int first; !is_over && (first = visitor_packet(v, body)) >= 0;) {
        if (first == 0x10) is_over = visitor_connect(v, body);
        if (first == 0x82) {
            if (visitor_has(v, SCRIPT_BACKLOG)) visitor_send_backlog(v);
            if (visitor_has_only_qos_1(v)) visitor_subscribed_at_qos_1(v, body);
            else visitor_subscribed(v, body);
            is_over = visitor_answer(v, SCRIPT_BYTES_AFTER_SUBACK) || visitor_answer(v, SCRIPT_QOS_1) || visitor_answer(v, SCRIPT_QOS_1_UNSAID);
        }
        if (first == 0xc0 && !visitor_has(v, SCRIPT_MUTE)) visitor_send(v, pong, sizeof pong);
        if (first == 0xc0) atomic_fetch_add(&v->broker->pings, 1);
        if (first >> 4 == 3) visitor_published(v, body);
        if (first >> 4 == 6) atomic_fetch_add(&v->broker->releases, 1);
        if (first == 0xe0) is_over = true;
    }
}
static void *run(void *arg)
{
    struct script_broker *broker = arg;
    while (!atomic_load(&broker->is_stopping)) {
        struct pollfd poller = { .fd = broker->listener, .events = POLLIN };
        if (poll(&poller, 1, POLL_MS) <= 0) continue;
        struct visitor visitor = { .broker = broker, .fd = accept(broker->listener, NULL, NULL) };
        atomic_fetch_add(&broker->connections, 1);
        serve(&visitor);
        (void)close(visitor.fd);
        bytes_buffer_free(&visitor.input);
    }
    return NULL;
}
void script_broker_open(struct script_broker *broker)
{
    struct sockaddr_in address = { .sin_family = AF_INET };
    socklen_t length = sizeof address;
    *broker = (struct script_broker){ 0 };
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    broker->listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    INVARIANT(bind(broker->listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(broker->listener, 16) == 0);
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
