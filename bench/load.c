/* Load generator for drills and benchmarks. Publishes numbered events at a steady rate and writes a ledger with the
 * time at which each event was sent, acknowledged and received. It uses one thread and no MQTT library to minimize its
 * effect on the measurement.
 *
 * usage: bench_load --port P --ledger FILE [--host A] [--topics N] [--rate R] [--in PREFIX] [--out PREFIX]
 *                   [--window W] [--qos Q] [--ahead N] [--payload BYTES] [--fields N] [--seed S]
 *
 * Events are evenly spaced. With a nonzero --seed, they arrive randomly instead, as from independent devices.
 * --fields adds N numeric fields of 13 bytes each to every event.
 * --ahead limits the number of events sent but not yet received. Use it only with pipelines that forward every event.
 *
 * Commands on standard input: `rate N`, `stop` (stop publishing and wait for all acknowledgements), `quit`
 * Status on standard output: `ready`, `down source|sink`, `up source|sink`, `stopped published=N` */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <math.h>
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
#include "common/base/macros.h"
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "common/base/text.h"
#include "worker/connectors/mqtt/codec.h"

#define RETRY_NS 20000000u
#define WINDOW_MAX 60000u
#define READ_BYTES 65536u
#define PAYLOAD_BYTES_MAX 4096
#define FIELDS_MAX 256
#define UNSENT_BYTES_MAX (1u << 20)

enum record_kind { RECORD_RECEIVED, RECORD_SENT, RECORD_ACKED, RECORD_RESENT };

struct record { /* File format of a ledger record, in host byte order. */
    uint64_t ns; /* CLOCK_MONOTONIC timestamp. */
    uint32_t seq;
    uint16_t topic;
    uint8_t kind;
    uint8_t flags; /* 1 if a received message had the DUP flag. */
};
struct link {
    const char *name;
    int fd; /* -1 while disconnected. */
    bool is_up; /* Set on CONNACK for the source, and on SUBACK for the sink. */
    uint64_t retry_ns;
    struct bytes_buffer in, out;
};
struct load {
    const char *host, *ledger_path, *in, *out;
    uint32_t port, topics, rate, window, qos, ahead, payload_bytes, fields, seed;
    struct link source, sink;
    uint32_t *unacked; /* Maps a packet id to its sequence number plus 1, or to 0 if the id is free. */
    uint32_t in_flight, next_id;
    uint32_t seq; /* Sequence number of the next event. */
    uint32_t received;
    uint64_t start_ns;
    double due_ns; /* Time of the next event, relative to start_ns. */
    struct rng rng;
    bool is_stopping, has_reported_stopped, has_reported_ready, should_exit;
    struct bytes_buffer records, commands;
    int ledger;
};

static void die(const char *message)
{
    (void)fprintf(stderr, "bench_load: %s: %s\n", message, strerror(errno));
    exit(1);
}
static void print_status(const char *line)
{
    (void)printf("%s\n", line);
    (void)fflush(stdout);
}
static void append_record(struct load *l, enum record_kind kind, uint32_t seq, uint32_t topic, uint8_t flags)
{
    struct record record = {
        .ns = clock_monotonic_ns(), .seq = seq, .topic = (uint16_t)topic, .kind = (uint8_t)kind, .flags = flags};
    bytes_buffer_append(&l->records, &record, sizeof record);
}
static void write_records(struct load *l)
{
    if (l->records.length == 0) return;
    if (write(l->ledger, l->records.data, l->records.length) != (ssize_t)l->records.length)
        die("cannot write the ledger");
    l->records.length = 0;
}

/* ---- Connections ---- */
static void link_drop(struct link *link)
{
    if (link->fd >= 0) (void)close(link->fd);
    if (link->is_up) (void)printf("down %s\n", link->name), (void)fflush(stdout);
    link->fd = -1;
    link->is_up = false;
    link->in.length = link->out.length = 0;
    link->retry_ns = clock_monotonic_ns() + RETRY_NS;
}
static void link_connect(struct load *l, struct link *link)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)l->port)};
    if (clock_monotonic_ns() < link->retry_ns) return;
    if (inet_pton(AF_INET, l->host, &address.sin_addr) != 1) die("--host must be a numeric IPv4 address");
    link->fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    int one = 1;
    if (link->fd < 0) die("socket");
    (void)setsockopt(link->fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    if (connect(link->fd, (struct sockaddr *)&address, sizeof address) != 0) {
        link_drop(link);
        return;
    }
    (void)fcntl(link->fd, F_SETFL, O_NONBLOCK);
    char id[64];
    (void)snprintf(id, sizeof id, "drill-%s", link->name);
    mqtt_connect_write(&link->out, &(struct mqtt_connect){.client_id = id, .keepalive_s = 60});
}
/* Sends buffered data. A send error does not close the connection, because packets from a killed broker may still be
 * waiting to be read. */
