/* Implements the Mosquitto fixture and the blocking MQTT client. See broker.h. */
#include "tests/unit/worker/rig/broker.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/pidfd.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/macros.h"
#include "tests/unit/test.h"

#if defined(__aarch64__)
#define MACHINE "aarch64"
#else
#define MACHINE "x86_64"
#endif

bool broker_uses_websocket;

static int connect_to(uint16_t port)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    int one = 1;
    /* Each packet takes two send() calls, which Nagle's algorithm would delay. */
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    if (connect(fd, (struct sockaddr *)&address, sizeof address) == 0) return fd;
    (void)close(fd);
    return -1;
}
static void broker_write_config(struct broker *broker, const char *settings)
{
    char path[128];
    (void)snprintf(path, sizeof path, "%s/mosquitto.conf", broker->directory);
    FILE *file = fopen(path, "we");
    INVARIANT(file != NULL);
    (void)fprintf(file,
                  "user %s\nlog_dest none\nmax_queued_messages 1000000\nmax_inflight_messages 1000\n"
                  "set_tcp_nodelay true\npersistence true\npersistence_location %s/\nlistener %u 127.0.0.1\n%s%s",
                  geteuid() == 0 ? "root" : "mosquitto", broker->directory, broker->port,
                  broker_uses_websocket ? "protocol websockets\n" : "", settings);
    if (broker_uses_websocket && broker->plain_port == 0) {
        broker->plain_port = test_port();
        (void)fprintf(file, "listener %u 127.0.0.1\n", broker->plain_port);
    }
    (void)fclose(file);
}
static _Noreturn void broker_abort(const struct broker *broker, const char *awaited, int status)
{
    fprintf(stderr, "broker on port %u (process %d): waited up to %u ms %s; ", broker->port, (int)broker->pid,
            TEST_TIMEOUT_MS, awaited);
    if (status < 0)
        fprintf(stderr, "the process is still running\n");
    else
        fprintf(stderr, "the process exited with wait status %d\n", status);
    (void)kill(broker->pid, SIGKILL);
    abort();
}
/* Returns true if the broker responds to CONNECT, even with a refusal. This proves that Mosquitto is in its main loop.
 * An open port is not enough, because Mosquitto resets its shutdown flag on entering the loop and would miss an earlier
 * SIGTERM. */
