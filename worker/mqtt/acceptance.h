/* Decides whether an output can be sent to the broker. An MQTT 5 broker announces its limits in CONNACK. Unsupported
 * QoS and retain settings are downgraded, and oversized outputs are discarded.
 *
 * Some brokers instead disconnect when they reject the size, topic, QoS or retain flag of an output. The redelivered
 * input would produce the same output and block the pipeline forever. The offending output is identified in one of two
 * ways:
 * - The broker rejected it with a reason code just before disconnecting.
 * - After repeated disconnects, outputs are sent one at a time. The offender is the output that repeatedly ends an
 *   otherwise stable connection. Mosquitto disconnects after acknowledging, so only the response to a later ping proves
 *   that an output is harmless.
 *
 * Only the offender is discarded. After several consecutive discards on one topic, similar outputs are discarded unsent
 * for a minute. A broker outage resets the disconnect counts.
 *
 * This module does no I/O. All times must come from the same clock. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "worker/connector/outbox.h"

#define ACCEPTANCE_STOOD_MS 500u /* Minimum age of a connection before a suspect is tested on it. */
#define ACCEPTANCE_CUTS 3u /* Consecutive disconnects before a suspect is first discarded. */
#define ACCEPTANCE_BARRED_AFTER 3u /* Consecutive discards before similar outputs are discarded unsent. */
#define ACCEPTANCE_BARRED_MS 60000u
#define ACCEPTANCE_SUSPECTS_MAX 8u /* The oldest suspect is evicted at this limit. */
#define ACCEPTANCE_CUT "closed by the broker while an output was in flight"

struct acceptance_limits { /* The limits that the broker announced. */
    uint32_t packet_bytes_max; /* UINT32_MAX if not announced. */
    uint8_t qos_max;
    bool has_retain;
    bool names_refused; /* Acknowledgements carry a reason code (MQTT 5). */
};
struct acceptance_suspect { /* Outputs with the same topic, QoS and retain flag, and a size of at least `bytes`. */
    uint64_t hash;
    size_t bytes;
    uint32_t cuts; /* Consecutive disconnects directly after such an output was sent alone. */
    uint32_t given_up; /* Consecutive discards. */
    uint64_t barred_until_ms;
    const char *told; /* NULL if the broker gave no reason. */
};
struct acceptance { /* Per-connection state. Zero-initialize before use. */
    struct acceptance_limits limits;
    bool has_told_qos, has_told_retain;
    uint32_t alone; /* Outputs still to be sent one at a time in the search for the offender. */
    uint32_t searched; /* Length of the current search, in outputs. */
    uint32_t late_cuts; /* Consecutive disconnects that did not occur right after connecting. */
    struct acceptance_suspect suspects[ACCEPTANCE_SUSPECTS_MAX];
    uint32_t suspects_count;
    const char *reason; /* Reason for the last PUBLISH_LIMITS_DISCARD verdict. */
    /* The following fields are reset on each connect. */
    uint64_t up_ms;
    uint64_t sent_ms; /* Send time of the last output that no ping response has confirmed, or 0. */
    uint64_t unnamed_ms; /* Like sent_ms, but only for outputs that get no reason code. */
    /* The output that the broker's last response rejected. Valid if broker_reason is set. */
    struct acceptance_suspect refused;
    bool is_lone; /* The output described by `isolated` is the only one in flight. */
    struct acceptance_suspect lone;
};
enum acceptance_verdict {
    ACCEPTANCE_SEND,
    ACCEPTANCE_SEND_ALONE,
    ACCEPTANCE_WAIT, /* Wait for the outputs in flight, or until publish_limits_wake_ms. */
    ACCEPTANCE_GIVE_UP, /* See publish_limits.reason. */
};
void acceptance_on_up(struct acceptance *acceptance, const struct acceptance_limits *limits, uint64_t now_ms);
/* Downgrades the output's QoS and retain flag to the broker's limits. Returns the name of an unsupported feature the
 * first time it is encountered, and NULL otherwise. */
const char *acceptance_fit(struct acceptance *acceptance, struct outbox_item *item);
/* Decides whether to send an output now. `bytes` is its packet size, and `in_flight` is the number of unacknowledged
 * outputs. */
enum acceptance_verdict acceptance_ask(struct acceptance *acceptance, const struct outbox_item *item, size_t bytes, uint32_t under_way,
                                       uint64_t now_ms);
void acceptance_on_sent(struct acceptance *acceptance, const struct outbox_item *item, size_t bytes, bool is_alone, uint64_t now_ms);
/* Records that the broker rejected an output with a reason code. */
void acceptance_on_refused(struct acceptance *acceptance, const struct outbox_item *item, const char *told);
/* The broker stayed connected after a rejection. */
static inline void acceptance_on_survived(struct acceptance *acceptance)
{
    acceptance->refused.told = NULL;
}
/* Call when the broker responds to a ping that followed all sent outputs. */
void acceptance_on_answer(struct acceptance *acceptance);
/* Records a disconnect by the broker. `broker_reason` may be NULL. Returns true if an output is the likely cause. */
bool acceptance_on_cut(struct acceptance *acceptance, const char *told, uint64_t now_ms);
/* Resets the search, because an outage explains the disconnects. */
void acceptance_on_away(struct acceptance *acceptance);
/* True if each write must be followed by a ping, so that a disconnect can be attributed to an output. This applies
 * while an output is sent alone and after a recent disconnect. */
bool acceptance_is_wary(const struct acceptance *acceptance, uint64_t now_ms);
/* Returns the time at which to retry after PUBLISH_LIMITS_WAIT, or 0 if no timer is needed. */
static inline uint64_t acceptance_wake_ms(const struct acceptance *acceptance)
{
    return acceptance->suspects_count > 0 ? acceptance->up_ms + ACCEPTANCE_STOOD_MS : 0;
}
