/* Outputs of QoS 2: exactly once, although the worker may die at any byte, and without any state but that of the broker.
 *
 * A broker knows a publication of QoS 2 by its packet id until it is told to release it (PUBREL); one that comes again meanwhile changes
 * nothing. So the id follows from the input that caused the output: who gets the input again after a death makes the same publication again.
 *
 * An input of QoS 2 is known to the broker until the last packet, and comes again as what it is then: PUBLISH, or PUBREL when it was
 * acknowledged, and so its outputs are there and are to be released.
 *
 *     broker  PUBLISH 7                           PUBREC out(7)  PUBREL 7                             PUBCOMP out(7)
 *     worker             PUBLISH out(7)  PUBREC 7                          PUBREL out(7)  PUBCOMP 7
 *
 * An input of QoS 1 is forgotten when it is acknowledged. That waits until the broker has the outputs, and they are released in the same write.
 *
 *     broker  PUBLISH 7                  PUBREC out(7)                          PUBCOMP out(7)
 *     worker             PUBLISH out(7)                 PUBACK 7  PUBREL out(7)
 *
 * A death between these two leaves outputs whose input does not come again. So the next owner of the session first waits for what does,
 * acknowledging nothing, and then releases all ids but those of the outputs that it is about to send. It can tell them apart because no more than
 * ONCE_INPUTS_MAX inputs are taken and not acknowledged, and a broker numbers them one after the other.
 *
 * A pipeline that remembers takes no input twice, so who goes on with it makes its next outputs, not the same. Those have numbers, and the id follows
 * from the number. They are released when whoever may go on knows that the broker has them (connection_class.release). Of ONCE_SLOTS in a row at most
 * are under way, and there are twice as many ids: so what a death left unreleased has other ids than what comes next.
 * Who goes on releases all of those, and the broker answers each: unless it was told which may be left (connection.unreleased_from).
 *
 * At least once instead: outputs without an input (timers, injected events), and inputs with more outputs than `.to` in the program, or
 * with some on another connection. Their outputs are released as soon as the broker has them. Pure. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define ONCE_SLOTS 32u                   /* inputs told apart: a row of packet ids for outputs without one, one for the first of each, the second ... */
#define ONCE_INPUTS_MAX (ONCE_SLOTS - 1) /* taken and not acknowledged: the one before them may have left something */
#define ONCE_ROWS_MAX 8u                 /* of outputs with an input */
#define ONCE_FIRST_ID 1024u              /* publications of QoS 1 use lower ids */
#define ONCE_QUOTA_V3 20u                /* under way to a broker of MQTT 3.1.1, which cannot say what it takes: the default of mosquitto */

enum once_phase {
    ONCE_FREE,
    ONCE_PUBLISHED,                      /* PUBREC is due */
    ONCE_RECEIVED,                       /* it is released with its input */
    ONCE_RELEASED,                       /* PUBCOMP is due */
    ONCE_KEPT,                           /* recovering: of an output that is about to be sent */
};
struct once_output {                     /* by packet id */
    uint64_t position;                   /* in the outbox; UINT64_MAX: none, perhaps a predecessor's. Received, with a number: that */
    uint16_t input;
    uint8_t phase;                       /* enum once_phase */
};
struct once_input {                      /* by slot: an input that the broker knows and that has outputs */
    uint16_t id;                         /* 0: none */
    uint8_t outputs;
    uint8_t awaited;                     /* of these, sent and not received */
    bool is_loose;                       /* at least once: nobody waits for the other */
    bool is_repeated;                    /* it came again, so its outputs may, too */
};
struct once {                            /* of one connection; zeroed: no output is of QoS 2 */
    struct once_output *outputs;         /* owned */
    uint32_t rows;                       /* of outputs with an input */
    uint32_t ids;                        /* of all: one more row for outputs without; where outputs have numbers instead, two for these */
    struct once_input inputs[ONCE_SLOTS];
    uint32_t quota;                      /* publications of QoS 2 that the broker takes at a time */
    uint32_t under_way;
    uint32_t leftovers;                  /* released for a predecessor, PUBCOMP is due */
    bool is_recovering;                  /* since it is up: what a predecessor left is not released */
    bool has_all_come;                   /* recovering: what the broker sends again is here, or waits in our buffer */
};