static void link_flush(struct link *link)
{
    while (link->fd >= 0 && link->out.length > 0) {
        ssize_t sent = send(link->fd, link->out.data, link->out.length, MSG_NOSIGNAL);
        if (sent < 0 && (errno == EAGAIN || errno == EINTR)) return;
        bytes_buffer_consume(&link->out, sent > 0 ? (size_t)sent : link->out.length);
    }
}

/* ---- Publishing ---- */
static uint32_t is_hot(const struct load *l, uint32_t seq)
{
    return (seq / l->topics + seq % l->topics) % 2 == 0; /* Adjacent topics alternate between hot and cold readings. */
}
/* Pads the JSON payload with trailing spaces to `min_bytes` and returns its new length. */
static int pad(char *payload, int bytes, int min_bytes)
{
    if (min_bytes <= bytes) return bytes;
    memset(payload + bytes, ' ', (size_t)(min_bytes - bytes));
    return min_bytes;
}
static void publish_seq(struct load *l, uint32_t seq, uint16_t id, bool is_duplicate)
{
    char topic[128], payload[PAYLOAD_BYTES_MAX];
    uint32_t number = seq % l->topics;
    int topic_bytes = snprintf(topic, sizeof topic, "%s%u", l->in, number);
    int payload_bytes =
        snprintf(payload, sizeof payload,
                 "{\"event_type\":\"SensorReading\",\"seq\":%u,\"n\":%u,\"sensor\":\"s%u\",\"temperature\":%s", seq,
                 seq / l->topics, seq % 97, is_hot(l, seq) ? "75.5" : "20.5");
    for (uint32_t i = 0; i < l->fields; i++)
        payload_bytes += snprintf(payload + payload_bytes, sizeof payload - (size_t)payload_bytes, ",\"f%03u\":%u.5", i,
                                  100 + (seq + i) % 900);
    payload[payload_bytes++] = '}';
    payload_bytes = pad(payload, payload_bytes, (int)l->payload_bytes);
    struct mqtt_publish publish = {.topic = {.data = topic, .length = (size_t)topic_bytes},
                                   .payload = bytes_of(payload, (size_t)payload_bytes),
                                   .id = id,
                                   .qos = id == 0 ? 0 : 1,
                                   .is_duplicate = is_duplicate};
    mqtt_publish_write(&l->source.out, &publish, false);
    append_record(l, is_duplicate ? RECORD_RESENT : RECORD_SENT, seq, number, 0);
}
static uint16_t allocate_packet_id(struct load *l)
{
    for (;;) {
        l->next_id = l->next_id % l->window + 1;
        if (l->unacked[l->next_id] == 0) break;
    }
    l->in_flight++;
    return (uint16_t)l->next_id;
}
static void schedule_next(struct load *l)
{
    double mean_gaps = l->seed == 0 ? 1 : -log(((double)rng_below(&l->rng, UINT32_MAX) + 1) / UINT32_MAX);
    l->due_ns = l->rate == 0 ? INFINITY : l->due_ns + mean_gaps * 1e9 / l->rate;
}
static void restart_clock(struct load *l)
{
    l->start_ns = clock_monotonic_ns();
    l->due_ns = 0;
    schedule_next(l);
}
static void publish_due(struct load *l)
{
    if (!l->source.is_up || !l->sink.is_up || l->is_stopping) return;
    double elapsed_ns = (double)(clock_monotonic_ns() - l->start_ns);
    while (l->due_ns <= elapsed_ns && (l->qos == 0 || l->in_flight < l->window) &&
           l->source.out.length < UNSENT_BYTES_MAX && (l->ahead == 0 || l->seq - l->received < l->ahead)) {
        uint16_t id = l->qos == 0 ? 0 : allocate_packet_id(l);
        if (id != 0) l->unacked[id] = l->seq + 1;
        publish_seq(l, l->seq++, id, false);
        schedule_next(l);
    }
}
/* Returns the time until the next event is due. Returns 1 ms if publishing is blocked or paused. */
static struct timespec wait_time(const struct load *l)
{
    uint64_t wait_ns = 1000000;
    if (l->is_stopping)
        wait_ns = 20000000;
    else if (l->rate > 0) {
        uint64_t due_ns = l->start_ns + (uint64_t)l->due_ns + 1, now_ns = clock_monotonic_ns();
        if (due_ns > now_ns && due_ns - now_ns < wait_ns) wait_ns = due_ns - now_ns;
    }
    return (struct timespec){.tv_nsec = (long)wait_ns};
}
static int compare_seq(const void *a, const void *b)
{
    const uint32_t *left = a, *right = b;
    return left[0] < right[0] ? -1 : left[0] > right[0];
}
/* Resends all unacknowledged events in their original order, with the DUP flag set. */
static void resend_unacked(struct load *l)
{
    uint32_t(*waiting)[2] = mem_zalloc_array(l->window + 1, sizeof *waiting), count = 0;
    for (uint32_t id = 1; id <= l->window; id++) {
        if (l->unacked[id] == 0) continue;
        waiting[count][0] = l->unacked[id] - 1;
        waiting[count++][1] = id;
    }
    qsort(waiting, count, sizeof *waiting, compare_seq);
    for (uint32_t i = 0; i < count; i++) publish_seq(l, waiting[i][0], (uint16_t)waiting[i][1], true);
    free(waiting);
}

