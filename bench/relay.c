/* Helper programs for the relay benchmark. Both use perun's MQTT codec.
 *
 * bench_relay relay PORT QOS IN [OUT]
 *   Republishes messages from topic IN to topic OUT until the broker disconnects. This shows the maximum throughput of
 *   one broker connection. Without OUT, it only acknowledges the messages, which is the least that a subscriber can do.
 *
 * bench_relay stub QOS COUNT [each]
 *   Runs a minimal broker for one client, so that the client is the bottleneck. It prints `port=N`, sends COUNT
 *   messages and prints `in=N out=N seconds=S` once they are acknowledged. At QoS 1 and 2, the send window is the
 *   client's Receive Maximum. With `each`, every packet is written separately and every acknowledgement refills the
 *   window. */
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/bytes.h"
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/text.h"
#include "worker/connectors/mqtt/codec.h"

#define READ_BYTES (256u << 10)
#define BATCH 256u /* Maximum number of messages that the stub encodes per write. */
/* Send window if the client sets no Receive Maximum. Matches the default of Mosquitto. */
#define STUB_WINDOW 20u
#define PAYLOAD_BYTES 150

struct peer {
    int fd;
    uint8_t qos;
    bool is_v5;
    struct bytes_buffer in, out;
    const char *topic_in, *topic_out;
    uint64_t sent, acked, received, count;
    uint32_t window; /* Maximum number of unacknowledged messages sent to the client. */
    uint64_t start_ns;
    uint16_t next_id;
    bool is_unbatched; /* Write each packet separately. */
};
typedef void (*packet_fn)(struct peer *peer, const struct mqtt_frame *frame, struct bytes body);

static void die(const char *message)
{
    (void)fprintf(stderr, "bench_relay: %s: %s\n", message, strerror(errno));
    exit(1);
}
static uint32_t parse_number(const char *text)
{
    return (uint32_t)strtoul(text, NULL, 10);
}
static void peer_flush(struct peer *p)
{
    size_t done = 0;
    while (done < p->out.length) {
        ssize_t sent = send(p->fd, p->out.data + done, p->out.length - done, MSG_NOSIGNAL | MSG_DONTWAIT);
        if (sent < 0 && errno != EAGAIN && errno != EINTR) exit(0);
        if (sent <= 0) break;
        done += (size_t)sent;
    }
    bytes_buffer_consume(&p->out, done);
}
/* Reads once and handles all complete packets. Returns false if the peer disconnected. */
static bool peer_read(struct peer *p, packet_fn on_packet)
{
    ssize_t got = recv(p->fd, bytes_buffer_reserve(&p->in, READ_BYTES), READ_BYTES, MSG_DONTWAIT);
    if (got < 0 && (errno == EAGAIN || errno == EINTR)) return true;
    if (got <= 0) return false;
    p->in.length += (size_t)got;
    size_t used = 0;
    struct mqtt_frame frame;
    while (mqtt_frame_read(bytes_of(p->in.data + used, p->in.length - used), &frame) == 0) {
        size_t packet_bytes = frame.head_bytes + frame.body_bytes;
        if (p->in.length - used < packet_bytes) break;
        on_packet(p, &frame, bytes_of(p->in.data + used + frame.head_bytes, frame.body_bytes));
        used += packet_bytes;
    }
    bytes_buffer_consume(&p->in, used);
    return true;
}

