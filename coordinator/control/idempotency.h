/* Requests that carried an idempotency key: what they did and what was answered, so that a repetition gets the first answer and
 * no second effect, on any coordinator, in any term.
 *
 * The key travels inside the command that has the effect (command.claim): both are applied, or neither. The answer follows in a
 * REQUEST_KEPT of its own once it is known, and is sent only when that is applied. Whoever finds a key without an answer (the
 * leader died in between) derives it from `subject`, the object that the effect made or changed.
 *
 * Bounds: the newest LIMIT_IDEMPOTENCY_KEYS_MAX keys of the last LIMIT_IDEMPOTENCY_KEPT_MS; answers up to
 * LIMIT_IDEMPOTENCY_BODY_BYTES_MAX each and LIMIT_IDEMPOTENCY_BYTES_MAX together. Beyond that the oldest bodies go first, but the
 * key stays: the answer is derived again, the effect is not repeated. Apply has the figures from control.retention. */
#pragma once

#include "coordinator/control/state.h"

struct idempotency_record {
    char *actor;                       /* each actor has keys of its own */
    char *key;
    uint64_t hash;                     /* of path and body */
    uint64_t at_ms;                    /* of the command that made it known */
    char *subject;                     /* what the effect touched; NULL: there was none */
    uint32_t status;                   /* of the answer; 0: not known yet */
    char *body;                        /* NULL: not known yet, too large, or dropped */
    char *etag;                        /* headers of the answer; NULL: none */
    char *location;
    uint64_t answered_index;           /* orders with_body */
    struct list by_age;                /* in control.requests_by_age, oldest first */
    struct list with_body;             /* in control.requests_with_body, first answered first */
};

/* NULL: unknown, or older than it is kept. */
const struct idempotency_record *control_request(const struct control *c, const char *actor, const char *key, uint64_t now_ms);
const struct fields *request_fields(void);