/* ---- Incoming packets ---- */
static void on_up(struct load *l, struct link *link)
{
    link->is_up = true;
    (void)printf("up %s\n", link->name);
    if (l->source.is_up && l->sink.is_up && !l->has_reported_ready) {
        l->has_reported_ready = true;
        print_status("ready");
    }
    restart_clock(l);
    if (link == &l->source) resend_unacked(l);
    (void)fflush(stdout);
}
static void on_connack(struct load *l, struct link *link)
{
    if (link == &l->source) {
        on_up(l, link);
        return;
    }
    char filter[128];
    (void)snprintf(filter, sizeof filter, "%s+", l->out);
    mqtt_subscribe_write(
        &link->out,
        &(struct mqtt_subscribe){
            .id = 65535, .filters = &(struct mqtt_filter){.filter = filter, .qos = (uint8_t)l->qos}, .count = 1},
        false);
}
static uint32_t parse_number_after(struct bytes payload, const char *key)
{
    const uint8_t *at = memmem(payload.data, payload.length, key, strlen(key));
    uint32_t value = 0;
    if (at == NULL) return UINT32_MAX;
    const uint8_t *end = payload.data + payload.length;
    for (at += strlen(key); at < end && *at >= '0' && *at <= '9'; at++) value = value * 10 + (uint32_t)(*at - '0');
    return value;
}
static void on_publish(struct load *l, const struct mqtt_publish *publish)
{
    size_t prefix = strlen(l->out);
    uint32_t topic = publish->topic.length > prefix
                         ? parse_number_after(bytes_of(publish->topic.data, publish->topic.length), l->out)
                         : UINT16_MAX;
    append_record(l, RECORD_RECEIVED, parse_number_after(publish->payload, "\"seq\":"), topic, publish->is_duplicate);
    l->received++;
    if (publish->qos > 0) mqtt_ack_write(&l->sink.out, MQTT_PUBACK, publish->id);
}
static void on_puback(struct load *l, uint16_t id)
{
    if (id == 0 || id > l->window || l->unacked[id] == 0) return;
    uint32_t seq = l->unacked[id] - 1;
    l->unacked[id] = 0;
    l->in_flight--;
    append_record(l, RECORD_ACKED, seq, seq % l->topics, 0);
}
static void on_packet(struct load *l, struct link *link, const struct mqtt_frame *frame, struct bytes body)
{
    struct mqtt_connack connack;
    struct mqtt_publish publish;
    uint16_t id;
    uint8_t code;
    switch ((int)mqtt_frame_type(frame)) {
    case MQTT_CONNACK:
        if (mqtt_connack_read(body, false, &connack) == 0 && connack.code == 0) on_connack(l, link);
        return;
    case MQTT_SUBACK: on_up(l, link); return;
    case MQTT_PUBLISH:
        if (mqtt_publish_read(frame->first, body, false, &publish) == 0) on_publish(l, &publish);
        return;
    case MQTT_PUBACK:
        if (mqtt_ack_read(body, false, &id, &code) == 0) on_puback(l, id);
        return;
    default: return;
    }
}
static void link_read(struct load *l, struct link *link)
{
    ssize_t got = recv(link->fd, bytes_buffer_reserve(&link->in, READ_BYTES), READ_BYTES, 0);
    if (got < 0 && (errno == EAGAIN || errno == EINTR)) return;
    if (got <= 0) {
        link_drop(link);
        return;
    }
    link->in.length += (size_t)got;
    size_t used = 0;
    struct mqtt_frame frame;
    while (mqtt_frame_read(bytes_of(link->in.data + used, link->in.length - used), &frame) == 0) {
        if (link->in.length - used < frame.head_bytes + frame.body_bytes) break;
        on_packet(l, link, &frame, bytes_of(link->in.data + used + frame.head_bytes, frame.body_bytes));
        used += frame.head_bytes + frame.body_bytes;
    }
    bytes_buffer_consume(&link->in, used);
}

