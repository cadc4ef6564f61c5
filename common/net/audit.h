/* The audit log, which consists of the `audit` events of the process's log. */
#pragma once

#include "common/base/text.h"
#include "common/net/audit_record.h"
#include "common/net/loop.h"

/* Logs the record, or counts it as a repeat (audit_summary.h). The loop logs the counts once per period and when it
 * stops. Call it on the loop's thread. With a NULL loop, the record is always logged. Ignores AUDIT_NONE. */
void audit_log(struct net_loop *loop, const struct audit_record *record);
/* Logs a connection that was refused before it sent a request. `detail` may be NULL. */
void audit_log_handshake(struct net_loop *loop, const char *action, const char *address, const char *detail);
bool audit_is_refusal(unsigned http_status);
/* Logs an event of the key file. `action` is "keys_reload" with the file as `object`, or names a change of the key
 * `object`, such as "key_added". `detail` may be NULL, and must not contain a key. */
void audit_log_keys(const char *action, const char *object, bool is_ok, const char *detail);
/* Appends a part to the name of an object, after a slash if it is not the first. Ignores an empty part. Long parts are
 * truncated, and all bytes other than letters, digits and ._-#@: are percent-encoded. */
void audit_append_name(struct text_builder *object, struct text part);
/* Appends a value that a client or a device has chosen. Encodes it like a part of a name, but also keeps /[] */
void audit_append_value(struct text_builder *out, struct text value);
