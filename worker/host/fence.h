/* The broker as the arbiter between a worker and its standby, when the coordinators are not asked (docs/adr/0013).
 *
 * Who has lost its standby sets marks in the broker session, and goes on alone when the broker has answered. A standby that is given the pipeline
 * takes that session, so that nobody else can set any, and looks for them before it does anything: if they are there, its copy is stale.
 * A mark is a subscription, and looking is unsubscribing: the broker says whether there was one. An answer may get lost, and the mark with it: so there are
 * several, and each look uses another one. Data thread. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

struct instance;
struct lane;

enum fence_question { FENCE_NONE, FENCE_CLEARING, FENCE_SETTING, FENCE_LOOKING };
struct fence {                           /* zeroed: there is none */
    uint32_t unread;                     /* part of what is remembered. 0: the state is the newest; else it is a standby's, with one look less than that left */
    bool is_stale;
    enum fence_question asked;           /* the broker's answer is due */
    bool is_clear;                       /* on this connection: no mark is set, and the broker has shown that it keeps them */
    bool is_refused;
    uint32_t hang_ups;                   /* in a row, instead of an answer to clearing */
};

/* ---- who runs it ---- */
/* Only when a standby has answered since the connections came about: one that had taken over would not have, and may have set marks of its own.
 * standby_on_fence_clear follows, if the broker can do it. */
void fence_clear(struct instance *instance);
/* What a standby must know before a fence counts for it: the number of an INPUT_FENCE. */
uint64_t fence_unread_at_first(void);
/* False: it cannot be done now. Else standby_on_fenced follows, if the broker does it. */
bool fence_set(struct instance *instance);
/* It goes on whatever the broker says: a standby that comes later shall know, at least. */
void fence_set_unasked(struct instance *instance);

/* ---- who goes on from a standby's state ---- */
bool fence_take_unread(struct fence *fence, uint64_t number);        /* false: no such number */
static inline bool fence_is_unread(const struct fence *fence)        /* it takes no input, and writes nothing */
{
    return fence->unread > 0;
}
void fence_open(struct instance *instance);              /* once its lanes are */

/* ---- what connections say ---- */
bool fence_on_connected(struct lane *lane);              /* false: this connection cannot look, another one must be made */
void fence_on_marked(void *self, const char *refusal, uint32_t found);
void fence_on_ended(struct lane *lane);
