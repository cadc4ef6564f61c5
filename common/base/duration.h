/* Parses durations as written in flags, environment variables, config files and group specs. */
#pragma once

#include "common/base/err.h"
#include "common/base/text.h"

/* Parses one or more numbers with the unit ms, s, m, h or d, such as "250ms", "1.5h" or "1h30m". A number without a
 * unit is multiplied by `bare_unit_ms`. Returns ERR_PARSE for anything else, including negative numbers and more than
 * LIMIT_VPL_DURATION_MS_MAX. */
MUST_CHECK int duration_parse(struct text source, double bare_unit_ms, double *out_ms);