static bool broker_is_ready(const struct broker *broker)
{
    static const uint8_t connect_packet[] = {0x10, 17, 0, 4, 'M', 'Q', 'T', 'T', 4,  2,
                                             0,    0,  0, 5, 'r', 'e', 'a', 'd', 'y'};
    uint8_t first = 0;
    struct pollfd poller = {.fd = connect_to(broker->plain_port != 0 ? broker->plain_port : broker->port),
                            .events = POLLIN};
    if (poller.fd < 0) return false;
    bool is_connack = send(poller.fd, connect_packet, sizeof connect_packet, MSG_NOSIGNAL) == sizeof connect_packet &&
                      poll(&poller, 1, TEST_TIMEOUT_MS) == 1 && recv(poller.fd, &first, 1, 0) == 1 && first == 0x20;
    (void)close(poller.fd);
    return is_connack;
}
static void broker_wait(const struct broker *broker)
{
    uint64_t until_ms = clock_monotonic_ms() + TEST_TIMEOUT_MS;
    while (!broker_is_ready(broker)) {
        int status = -1;
        if (waitpid(broker->pid, &status, WNOHANG) != 0 || clock_monotonic_ms() >= until_ms)
            broker_abort(broker, "for CONNACK", status);
        (void)poll(NULL, 0, 5); /* Poll, because there is no notification when a port starts listening. */
    }
}
void broker_restart(struct broker *broker)
{
    char config[128];
    (void)snprintf(config, sizeof config, "%s/mosquitto.conf", broker->directory);
    broker->pid = fork();
    INVARIANT(broker->pid >= 0);
    if (broker->pid == 0) {
        int null = open("/dev/null", O_RDWR | O_CLOEXEC);
        (void)prctl(PR_SET_PDEATHSIG, SIGTERM); /* Terminate the broker if the test process dies. */
        (void)dup2(null, STDOUT_FILENO);
        (void)dup2(null, STDERR_FILENO);
        execl("/usr/sbin/mosquitto", "mosquitto", "-c", config, (char *)NULL);
        _exit(127);
    }
    broker_wait(broker);
}
static void broker_init(struct broker *broker)
{
    *broker = (struct broker){.port = test_port(), .directory = "/tmp/perun_broker_XXXXXX"};
    INVARIANT(mkdtemp(broker->directory) != NULL);
}
static void start_emulator(struct broker *broker, const char *command)
{
    char line[512];
    int ready[2];
    broker->emulator_port = test_port();
    (void)snprintf(line, sizeof line, "exec %s %u %u", command, broker->emulator_port, broker->port);
    INVARIANT(pipe2(ready, O_CLOEXEC) == 0 && (broker->emulator = fork()) >= 0);
    if (broker->emulator == 0) {
        (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
        (void)dup2(ready[1], STDOUT_FILENO);
        execl("/bin/sh", "sh", "-c", line, (char *)NULL);
        _exit(127);
    }
    (void)close(ready[1]);
    INVARIANT(read(ready[0], line, sizeof line) > 0);
    (void)close(ready[0]);
}
void broker_start_with(struct broker *broker, const char *settings)
{
    char all[1024];
    broker_init(broker);
    (void)snprintf(all, sizeof all, "allow_anonymous true\n%s", settings);
    broker_write_config(broker, all);
    broker_restart(broker);
    const char *emulator = getenv("PERUN_EMULATOR");
    if (emulator != NULL && !broker_uses_websocket) start_emulator(broker, emulator);
}
void broker_start(struct broker *broker)
{
    const char *port = getenv("PERUN_BROKER_PORT");
    if (port == NULL || broker_uses_websocket) {
        broker_start_with(broker, "");
        return;
    }
    struct peer peer;
    broker_init(broker);
    broker->port = (uint16_t)strtoul(port, NULL, 10);
    INVARIANT(peer_connect(&peer, broker, "perun-p1")); /* Deletes the session of the previous test. */
    peer_close(&peer);
}
void broker_freeze(struct broker *broker, bool is_frozen)
{
    INVARIANT(broker->pid != 0);
    (void)kill(broker->pid, is_frozen ? SIGSTOP : SIGCONT);
}
static void run_tool(const char *const *argv)
{
    int status = -1;
    pid_t pid = fork();
    if (pid == 0) {
        int null = open("/dev/null", O_RDWR | O_CLOEXEC);
        (void)dup2(null, STDERR_FILENO);
        execvp(argv[0], (char *const *)(uintptr_t)argv);
        _exit(127);
    }
    INVARIANT(waitpid(pid, &status, 0) == pid && status == 0);
}
static void make_passwords(const char *path, const char *username, const char *password)
{
    run_tool((const char *const[]){"mosquitto_passwd", "-b", "-c", path, username, password, NULL});
}
static void make_certificates(const char *directory)
{
    char ca[96], ca_key[96], key[96], request[96], cert[96], names[96];
    (void)snprintf(ca, sizeof ca, "%s/ca.pem", directory);
    (void)snprintf(ca_key, sizeof ca_key, "%s/ca.key", directory);
    (void)snprintf(key, sizeof key, "%s/broker.key", directory);
    (void)snprintf(request, sizeof request, "%s/broker.csr", directory);
    (void)snprintf(cert, sizeof cert, "%s/broker.pem", directory);
    (void)snprintf(names, sizeof names, "%s/names", directory);
    FILE *file = fopen(names, "we");
    INVARIANT(file != NULL && fputs("subjectAltName=IP:127.0.0.1\n", file) >= 0 && fclose(file) == 0);
    run_tool((const char *const[]){"openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt",
                                   "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", ca_key, "-out", ca, "-subj",
                                   "/CN=test authority", "-days", "2", NULL});
    run_tool((const char *const[]){"openssl", "req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1",
                                   "-nodes", "-keyout", key, "-out", request, "-subj", "/CN=broker", NULL});
    run_tool((const char *const[]){"openssl", "x509", "-req", "-in", request, "-CA", ca, "-CAkey", ca_key,
                                   "-CAcreateserial", "-out", cert, "-days", "2", "-extfile", names, NULL});
}
static void start_tls(struct broker *broker, bool requires_client_cert)
{
    char path[128], settings[768];
    broker_init(broker);
    broker->plain_port = test_port();
    make_certificates(broker->directory);
    (void)snprintf(path, sizeof path, "%s/passwords", broker->directory);
    make_passwords(path, "u", "p");
    (void)snprintf(settings, sizeof settings,
                   "per_listener_settings true\nallow_anonymous false\npassword_file %s\ncertfile "
                   "%s/broker.pem\nkeyfile %s/broker.key\n"
                   "cafile %s/ca.pem\nrequire_certificate %s\n"
                   "listener %u 127.0.0.1\nallow_anonymous true\n",
                   path, broker->directory, broker->directory, broker->directory,
                   requires_client_cert ? "true" : "false", broker->plain_port);
    broker_write_config(broker, settings);
    broker_restart(broker);
}
void broker_start_tls(struct broker *broker)
{
    start_tls(broker, false);
}
void broker_start_mtls(struct broker *broker)
{
    start_tls(broker, true);
}
void broker_start_with_password(struct broker *broker, const char *username, const char *password)
{
    char path[128], settings[256];
    broker_init(broker);
    (void)snprintf(path, sizeof path, "%s/passwords", broker->directory);
    make_passwords(path, username, password);
    (void)snprintf(settings, sizeof settings, "allow_anonymous false\npassword_file %s\n", path);
    broker_write_config(broker, settings);
    broker_restart(broker);
}
void broker_start_refusing(struct broker *broker)
{
    static const char rules[] =
        "{\"defaultACLAccess\":{\"publishClientSend\":true,\"publishClientReceive\":true,\"subscribe\":false,"
        "\"unsubscribe\":true},\"clients\":[],\"groups\":[],\"roles\":[]}";
    char path[128], settings[320];
    broker_init(broker);
    (void)snprintf(path, sizeof path, "%s/rules.json", broker->directory);
    FILE *file = fopen(path, "we");
    INVARIANT(file != NULL && fputs(rules, file) >= 0 && fclose(file) == 0);
    (void)snprintf(
        settings, sizeof settings,
        "allow_anonymous true\nplugin /usr/lib/%s-linux-gnu/mosquitto_dynamic_security.so\nplugin_opt_config_file %s\n",
        MACHINE, path);
    broker_write_config(broker, settings);
    broker_restart(broker);
}
void broker_stop(struct broker *broker)
{
    if (broker->pid == 0) return;
    struct pollfd poller = {.fd = pidfd_open(broker->pid, 0), .events = POLLIN};
    INVARIANT(poller.fd >= 0 && kill(broker->pid, SIGTERM) == 0);
    if (poll(&poller, 1, TEST_TIMEOUT_MS) != 1) broker_abort(broker, "for it to exit after SIGTERM", -1);
    /* Bypass ThreadSanitizer's close() interceptor to avoid a false race report. ThreadSanitizer sees neither
     * pidfd_open() nor libuv's earlier close of the same descriptor number. */
    (void)syscall(SYS_close, poller.fd);
    (void)waitpid(broker->pid, NULL, 0);
    broker->pid = 0;
}
void broker_destroy(struct broker *broker)
{
    if (broker->emulator != 0 && kill(broker->emulator, SIGKILL) == 0) (void)waitpid(broker->emulator, NULL, 0);
    broker->emulator = 0;
    static const char *const names[] = {"mosquitto.conf", "mosquitto.db", "mosquitto.db.new", "passwords",
                                        "rules.json",     "ca.pem",       "ca.key",           "ca.srl",
                                        "broker.key",     "broker.csr",   "broker.pem",       "names"};
    char path[128];
    broker_stop(broker);
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        (void)snprintf(path, sizeof path, "%s/%s", broker->directory, names[i]);
        (void)unlink(path);
    }
    (void)rmdir(broker->directory);
}

