/* Removes restricted details from API responses. */
#include "common/base/restricted.h"

struct text restricted_hide(struct text json, struct text_builder *buffer)
{
    const char *found;
    text_builder_clear(buffer);
    while (json.length > 0 &&
           (found = memmem(json.data, json.length, RESTRICTED_DETAIL, strlen(RESTRICTED_DETAIL))) != NULL) {
        size_t at = (size_t)(found - json.data);
        text_append(buffer, text_slice(json.data, at));
        text_append_cstr(buffer, "; the details require an operator key");
        for (bool is_escaped = false; at < json.length && (is_escaped || json.data[at] != '"'); at++)
            is_escaped = !is_escaped && json.data[at] == '\\';
        json = text_slice(json.data + at, json.length - at);
    }
    if (buffer->length == 0) return json;
    text_append(buffer, json);
    return text_builder_view(buffer);
}
