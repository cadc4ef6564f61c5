/* Records requests that carry an idempotency key. A retry on any coordinator gets the original response and has no
 * further effect. Loop thread only.
 *
 * The key is part of the command that performs the request (command.claim), so both are applied atomically. A second
 * command stores the response, which is sent only after that command is applied. If the leader dies in between, the
 * response is rebuilt from `subject`.
 *
 * The newest LIMIT_IDEMPOTENCY_KEYS_MAX keys are retained for a limited time. Response bodies are limited to
 * LIMIT_IDEMPOTENCY_BODY_BYTES_MAX each and LIMIT_IDEMPOTENCY_BYTES_MAX in total. The oldest bodies are evicted first,
 * but their keys remain and the response is rebuilt. Apply reads its limits from control.retention. */
#pragma once

#include "coordinator/control/state/state.h"

struct idempotency_record {
    char *actor; /* Keys are scoped per actor. */
    char *key;
    uint64_t hash; /* Hash of the request path and body. */
    uint64_t at_ms; /* Timestamp of the command that created this record. */
    char *subject; /* The object that the request created or changed, or NULL. */
    uint32_t status; /* HTTP status of the response, or 0 if not stored yet. */
    char *body; /* NULL if the body is not stored yet, was too large or was evicted. */
    char *etag; /* `etag` and `location` are optional response headers. */
    char *location;
    uint64_t response_index; /* Raft index at which the response was stored. */
    struct list by_age; /* Node in control.requests_by_age, oldest first. */
    struct list with_body; /* Node in control.requests_with_body, oldest response first. */
};

/* Returns the record for a key, or NULL if it is unknown or expired. The pointer is valid until the next apply. */
const struct idempotency_record *control_request(const struct control *c, const char *actor, const char *key,
                                                 uint64_t now_ms);
const struct fields *request_fields(void);