/* ---- MQTT 3.1.1 client ---- */
static bool send_all(int fd, const uint8_t *data, size_t length)
{
    while (length > 0) {
        ssize_t sent = send(fd, data, length, MSG_NOSIGNAL);
        if (sent <= 0) return false;
        data += sent;
        length -= (size_t)sent;
    }
    return true;
}
static void append_text(struct bytes_buffer *out, const char *text)
{
    uint8_t length[2] = {(uint8_t)(strlen(text) >> 8), (uint8_t)strlen(text)};
    bytes_buffer_append(out, length, 2);
    bytes_buffer_append(out, text, strlen(text));
}
static bool peer_send_packet(struct peer *peer, uint8_t first, const struct bytes_buffer *body)
{
    uint8_t head[5] = {first};
    size_t used = 1, left = body->length;
    do {
        head[used] = (uint8_t)(left & 0x7F);
        left >>= 7;
        if (left > 0) head[used] |= 0x80;
        used++;
    } while (left > 0);
    return send_all(peer->fd, head, used) && send_all(peer->fd, body->data, body->length);
}
/* Returns true if the input buffer starts with a complete packet, and stores the packet's body and total size. */
static bool packet_at_front(const struct peer *peer, struct bytes *body, size_t *packet_bytes)
{
    size_t length = 0, at = 1;
    for (unsigned shift = 0;; shift += 7) {
        if (at >= peer->input.length || shift > 21) return false;
        length |= (size_t)(peer->input.data[at] & 0x7F) << shift;
        if ((peer->input.data[at++] & 0x80) == 0) break;
    }
    if (peer->input.length - at < length) return false;
    *body = bytes_of(peer->input.data + at, length);
    *packet_bytes = at + length;
    return true;
}
static bool peer_read_packet(struct peer *peer, uint8_t *first, struct bytes *body, size_t *packet_bytes,
                             unsigned timeout_ms)
{
    uint64_t until_ms = clock_monotonic_ms() + timeout_ms;
    while (!packet_at_front(peer, body, packet_bytes)) {
        uint64_t now_ms = clock_monotonic_ms();
        struct pollfd poller = {.fd = peer->fd, .events = POLLIN};
        /* Debian's Mosquitto serves WebSocket clients only every 100 ms, unless TCP traffic wakes it up. */
        if (broker_uses_websocket && until_ms > now_ms && poll(&poller, 1, 1) == 0) {
            static const uint8_t ignored_puback[] = {0x40, 2, 0xff, 0xff};
            if (!send_all(peer->fd, ignored_puback, sizeof ignored_puback)) return false;
            continue;
        }
        if (poll(&poller, 1, until_ms > now_ms ? (int)(until_ms - now_ms) : 0) <= 0) return false;
        uint8_t *buffer = bytes_buffer_reserve(&peer->input, 65536);
        ssize_t got = recv(peer->fd, buffer, 65536, 0);
        if (got <= 0) return false;
        peer->input.length += (size_t)got;
    }
    *first = peer->input.data[0];
    return true;
}
/* Waits for a packet of the given type and copies the first `length` bytes of its body. Publications that arrive first
 * are discarded, so use a separate peer to receive messages. */