/* ---- Relay ---- */
static void relay_on_publish(struct peer *p, const struct mqtt_publish *publish)
{
    if (p->topic_out != NULL) {
        struct mqtt_publish out = {.topic = text_of(p->topic_out), .payload = publish->payload, .qos = publish->qos};
        if (publish->qos > 0) out.id = p->next_id = (uint16_t)(p->next_id % 65000u + 1);
        mqtt_publish_write(&p->out, &out, false);
    }
    if (publish->qos > 0) mqtt_ack_write(&p->out, MQTT_PUBACK, publish->id);
}
static void relay_on_packet(struct peer *p, const struct mqtt_frame *frame, struct bytes body)
{
    struct mqtt_publish publish;
    switch ((int)mqtt_frame_type(frame)) {
    case MQTT_CONNACK:
        mqtt_subscribe_write(
            &p->out,
            &(struct mqtt_subscribe){
                .id = 65535, .filters = &(struct mqtt_filter){.filter = p->topic_in, .qos = p->qos}, .count = 1},
            false);
        return;
    case MQTT_SUBACK: (void)printf("ready\n"), (void)fflush(stdout); return;
    case MQTT_PUBLISH:
        if (mqtt_publish_read(frame->first, body, false, &publish) == 0) relay_on_publish(p, &publish);
        return;
    default: return;
    }
}
static int relay(char **argv)
{
    struct peer p = {.fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0),
                     .qos = (uint8_t)parse_number(argv[1]),
                     .topic_in = argv[2],
                     .topic_out = argv[3]};
    struct sockaddr_in address = {.sin_family = AF_INET,
                                  .sin_port = htons((uint16_t)parse_number(argv[0])),
                                  .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int one = 1;
    if (p.fd < 0 || connect(p.fd, (struct sockaddr *)&address, sizeof address) != 0) die("connect");
    (void)setsockopt(p.fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    mqtt_connect_write(&p.out, &(struct mqtt_connect){.client_id = "bench-relay", .keepalive_s = 60, .is_clean = true});
    do {
        peer_flush(&p);
        struct pollfd polled = {.fd = p.fd, .events = (short)(POLLIN | (p.out.length > 0 ? POLLOUT : 0))};
        if (poll(&polled, 1, -1) < 0 && errno != EINTR) die("poll");
    } while (peer_read(&p, relay_on_packet));
    return 0;
}

/* ---- Stub broker ---- */
static void stub_send(struct peer *p)
{
    static char payload[PAYLOAD_BYTES];
    for (uint32_t i = 0; i < BATCH && p->sent < p->count && p->out.length < READ_BYTES; i++) {
        if (p->qos > 0 && p->sent - p->acked >= p->window) return;
        int bytes =
            snprintf(payload, sizeof payload, "{\"event_type\":\"SensorReading\",\"seq\":%llu,\"temperature\":%s}",
                     (unsigned long long)p->sent, p->sent % 2 == 0 ? "75.5" : "20.5");
        memset(payload + bytes, ' ', sizeof payload - (size_t)bytes);
        struct mqtt_publish publish = {
            .topic = TEXT("in/0"), .payload = bytes_of(payload, sizeof payload), .qos = p->qos};
        if (p->qos > 0) publish.id = (uint16_t)(p->sent % 65000u + 1);
        mqtt_publish_write(&p->out, &publish, p->is_v5);
        p->sent++;
        if (p->is_unbatched) peer_flush(p);
    }
}
/* Returns the Receive Maximum of an MQTT 5 CONNECT. Assumes perun's client, whose only other property is the session
 * expiry. */
static uint32_t stub_window(struct bytes body)
{
    size_t at = 11 + (body.length > 11 && body.data[11] == 0x11 ? 5u : 0u);
    if (body.length < at + 3 || body.data[at] != 0x21) return STUB_WINDOW;
    return (uint32_t)body.data[at + 1] << 8 | body.data[at + 2];
}
static void stub_on_connect(struct peer *p, struct bytes body)
{
    static const uint8_t connack_v3[] = {0x20, 2, 0, 0}, connack_v5[] = {0x20, 3, 0, 0, 0};
    p->is_v5 = body.length > 6 && body.data[6] == 5;
    p->window = p->is_v5 ? stub_window(body) : STUB_WINDOW;
    bytes_buffer_append(&p->out, p->is_v5 ? connack_v5 : connack_v3, p->is_v5 ? sizeof connack_v5 : sizeof connack_v3);
}
static void stub_on_subscribe(struct peer *p, struct bytes body)
{
    uint8_t granted = body.data[body.length - 1] & 3u;
    uint8_t suback[] = {0x90, p->is_v5 ? 4 : 3, body.data[0], body.data[1], p->is_v5 ? 0 : granted, granted};
    bytes_buffer_append(&p->out, suback, p->is_v5 ? 6u : 5u);
    p->start_ns = clock_monotonic_ns();
}
/* Called when a delivery completes, on PUBACK at QoS 1 or PUBCOMP at QoS 2. */
static void stub_on_acked(struct peer *p)
{
    p->acked++;
    if (p->is_unbatched) stub_send(p);
}
static void stub_respond(struct peer *p, enum mqtt_type type, struct bytes body)
{
    mqtt_ack_write(&p->out, type, (uint16_t)(body.data[0] << 8 | body.data[1]));
    if (p->is_unbatched) peer_flush(p);
}
static void stub_on_packet(struct peer *p, const struct mqtt_frame *frame, struct bytes body)
{
    struct mqtt_publish publish;
    switch ((int)mqtt_frame_type(frame)) {
    case MQTT_CONNECT: stub_on_connect(p, body); return;
    case MQTT_SUBSCRIBE: stub_on_subscribe(p, body); return;
    case MQTT_PUBACK:
    case MQTT_PUBCOMP: stub_on_acked(p); return;
    case MQTT_PUBREC: stub_respond(p, MQTT_PUBREL, body); return;
    case MQTT_PUBREL: stub_respond(p, MQTT_PUBCOMP, body); return;
    case MQTT_PUBLISH:
        if (mqtt_publish_read(frame->first, body, p->is_v5, &publish) != 0) die("malformed PUBLISH");
        p->received++;
        if (publish.qos > 0) mqtt_ack_write(&p->out, publish.qos == 2 ? MQTT_PUBREC : MQTT_PUBACK, publish.id);
        if (p->is_unbatched) peer_flush(p);
        return;
    default: return;
    }
}
static bool stub_is_done(const struct peer *p)
{
    return p->sent == p->count && (p->qos == 0 || p->acked == p->count) && p->received >= p->count / 2;
}
static void stub_serve(struct peer *p)
{
    while (!stub_is_done(p)) {
        if (p->start_ns != 0) stub_send(p);
        peer_flush(p);
        bool has_more = p->start_ns != 0 && p->qos == 0 && p->sent < p->count;
        struct pollfd polled = {.fd = p->fd, .events = (short)(POLLIN | (p->out.length > 0 || has_more ? POLLOUT : 0))};
        if (poll(&polled, 1, 10000) <= 0) die("timed out waiting for the client");
        if ((polled.revents & (POLLIN | POLLHUP | POLLERR)) != 0 && !peer_read(p, stub_on_packet))
            die("the client disconnected");
    }
    (void)printf("in=%llu out=%llu seconds=%.6f\n", (unsigned long long)p->sent, (unsigned long long)p->received,
                 (double)(clock_monotonic_ns() - p->start_ns) / 1e9);
}
static int stub(char **argv)
{
    struct peer p = {
        .qos = (uint8_t)parse_number(argv[0]), .count = parse_number(argv[1]), .is_unbatched = argv[2] != NULL};
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    int one = 1, listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (listener < 0 || bind(listener, (struct sockaddr *)&address, length) != 0 || listen(listener, 8) != 0)
        die("listen");
    if (getsockname(listener, (struct sockaddr *)&address, &length) != 0) die("getsockname");
    (void)printf("port=%u\n", ntohs(address.sin_port));
    (void)fflush(stdout);
    p.fd = accept(listener, NULL, NULL);
    if (p.fd < 0) die("accept");
    (void)setsockopt(p.fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    stub_serve(&p);
    return 0;
}
int main(int argc, char **argv)
{
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    if ((argc == 5 || argc == 6) && strcmp(argv[1], "relay") == 0) return relay(argv + 2);
    if ((argc == 4 || (argc == 5 && strcmp(argv[4], "each") == 0)) && strcmp(argv[1], "stub") == 0)
        return stub(argv + 2);
    (void)fprintf(stderr, "usage: bench_relay relay PORT QOS IN [OUT] | stub QOS COUNT [each]\n");
    return 2;
}
