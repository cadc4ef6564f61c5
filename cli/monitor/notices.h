/* Decides when findings are sent to the owner of a site, and writes the message. The module does no I/O. All times are
 * monotonic milliseconds, and must not decrease.
 *
 * - A finding is confirmed once it has been present for a minute in total. The total is reset after five minutes
 *   without the finding.
 * - A finding ends after 30 s without an observation. If it returns before its total is reset, it is flapping.
 * - A flapping fault that has been sent is damped: its end is sent only after 30 minutes. If it lasts five minutes
 *   without a break, it is sent once more, as continuous. Damping delays neither heartbeats nor other findings.
 * - A message also lists the findings that are not confirmed yet, so that one fault causes one message.
 * - The end of a finding waits up to five minutes for the end of those that began with it or later, so that one
 *   recovery causes one message.
 * - A message that is too long first loses reminders, then other news, and new critical findings last. Each group loses
 *   its causes and fixes before its findings. Findings that do not fit remain unsent, so a later message has them.
 * - Messages are five minutes apart, unless a critical finding is new. */
#pragma once

#include "common/base/map.h"

#define NOTICES_CHECK_MS 10000u /* The intended time between two checks. */
#define NOTICES_TEXT_BYTES_MAX 2000u /* Discord accepts 2,000 characters, and none is shorter than a byte. */

enum notice_class {
    NOTICE_FAULT, /* Is repeated daily, and its end is sent. */
    NOTICE_LOSS, /* Is sent once, and repeated daily only if its count has grown. */
    NOTICE_SETTING, /* Is sent once. */
    NOTICE_INVALID_INPUTS, /* Is sent at most daily, even if it ends and returns. */
};

struct observation { /* A finding that needs action. The strings are valid UTF-8, may be empty, and are copied. */
    const char *kind, *subject; /* These and the class identify the finding. */
    enum notice_class class;
    bool is_critical;
    const char *problem, *cause, *fix;
    uint64_t count;
};

struct notices { /* A zeroed struct has seen no check. */
    struct map items; /* Owns its values. */
    uint64_t first_check_ms, check_ms; /* The first and the latest check. */
    uint64_t quiet_until_ms, remind_at_ms, retry_at_ms, heartbeat_at_ms;
    uint64_t undelivered_since_ms; /* 0 unless a message is being sent or has failed. */
};

/* Records one check. Call notices_observe for each finding and then notices_end_check, all with the same `now_ms`,
 * which is not 0. An incomplete check ends no finding. `unexamined` is the set of the nodes that could not be checked.
 * A finding continues while its subject ends with the name of such a node. */
void notices_observe(struct notices *notices, const struct observation *observation, uint64_t now_ms);
void notices_end_check(struct notices *notices, bool is_complete, const struct map *unexamined, uint64_t now_ms);

/* The following functions use the time of the latest check. */
bool notices_is_due(const struct notices *notices);
/* Appends a message about the current state, which starts with `sender`. Call notices_end_delivery before the next
 * message. Checks may continue meanwhile. */
void notices_begin_delivery(struct notices *notices, const char *sender, struct text_builder *out);
void notices_end_delivery(struct notices *notices, bool is_delivered, uint64_t now_ms);
/* True if a critical finding has not ended, and has been present for at least `total_ms`. */
bool notices_has_critical(const struct notices *notices, uint64_t total_ms);
/* Returns true once a minute, unless a critical finding has lasted a minute or a message is five minutes overdue.
 * The first heartbeat needs a minute of checks and no critical finding, so that a crash loop sends none. */
bool notices_take_heartbeat(struct notices *notices);
void notices_free(struct notices *notices);
