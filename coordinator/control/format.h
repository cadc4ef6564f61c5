/* The version of the format of commands and snapshots.
 *
 * Each coordinator announces its CONTROL_FORMAT. The leader raises control.format to the lowest announced value
 * (plan_format). Until the first raise, control.format is 0 and the cluster behaves as in CONTROL_FORMAT_MIN.
 * A coordinator exits when it encounters a format that it does not support. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"

/* The newest supported format. Increment it for any change that a released version would apply differently, and enable
 * that change only when control.format has reached the new value. */
#define CONTROL_FORMAT 9u
/* The oldest supported format. */
#define CONTROL_FORMAT_MIN 8u

/* From this format on, a rollback also restores the stored connector. */
#define CONTROL_FORMAT_RESTORES_CONNECTORS 9u

static inline bool control_format_is_obsolete(uint32_t negotiated)
{
    return negotiated != 0 && negotiated < CONTROL_FORMAT_MIN;
}

/* Detects an obsolete format in stored data without applying the data. Start with a zeroed struct. Pass the snapshot,
 * if any, and then the commands that follow it. Unreadable input is ignored, because restore and apply report it. */
struct format_scan {
    bool is_obsolete;
    uint32_t format; /* valid if is_obsolete */
    bool is_final; /* a negotiated format was found, so further input is ignored */
};
void format_scan_snapshot(struct format_scan *scan, struct bytes snapshot);
void format_scan_command(struct format_scan *scan, struct bytes command);
