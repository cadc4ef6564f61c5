/* What is told to who follows a pipeline (docs/adr/0013): all that changes what the engine remembers, in order. Pure.
 * A standby answers with numbers of 8 bytes: so many records are in its engine. Both ends are of one kind of machine. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/text.h"

enum input_kind {
    INPUT_STATE,                         /* payload: all that is remembered, instead of what was; the first record there is */
    INPUT_PENDING,                       /* an output that is under way then: number; packet_id: its qos, subscription: retain */
    INPUT_MESSAGE,
    INPUT_CLOCK,                         /* the clock goes on without an input */
    INPUT_EVENT,                         /* topic: type, payload: fields; came by the API */
    INPUT_SETTLED,                       /* number: outputs of this lane up to it are with their sink; payload: connection.unreleased_from, or none */
    INPUT_KNOWN,                         /* all but the newest `number` messages of this lane do not come again */
    INPUT_HASH,                          /* number: of all that the engine has published since the first state. Only to a standby */
    INPUT_ASK,                           /* nothing but that it is answered. The same */
    INPUT_FENCE,                         /* number: fence.unread from now on */
};
#define INPUT_DIVERGED UINT64_MAX         /* the answer of a standby that has another hash */
struct input_record {                    /* borrowed when read */
    enum input_kind kind;
    uint16_t lane;                       /* message, settled */
    uint16_t packet_id;                  /* message; 0: of QoS 0 */
    uint16_t subscription;               /* message */
    uint64_t number;                     /* time in ms, or as said above */
    struct text topic;
    struct bytes payload;
};

void input_record_write(struct bytes_buffer *out, const struct input_record *record);
enum input_found { INPUT_FOUND, INPUT_INCOMPLETE, INPUT_BROKEN };
/* Takes the next record from the front of *in. */
enum input_found input_record_read(struct bytes *in, struct input_record *out);
