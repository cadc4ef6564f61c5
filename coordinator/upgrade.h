/* The formats of backups that this version reads. See docs/internals/saved-state.md. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/macros.h"
#include "coordinator/control/state/state.h"

#define UPGRADE_PREVIOUS_FORMAT 9u /* The CONTROL_FORMAT of 0.3.0. */

/* Checks a backup of the previous format. `control` was restored from `snapshot`. Returns ERR_BUSY, and appends the
 * cause and the fix to *why, if the backup has an unfinished change that only the previous version can complete. */
MUST_CHECK int upgrade_check_backup(const struct control *control, struct bytes snapshot, struct text_builder *why);
