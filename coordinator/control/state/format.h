/* The formats of stored commands and snapshots that this version can read.
 *
 * control.format is the format of the log from the last FORMAT_RAISED on, or 0 before the first. A leader raises it to
 * CONTROL_FORMAT at once, because coordinators of another format cannot connect. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/version.h"

/* The format of 0.3.0, whose backups can be restored. */
#define CONTROL_FORMAT_MIN 9u

static inline bool control_format_is_obsolete(uint32_t format)
{
    return format != 0 && format < CONTROL_FORMAT_MIN;
}
