/* Rejects unknown fields in user input and suggests the closest valid name, so that typos are not silently ignored. Do
 * not use these checks on stored or replicated documents, which another version of perun may have written. */
#pragma once

#include "common/json/value.h"

/* Checks that every field of `object` is listed in `known`, a space-separated list of names. Otherwise returns
 * ERR_INVALID and replaces *why with an error message that starts with the path `where`, such as "pipelines[3].". */
MUST_CHECK int known_fields_check(const struct json *object, const char *known, const char *where,
                                  struct text_builder *why);
/* Calls known_fields_check on each object in `list`. Error messages refer to the list as `name`. */
MUST_CHECK int known_fields_check_list(const struct json *list, const char *known, const char *name,
                                       struct text_builder *why);
