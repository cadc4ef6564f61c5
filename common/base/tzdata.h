/* The IANA time zone database of this host, in $TZDIR or /usr/share/zoneinfo. Its functions read files and may be
 * called from any thread. */
#pragma once

#include "common/base/zone.h"

extern const struct zone_database tzdata;
