/* Reads the snapshots in the backups of release 0.3.0. */
#pragma once

#include "common/json/value.h"

/* True if an item of a list is a health condition that this version no longer has. The reader skips such items. */
bool release_0_3_is_deleted_condition(const struct json *item);
/* Replaces the names of carriers in a history string with those of their first members. Accepts NULL. */
void release_0_3_hide_carriers(char *text);
