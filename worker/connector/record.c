/* Formats output identities. This runs for each output, so it avoids snprintf. */
#include "worker/connector/record.h"

struct text output_id_format(struct output_id id, char buffer[OUTPUT_ID_BYTES_MAX])
{
    char *end = buffer + OUTPUT_ID_BYTES_MAX, *at = end;
    if (id.count == 0) return TEXT("");
    for (; id.count > 0; id.count /= 10) *--at = (char)('0' + id.count % 10);
    *--at = '-';
    for (size_t i = 0; i < 2 * sizeof id.series; i++, id.series >>= 4) *--at = "0123456789abcdef"[id.series & 15];
    return text_slice(at, (size_t)(end - at));
}
