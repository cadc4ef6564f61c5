/* Assigns the subscriptions of a program to sessions (docs/internals/broker-sessions.md).
 *
 * A subscription that changes its session is briefly in both, which duplicates inputs. Each version of a pipeline
 * therefore starts from the layout of the last version that ran, and leaves subscriptions in their sessions.
 *
 * A layout is the start of a session record. Spaces separate its sessions, oldest first. Each subscription is
 * four hexadecimal 32-bit numbers: the session's tag, and hashes of the broker, the connector name and the filter. */
#pragma once

#include "common/base/text.h"

struct layout_subscription {
    uint32_t connection; /* Only subscriptions with the same connection can share a session. */
    uint32_t broker; /* See source_session.broker. */
    struct text connector, filter, share;
    bool (*filters_conflict)(struct text a, struct text b); /* True if the filters need separate sessions. */
    uint32_t session; /* Output. An index into session_layout.sessions. */
};

#define LAYOUT_NONE UINT32_MAX

struct session_layout {
    struct layout_session {
        uint32_t tag; /* See source_session.tag. */
        uint32_t connection; /* LAYOUT_NONE if only the previous layout uses the session. */
    } * sessions;
    uint32_t count;
    struct text_builder text;
};

/* Plans the sessions. `previous` is empty for a new pipeline, and is ignored from its first malformed entry. The result
 * depends only on the arguments, and planning again from the resulting text gives the same sessions in the same order.
 * The caller frees *out. */
void session_layout_plan(struct session_layout *out, struct text previous, struct layout_subscription *subscriptions,
                         uint32_t count);
/* True if a session of the layout has subscriptions of this connector and of another one. */
bool session_layout_is_shared(struct text layout, struct text connector);
void session_layout_free(struct session_layout *layout);
