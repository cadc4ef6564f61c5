/* Scans each text of a message once for several readers. The scan extracts the union of their fields, and each reader
 * copies its own. The results are those of scan.h. Not thread-safe. */
#pragma once

#include "common/json/scan.h"

struct shared_scan;
struct shared_scan *shared_scan_create(void);
void shared_scan_free(struct shared_scan *scan);
/* Removes all fields from the union, to which readers add theirs on first use. This frees the fields of readers that
 * are gone, and does not affect results. Call it only between messages. */
void shared_scan_forget_readers(struct shared_scan *scan);

/* Starts a message. Texts are identified by their address, so they must stay unchanged until the next call. */
void shared_scan_begin(struct shared_scan *scan);
/* Like scan_event and scan_fields. After warm-up, they allocate only for a new reader. */
MUST_CHECK enum scan_status shared_scan_event(struct shared_scan *scan, struct scan_keys *keys, struct text payload,
                                              struct scan_event *event, struct scan_value *values);
MUST_CHECK enum scan_status shared_scan_fields(struct shared_scan *scan, struct scan_keys *keys, struct text source,
                                               struct text *body, struct scan_value *values);
uint64_t shared_scan_hits(const struct shared_scan *scan); /* Returns the number of calls that reused a result. */
