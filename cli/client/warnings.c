/* See warnings.h. */
#include "cli/client/warnings.h"

#include "common/base/map.h"

static struct map current, previous; /* Sets of the warnings since and before the last warnings_forget_resolved. */

bool warnings_is_new(const char *format, ...)
{
    OWNED(text_builder) key = {0};
    va_list arguments;
    va_start(arguments, format);
    text_append_format_list(&key, format, arguments);
    va_end(arguments);
    bool is_current = map_put(&current, text_builder_view(&key), &current) != NULL;
    return !is_current && map_get(&previous, text_builder_view(&key)) == NULL;
}

void warnings_forget_resolved(void)
{
    map_free(&previous);
    previous = current;
    current = (struct map){0};
}
