/* Decides which audit events get a line at once, and counts the others. Each event is reported exactly once, as a line
 * or in a count. The module is pure and not thread-safe.
 *
 * - A successful event is a repeat if all its fields except the request id are equal.
 * - Refusals and failures are counted for each client and result, because the client chooses their action and object.
 *   A client is the name of a key, or the address if there is no key.
 * - If the summary is full, new successful events are counted in the same way.
 * - Clients without a key share one allowance of lines, because they can use any number of addresses. A part of it is
 *   reserved for the first refusal of an address. */
#pragma once

#include "common/base/map.h"
#include "common/net/audit_record.h"

#define AUDIT_PERIOD_MS 60000u
#define AUDIT_ENTRIES_MAX 4096u /* Entries of addresses without a key. */
#define AUDIT_SUCCESSES_MAX 1024u /* Entries of different successful events. */
#define AUDIT_READ_LINES 5u /* Lines for equal events of AUDIT_READ before they are counted. */
#define AUDIT_CLIENT_LINES 8u /* Lines for the different refusals of one client in a period. */
#define AUDIT_ANONYMOUS_BURST 16u /* The shared allowance, of which half is reserved. */
#define AUDIT_ANONYMOUS_LINE_MS 6000u /* The allowance grows by one line in this time. */
#define AUDIT_ANONYMOUS_SUMMARIES 6u /* Addresses with their own summary in a period. The others share one. */

struct audit_summary { /* A zeroed struct is empty. */
    struct map anonymous; /* The entries of addresses without a valid key. */
    struct map others;
    uint64_t anonymous_full_ms; /* The time at which the shared allowance is complete again. */
};

/* Returns true if the caller must log the record now. Otherwise the record has been counted. `now_ms` is monotonic. Do
 * not pass the classes that always have their own line. */
bool audit_summary_add(struct audit_summary *summary, const struct audit_record *record, uint64_t now_ms);
/* Passes the counts to `report` and resets them. Removes the entries that had no count. Call it every AUDIT_PERIOD_MS
 * until the summary is empty. */
void audit_summary_flush(struct audit_summary *summary, void (*report)(const struct audit_record *record));
bool audit_summary_is_empty(const struct audit_summary *summary);
void audit_summary_free(struct audit_summary *summary); /* Discards the counts. */
