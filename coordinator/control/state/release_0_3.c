/* See release_0_3.h. */
#include "coordinator/control/state/release_0_3.h"

#include <string.h>

bool release_0_3_is_deleted_condition(const struct json *item)
{
    const char *type = json_text_or(item, "type", "");
    return strcmp(type, "field_mistyped") == 0 || strcmp(type, "connector_outdated") == 0;
}