/* ---- Commands from standard input ---- */
static void on_command(struct load *l, const char *line)
{
    if (strncmp(line, "rate ", 5) == 0) {
        l->rate = (uint32_t)strtoul(line + 5, NULL, 10);
        restart_clock(l);
    } else if (strcmp(line, "stop") == 0) {
        l->is_stopping = true;
    } else if (strcmp(line, "quit") == 0) {
        l->should_exit = true;
    }
}
static void read_commands(struct load *l)
{
    ssize_t got = read(STDIN_FILENO, bytes_buffer_reserve(&l->commands, 256), 256);
    if (got <= 0) {
        l->should_exit = true;
        return;
    }
    l->commands.length += (size_t)got;
    uint8_t *end;
    while ((end = memchr(l->commands.data, '\n', l->commands.length)) != NULL) {
        *end = '\0';
        on_command(l, (const char *)l->commands.data);
        bytes_buffer_consume(&l->commands, (size_t)(end - l->commands.data) + 1);
    }
}
static void report_stopped(struct load *l)
{
    if (!l->is_stopping || l->in_flight > 0 || l->has_reported_stopped) return;
    l->has_reported_stopped = true;
    write_records(l);
    (void)printf("stopped published=%u\n", l->seq);
    (void)fflush(stdout);
}

/* ---- Main loop ---- */
static void run(struct load *l)
{
    struct link *links[] = {&l->source, &l->sink};
    while (!l->should_exit) {
        struct pollfd polled[3] = {{.fd = STDIN_FILENO, .events = POLLIN}};
        publish_due(l);
        for (size_t i = 0; i < 2; i++) {
            if (links[i]->fd < 0) link_connect(l, links[i]);
            link_flush(links[i]);
            polled[i + 1].fd = links[i]->fd;
            polled[i + 1].events = (short)(POLLIN | (links[i]->out.length > 0 ? POLLOUT : 0));
        }
        write_records(l);
        report_stopped(l);
        struct timespec wait = wait_time(l);
        if (ppoll(polled, 3, &wait, NULL) < 0 && errno != EINTR) die("ppoll");
        if (polled[0].revents != 0) read_commands(l);
        for (size_t i = 0; i < 2; i++)
            if (links[i]->fd >= 0 && polled[i + 1].revents != 0) link_read(l, links[i]);
    }
    write_records(l);
}
static uint32_t parse_number(const char *text)
{
    char *end;
    unsigned long value = strtoul(text, &end, 10);
    if (*end != '\0' || value > UINT32_MAX) die(text);
    return (uint32_t)value;
}
static void read_options(struct load *l, int argc, char **argv)
{
    for (int i = 1; i + 1 < argc; i += 2) {
        const char *name = argv[i], *value = argv[i + 1];
        if (strcmp(name, "--port") == 0)
            l->port = parse_number(value);
        else if (strcmp(name, "--host") == 0)
            l->host = value;
        else if (strcmp(name, "--ledger") == 0)
            l->ledger_path = value;
        else if (strcmp(name, "--topics") == 0)
            l->topics = parse_number(value);
        else if (strcmp(name, "--rate") == 0)
            l->rate = parse_number(value);
        else if (strcmp(name, "--in") == 0)
            l->in = value;
        else if (strcmp(name, "--out") == 0)
            l->out = value;
        else if (strcmp(name, "--window") == 0)
            l->window = parse_number(value);
        else if (strcmp(name, "--qos") == 0)
            l->qos = parse_number(value);
        else if (strcmp(name, "--ahead") == 0)
            l->ahead = parse_number(value);
        else if (strcmp(name, "--seed") == 0)
            l->seed = parse_number(value);
        else if (strcmp(name, "--payload") == 0)
            l->payload_bytes = parse_number(value);
        else if (strcmp(name, "--fields") == 0)
            l->fields = parse_number(value);
        else
            die(name);
    }
    if (l->port == 0 || l->ledger_path == NULL || l->topics == 0 || l->window == 0 || l->window > WINDOW_MAX ||
        l->qos > 1 || l->payload_bytes > PAYLOAD_BYTES_MAX || l->fields > FIELDS_MAX)
        die("missing or invalid option (see the usage in bench/load.c)");
}
int main(int argc, char **argv)
{
    struct load l = {.host = "127.0.0.1",
                     .in = "in/",
                     .out = "out/",
                     .topics = 4,
                     .rate = 0,
                     .window = 1000,
                     .qos = 1,
                     .source = {.name = "source", .fd = -1},
                     .sink = {.name = "sink", .fd = -1}};
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    (void)prctl(PR_SET_TIMERSLACK, 20000UL);
    read_options(&l, argc, argv);
    rng_init(&l.rng, l.seed);
    restart_clock(&l);
    l.unacked = mem_zalloc_array(l.window + 1, sizeof *l.unacked);
    l.ledger = open(l.ledger_path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (l.ledger < 0) die(l.ledger_path);
    run(&l);
    return 0;
}
