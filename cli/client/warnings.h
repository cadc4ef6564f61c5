/* Records the warnings about files that this process has printed, so that each is printed once. Main thread only. */
#pragma once

#include <stdbool.h>

#include "common/base/macros.h"

/* Returns true unless the warning has been printed before. The formatted text identifies it, and must not contain a
 * position that an unrelated edit can change. */
bool warnings_is_new(const char *format, ...) PRINTF_LIKE(1, 2);
/* Forgets the warnings that have not come up since the previous call, so that they are printed if they return. */
void warnings_forget_resolved(void);
