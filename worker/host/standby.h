/* The second life of what a pipeline remembers (docs/adr/0013), seen from the worker that runs it: another worker, its standby, follows the inputs.
 * Once it has all, what inputs cause is held until that one has them too: outputs, acknowledgements, answers to who injected something.
 * Data thread. */
#pragma once

#include "worker/host/input_log.h"
#include "worker/host/instance.h"

struct standby_order {
    struct run_standby standby;          /* copied. Epoch 0: there is none, and the instance is alone */
    uint32_t silence_ms;
    bool is_unasked;                     /* alone, though no coordinator has said so */
};
/* The coordinators' word, which may be repeated. */
void instance_set_standby(struct instance *instance, const struct standby_order *order);
void standby_on_fence_clear(struct instance *instance);  /* fence.h */
void standby_on_fenced(struct instance *instance);
void standby_close(struct instance *instance);           /* what is held becomes `owed`, or leaves if nobody will take over */

/* ---- for the data path; all but standby_is_holding only if instance->standby is there ---- */
void standby_tell(struct instance *instance, const struct input_record *record);     /* before the engine takes it */
void standby_tell_hash(struct instance *instance);                   /* between two inputs */
void standby_flush(struct instance *instance);                       /* at once if a result waits for it, else within some milliseconds */
bool standby_is_holding(const struct instance *instance);
bool standby_is_behind(const struct instance *instance);             /* it has not answered all that it was told */
bool standby_has_room(const struct instance *instance);
void standby_hold_output(const struct lane *lane, const struct connection_publication *publication);
void standby_hold_release(const struct lane *lane, uint64_t number);
void standby_hold_ack(struct lane *lane, uint64_t ack, bool is_again);
void standby_hold_answer(struct instance *instance, struct thread_task *answer);     /* goes to the control loop */
/* The lane has connected, and with that taken the session from whoever had it. Perhaps from the standby, which has long gone on: so nothing is
 * written before that has answered once more. Also without a standby. */
void standby_ask_first(struct lane *lane);
/* Outputs by this lane that are held, the oldest first. */
void standby_each_held(const struct lane *lane, void (*fn)(void *arg, const struct connection_publication *publication), void *arg);
