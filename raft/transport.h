/* Messages between coordinators. Each one dials every other one and sends on its own connection; the other direction carries one answer to
 * the greeting. So a connection has one writer, and its end means one thing.
 *
 * A connection is TLS 1.3 with a pre-shared key (RFC 8446, section 4.2.11), made from the secret of the cluster: who dials proves that he has
 * it with his first message, else he is told nothing, and who is dialled with his answer, else he is sent nothing. Then everything is
 * encrypted, and nothing can be put in, repeated or left out. What is behind that is checked too (message_codec.h), before libraft sees it.
 *
 * Large snapshots go in parts between the other messages: they hold up no heartbeat. */
#pragma once

#include <raft.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/bytes.h"
#include "common/base/macros.h"
#include "common/base/text.h"
#include "raft/replog.h"

#define TRANSPORT_GREETING_BYTES_MAX 512u

/* An id has two parts: the number that users see, and above it what makes it another one each time its disk begins anew. For who has
 * forgotten his votes must not vote again under the same id. Of each number there is one peer. */
static inline uint32_t transport_number(raft_id id)
{
    return (uint32_t)(id & 0xffff);
}

struct transport;

struct transport_options {
    uv_loop_t *loop;                     /* borrowed, as `self` */
    const char *bind;                    /* copied; numeric "address:port"; NULL: no port is opened */
    const char *address;                 /* copied; "host:port" at which others reach us */
    raft_id id;
    struct replog_key keys[REPLOG_KEYS_MAX];       /* the first one is shown, each is accepted */
    unsigned keys_count;
    unsigned silence_ms;                 /* a connection is given up after so long without a sign of life */
    void *self;
    /* What we say of ourselves when we dial, and what is answered to it: opaque here, read by anybody on the way. on_greeting: false, and
     * `answer` is a sentence that says why not; it may add the peer. on_answer comes before on_link. All three may be NULL. */
    void (*greet)(void *self, struct bytes_buffer *greeting);
    bool (*on_greeting)(void *self, raft_id peer, const char *address, struct bytes greeting, struct bytes_buffer *answer);
    void (*on_answer)(void *self, raft_id peer, struct bytes answer);
    /* Takes the payload. server_id and server_address are the sender's, borrowed. Ids are whole ones, as the peer has proved them. */
    void (*on_message)(void *self, struct raft_message *message);
    void (*on_link)(void *self, raft_id peer, bool is_up);       /* our connection to it was made or has ended */
    /* Its process has ended: the connection broke, or never was, and nobody listens at its address. Said again while that lasts. */
    void (*on_gone)(void *self, raft_id peer);
    /* It answers, but does not talk to us: a sentence with the remedy. Once, until it does or says something else. */
    void (*on_refused)(void *self, raft_id peer, const char *why);
};

struct transport *transport_open(const struct transport_options *options);
/* ERR_INVALID, ERR_IO: *why gets a sentence. Without, we dial and are not dialled. Once it has worked it does nothing. */
MUST_CHECK int transport_listen(struct transport *transport, struct text_builder *why);
/* Begins to dial the peer of that number there, in turns with the address that it gives for itself when it dials us: it may have moved. "":
 * only that. Known ones get another address. */
void transport_add_peer(struct transport *transport, raft_id peer, const char *address);
void transport_remove_peer(struct transport *transport, raft_id peer);
bool transport_has_peer(const struct transport *transport, raft_id peer);
/* Where the peer says that it is, else where we were told; "" if neither is known. Borrowed. */
const char *transport_address(const struct transport *transport, raft_id peer);
void transport_set_keys(struct transport *transport, const struct replog_key *keys, unsigned count);
/* req->cb runs later, always, never in this call: 0 when the system has taken it, else RAFT_NOCONNECTION. req->cb NULL: nobody is told. */
void transport_send(struct transport *transport, struct raft_io_send *req, const struct raft_message *message);
/* Whether parts of a snapshot for this peer are still to be written. */
bool transport_is_sending_snapshot(const struct transport *transport, raft_id peer);
/* Everything that was sent is told first. Only on_closed frees. */
void transport_close(struct transport *transport, void (*on_closed)(void *arg), void *arg);