static bool peer_expect(struct peer *peer, uint8_t type, uint8_t *out, size_t length)
{
    uint8_t first;
    struct bytes body;
    size_t packet_bytes;
    while (peer_read_packet(peer, &first, &body, &packet_bytes, TEST_TIMEOUT_MS)) {
        bool is_expected = (first & 0xF0) == type, is_whole = is_expected && body.length >= length;
        if (is_whole) memcpy(out, body.data, length);
        bytes_buffer_consume(&peer->input, packet_bytes);
        if (is_expected) return is_whole;
    }
    return false;
}
bool peer_connect(struct peer *peer, const struct broker *broker, const char *client_id)
{
    struct bytes_buffer body = {0};
    static const uint8_t rest[] = {4, 2, 0, 0}; /* Protocol level 4, clean session, no keepalive. */
    *peer = (struct peer){.fd = connect_to(broker->plain_port != 0 ? broker->plain_port : broker->port), .next_id = 1};
    if (peer->fd < 0) return false;
    append_text(&body, "MQTT");
    bytes_buffer_append(&body, rest, sizeof rest);
    append_text(&body, client_id);
    uint8_t connack[2];
    bool is_good =
        peer_send_packet(peer, 0x10, &body) && peer_expect(peer, 0x20, connack, sizeof connack) && connack[1] == 0;
    bytes_buffer_free(&body);
    return is_good;
}
bool peer_subscribe(struct peer *peer, const char *filter)
{
    struct bytes_buffer body = {0};
    static const uint8_t id[] = {0, 1}, qos = 1;
    bytes_buffer_append(&body, id, 2);
    append_text(&body, filter);
    bytes_buffer_append(&body, &qos, 1);
    uint8_t suback[3];
    bool is_good =
        peer_send_packet(peer, 0x82, &body) && peer_expect(peer, 0x90, suback, sizeof suback) && suback[2] <= 2;
    bytes_buffer_free(&body);
    return is_good;
}
static bool peer_send_bytes(struct peer *peer, const char *topic, struct bytes payload)
{
    struct bytes_buffer body = {0};
    uint8_t id[2] = {(uint8_t)(peer->next_id >> 8), (uint8_t)peer->next_id};
    peer->next_id = peer->next_id == 65535 ? 1 : (uint16_t)(peer->next_id + 1);
    append_text(&body, topic);
    bytes_buffer_append(&body, id, 2);
    bytes_buffer_append(&body, payload.data, payload.length);
    bool is_sent = peer_send_packet(peer, 0x32, &body);
    bytes_buffer_free(&body);
    return is_sent;
}
bool peer_send(struct peer *peer, const char *topic, const char *payload)
{
    return peer_send_bytes(peer, topic, bytes_of(payload, strlen(payload)));
}
bool peer_publish_bytes(struct peer *peer, const char *topic, struct bytes payload)
{
    uint16_t id = peer->next_id;
    uint8_t puback[2];
    if (!peer_send_bytes(peer, topic, payload)) return false;
    while (peer_expect(peer, 0x40, puback, sizeof puback))
        if ((puback[0] << 8 | puback[1]) == id) return true;
    return false;
}
bool peer_publish(struct peer *peer, const char *topic, const char *payload)
{
    return peer_publish_bytes(peer, topic, bytes_of(payload, strlen(payload)));
}
bool peer_receive(struct peer *peer, struct peer_message *out, unsigned timeout_ms)
{
    static char topic[256], payload[2 << 20];
    uint8_t first;
    struct bytes body;
    size_t packet_bytes;
    while (peer_read_packet(peer, &first, &body, &packet_bytes, timeout_ms)) {
        bool is_message = (first & 0xF0) == 0x30, is_acked = (first & 0x06) != 0;
        if (is_message) {
            size_t topic_bytes = (size_t)body.data[0] << 8 | body.data[1], at = 2 + topic_bytes + (is_acked ? 2 : 0);
            size_t payload_bytes = body.length - at < sizeof payload ? body.length - at : sizeof payload;
            uint8_t ack[4] = {0x40, 2, body.data[2 + topic_bytes], body.data[3 + topic_bytes]};
            memcpy(topic, body.data + 2, topic_bytes < sizeof topic ? topic_bytes : sizeof topic);
            memcpy(payload, body.data + at, payload_bytes);
            *out = (struct peer_message){text_slice(topic, topic_bytes), text_slice(payload, payload_bytes)};
            if (is_acked && !send_all(peer->fd, ack, sizeof ack)) return false;
        }
        bytes_buffer_consume(&peer->input, packet_bytes);
        if (is_message) return true;
    }
    return false;
}
void peer_close(struct peer *peer)
{
    if (peer->fd >= 0) (void)close(peer->fd);
    peer->fd = -1;
    bytes_buffer_free(&peer->input);
}
