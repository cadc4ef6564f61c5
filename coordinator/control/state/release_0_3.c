/* See release_0_3.h. */
#include "coordinator/control/state/release_0_3.h"

#include <string.h>

bool release_0_3_is_deleted_condition(const struct json *item)
{
    const char *type = json_text_or(item, "type", "");
    return strcmp(type, "field_mistyped") == 0 || strcmp(type, "connector_outdated") == 0;
}

void release_0_3_hide_carriers(char *text)
{
    static const char suffix[] = "+others";
    for (char *at; text != NULL && (at = strstr(text, suffix)) != NULL;)
        memmove(at, at + strlen(suffix), strlen(at) - strlen(suffix) + 1);
}
