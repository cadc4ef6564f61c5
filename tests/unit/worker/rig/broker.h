/* Test fixtures that run a private Mosquitto on a loopback port and provide a minimal blocking MQTT 3.1.1 client. */
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

#include "common/base/bytes.h"
#include "common/base/text.h"

/* ---- Broker ---- */
extern bool broker_uses_websocket; /* If set, `port` of new brokers and the connectors of rig_start() use WebSocket. */
struct broker {
    uint16_t port;
    uint16_t plain_port; /* Additional plain TCP port. Set only for TLS and WebSocket brokers. */
    pid_t pid; /* 0 if the broker is not running. */
    uint16_t emulator_port; /* If not 0, connectors use this port. See broker_start_with(). */
    pid_t emulator;
    char directory[64]; /* Temporary directory for the configuration and persistent sessions. */
};
/* Starts a broker without authentication or ACLs. Sessions survive broker_stop().
 * The environment variable PERUN_BROKER_PORT selects a running broker instead, which cannot be stopped or frozen. */
void broker_start(struct broker *broker);
void broker_start_with_password(struct broker *broker, const char *username, const char *password);
void broker_start_refusing(struct broker *broker); /* Starts a broker that refuses every subscription. */
/* Starts a broker with TLS on `port` and plain TCP on `plain_port`. The certificate is for 127.0.0.1 and is signed by
 * ca.pem in the broker's directory. TLS clients log in as user "u" with password "p". */
void broker_start_tls(struct broker *broker);
void broker_start_mtls(struct broker *broker); /* Like broker_start_tls(), but requires a client certificate. */
/* Like broker_start(), but appends `settings` to mosquitto.conf. Each line must end with a newline.
 * The environment variable PERUN_EMULATOR can name a proxy command, which gets its own port and the broker's. */
void broker_start_with(struct broker *broker, const char *settings);
/* Suspends the broker with SIGSTOP or resumes it with SIGCONT. */
void broker_freeze(struct broker *broker, bool is_frozen);
/* Sends SIGTERM and waits for the broker to exit. Aborts the test run on timeout. */
void broker_stop(struct broker *broker);
/* Restarts a stopped broker with the same port and sessions, and waits until it is ready. */
void broker_restart(struct broker *broker);
void broker_destroy(struct broker *broker); /* Stops the broker and removes its directory. */

/* ---- Client ---- */
struct peer {
    int fd; /* -1 if not connected. */
    uint16_t next_id;
    struct bytes_buffer input;
};
struct peer_message { /* The strings are valid until the next call to peer_receive(). */
    struct text topic;
    struct text payload;
};
/* Connects with a clean session. Returns false if the connection fails or is refused. */
bool peer_connect(struct peer *peer, const struct broker *broker, const char *client_id);
bool peer_subscribe(struct peer *peer, const char *filter);
/* Publishes with QoS 1 and waits for PUBACK. A true result implies that the broker also received all earlier
 * messages. */
bool peer_publish(struct peer *peer, const char *topic, const char *payload);
bool peer_publish_bytes(struct peer *peer, const char *topic, struct bytes payload);
/* Publishes without waiting for PUBACK. A later peer_receive() or peer_publish() consumes the acknowledgement. */
bool peer_send(struct peer *peer, const char *topic, const char *payload);
/* Receives and acknowledges the next message. Returns false if none arrives within timeout_ms. */
bool peer_receive(struct peer *peer, struct peer_message *out, unsigned timeout_ms);
void peer_close(struct peer *peer);