/* outputs: of an input, at most; 0: they have numbers instead, or cannot be exact. */
void once_open(struct once *once, uint32_t outputs);
void once_free(struct once *once);
static inline bool once_is_id(uint16_t id)
{
    return id >= ONCE_FIRST_ID;
}
/* Connected. True: a predecessor may have left something. Nothing is sent or acknowledged before once_recover. */
bool once_on_up(struct once *once, bool has_session, uint32_t quota);
void once_on_down(struct once *once);
/* What comes again was taken: once_keep for the ids of all outputs that wait, then once_recover calls release for all others. next_number: that of the
 * first output with a number that waits, or will be made. unreleased_from: see struct connection. once_keep returns the
 * position of an earlier copy, whose release the broker has not read: the input came again, and the copy is done. UINT64_MAX: there is none. */
uint64_t once_keep(struct once *once, uint16_t id);
void once_recover(struct once *once, uint64_t next_number, uint64_t unreleased_from, void (*release)(void *self, uint16_t id), void *self);

/* ---- sending ---- */
/* An output gets its packet id: that of the next output of `input`; 0: any, when it is sent. */
uint16_t once_claim(struct once *once, uint16_t input, bool is_repeated);
/* The input was handled. is_acknowledged: all that it caused goes by this connection. */
void once_end_input(struct once *once, uint16_t input, bool is_acknowledged);
/* The same for one with a number. */
uint16_t once_claim_number(struct once *once, uint64_t number);
static inline bool once_is_numbered(const struct once *once, uint16_t id)
{
    return (uint32_t)id - ONCE_FIRST_ID >= (once->rows + 1) * ONCE_SLOTS;
}
/* May an output with this id be sent now? Returns the id, which is a free one if it is 0; 0: it has to wait. */
uint16_t once_sendable(const struct once *once, uint16_t id);
/* Returns whether it may have been sent before. */
bool once_on_sent(struct once *once, uint16_t id, uint16_t input, uint64_t position);

/* ---- answers ---- */
static inline struct once_output *once_output(const struct once *once, uint16_t id)      /* NULL: there is no such id */
{
    uint32_t index = (uint32_t)id - ONCE_FIRST_ID;
    return once->outputs != NULL && id >= ONCE_FIRST_ID && index < once->ids ? &once->outputs[index] : NULL;
}
/* What PUBREC settles. True: release the output now; else with its input. */
bool once_on_received(struct once *once, uint16_t id);
/* The same for one with a number: released by once_release, with all up to that. */
void once_on_received_number(struct once *once, uint16_t id, uint64_t number);
void once_release(struct once *once, uint64_t number, void (*release)(void *self, uint16_t id), void *self);
/* Outputs have numbers, and the broker has answered each release: those for a predecessor, too. */
static inline bool once_has_completed(const struct once *once)
{
    return once->outputs != NULL && once->rows == 0 && !once->is_recovering && once->leftovers == 0;
}
void once_on_refused(struct once *once, uint16_t id);
void once_on_released(struct once *once, uint16_t id);                 /* PUBREL is written */
/* PUBCOMP. The position of the publication that is done; UINT64_MAX: there is none. */
uint64_t once_on_complete(struct once *once, uint16_t id);

/* ---- inputs ---- */
bool once_is_awaited(const struct once *once, uint16_t input);         /* outputs are under way: the broker must not forget it yet */
/* The broker is about to forget the input: calls release for each output that it has. */
void once_end(struct once *once, uint16_t input, void (*release)(void *self, uint16_t id), void *self);
/* The same for an input that a predecessor has acknowledged. */
void once_end_former(struct once *once, uint16_t input, void (*release)(void *self, uint16_t id), void *self);
